"""Tells whether two connections lead to the same tables on the same server, however they were configured."""

import contextlib
import functools
from collections.abc import Generator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, cast

import xxhash

from tallymq._base.records import RECORD_BYTES_MAX, Outgoing
from tallymq._db.errors import codes, original
from tallymq._db.file_instance import instance_of
from tallymq._db.steps import Rows, Statement, text
from tallymq.proto import messaging_pb2

_STARTED = "CAST(EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000 AS bigint)"
"""The start time of a PostgreSQL server. Unlike the system identifier and the timeline, it differs between a server and
another server that was started from a snapshot of its disk.
"""
_MYSQL_INSTANCE = "RIGHT(UUID(), 17)"
"""The clock sequence and the node of a MySQL server's UUIDs. The server draws the sequence at random when it starts.
Unlike `server_uuid`, the host name and the port, it differs in a server that was started from a snapshot of the disk.
"""
_SCHEMA = "(SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('{}'))"
_OUTBOXES = "(SELECT COUNT(*)::text FROM pg_class WHERE relname = 'tallymq_outbox')"
_TABLE_IDS = "to_regclass('tallymq_txn')::oid, to_regclass('tallymq_outbox')::oid"
_KEYS = {
    "postgresql": f"concat_ws('/', {_STARTED}, current_database(), {_TABLE_IDS})",
    "mysql": f"HEX(CONCAT_WS('/', @@hostname, @@port, @@server_id, DATABASE(), {_MYSQL_INSTANCE}))",
}
"""For each dialect, an SQL expression that changes with the identity and is cheap enough for every transaction."""
_MYSQL_VARIABLES = (
    "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_uid', 'wsrep_on', "
    "'group_replication_single_primary_mode', 'group_replication_group_name')"
)
_STAMP_BYTES = 18
"""Without an instance."""
_MYSQL_OUT_OF_RANGE = 1690
_INSERTS = ("INSERT INTO tallymq_txn ", "INSERT INTO tallymq_outbox ")


class Stamp(NamedTuple):
    """The hashes by which a half message names its database: of an `Identity`'s name, server and instance."""

    database: int
    server: int
    instance: int = 0
    """0 if there is none. Stored data: older clients named none."""

    def put_on(self, message: Outgoing) -> Outgoing:
        """Return the message with this stamp. A message that lacks the room gets no instance, or no stamp at all."""
        # Concatenated protobuf messages merge, so the record need not be parsed.
        record = message.record + _encoded(self)
        if len(record) <= RECORD_BYTES_MAX:
            return replace(message, record=record)
        return self.of_server.put_on(message) if self.instance else message

    @property
    def of_server(self) -> Stamp:
        """The stamp without its instance."""
        return Stamp(self.database, self.server)

    @property
    def text(self) -> str:
        """The hexadecimal digits by which an operator names the stamp: 32, or 48 with an instance."""
        return f"{self.database:016x}{self.server:016x}" + (f"{self.instance:016x}" if self.instance else "")

    @classmethod
    def from_text(cls, digits: str) -> Stamp:
        """Return the stamp whose `text` is given."""
        return cls(int(digits[:16], 16), int(digits[16:32], 16), int(digits[32:] or "0", 16))


@functools.lru_cache(maxsize=16)
def _encoded(stamp: Stamp) -> bytes:
    fields = messaging_pb2.Record(
        database=stamp.database, database_server=stamp.server, database_instance=stamp.instance
    )
    return fields.SerializeToString()


@functools.lru_cache(maxsize=16)
def _stamp_of(name: str, server: str, instance: str) -> Stamp:
    return Stamp(_hash(name), _hash(server), _hash(instance) if instance else 0)


def _hash(part: str) -> int:
    return xxhash.xxh64_intdigest(part.encode()) or 1


NO_DATABASE = Stamp(1, 0)
"""The stamp of a half message that only an `@check` function can decide."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Where a connection finds the client's tables."""

    dialect: str
    name: str
    """The database and the schema of the marker table, or SQLite's file. It stays the same after a failover."""
    server: str
    """Identifies the server, or SQLite's inode. It differs in most copies, but also after a failover: see `lineage`."""
    outbox_schema: str = ""
    key: str = ""
    """The value of `_KEYS` that `only_in` compares. It may be empty, as on SQLite, where a query is cheap."""
    has_other_outboxes: bool = field(default=False, compare=False)
    """Whether several schemas of a PostgreSQL database have an outbox."""
    instance: str = ""
    """Differs in a copy that has the same `server`. On MySQL a restart changes it too. PostgreSQL needs none."""

    @property
    def stamp(self) -> Stamp:
        """The stamp of this database. The hashes of its name and its server are never 0."""
        return _stamp_of(self.name, self.server, self.instance)

    def stamped(self, message: Outgoing) -> Outgoing:
        """Return the message with this database's stamp."""
        return self.stamp.put_on(message)


class Moved(Exception):
    """The connection leads to `found`, not to the expected database. Nothing was inserted; its transaction goes on."""

    def __init__(self, found: Identity) -> None:
        super().__init__(found.name)
        self.found = found


def stamp_of(record: messaging_pb2.Record) -> Stamp | None:
    """Return a half message's stamp, or None. `prepare()` without an `@check` stamps nothing.

    Stored data: nor did older clients.

    A message that may have had no room for its stamp gets a stamp that matches no database.
    """
    is_full = record.ByteSize() + _STAMP_BYTES > RECORD_BYTES_MAX
    if not record.database and not is_full:
        return None
    return Stamp(record.database, record.database_server, record.database_instance)


def identify(dialect: str, by_status: bool = False) -> Generator[Statement, Rows, Identity]:
    """Identify the connection's database by what a check depends on.

    That is the marker table and its server, or with `by_status` only the PostgreSQL cluster.
    """
    if dialect == "sqlite":
        return (yield from _sqlite())
    if dialect == "mysql":
        return (yield from _mysql())
    if by_status:
        found = yield Statement("SELECT system_identifier::text FROM pg_control_system()")
        return Identity(dialect, f"cluster {text(found.rows[0][0])}", "")
    schemas = ", ".join(map(_SCHEMA.format, ("tallymq_txn", "tallymq_outbox")))
    columns = f"current_database()::text, {schemas}, {_STARTED}, {_KEYS[dialect]}, {_OUTBOXES}"
    # Proxies send a locking read to the primary.
    found = yield Statement(f"SELECT {columns} FOR UPDATE")
    database, schema, outbox_schema, started, key, outboxes = (text(each or "?") for each in found.rows[0])
    return Identity(dialect, f"{database}.{schema}", started, outbox_schema, key, int(outboxes) > 1)


def leads_to(expected: Identity) -> Generator[Statement, Rows, bool]:
    """Return whether the connection leads to the expected database. It is `only_in`'s test, without an INSERT."""
    found = yield Statement(f"SELECT {_KEYS[expected.dialect]} FOR UPDATE")
    return text(found.rows[0][0]) == expected.key


def _mysql() -> Generator[Statement, Rows, Identity]:
    found = yield Statement(f"SELECT DATABASE(), @@hostname, @@port, {_MYSQL_INSTANCE}, {_KEYS['mysql']} FOR UPDATE")
    name, host, port, instance, key = map(text, found.rows[0])
    variables = {text(each): text(value) for each, value in (yield Statement(_MYSQL_VARIABLES)).rows}
    cluster = ""
    if variables.get("wsrep_on") == "ON":
        cluster = text((yield Statement("SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'")).rows[0][1])
    elif variables.get("group_replication_single_primary_mode") == "OFF":
        cluster = variables["group_replication_group_name"]
    if cluster:
        # The members of a multi-primary cluster count as one server, so their instances must not tell them apart.
        return Identity("mysql", name, cluster, key=key)
    server = f"{host}:{port} {variables.get('server_uuid') or variables.get('server_uid', '')}"
    return Identity("mysql", name, server, key=key, instance=instance)


def _sqlite() -> Generator[Statement, Rows, Identity]:
    files = {text(name): text(file) for _, name, file in (yield Statement("PRAGMA database_list")).rows}
    file, inode = files["main"], 0
    for name in files if len(files) > 1 else ():
        quoted = name.replace('"', '""')
        if (yield Statement(f'PRAGMA "{quoted}".table_info(tallymq_txn)')).rows:
            file = files[name]
            break
    with contextlib.suppress(OSError):
        inode = Path(file).stat().st_ino if file else 0
    return Identity("sqlite", file, str(inode), instance=instance_of(file))


def only_in[Result](
    expected: Identity, steps: Generator[Statement, Rows, Result]
) -> Generator[Statement, Rows, Result]:
    """Run steps, but insert markers and outbox rows only into the expected database. Raises Moved.

    The INSERT itself compares the identity, so the test takes no further round trip.
    """
    try:
        statement = next(steps)
        while True:
            try:
                if expected.key and statement.sql.startswith(_INSERTS) and statement.sql.endswith("?)"):
                    insert = _insert_on_mysql if expected.dialect == "mysql" else _insert_on_postgresql
                    rows = yield from insert(expected, statement)
                else:
                    rows = yield statement
            except Exception as error:  # noqa: BLE001 - the steps handle it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


def _insert_on_postgresql(expected: Identity, insert: Statement) -> Generator[Statement, Rows, Rows]:
    head, _, values = insert.sql.partition(" VALUES ")
    selected = values[1:-1]
    if "), (" in values:
        # A first row, which is skipped, gives the parameters the types of the columns.
        table, _, columns = head.removeprefix("INSERT INTO ").partition(" ")
        types = ", ".join(f"(NULL::{table}).{each}" for each in columns[1:-1].split(", "))
        selected = f"* FROM (VALUES ({types}), {values} OFFSET 1) AS given"
    sql = f"{head} SELECT {selected} WHERE {_KEYS['postgresql']} = ?"
    rows = yield Statement(sql, [*insert.parameters, expected.key])
    # No row was reported. That also happens in pipeline mode, or if a trigger redirects rows, so identify the database
    # to be sure.
    if rows.count <= 0 and (found := (yield from identify("postgresql"))).key != expected.key:
        raise Moved(found)
    return rows


def _insert_on_mysql(expected: Identity, insert: Statement) -> Generator[Statement, Rows, Rows]:
    """Insert so that the statement fails in any database but the expected one.

    In another database the last value, a time, is multiplied until it overflows. In every SQL mode that error undoes
    only this statement.

    INSERT ... SELECT, as used on PostgreSQL, would take the table's AUTO-INC lock.
    """
    sql = f"{insert.sql.removesuffix(')')} * IF({_KEYS['mysql']} = ?, 1, {2**63 - 1}))"
    try:
        return (yield Statement(sql, [*insert.parameters, expected.key]))
    except Exception as error:
        if _MYSQL_OUT_OF_RANGE not in codes(error) | {getattr(original(error), "errno", None)}:
            raise
    raise Moved((yield from identify("mysql")))
