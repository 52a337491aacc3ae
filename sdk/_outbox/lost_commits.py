"""Marks the outbox rows that may have been shipped already, by commits that their database has lost.

A restore or a failover brings such rows back. An inbox skips a copy that it has applied. But if the group has passed
over the first copy, or has pruned its row, only the time of that first copy can stop the second.

A shipper uses a fencing token only after it has committed it. So the database has lost commits if a shard knows a token
that the database does not. A row in `tallymq_relay` then records the time until which rows count as possible copies.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

from collections.abc import Generator
from dataclasses import replace

import xxhash

from tallymq._base.records import RECORD_BYTES_MAX, Outgoing
from tallymq._db.steps import Plain, Rows, Statement, now_ms, number
from tallymq.databases import schema
from tallymq.proto.messaging_pb2 import Record

YOUNG_MS = 10_000
"""A younger row is no copy that matters: a skip and a restore take longer."""


def note(dialect: str, group: str) -> Plain:
    """Record that the database has lost commits."""
    verb, ending = schema.insert_or_ignore(dialect, "tallymq_relay")
    columns = "producer_group, owner, token, until_ms"
    yield Statement(f"{verb} tallymq_relay ({columns}) VALUES (?, 'copies', 0, 0){ending}", [_row(group)])
    until_ms = f"{schema.CLOCK_MS[dialect]} - {YOUNG_MS}"
    yield Statement(f"UPDATE tallymq_relay SET until_ms = {until_ms} WHERE producer_group = ?", [_row(group)])


def copies_until_ms(group: str) -> Generator[Statement, Rows, int]:
    """Return the time until which rows may be copies, or 0."""
    found = yield Statement("SELECT until_ms FROM tallymq_relay WHERE producer_group = ?", [_row(group)])
    return number(found.rows[0][0]) if found.rows else 0


def is_old(message: Outgoing) -> bool:
    """Return whether a message would count as a possible copy if its database had lost commits."""
    return _is_written_by(Record.FromString(message.record), now_ms() - YOUNG_MS)


def marked(message: Outgoing, until_ms: int) -> Outgoing:
    """Return a message, with the earliest time of a first copy if it was written by `until_ms`."""
    record = Record.FromString(message.record)
    if record.first_copy_time_ms or not _is_written_by(record, until_ms):
        return message
    return as_copy(message, record, _written_ms(record))


def as_copy(message: Outgoing, record: Record, sent_ms: int) -> Outgoing:
    """Return a message with the time of its first copy, if it has room. `record` is its parsed record."""
    record.first_copy_time_ms = record.first_copy_time_ms or max(sent_ms, message.delivery_time_ms)
    encoded = record.SerializeToString()
    return replace(message, record=encoded) if len(encoded) <= RECORD_BYTES_MAX else message


def _is_written_by(record: Record, time_ms: int) -> bool:
    return 0 < _written_ms(record) <= time_ms


def _written_ms(record: Record) -> int:
    return record.written_time_ms or record.born_time_ms


def _row(group: str) -> str:
    return f"copies {xxhash.xxh128_hexdigest(group.encode())}"
