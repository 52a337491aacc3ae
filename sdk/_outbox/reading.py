"""The SQL that finds the outbox rows to ship next.

Every read starts at the oldest row. A cursor would miss the row of a slow transaction, which gets its id early and
becomes visible late. A row waits behind an earlier row of its key that belongs to another producer group. On the topics
that the shipper passes as `holding`, it also waits behind a rejected row of its key.

Each statement sees its own snapshot, and a retry or a slow commit can add a waiting row between two of them. So a later
statement must confirm that the pages hold all earlier rows of a key. Otherwise the key waits for the next round.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

from collections import Counter
from collections.abc import Collection, Generator, Sequence
from typing import Any, NamedTuple

from tallymq._base.records import Outgoing
from tallymq._db.steps import (
    Rows,
    Statement,
    number,
    text,
)
from tallymq._outbox.rows import WAITING, Row, chunks, one_of
from tallymq.databases import schema

ROWS_MAX = 2_000
"""The most rows per shipment. They share its fixed cost, which is mostly round trips."""
BYTES_MAX = 4 * 1024 * 1024
"""The most record bytes per shipment. A single larger row is still shipped."""
INLINE_BYTES_MAX = 2_048
"""The query for a page includes records up to this size. Larger records, which may have 4 MiB, are read only once they
are chosen.
"""

_NUMBER_MAX = 2**63 - 1
ANY_WAITING, ANY_UNCONFIRMED = (
    "SELECT row_id FROM tallymq_outbox "
    f"WHERE producer_group = ? AND txn_id {shipped} AND refusal IS NULL ORDER BY txn_id, row_id LIMIT 1"
    for shipped in ("= ''", "> ''")
)
"""Queries for unshipped and for shipped rows. A combined query would make MySQL scan all rejected rows. ORDER BY
selects the index that skips them.
"""
_PAGE = (
    "SELECT row_id, LENGTH(record), key_hash, topic, message_key, delivery_time_ms, "
    f"CASE WHEN LENGTH(record) <= {INLINE_BYTES_MAX} THEN record END FROM tallymq_outbox"
)
_NEXT_TOPIC = (
    "SELECT topic FROM tallymq_outbox WHERE producer_group = ? AND txn_id = '' AND topic > ? ORDER BY topic LIMIT 1"
)
# The sums are cast to text, because PyMySQL and aiomysql cannot read a DECIMAL with use_unicode=False.
_UP_TO = (
    "SELECT COUNT(*), CAST(SUM(row_id) AS CHAR(40)) "
    "FROM (SELECT row_id FROM tallymq_outbox WHERE row_id <= ? ORDER BY row_id LIMIT ?) AS oldest"
)
_KEYS = (
    "SELECT key_hash, "
    "CAST(SUM(CASE WHEN refusal IS NULL AND producer_group = ? AND txn_id = '' THEN row_id END) AS CHAR(40)), "
    "MIN(CASE WHEN refusal IS NULL AND producer_group <> ? THEN row_id END), "
    "MIN(CASE WHEN refusal IS NOT NULL OR txn_id > '' THEN row_id END) "
    "FROM tallymq_outbox WHERE key_hash IN ({}) AND row_id <= ? GROUP BY key_hash"
)
"""For each key: a checksum of the group's waiting rows, the first row of another group, and the first rejected row.

Stored data: a row that was rejected as a half message keeps its transaction id when it is retried. It counts as
rejected until that transaction is settled.
"""


class _Candidate(NamedTuple):
    """A waiting row, with the columns of `_PAGE`."""

    row_id: int
    size: int
    key_hash: int
    topic: str
    key: bytes
    delivery_time_ms: int
    record: Any
    """None if it is larger than INLINE_BYTES_MAX."""


def _candidates(found: Rows) -> list[_Candidate]:
    page: Sequence[Sequence[Any]] = found.rows
    return [
        _Candidate(int(row_id), int(size), int(key_hash), text(topic), bytes(key), int(time_ms), record)
        for row_id, size, key_hash, topic, key, time_ms, record in page
    ]


def oldest(
    dialect: str, group: str, held_back: Collection[str], holding: Collection[str]
) -> Generator[Statement, Rows, list[Row]]:
    """Return the oldest rows that fit one shipment."""
    chosen: list[_Candidate] = []
    size = 0
    free, passing = yield from _free(dialect, group, held_back, holding)
    for row in free:
        size += row.size
        if chosen and size > BYTES_MAX:
            break
        chosen.append(row)
    records = {row.row_id: row.record for row in chosen}
    for chunk, marks in chunks([row_id for row_id, record in records.items() if record is None]):
        found = yield Statement(f"SELECT row_id, record FROM tallymq_outbox WHERE row_id IN ({marks})", chunk)
        records |= {number(row_id): record for row_id, record in found.rows}
    return [
        Row(row.row_id, Outgoing(row.topic, row.key, bytes(record), row.delivery_time_ms), row.key_hash in passing)
        for row in chosen
        if (record := records[row.row_id]) is not None
    ]


def is_backlog(messages: Sequence[Outgoing]) -> bool:
    """Return whether a shipment is so large that more rows probably wait."""
    return len(messages) >= ROWS_MAX // 4 or sum([len(each.record) for each in messages]) >= BYTES_MAX // 4


def unconfirmed(
    group: str, held_back: Collection[str]
) -> Generator[Statement, Rows, tuple[list[tuple[int, str]], dict[str, set[str]]]]:
    """Return the rows that were sent as half messages, with their transactions, and each transaction's topics."""
    # These rows are at most a shipment or two, whatever the backlog. Sort them here, so that the query can use the
    # index.
    found = yield Statement(
        "SELECT row_id, txn_id, topic FROM tallymq_outbox WHERE producer_group = ? AND txn_id > '' AND refusal IS NULL",
        [group],
    )
    shipped: list[tuple[int, str]] = []
    topics: dict[str, set[str]] = {}
    for row_id, *names in found.rows:
        name, topic = map(text, names)
        if topic not in held_back:
            shipped.append((number(row_id), name))
            topics.setdefault(name, set()).add(topic)
    return sorted(shipped), topics


def topics(group: str) -> Generator[Statement, Rows, frozenset[str]]:
    """Return the topics of all waiting rows. It reads the whole backlog."""
    found = yield Statement(f"SELECT DISTINCT topic FROM tallymq_outbox {WAITING}", [group, 0])
    return frozenset(text(topic) for (topic,) in found.rows)


def has_waiting(group: str) -> Generator[Statement, Rows, bool]:
    """Return whether a round is likely to find rows."""
    return bool((yield Statement(ANY_WAITING, [group])).rows)


def oldest_id(group: str) -> Generator[Statement, Rows, int | None]:
    """Return the id of the group's oldest waiting row, if it has one."""
    found = yield Statement(ANY_WAITING, [group])
    return number(found.rows[0][0]) if found.rows else None


def newest() -> Generator[Statement, Rows, int]:
    """Return an id that no committed row exceeds."""
    return number((yield Statement("SELECT MAX(row_id) FROM tallymq_outbox")).rows[0][0] or 0)


def has_rows(
    group: str, up_to: int, holding: Collection[str] = (), since_ms: int = 0
) -> Generator[Statement, Rows, bool]:
    """Return whether a row that was written since a time, with an id of at most `up_to`, still waits for the broker."""
    where = f"producer_group = ? AND refusal IS NULL AND row_id <= ? AND created_ms >= ? AND {not_held(holding)}"
    sql = f"SELECT row_id FROM tallymq_outbox WHERE {where} LIMIT 1"
    return bool((yield Statement(sql, [group, up_to, since_ms, *holding])).rows)


def newest_stuck(group: str, up_to: int, since_ms: int, holding: Collection[str]) -> Generator[Statement, Rows, int]:
    """Return the highest id up to `up_to` of a row that was written since a time, and is rejected or behind one.

    Return 0 if there is none.
    """
    is_stuck = f"(refusal IS NOT NULL OR NOT ({not_held(holding)}))"
    where = f"producer_group = ? AND row_id <= ? AND created_ms >= ? AND {is_stuck}"
    found = yield Statement(f"SELECT MAX(row_id) FROM tallymq_outbox WHERE {where}", [group, up_to, since_ms, *holding])
    return number(found.rows[0][0] or 0)


def not_held(holding: Collection[str]) -> str:
    """Return the SQL condition that a row's key has no rejected row.

    Its parameters are the topics in `holding`. Evaluating it scans the table.
    """
    rejected = f"refusal IS NOT NULL AND key_hash <> 0 AND {one_of('topic', holding)}"
    return f"key_hash NOT IN (SELECT key_hash FROM tallymq_outbox WHERE {rejected})" if holding else "1 = 1"


def _page(
    dialect: str, group: str, held_back: Collection[str], after: int, blocked: Sequence[int]
) -> Generator[Statement, Rows, list[_Candidate]]:
    """Return the oldest rows after `after`, without held-back topics and blocked keys."""
    waiting = WAITING + (f" AND key_hash NOT IN ({', '.join('?' * len(blocked))})" if blocked else "")
    values = [group, after, *blocked]
    if not held_back:
        # Without the hint, MySQL scans in primary key order, through all rejected rows.
        hint = " FORCE INDEX (tallymq_outbox_group)" if dialect == "mysql" else ""
        found = yield Statement(f"{_PAGE}{hint} {waiting} ORDER BY row_id LIMIT ?", [*values, ROWS_MAX])
        return _candidates(found)
    rows: list[_Candidate] = []
    topic = ""
    before = _NUMBER_MAX
    # Read at most a page per topic, and nothing of held-back topics, which may be most of the table.
    while (found := (yield Statement(_NEXT_TOPIC, [group, topic]))).rows:
        topic = text(found.rows[0][0])
        if topic not in held_back:
            sql = f"{_PAGE} {waiting} AND row_id < ? AND topic = ? ORDER BY row_id LIMIT ?"
            found = yield Statement(sql, [*values, before, topic, ROWS_MAX])
            if found.rows:
                rows = sorted([*rows, *_candidates(found)], key=lambda row: row.row_id)[:ROWS_MAX]
            if len(rows) == ROWS_MAX:
                # There may be thousands of topics. From the remaining topics, only older rows matter.
                before = rows[-1].row_id
    return rows


def _is_whole_table(page: Sequence[_Candidate]) -> Generator[Statement, Rows, bool]:
    """Return whether the table has no other rows up to the end of the page. That is cheaper than a query by keys."""
    ids = [row.row_id for row in page]
    ((count, checksum),) = (yield Statement(_UP_TO, [ids[-1], len(ids) + 1])).rows
    return (number(count), number(checksum or 0)) == (len(ids), sum(ids))


def _free(
    dialect: str, group: str, held_back: Collection[str], holding: Collection[str]
) -> Generator[Statement, Rows, tuple[list[_Candidate], set[int]]]:
    """Return the oldest rows that no blocking row of the same key precedes, and the keys that pass a rejected row."""
    free: list[_Candidate] = []
    first_blocking: dict[int, int] = {}
    checksums = Counter[int]()
    passing: set[int] = set()
    last = 0
    while page := (yield from _page(dialect, group, held_back, last, list(first_blocking)[: schema.IDS_MAX])):
        topic_of = {row.key_hash: row.topic for row in page if row.key_hash and row.key_hash not in first_blocking}
        if not last and (not topic_of or (yield from _is_whole_table(page))):
            return page, passing
        last = page[-1].row_id
        for row in page:
            checksums[row.key_hash] += row.row_id
        for chunk, marks in chunks(sorted(topic_of)):
            found = yield Statement(_KEYS.format(marks), [group, group, *chunk, last])
            for key_hash, checksum, foreign_id, rejected_id in found.rows:
                key = number(key_hash)
                blocking = [foreign_id, rejected_id] if topic_of[key] in holding else [foreign_id]
                if number(checksum or 0) != checksums[key]:
                    first_blocking[key] = 0
                elif ids := [number(each) for each in blocking if each is not None]:
                    first_blocking[key] = min(ids)
                if rejected_id is not None and topic_of[key] not in holding:
                    passing.add(key)
        free += [row for row in page if row.row_id <= first_blocking.get(row.key_hash, last)]
        # Read another page if few rows are unblocked. Tiny shipments would be too slow.
        if len(page) < ROWS_MAX or len(free) >= ROWS_MAX // 2:
            break
    return free[:ROWS_MAX], passing
