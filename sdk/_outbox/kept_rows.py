"""The SQL of `tallymq_sent`, which keeps the rows that have left the outbox.

A row is in the outbox or here, never in both, and has the same `row_id` in either. So a row that is put back goes ahead
of all newer rows of its key, however often it has been shipped.

The primary key is the only index, to make an insert cheap. It orders a topic's rows by `visible_ms`: the time of the
shipment, or the delivery time if that is later. A delayed message is thus kept until after it is due.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

from collections.abc import Generator, Sequence
from typing import NamedTuple

from tallymq._db.steps import Plain, Rows, Statement, now_ms, number, text
from tallymq._outbox import rows
from tallymq.databases import schema

OF_TOPIC = "FROM tallymq_sent WHERE producer_group = ? AND topic = ?"
_MESSAGE = "producer_group, topic, key_hash, delivery_time_ms, message_key, record"
"""The columns that both tables have, besides the id."""
_KEEP = f"INSERT INTO tallymq_sent (sent_ms, visible_ms, row_id, {_MESSAGE}) SELECT {{}}, row_id, {_MESSAGE}"
_TIMES = {
    "postgresql": "CAST(? AS bigint), GREATEST(CAST(? AS bigint), delivery_time_ms)",
    "mysql": "?, GREATEST(?, delivery_time_ms)",
    "sqlite": "?, MAX(?, delivery_time_ms)",
}
_ID_MIN = -(2**63)


class Position(NamedTuple):
    """A row's place among the kept rows of its topic."""

    visible_ms: int
    row_id: int


class Selection(NamedTuple):
    """The kept rows of a topic that became visible since one time, and were shipped since another."""

    group: str
    topic: str
    visible_ms: int
    sent_ms: int

    @property
    def start(self) -> Position:
        """The position before its first row."""
        return Position(self.visible_ms, _ID_MIN)


SELECTED = f"{OF_TOPIC} AND visible_ms >= ? AND sent_ms >= ?"
"""Its parameters are a Selection."""


def keep(dialect: str, numbers: Sequence[int], time_ms: int) -> Plain:
    """Move shipped rows from the outbox to the kept rows, in a shipper's transaction."""
    insert = _KEEP.format(_TIMES[dialect])
    if dialect == "postgresql" and numbers:
        sql = f"WITH shipped AS ({rows.DELETE_LISTED} RETURNING *) {insert} FROM shipped"
        yield Statement(sql, [",".join(map(str, numbers)), time_ms, time_ms])
        return
    # A row may be named twice: by this shipper, and by a shard that remembers it.
    for chunk, marks in rows.chunks(sorted(set(numbers))):
        yield Statement(f"{insert} FROM tallymq_outbox WHERE row_id IN ({marks})", [time_ms, time_ms, *chunk])
    yield from rows.delete(dialect, numbers)


def next_topic(group: str, after: str) -> Generator[Statement, Rows, str]:
    """Return the next topic that has kept rows, or an empty string. DISTINCT would read all rows."""
    sql = "SELECT topic FROM tallymq_sent WHERE producer_group = ? AND topic > ? ORDER BY topic LIMIT 1"
    found = yield Statement(sql, [group, after])
    return text(found.rows[0][0]) if found.rows else ""


def topics(group: str) -> Generator[Statement, Rows, list[str]]:
    """Return the topics that have kept rows."""
    found = [""]
    while topic := (yield from next_topic(group, found[-1])):
        found.append(topic)
    return found[1:]


def page(selection: Selection, after: Position) -> Generator[Statement, Rows, list[Position]]:
    """Return the next rows of a selection, as many as `put_back` takes."""
    sql = f"SELECT visible_ms, row_id {SELECTED} AND (visible_ms > ? OR row_id > ?) ORDER BY visible_ms, row_id"
    rest = selection._replace(visible_ms=after.visible_ms)
    found = yield Statement(f"{sql} LIMIT {schema.IDS_MAX}", [*rest, *after])
    return [Position(number(visible_ms), number(row_id)) for visible_ms, row_id in found.rows]


def put_back(dialect: str, selection: Selection, positions: Sequence[Position]) -> Plain:
    """Move rows of one `page` back into the outbox, in the caller's transaction."""
    ids = [each.row_id for each in positions]
    listed = rows.one_of("row_id", ids)
    source = f"{SELECTED} AND visible_ms <= ? AND {listed}"
    values = [*selection._replace(visible_ms=positions[0].visible_ms), positions[-1].visible_ms, *ids]
    taken = yield Statement(f"SELECT 1 FROM tallymq_outbox WHERE {listed} LIMIT 1", ids)
    # If the outbox's numbering was reset, ids no longer give an order. New ids at least let the rows be sent.
    own_id = "" if taken.rows or len(set(ids)) < len(ids) else "row_id, "
    overriding = " OVERRIDING SYSTEM VALUE" if dialect == "postgresql" else ""
    created = "CAST(? AS bigint)" if dialect == "postgresql" else "?"
    yield Statement(
        f"INSERT INTO tallymq_outbox ({own_id}txn_id, created_ms, {_MESSAGE}){overriding} "
        f"SELECT {own_id}'', {created}, {_MESSAGE} {source} ORDER BY visible_ms, row_id",
        [now_ms(), *values],
    )
    yield Statement(f"DELETE {source}", values)


def delete_oldest(group: str, topic: str, before_ms: int, rows_max: int) -> Generator[Statement, Rows, tuple[int, int]]:
    """Delete a topic's oldest rows from before a time. Return their number, and the time of the newest."""
    old = f"SELECT visible_ms, row_id {OF_TOPIC} AND visible_ms < ?"
    values = [group, topic, before_ms]
    found = yield Statement(f"{old} ORDER BY visible_ms, row_id LIMIT 1 OFFSET {rows_max - 1}", values)
    if not found.rows:
        found = yield Statement(f"{old} ORDER BY visible_ms DESC, row_id DESC LIMIT 1", values)
    if not found.rows:
        return 0, 0
    last = Position(*map(number, found.rows[0]))
    sql = f"DELETE {OF_TOPIC} AND visible_ms <= ? AND (visible_ms < ? OR row_id <= ?)"
    deleted = yield Statement(sql, [group, topic, last.visible_ms, *last])
    return deleted.count, last.visible_ms
