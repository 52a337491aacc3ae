"""The SQL that changes the outbox table, where messages wait for the outbox shipper.

Invariants:
    - A row is written in the application's transaction, so it exists if and only if that transaction committed.
    - A row is deleted only after the broker has confirmed its message. Until then no message of its key can overtake
        it, from any producer group of this database.
"""

import struct
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import xxhash

from tallymq._base.records import Outgoing
from tallymq._db.reach import require_all_rows
from tallymq._db.steps import (
    LOCK_TIMEOUT_S,
    Plain,
    Rows,
    Statement,
    begin,
    insert_as_json,
    now_ms,
    number,
    text,
)
from tallymq.databases import schema

SILENT_S_MAX = 10
"""The database ends the transaction of a shipper or relay that is silent for this long."""
INSERT_BYTES_MAX = 1024 * 1024
"""The most record bytes in an insert of several rows. MySQL limits the size of a statement."""

WAITING = "WHERE producer_group = ? AND txn_id = '' AND refusal IS NULL AND row_id > ?"
_COLUMNS = "producer_group, topic, key_hash, txn_id, message_key, record, delivery_time_ms, created_ms"
"""The columns to insert. Stored data: `txn_id` has no default in older tables, and queries would miss a NULL."""
_DELETE_LISTED = "DELETE FROM tallymq_outbox WHERE row_id IN (SELECT unnest(CAST(string_to_array(?, ',') AS bigint[])))"
"""For PostgreSQL: one text for any number of rows, which the driver and the server need not parse again."""
_NAME = struct.Struct(">qQ")


@dataclass(frozen=True, slots=True)
class Row:
    """A message in the outbox."""

    number: int
    outgoing: Outgoing
    passes_rejected: bool = False
    """Whether the row's key has a rejected row. This row may pass it only if the topic has no key order."""


def key_hash(outgoing: Outgoing) -> int:
    """Return the signed 64-bit hash by which rows of a topic and key are found. 0 for a message without a key."""
    if not outgoing.key:
        return 0
    return xxhash.xxh64_intdigest(outgoing.topic.encode() + b"\0" + outgoing.key) - (1 << 63)


def defer(group: str, messages: Sequence[Outgoing]) -> Plain:
    """Insert messages into the outbox, in the application's transaction: with one statement, unless they are many."""
    for chunk in statement_sized(messages, lambda each: len(each.record)):
        marks = ", ".join(["(?, ?, ?, '', ?, ?, ?, ?)"] * len(chunk))
        values = [value for each in chunk for value in _values_of(group, each)]
        yield Statement(f"INSERT INTO tallymq_outbox ({_COLUMNS}) VALUES {marks}", values)  # noqa: S608 - only "?"


def defer_many(dialect: str, group: str, messages: Sequence[Outgoing]) -> Plain:
    """Like `defer`, but faster for many rows. The relay uses it in its own transaction."""
    if dialect != "postgresql" or sum([len(each.record) for each in messages]) > INSERT_BYTES_MAX:
        yield from defer(group, messages)
        return
    time_ms = now_ms()
    rows = [
        (group, it.topic, key_hash(it), "", rf"\x{it.key.hex()}", rf"\x{it.record.hex()}", it.delivery_time_ms, time_ms)
        for it in messages
    ]
    yield insert_as_json("tallymq_outbox", _COLUMNS, rows)


def insert_again(dialect: str, group: str, rows: Sequence[Row]) -> Plain:
    """Insert rows that had left the outbox, under their former ids, in the caller's transaction."""
    overriding = " OVERRIDING SYSTEM VALUE" if dialect == "postgresql" else ""
    for chunk in statement_sized(rows, lambda each: len(each.outgoing.record), schema.IDS_MAX // 5):
        ids = [row.number for row in chunk]
        taken = yield Statement(f"SELECT 1 FROM tallymq_outbox WHERE {one_of('row_id', ids)} LIMIT 1", ids)  # noqa: S608 - only "?"
        if taken.rows or len(set(ids)) < len(ids):
            # The outbox's numbering was reset, so ids no longer give an order. New ids at least let the rows be sent.
            yield from defer(group, [row.outgoing for row in chunk])
            continue
        marks = ", ".join(["(?, ?, ?, ?, '', ?, ?, ?, ?)"] * len(chunk))
        values = [value for row in chunk for value in (row.number, *_values_of(group, row.outgoing))]
        yield Statement(f"INSERT INTO tallymq_outbox (row_id, {_COLUMNS}){overriding} VALUES {marks}", values)  # noqa: S608 - only "?"


def _values_of(group: str, message: Outgoing) -> tuple[object, ...]:
    return (group, message.topic, key_hash(message), message.key, message.record, message.delivery_time_ms, now_ms())


def statement_sized[Item](
    items: Sequence[Item], size_of: Callable[[Item], int], count_max: int = schema.IDS_MAX // 4
) -> Iterator[Sequence[Item]]:
    """Yield the items in chunks of at most INSERT_BYTES_MAX. A larger item is alone in its chunk."""
    start = total = 0
    for at, size in enumerate(map(size_of, items)):
        total += size
        if at > start and (total > INSERT_BYTES_MAX or at - start == count_max):
            yield items[start:at]
            start = at
            total = size
    if items:
        yield items[start:]


def is_waiting(hashes: Sequence[int], with_rejected: bool = False) -> Generator[Statement, Rows, bool]:
    """Return whether any of these keys has a row that waits or, with `with_rejected`, any row.

    Run it outside a transaction, to see the latest commits.
    """
    for chunk, marks in chunks(hashes):
        where = f"key_hash IN ({marks})" + ("" if with_rejected else " AND refusal IS NULL")
        found = yield Statement(f"SELECT row_id FROM tallymq_outbox WHERE {where} LIMIT 1", chunk)  # noqa: S608 - only "?"
        if found.rows:
            return True
    return False


def begin_watched(dialect: str, *, is_durable: bool = True) -> Plain:
    """Begin a transaction that the database ends if this process freezes or its host dies.

    Otherwise its locks would block every other shipper and relay.

    Without `is_durable`, PostgreSQL's COMMIT waits for neither the disk nor a replica. The next durable COMMIT covers
    this one too.
    """
    if dialect == "postgresql":
        yield Statement("BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE")
        # tcp_user_timeout is needed too, because a session that is stuck sending a result does not count as idle.
        timeouts_s = dict.fromkeys(("idle_in_transaction_session", "tcp_user"), SILENT_S_MAX) | {"lock": LOCK_TIMEOUT_S}
        settings = [f"set_config('{name}_timeout', '{seconds}s', true)" for name, seconds in timeouts_s.items()]
        if not is_durable:
            settings.append("set_config('synchronous_commit', 'off', true)")
        yield Statement(f"SELECT {', '.join(settings)}")
        return
    yield from begin(dialect)
    if dialect == "mysql":
        yield Statement(f"SET SESSION wait_timeout = {SILENT_S_MAX}")


def one_of(column: str, values: Collection[object]) -> str:
    """Return the condition that a column has one of the values, which are its parameters."""
    return f"{column} IN ({', '.join('?' * len(values))})" if values else "1 = 0"


def names_of(rows: Sequence[Row]) -> bytes:
    """Encode the ids of rows for a shard to remember.

    After a failover another row may get the same id, so each id comes with a hash of its record.
    """
    return b"".join([_NAME.pack(row.number, xxhash.xxh64_intdigest(row.outgoing.record)) for row in rows])


def named(names: Sequence[bytes]) -> Generator[Statement, Rows, list[Row]]:
    """Return the rows that `names_of` has encoded in `names`, and that still exist."""
    wanted = {name for each in names for name in _NAME.iter_unpack(each)}
    found: list[Row] = []
    query = "SELECT row_id, topic, message_key, record, delivery_time_ms FROM tallymq_outbox WHERE row_id IN"
    for chunk, marks in chunks(sorted({row_id for row_id, _hash in wanted})):
        rows: Any = yield Statement(f"{query} ({marks})", chunk)
        found += [
            Row(int(row_id), Outgoing(text(topic), bytes(key), bytes(record), int(time_ms)))
            for row_id, topic, key, record, time_ms in rows.rows
            if (int(row_id), xxhash.xxh64_intdigest(record)) in wanted
        ]
    return found


def shipped_in(group: str, identities: Sequence[str]) -> Generator[Statement, Rows, list[int]]:
    """Return the ids of the rows that were shipped as half messages of these transactions, and are not set aside."""
    numbers: list[int] = []
    for chunk, marks in chunks(identities):
        where = f"producer_group = ? AND refusal IS NULL AND txn_id IN ({marks})"
        found = yield Statement(f"SELECT row_id FROM tallymq_outbox WHERE {where}", [group, *chunk])  # noqa: S608 - only "?"
        numbers += [number(each) for (each,) in found.rows]
    return numbers


def delete(dialect: str, numbers: Sequence[int]) -> Plain:
    """Delete rows, in a shipper's transaction."""
    if dialect == "postgresql" and numbers:
        yield Statement(_DELETE_LISTED, [",".join(map(str, numbers))])
        return
    for chunk, marks in chunks(numbers):
        sql = f"DELETE FROM tallymq_outbox WHERE row_id IN ({marks})"  # noqa: S608 - only "?"
        yield Statement(delete_by_join("tallymq_outbox", "row_id", len(chunk)) if dialect == "mysql" else sql, chunk)


def delete_by_join(table: str, column: str, count: int, index: str = "PRIMARY", parameter: str = "?") -> str:
    """Return MySQL's DELETE of `count` rows by id.

    For a list of most of a table's ids, MariaDB scans the table despite any hint, and waits for each row of an open
    application transaction. A join looks up each id.
    """
    listed = " UNION ALL ".join([f"SELECT {parameter} AS id"] * count)
    joined = f"({listed}) AS listed STRAIGHT_JOIN {table} AS gone FORCE INDEX (`{index}`)"
    return f"DELETE gone FROM {joined} ON gone.{column} = listed.id"


def set_aside(dialect: str, numbers: Sequence[int], reason: str, identity: str = "") -> Plain:
    """Mark rows as permanently rejected, with the error name. They stay until they are retried or deleted.

    `identity` is the transaction in which the rows were shipped. A row that has another transaction id by now was taken
    over by another shipper, and is left alone.
    """
    yield from begin_watched(dialect)
    for chunk, marks in chunks(numbers):
        sql = f"UPDATE tallymq_outbox SET refusal = ? WHERE txn_id = ? AND row_id IN ({marks})"  # noqa: S608 - only "?"
        yield Statement(sql, [reason[:255], identity, *chunk])
    yield Statement("COMMIT")


def set_topic_aside(dialect: str, group: str, topic: str, reason: str) -> Generator[Statement, Rows, int]:
    """Mark all waiting rows of a topic as rejected, a page at a time, and return their number."""
    last = count = 0
    while True:
        sql = f"SELECT row_id FROM tallymq_outbox {WAITING} AND topic = ? ORDER BY row_id LIMIT ?"  # noqa: S608 - a constant
        found = yield Statement(sql, [group, last, topic, schema.IDS_MAX])
        numbers = [number(each) for (each,) in found.rows]
        if not numbers:
            return count
        yield from set_aside(dialect, numbers, reason)
        last = numbers[-1]
        count += len(numbers)


def retry_topic(dialect: str, group: str, topic: str, reason: str) -> Plain:
    """Let a topic's rows that were rejected for this reason be tried again. It takes no lock if there are none."""
    rejected, parameters = "producer_group = ? AND topic = ? AND refusal = ?", [group, topic, reason]
    if (yield Statement(f"SELECT 1 FROM tallymq_outbox WHERE {rejected} LIMIT 1", parameters)).rows:  # noqa: S608 - a constant
        yield from begin(dialect)
        yield Statement(f"UPDATE tallymq_outbox SET refusal = NULL WHERE {rejected}", parameters)  # noqa: S608 - a constant
        yield Statement("COMMIT")


def probe_outbox(dialect: str, group: str) -> Plain:
    """Query the tables, so that the driver raises if one is missing.

    Stored data: also repair the rows that older clients left with a NULL `txn_id`.
    """
    yield Statement("SELECT token FROM tallymq_relay WHERE producer_group = ?", [""])
    yield from require_all_rows(dialect, "tallymq_outbox", allow_filter=True)
    unnamed = "producer_group = ? AND txn_id IS NULL"
    found = yield Statement(f"SELECT row_id, refusal FROM tallymq_outbox WHERE {unnamed} LIMIT 1", [group])  # noqa: S608 - only "?"
    if found.rows:
        yield from begin_watched(dialect)
        yield Statement(f"UPDATE tallymq_outbox SET txn_id = '' WHERE {unnamed}", [group])  # noqa: S608 - only "?"
        yield Statement("COMMIT")


def chunks[Value: (int, str)](values: Sequence[Value]) -> Iterator[tuple[Sequence[Value], str]]:
    """Yield the values in chunks that fit one statement, each with its "?" placeholders."""
    for start in range(0, len(values), schema.IDS_MAX):
        chunk = values[start : start + schema.IDS_MAX]
        yield chunk, ", ".join("?" * len(chunk))
