"""What a relay keeps in `tallymq_intake` about a source table, so that a backup of the database has it too.

The table's own row has its default producer group and its token. The rows "TABLE notes NN" hold its `Notes` as JSON, in
pieces that fit the column. So they need no migration, and relays before 0.4.0 ignore them.
"""

# ruff: noqa: S608 - the SQL holds only a Layout's fragments and "?"

from __future__ import annotations

import json
import logging
import secrets
from collections.abc import Generator, Iterable, Sequence
from dataclasses import asdict, dataclass, replace

import msgspec

from tallymq._db.identity import identify
from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._outbox.rows import begin_watched
from tallymq.databases import schema
from tallymq.relay import restores
from tallymq.relay.catalog import columns_of
from tallymq.relay.identity import Epoch
from tallymq.relay.layout import REJECTED, Layout

log = logging.getLogger("tallymq.relay")

PIECE_LENGTH = 255
EPOCHS_MAX = 20
"""The most epochs that are kept. Each database restart ends an epoch, which is dropped once its rows are sent."""
TABLES_MAX = 1_000
"""The most source tables that are listed."""
OF_TABLE = "(source_table = ? OR source_table BETWEEN ? AND ?)"
"""Selects a table's own row and its notes, with the parameters of `keys_of`. In key order, its own row comes first."""

_SET_ASIDE = (
    "This database is a copy or a restored backup, and the original may have sent %d rows that waited in %s. Inboxes "
    "would take them for new messages, so they were moved to tallymq_rejected as %s. Delete those that were sent, and "
    "then run `tallymq relay retry --table %s`"
)
_UNKNOWN_ORIGIN = (
    "The rows that wait in %s are older than the relay's records, and have no ids that survive a restore. If this "
    "database is a backup whose rows have been sent since, inboxes take them for new messages"
)
_HAS_NEW_TABLES = {
    "sqlite": "SELECT 1 FROM pragma_table_info('tallymq_messages') WHERE INSTR(dflt_value, 'random')",
    "postgresql": "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('tallymq_messages') "
    "AND attname = 'created_at' AND atttypmod = 6",
    "mysql": "SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() "
    "AND table_name = 'tallymq_messages' AND column_name = 'created_at' AND datetime_precision = 6",
}
"""Whether 0.4.0 or later has created the tables: only then does `tallymq_messages` declare a time in microseconds."""
_HOME_SCHEMA = {
    "sqlite": "SELECT 'main'",
    "postgresql": "SELECT CAST(nspname AS text) FROM pg_namespace "
    "WHERE oid = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('tallymq_intake'))",
    "mysql": "SELECT DATABASE()",
}


@dataclass(frozen=True, slots=True)
class Notes:
    """Where the table's rows were written, and how the relay that started last reads them."""

    place: str
    """Identifies the server, the database and the table of the last epoch."""
    database: str
    origin: restores.Origin
    epochs: tuple[Epoch, ...]
    created_at_column: str
    where: str
    allows_row_security: bool
    predecessor: str = ""
    """The name under which the table was registered before, if any."""


@dataclass(frozen=True, slots=True)
class Registration:
    """A table that a relay has drained. `notes` is None if only relays before 0.4.0 have drained it."""

    default_group: str
    token: int
    notes: Notes | None


def keys_of(table: str) -> list[str]:
    """Return the parameters of OF_TABLE."""
    return [table, f"{table} notes 00", f"{table} notes 99"]


def notes_of(pieces: Iterable[object]) -> Notes | None:
    """Join and parse the pieces of a table's notes. Raises msgspec.DecodeError if they were damaged."""
    joined = "".join(map(text, pieces))
    return msgspec.json.decode(joined, type=Notes) if joined else None


def tables() -> Generator[Statement, Rows, list[str]]:
    """Return the names of the tables that relays have drained."""
    sql = "SELECT source_table FROM tallymq_intake WHERE REPLACE(source_table, ' ', '') = source_table ORDER BY 1"
    return [text(name) for (name,) in (yield Statement(f"{sql} LIMIT {TABLES_MAX}")).rows]


def find(table: str) -> Generator[Statement, Rows, Registration | None]:
    """Return a table's registration, if it has one."""
    sql = f"SELECT source_table, producer_group, token FROM tallymq_intake WHERE {OF_TABLE} ORDER BY source_table"
    rows = (yield Statement(sql, keys_of(table))).rows
    if not rows or text(rows[0][0]) != table:
        return None
    return Registration(text(rows[0][1]), number(rows[0][2]), notes_of(row[1] for row in rows[1:]))


def register(layout: Layout) -> Generator[Statement, Rows, str]:
    """Bring a table's notes up to date, and return its default producer group.

    The group is random, because the members of a group answer each other's checks and so must share one database.
    """
    own = yield from identify(layout.dialect)
    place, origin = f"{own.stamp.text} {layout.name}", (yield from restores.origin_of(layout, own))
    options = layout.created_at_column, layout.where, layout.allows_row_security
    wanted = Notes(place, layout.database, origin, (), *options)
    known = yield from find(layout.name)
    if known and known.notes and replace(known.notes, epochs=(), predecessor="") == wanted:
        return known.default_group
    predecessor = None if known else (yield from _predecessor(layout))
    yield from begin_watched(layout.dialect)
    verb, ending = schema.INSERT_OR_IGNORE[layout.dialect]
    sql = f"{verb} tallymq_intake (source_table, producer_group, token) VALUES (?, ?, 0){ending}"
    new_group = f"relay-{secrets.token_hex(6)}"
    if not known:
        yield Statement(sql, [layout.name, new_group])
    # The row's lock keeps out moves and other registrations.
    yield Statement("UPDATE tallymq_intake SET token = token WHERE source_table = ?", [layout.name])
    if (locked := (yield from find(layout.name))) is None:
        yield Statement("ROLLBACK")
        return (yield from register(layout))
    name, before = (layout.name, locked) if locked.default_group != new_group else predecessor or ("", None)
    notes = before.notes if before else None
    database = notes.database if notes else (yield from restores.former_name(layout, own))
    if before:
        epochs = yield from _continued(layout, place, before, name, database or layout.database)
    else:
        epochs = yield from _first_epochs(layout, new_group, database or layout.database)
    count = yield from _set_repeats_aside(layout, origin, epochs, before, database)
    former_name = locked.notes.predecessor if locked.notes else predecessor[0] if predecessor else ""
    yield from _write(layout.name, replace(wanted, epochs=tuple(epochs), predecessor=former_name))
    yield Statement("COMMIT")
    if count:
        log.error(_SET_ASIDE, count, layout.name, restores.POSSIBLY_SENT, layout.name)
    return locked.default_group


def _set_repeats_aside(
    layout: Layout, origin: restores.Origin, epochs: Sequence[Epoch], before: Registration | None, database: str | None
) -> Generator[Statement, Rows, int]:
    """Set aside restored rows that would not get the ids that the original gave them, and return their number.

    `database` is the name of the database in which the waiting rows were written. It is None if the database had
    another name then, and that name is unknown.
    """
    notes = before.notes if before else None
    is_copy = origin.is_copy_of(notes.origin, layout.dialect) if notes else database != layout.database
    if (notes and not is_copy) or not (oldest := (yield from restores.oldest_row(layout))):
        return 0
    # If the backup has no registration, the original's relay has registered later, and has chosen another salt.
    of_original = epochs if before else [replace(each, salt="") for each in epochs]
    number_here, number_there = (layout.numbering(each).number_of(oldest) for each in (epochs, of_original))
    has_same_id = number_here != "" and number_here == number_there
    # A backup with neither a registration nor heartbeats does not show whether it had another name.
    has_same_scope = database is not None if before or is_copy else not layout.database
    if has_same_id and (has_same_scope or epochs[0].is_unregistered):
        return 0
    count = yield from restores.set_aside(layout, is_copy=is_copy)
    if not (count or is_copy or has_same_id):
        log.warning(_UNKNOWN_ORIGIN, layout.name)
    return count


def _predecessor(layout: Layout) -> Generator[Statement, Rows, tuple[str, Registration] | None]:
    """Return this table's registration from before a rename, or from before a restore into another schema."""
    schema_name, _, bare_name = layout.name.rpartition(".")
    is_at_home = schema_name in {"", (yield from _home_schema(layout.dialect))}
    same_name: dict[str, Registration] = {}
    gone: dict[str, Registration] = {}
    succeeded: set[str] = set()
    for name in (yield from tables()):
        if found := (yield from find(name)):
            succeeded.add(found.notes.predecessor if found.notes else "")
            is_gone = yield from _is_gone(layout.dialect, name)
            if name.rpartition(".")[2] == bare_name and (is_gone or is_at_home):
                same_name[name] = found
            elif is_gone:
                gone[name] = found
    candidates = [(name, found) for name, found in (same_name or gone).items() if name not in succeeded]
    return candidates[0] if len(candidates) == 1 else None


def _is_gone(dialect: str, table: str) -> Generator[Statement, Rows, bool]:
    try:
        return not (yield from columns_of(dialect, table))
    except Exception:  # noqa: BLE001 - it is another relay's table, which this role may not read
        return False


def _home_schema(dialect: str) -> Generator[Statement, Rows, str]:
    return text((yield Statement(_HOME_SCHEMA[dialect])).rows[0][0])


def _first_epochs(layout: Layout, group: str, database: str) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the epochs of a table that has no registration. It may be a backup from before the first relay ran."""
    current = Epoch(layout.scope, group)
    if (yield Statement(_HAS_NEW_TABLES[layout.dialect])).rows:
        name = layout.name.removeprefix(f"{(yield from _home_schema(layout.dialect))}.")
        return [(yield from _ended(layout, Epoch(f" {name}", group, is_unregistered=True))), current]
    # A relay before 0.4.0 may have sent the waiting rows, under the name that their database had.
    if database != layout.database:
        return [(yield from _ended(layout, Epoch(f"{database} {layout.name}", group))), current]
    return [current]


def _continued(
    layout: Layout, place: str, known: Registration, name: str, database: str
) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the epochs of a table that was registered as `name` in `database`.

    A new epoch begins if the table's name, database or server has changed.
    """
    if known.notes is None:
        epochs = [Epoch(f"{database} {name}", known.default_group)]
        has_moved = epochs[0].scope != layout.scope
    else:
        epochs, has_moved = list(known.notes.epochs), known.notes.place != place
    # Without serial numbers, only rows with a UUID get derived ids, and UUIDs differ in any two databases.
    if not has_moved or layout.serial == "NULL":
        return epochs
    condition = layout.copied_rows if database != layout.database else "1 = 1"
    ended = [*epochs[:-1], (yield from _ended(layout, epochs[-1], condition))]
    return [*(yield from _with_rows(layout, ended))[1 - EPOCHS_MAX :], Epoch(layout.scope, secrets.token_hex(8))]


def _ended(layout: Layout, epoch: Epoch, condition: str = "1 = 1") -> Generator[Statement, Rows, Epoch]:
    """Return the epoch, ended after the last row that meets the condition."""
    serial_max, rejected_id_max = yield from _extremes(layout, "MAX", condition)
    return replace(epoch, serial_max=serial_max or 0, rejected_id_max=rejected_id_max or 0)


def _with_rows(layout: Layout, epochs: Sequence[Epoch]) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the ended epochs that still have rows."""
    kept: list[Epoch] = []
    serial_after = rejected_id_after = -(2**63)
    for epoch in epochs:
        serial, rejected_id = yield from _extremes(
            layout, "MIN", f"{layout.serial} > {serial_after}", f"id > {rejected_id_after}"
        )
        has_waiting = serial is not None and serial <= epoch.serial_max
        if has_waiting or (rejected_id is not None and rejected_id <= epoch.rejected_id_max):
            kept.append(epoch)
            serial_after = max(serial_after, epoch.serial_max)
            rejected_id_after = max(rejected_id_after, epoch.rejected_id_max)
    return kept


def _extremes(
    layout: Layout, function: str, condition: str, rejected_condition: str = "1 = 1"
) -> Generator[Statement, Rows, list[int | None]]:
    """Return the MIN or MAX of the waiting rows' serial numbers, and of the rejected rows' ids."""
    serial = "0" if layout.serial == "NULL" else layout.serial
    found = yield Statement(
        f"SELECT (SELECT {function}({serial}) FROM {layout.table} WHERE {layout.condition} AND {condition}), "
        f"(SELECT {function}(id) FROM {REJECTED} WHERE source_table = ? AND {rejected_condition})",
        [layout.name],
    )
    return [None if each is None else number(each) for each in found.rows[0]]


def _write(table: str, notes: Notes) -> Plain:
    # Unlike msgspec, json writes only ASCII, which is all that MySQL's column holds.
    encoded = json.dumps(asdict(notes), separators=(",", ":"))
    yield Statement("DELETE FROM tallymq_intake WHERE source_table BETWEEN ? AND ?", keys_of(table)[1:])
    for piece, start in enumerate(range(0, len(encoded), PIECE_LENGTH)):
        yield Statement(
            "INSERT INTO tallymq_intake (source_table, producer_group, token) VALUES (?, ?, 0)",
            [f"{table} notes {piece:02}", encoded[start : start + PIECE_LENGTH]],
        )
