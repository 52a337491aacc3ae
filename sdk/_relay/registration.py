"""Registers a source table before its rows are moved, and sets aside restored rows that could take effect twice."""

import logging
import secrets
from collections.abc import Generator, Sequence
from dataclasses import replace

from tallymq._db.identity import identify
from tallymq._db.source_tables import tables
from tallymq._db.steps import Rows, Statement
from tallymq._outbox.rows import begin_watched
from tallymq._relay import restores
from tallymq._relay.catalog import columns_of, home_schema
from tallymq._relay.epochs import continued_epochs, first_epochs
from tallymq._relay.identity import Epoch
from tallymq._relay.layout import TableLayout
from tallymq._relay.notes import Notes, Registration, find, write
from tallymq.databases import schema

log = logging.getLogger("tallymq.relay")

_SET_ASIDE = (
    "This database is a copy or a restored backup, and the original may have sent %d rows that waited in %s. Inboxes "
    "would take them for new messages, so they were moved to tallymq_rejected as %s. Delete those that were sent, and "
    "then run `tallymq relay retry --table %s`"
)
_UNKNOWN_ORIGIN = (
    "The rows that wait in %s are older than the relay's records, and have no ids that survive a restore. If this "
    "database is a backup whose rows have been sent since, inboxes take them for new messages"
)


def register(layout: TableLayout) -> Generator[Statement, Rows, str]:
    """Bring a table's notes up to date, and return its default producer group.

    The group is random, because the members of a group answer each other's checks and so must share one database.
    """
    own = yield from identify(layout.dialect)
    place, origin = f"{own.stamp.of_server.text} {layout.name}", (yield from restores.origin_of(layout, own))
    options = layout.created_at_column, layout.where, layout.allows_row_security
    wanted = Notes(place, layout.database, origin, (), *options)
    known = yield from find(layout.name)
    if known and known.notes and replace(known.notes, epochs=(), predecessor="") == wanted:
        return known.default_group
    predecessor = None if known else (yield from _predecessor(layout))
    yield from begin_watched(layout.dialect)
    verb, ending = schema.insert_or_ignore(layout.dialect, "tallymq_intake")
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
        epochs = yield from continued_epochs(layout, place, before, name, database or layout.database)
    else:
        epochs = yield from first_epochs(layout, new_group, database or layout.database)
    count = yield from _set_repeats_aside(layout, origin, epochs, before, database)
    former_name = locked.notes.predecessor if locked.notes else predecessor[0] if predecessor else ""
    yield from write(layout.name, replace(wanted, epochs=tuple(epochs), predecessor=former_name))
    yield Statement("COMMIT")
    if count:
        log.error(_SET_ASIDE, count, layout.name, restores.POSSIBLY_SENT, layout.name)
    return locked.default_group


def _set_repeats_aside(
    layout: TableLayout,
    origin: restores.Origin,
    epochs: Sequence[Epoch],
    before: Registration | None,
    database: str | None,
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


def _predecessor(layout: TableLayout) -> Generator[Statement, Rows, tuple[str, Registration] | None]:
    """Return this table's registration from before a rename, or from before a restore into another schema."""
    schema_name, _, bare_name = layout.name.rpartition(".")
    is_at_home = schema_name in {"", (yield from home_schema(layout.dialect))}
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
