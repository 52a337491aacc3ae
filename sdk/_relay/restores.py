"""Recognizes a restored backup, and sets aside the rows in it that inboxes might apply a second time.

The original database may have sent the rows that wait in a backup. That is harmless if they get the same ids again: see
`identity`. If they cannot, only an operator can tell which of them were sent.
"""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

from collections.abc import Generator
from dataclasses import dataclass, replace
from itertools import combinations

from tallymq._db import lineage
from tallymq._db.identity import Identity
from tallymq._db.steps import Rows, Statement, now_ms, text
from tallymq._relay import source_rows
from tallymq._relay.encoding import time_of
from tallymq._relay.layout import TableLayout, loaded_rows
from tallymq.databases.schema import IDS_MAX

POSSIBLY_SENT = "POSSIBLY_SENT"
REASON = "It waited in a backup, and inboxes would not recognize it. Delete it if it was sent, and retry it otherwise."
DATABASES_MAX = 10_000
"""The most databases of a server whose names are tried as the former name."""

_DATABASES = {
    "postgresql": "SELECT CAST(datname AS text) FROM pg_database",
    "mysql": "SELECT schema_name FROM information_schema.schemata",
}
_HAS_XMIN = "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass(?) AND attname = 'xmin'"
"""Tests whether the source table has the system column xmin, which a view lacks."""
_LOADED_BY_PG_RESTORE = (
    "age(xmin) < (SELECT age(xmin) FROM pg_type WHERE typrelid = to_regclass('tallymq_intake')) AND age(xmin) > "
    "(SELECT age(xmin) FROM pg_constraint WHERE conrelid = to_regclass('tallymq_intake') AND contype = 'p')"
)
"""The condition that pg_restore has loaded a row: the row is newer than the table `tallymq_intake`, but older than that
table's primary key. A migration creates the two together, and only a restore loads rows between them.
"""


@dataclass(frozen=True, slots=True)
class Origin:
    """Tells a database from its backups. Unlike the server's identity, it survives a restart and a failover."""

    name: str
    instance: str
    """On PostgreSQL the OID of `tallymq_intake`, which a dump does not keep. On SQLite the file's inode."""

    def is_copy_of(self, other: Origin, dialect: str) -> bool:
        """Return whether this database seems to have been restored from the other."""
        if dialect == "sqlite":
            # A file may be moved or mounted at another path, and some file systems renumber their inodes.
            return self.name != other.name and self.instance != other.instance
        return self != other


def origin_of(layout: TableLayout, own: Identity) -> Generator[Statement, Rows, Origin]:
    """Return the origin of the connection's database, whose identity is `own`."""
    if layout.dialect == "sqlite":
        return Origin(own.name, own.server)
    if layout.dialect == "mysql":
        return Origin(layout.database, "")
    found = yield Statement("SELECT CAST(CAST(to_regclass('tallymq_intake') AS oid) AS text)")
    return Origin(layout.database, text(found.rows[0][0]))


def former_name(layout: TableLayout, own: Identity) -> Generator[Statement, Rows, str | None]:
    """Return the name that the database had when its oldest waiting row was written, or None if that is lost.

    Stored data: clients and relays before 0.4.0 recorded only a hash of the name, with their heartbeats. It is compared
    with the names of the server's databases, and with each part of the current name, such as `bank` in `bank_restored`.
    """
    periods = {} if layout.dialect == "sqlite" else (yield from lineage.periods_by_database())
    own_period = periods.pop(own.stamp.database, None)
    if not periods:
        return layout.database
    written = time_of((yield from oldest_row(layout)).get("inserted_at", b"").decode(errors="replace"))
    if own_period and (written is None or written.timestamp() * 1000 >= own_period.first_ms):
        return layout.database
    wanted = max(periods, key=lambda database: periods[database].last_ms)
    names = [text(name) for (name,) in (yield Statement(f"{_DATABASES[layout.dialect]} LIMIT {DATABASES_MAX}")).rows]
    names += [layout.database[start:end] for start, end in combinations(range(len(layout.database) + 1), 2)]
    schema_suffix = own.name.removeprefix(layout.database)
    return next((each for each in names if replace(own, name=each + schema_suffix).stamp.database == wanted), None)


def oldest_row(layout: TableLayout) -> Generator[Statement, Rows, dict[str, bytes]]:
    """Return the values that identify the oldest waiting row. The result is empty if no row waits."""
    parts = {part: each for part, each in layout.values().items() if part in {"source_id", "serial", "inserted_at"}}
    found = yield Statement(
        f"SELECT {', '.join(parts.values())} FROM {layout.table} WHERE {layout.condition} "
        f"ORDER BY {layout.order} LIMIT 1"
    )
    pairs = [pair for row in found.rows for pair in zip(parts, row, strict=True)]
    return {part: bytes(value) for part, value in pairs if isinstance(value, bytes | bytearray | memoryview)}


def set_aside(layout: TableLayout, *, is_copy: bool) -> Generator[Statement, Rows, int]:
    """Move the rows that came with a backup to `tallymq_rejected`, in the caller's transaction. Return their number.

    PostgreSQL shows which rows a restore has loaded. On other databases, all waiting rows are moved if the database is
    known to be a copy.
    """
    if layout.dialect == "postgresql" and (yield Statement(_HAS_XMIN, [layout.table])).rows:
        is_restored = loaded_rows(layout.table) if is_copy else _LOADED_BY_PG_RESTORE
    elif is_copy:
        is_restored = "1 = 1"
    else:
        return 0
    page = Statement(
        f"SELECT {layout.id} FROM {layout.table} WHERE {layout.condition} AND {is_restored} "
        f"ORDER BY {layout.order} LIMIT {IDS_MAX}"
    )
    count = 0
    while True:
        ids = [source_rows.hashable(each) for (each,) in (yield page).rows]
        for chunk, condition in source_rows.by_ids(layout, ids):
            values = [layout.name, POSSIBLY_SENT, REASON, now_ms(), *chunk]
            yield Statement(source_rows.copying(layout, condition), values)
        yield from source_rows.delete(layout, ids)
        count += len(ids)
        if len(ids) < IDS_MAX:
            return count
