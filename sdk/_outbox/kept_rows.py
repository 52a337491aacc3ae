"""The SQL of `tallymq_sent`, which keeps the rows that have left the outbox.

A row is in the outbox or here, never in both, and has the same id in either. So a row that is put back goes ahead of
all newer rows of its key, however often it has been shipped.

A shipment's rows of one topic are stored together, as a *pack* (see `packing`). To insert and later delete each row by
itself would cost PostgreSQL's shipper a third of its rate. The primary key is the only index. It orders a topic's packs
by `visible_ms`: the time of the shipment, or the delivery time if that is later. A delayed message is thus kept until
after it is due.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Any, NamedTuple

from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._outbox import packing, reading, rows
from tallymq._outbox.lost_commits import as_copy
from tallymq._outbox.rows import Row
from tallymq.databases import schema
from tallymq.proto.messaging_pb2 import Record

DUE_STEP_MS = 60_000
"""Delivery times are rounded up to a multiple of this, so that delayed rows share packs too."""
PAGE_BYTES_MAX = 256 * 1024
"""The most bytes of packs in a page, unless one is larger. On SQLite the application waits while a page is put back."""
DELETED_BYTES_MAX = 4 * reading.BYTES_MAX
"""The most bytes that `delete_oldest` deletes. That is more than two shipments, with their keys and headers."""

_OF_TOPIC = "FROM tallymq_sent WHERE producer_group = ? AND topic = ?"
_ORDER = "visible_ms, sent_ms, first_id"
# The first conditions select the index range. MySQL would derive none from a comparison of rows.
_AFTER = f"visible_ms >= ? AND ({_ORDER}) > (?, ?, ?)"
_UP_TO = f"visible_ms <= ? AND ({_ORDER}) <= (?, ?, ?)"
_MIN = -(2**63)


class Position(NamedTuple):
    """A pack's place among those of its topic. `first_id` is the id of the first row that it was stored with."""

    visible_ms: int
    sent_ms: int
    first_id: int


class Selection(NamedTuple):
    """The kept rows of a topic that became visible since one time, and were shipped since another."""

    group: str
    topic: str
    visible_ms: int
    sent_ms: int

    @property
    def start(self) -> Position:
        """The position before its first pack."""
        return Position(self.visible_ms, _MIN, _MIN)


class Pack(NamedTuple):
    """A row of `tallymq_sent`."""

    position: Position
    rows: Sequence[Row]


def keep(group: str, shipped: Iterable[Row], time_ms: int) -> Plain:
    """Keep shipped rows, in the transaction that deletes them from the outbox."""
    parts: dict[tuple[str, int], list[Row]] = {}
    for row in shipped:
        due_ms = row.outgoing.delivery_time_ms
        visible_ms = time_ms if due_ms <= time_ms else due_ms + -due_ms % DUE_STEP_MS
        parts.setdefault((row.outgoing.topic, visible_ms), []).append(row)
    packs = [
        Pack(Position(visible_ms, time_ms, chunk[0].number), chunk)
        for (_topic, visible_ms), part in parts.items()
        for chunk in rows.statement_sized(part, _size_of, reading.ROWS_MAX)
    ]
    yield from _insert(group, packs)


def _size_of(row: Row) -> int:
    return len(row.outgoing.key) + len(row.outgoing.record)


def _insert(group: str, packs: Sequence[Pack]) -> Plain:
    values = [(each, packing.pack(each.rows)) for each in packs]
    for chunk in rows.statement_sized(values, lambda each: len(each[1])):
        stored = [(group, pack.rows[0].outgoing.topic, *pack.position, len(value), value) for pack, value in chunk]
        marks = ", ".join(["(?, ?, ?, ?, ?, ?, ?)"] * len(stored))
        sql = f"INSERT INTO tallymq_sent (producer_group, topic, {_ORDER}, size_bytes, messages) VALUES {marks}"
        yield Statement(sql, [column for each in stored for column in each])


def next_topic(group: str, after: str) -> Generator[Statement, Rows, str]:
    """Return the next topic that has kept rows, or an empty string. DISTINCT would read all rows."""
    sql = "SELECT topic FROM tallymq_sent WHERE producer_group = ? AND topic > ? ORDER BY topic LIMIT 1"
    found = yield Statement(sql, [group, after])
    return text(found.rows[0][0]) if found.rows else ""


def has_topic(group: str, topic: str) -> Generator[Statement, Rows, bool]:
    """Return whether a topic has kept rows."""
    return bool((yield Statement(f"SELECT 1 {_OF_TOPIC} LIMIT 1", [group, topic])).rows)


def topics(group: str) -> Generator[Statement, Rows, list[str]]:
    """Return the topics that have kept rows."""
    found = [""]
    while topic := (yield from next_topic(group, found[-1])):
        found.append(topic)
    return found[1:]


def page(selection: Selection, after: Position) -> Generator[Statement, Rows, list[Pack]]:
    """Return the next packs of a selection, as many as one transaction should put back."""
    source = f"{_OF_TOPIC} AND sent_ms >= ? AND {_AFTER}"
    values = [selection.group, selection.topic, selection.sent_ms, after.visible_ms, *after]
    positions, _has_more = yield from _first(source, values, schema.IDS_MAX, PAGE_BYTES_MAX)
    if not positions:
        return []
    sql = f"SELECT {_ORDER}, messages {source} AND {_UP_TO} ORDER BY {_ORDER}"
    found: Any = yield Statement(sql, [*values, positions[-1].visible_ms, *positions[-1]])
    return [
        Pack(Position(*map(number, position)), packing.unpack(selection.topic, bytes(value)))
        for *position, value in found.rows
    ]


def _first(
    source: str, values: Sequence[object], count_max: int, bytes_max: int
) -> Generator[Statement, Rows, tuple[list[Position], bool]]:
    """Return the positions of the first packs within two limits, at least one, and whether more may follow."""
    found = yield Statement(f"SELECT {_ORDER}, size_bytes {source} ORDER BY {_ORDER} LIMIT {count_max}", values)
    totals = accumulate(number(size) for *_position, size in found.rows)
    count = max(1, sum(total <= bytes_max for total in totals))
    positions = [Position(*map(number, position)) for *position, _size in found.rows[:count]]
    return positions, count < len(found.rows) or len(found.rows) == count_max


def put_back(
    dialect: str, selection: Selection, packs: Sequence[Pack], is_wanted: Callable[[Row], bool], *, is_by_hand: bool
) -> Generator[Statement, Rows, list[Row]]:
    """Move the wanted rows of one `page` back into the outbox, in the caller's transaction, and return them."""
    first = packs[0].position
    last = packs[-1].position
    sql = f"DELETE {_OF_TOPIC} AND sent_ms >= ? AND visible_ms >= ? AND ({_ORDER}) >= (?, ?, ?) AND {_UP_TO}"
    of_selection = [selection.group, selection.topic, selection.sent_ms]
    yield Statement(sql, [*of_selection, first.visible_ms, *first, last.visible_ms, *last])
    staying = [each._replace(rows=[row for row in each.rows if not is_wanted(row)]) for each in packs]
    yield from _insert(selection.group, [each for each in staying if each.rows])
    wanted = [
        _as_copy(row, each.position.sent_ms, is_by_hand=is_by_hand)
        for each in packs
        for row in each.rows
        if is_wanted(row)
    ]
    yield from rows.insert_again(dialect, selection.group, wanted)
    return wanted


def _as_copy(row: Row, sent_ms: int, *, is_by_hand: bool) -> Row:
    """Return a row with the time of its first copy, by which an inbox knows that it may have had the message."""
    copy = Record.FromString(row.outgoing.record)
    copy.resent_by_hand = is_by_hand
    copy.may_be_lost = True
    return replace(row, outgoing=as_copy(row.outgoing, copy, sent_ms))


def delete_oldest(
    group: str, topic: str, before_ms: int, packs_max: int
) -> Generator[Statement, Rows, tuple[list[Position], bool]]:
    """Delete a topic's oldest packs from before a time. Return their positions, and whether more may be left."""
    old = f"{_OF_TOPIC} AND visible_ms < ?"
    positions, has_more = yield from _first(old, [group, topic, before_ms], packs_max, DELETED_BYTES_MAX)
    if positions:
        yield Statement(f"DELETE {_OF_TOPIC} AND {_UP_TO}", [group, topic, positions[-1].visible_ms, *positions[-1]])
    return positions, has_more
