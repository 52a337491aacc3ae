"""The SQL of the outbox table, where messages wait for the relay, and of the relay lease.

Invariants:
    - A row is written in the application's transaction, so it exists if and only if that committed.
    - Only the holder of the producer group's lease ships. The lease is a row of `tallymq_relay` whose fencing token
        grows with each claim and each shipment. A superseded relay finds another token and changes nothing.
    - A row records its service transaction together with that transaction's marker, before the message is visible. The
        next relay therefore looks the transaction up and does not send the row again.
    - A row is deleted only after the service confirms the commit. Until then no message of its key can overtake it,
        from any producer group of this database.
    - On the topics that a relay passes as `holding`, neither can a message overtake a rejected row of its key.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import xxhash

from tallymq._base.records import Outgoing
from tallymq._db.reach import require_all_rows
from tallymq._db.steps import Plain, Rows, Statement, begin, committed, now_ms, replicate_by_fence, text, write_markers
from tallymq.databases import schema

Value = TypeVar("Value", int, str)

ROWS_MAX = 2_000
"""The most rows per shipment. They share its fixed cost, which is mostly round trips."""
BYTES_MAX = 4 * 1024 * 1024
"""The most record bytes per shipment. A single larger row is still shipped."""
LEASE_MS = 5_000
"""The lease duration, by the database's clock. An early takeover wastes a shipment but loses no message."""
LEASE_MS_MAX = 60_000
"""A lease that lasts longer came from a wrong clock, and is ignored. Released clients take 30 s."""
SILENT_S_MAX = 10
"""The database ends the transaction of a relay that is silent for this long."""
INSERT_BYTES_MAX = 1024 * 1024
"""The most record bytes in an insert of several rows. MySQL limits the size of a statement."""

_NUMBER_MAX = 2**63 - 1
_ANYTHING = tuple(
    "SELECT row_id FROM tallymq_outbox "  # noqa: S608 - constants
    f"WHERE producer_group = ? AND txn_id {shipped} AND refusal IS NULL ORDER BY txn_id, row_id LIMIT 1"
    for shipped in ("= ''", "> ''")
)
"""Queries for unshipped and for shipped rows. A combined query would make MySQL scan all rejected rows. ORDER BY
selects the index that skips them.
"""
_RELAY = "SELECT token FROM tallymq_relay WHERE producer_group = ?"
_SIZES = "SELECT row_id, LENGTH(record), key_hash FROM tallymq_outbox"
_WAITING = "WHERE producer_group = ? AND txn_id = '' AND refusal IS NULL AND row_id > ?"
_NEXT_TOPIC = (
    "SELECT topic FROM tallymq_outbox WHERE producer_group = ? AND txn_id = '' AND topic > ? ORDER BY topic LIMIT 1"
)
_ENDS = (
    "SELECT (SELECT MIN(producer_group) FROM tallymq_outbox), (SELECT MAX(producer_group) FROM tallymq_outbox), "
    "(SELECT MAX(row_id) FROM tallymq_outbox)"
)
"""Reads the ends of indexes: a cheap test for rows of other groups, and the newest row."""


@dataclass(frozen=True, slots=True)
class Row:
    """A message in the outbox."""

    number: int
    outgoing: Outgoing


@dataclass(frozen=True, slots=True)
class RelayLease:
    """The relay lease and its work: rows that were shipped but not confirmed, or else rows to ship, oldest first."""

    token: int
    shipped: Sequence[tuple[int, str]]
    rows: Sequence[Row]
    topics: Mapping[str, Collection[str]]
    """The topics of each shipped transaction."""


HELD_ELSEWHERE = RelayLease(0, (), (), {})
"""The result when another relay holds the lease. If that relay is dead, its lease expires after LEASE_MS."""


def key_hash(outgoing: Outgoing) -> int:
    """Return the signed 64-bit hash by which rows of a topic and key are found. 0 for a message without a key."""
    if not outgoing.key:
        return 0
    return xxhash.xxh64_intdigest(outgoing.topic.encode() + b"\0" + outgoing.key) - (1 << 63)


def defer(group: str, messages: Sequence[Outgoing]) -> Plain:
    """Insert messages into the outbox, in the application's transaction: with one statement, unless they are many."""
    # Set `txn_id` explicitly: in older tables it has no default, and queries would miss a NULL.
    columns = "producer_group, topic, key_hash, txn_id, message_key, record, delivery_time_ms, created_ms"
    for chunk in _statement_sized(messages):
        rows = [(group, each.topic, key_hash(each), each.key, each.record, each.delivery_time_ms) for each in chunk]
        marks = ", ".join(["(?, ?, ?, '', ?, ?, ?, ?)"] * len(rows))
        values = [value for row in rows for value in (*row, now_ms())]
        yield Statement(f"INSERT INTO tallymq_outbox ({columns}) VALUES {marks}", values)  # noqa: S608 - only "?"


def _statement_sized(messages: Sequence[Outgoing]) -> Iterator[Sequence[Outgoing]]:
    start = size = 0
    for at, each in enumerate(messages):
        size += len(each.record)
        if at > start and (size > INSERT_BYTES_MAX or at - start == schema.IDS_MAX // 4):
            yield messages[start:at]
            start, size = at, len(each.record)
    if messages:
        yield messages[start:]


def is_waiting(hashes: Sequence[int], strict: Collection[int] = ()) -> Generator[Statement, Rows, bool]:
    """Return whether any of these keys has rows waiting, or one in `strict` has a rejected row.

    Run it outside a transaction, to see the latest commits.
    """
    for chunk, marks in _chunks(hashes):
        held = [each for each in chunk if each in strict]
        where = f"key_hash IN ({marks}) AND (refusal IS NULL OR {_one_of('key_hash', held)})"
        found = yield Statement(f"SELECT row_id FROM tallymq_outbox WHERE {where} LIMIT 1", [*chunk, *held])  # noqa: S608 - only "?"
        if found.rows:
            return True
    return False


def begin_watched(dialect: str) -> Plain:
    """Begin a relay's transaction. If the relay freezes or its host dies, the locks must not block all others."""
    yield from begin(dialect)
    if dialect == "postgresql":
        # A session that is stuck sending a result is not idle.
        names = ("idle_in_transaction_session_timeout", "tcp_user_timeout")
        yield Statement("SELECT " + ", ".join(f"set_config('{name}', '{SILENT_S_MAX}s', true)" for name in names))
    elif dialect == "mysql":
        yield Statement(f"SET SESSION wait_timeout = {SILENT_S_MAX}")


def claim(
    dialect: str, group: str, owner: str, held_back: Collection[str] = (), holding: Collection[str] = ()
) -> Generator[Statement, Rows, RelayLease | None]:
    """Take a group's lease and read its next work, leaving out the topics in `held_back`.

    Return HELD_ELSEWHERE if another relay has the lease, and None if the group has no rows.
    """
    owning = f"SELECT owner FROM tallymq_relay WHERE producer_group = ? AND {_is_leased(dialect)}"  # noqa: S608 - constants
    look = Statement(f"SELECT ({owning}), COALESCE(({_ANYTHING[0]}), ({_ANYTHING[1]}))", [group] * 3)
    holder, any_row = (yield look).rows[0]
    if any_row is None and holder is not None and text(holder).strip() == owner:
        # Release the lease, so that the next client to write a row can ship it at once. Then look again: a client that
        # has just found the lease taken relies on this relay.
        yield from leave(group, owner)
        holder, any_row = (yield look).rows[0]
    if any_row is None:
        return None
    if holder is not None and text(holder).strip() != owner:
        return HELD_ELSEWHERE
    yield from begin_watched(dialect)
    claimed = yield _claiming(dialect, group, owner)
    if claimed.count != 1 and not (yield Statement(_RELAY, [group])).rows:
        # Insert only if the row is missing. On MySQL the insert would lock an existing row and block other relays.
        verb, ending = schema.INSERT_OR_IGNORE[dialect]
        yield Statement(
            f"{verb} tallymq_relay (producer_group, owner, token, until_ms) VALUES (?, '', 0, 0){ending}", [group]
        )
        claimed = yield _claiming(dialect, group, owner)
    if claimed.count != 1:
        yield Statement("ROLLBACK")
        return HELD_ELSEWHERE
    found = yield Statement(_RELAY, [group])
    token = _integer(found.rows[0][0])
    # These are at most a shipment or two, whatever the backlog. Sort them here, so that the query can use the index.
    found = yield Statement(
        "SELECT row_id, txn_id, topic FROM tallymq_outbox WHERE producer_group = ? AND txn_id > '' AND refusal IS NULL",
        [group],
    )
    shipped: list[tuple[int, str]] = []
    topics: dict[str, set[str]] = {}
    for number, *names in found.rows:
        name, topic = map(text, names)
        if topic not in held_back:
            shipped.append((_integer(number), name))
            topics.setdefault(name, set()).add(topic)
    rows: Sequence[Row] = ()
    if not shipped:
        rows = yield from _oldest(dialect, group, held_back, holding)
    yield Statement("COMMIT")
    return RelayLease(token, sorted(shipped), rows, topics)


def renew(dialect: str, group: str, owner: str, token: int) -> Plain:
    """Extend the lease, unless another relay has taken it."""
    sql = (
        f"UPDATE tallymq_relay SET until_ms = {schema.CLOCK_MS[dialect]} + {LEASE_MS} "  # noqa: S608 - constants
        "WHERE producer_group = ? AND owner = ? AND token = ?"
    )
    yield Statement(sql, [group, owner, token])


def leave(group: str, owner: str) -> Plain:
    """Release the lease if this relay holds it, so that others need not wait for it to expire."""
    sql = "UPDATE tallymq_relay SET until_ms = 0 WHERE producer_group = ? AND owner = ? AND until_ms > 0"
    yield Statement(sql, [group, owner])


def _claiming(dialect: str, group: str, owner: str) -> Statement:
    """Return the statement that takes the lease."""
    now = schema.CLOCK_MS[dialect]
    sql = (
        f"UPDATE tallymq_relay SET owner = ?, token = token + 1, until_ms = {now} + {LEASE_MS} "  # noqa: S608 - constants
        f"WHERE producer_group = ? AND (owner = ? OR NOT {_is_leased(dialect)})"
    )
    return Statement(sql, [owner, group, owner])


def _is_leased(dialect: str) -> str:
    now = schema.CLOCK_MS[dialect]
    return f"(until_ms BETWEEN {now} AND {now} + {LEASE_MS_MAX})"


def unshipped(dialect: str, group: str, holding: Collection[str] = ()) -> Generator[Statement, Rows, Sequence[Row]]:
    """Return the next rows for a relay that still has the lease of its last shipment. `ship` verifies that."""
    if not (yield Statement(_ANYTHING[0], [group])).rows:
        return ()
    if dialect != "mysql":
        return (yield from _oldest(dialect, group, (), holding))
    # The server's default isolation level may show uncommitted rows.
    yield from begin_watched(dialect)
    found = yield from _oldest(dialect, group, (), holding)
    yield Statement("COMMIT")
    return found


def newest() -> Generator[Statement, Rows, int]:
    """Return an id that no committed row exceeds."""
    return _integer((yield Statement(_ENDS)).rows[0][2] or 0)


def has_rows(group: str, up_to: int, holding: Collection[str] = ()) -> Generator[Statement, Rows, bool]:
    """Return whether a row with an id of at most `up_to` still waits for the service's confirmation."""
    where = f"producer_group = ? AND refusal IS NULL AND row_id <= ? AND {not_held(holding)}"
    sql = f"SELECT row_id FROM tallymq_outbox WHERE {where} LIMIT 1"  # noqa: S608 - only "?"
    return bool((yield Statement(sql, [group, up_to, *holding])).rows)


def not_held(holding: Collection[str]) -> str:
    """Return the condition that a row's key has no rejected row. The topics are its parameters. It scans the table."""
    rejected = f"refusal IS NOT NULL AND key_hash <> 0 AND {_one_of('topic', holding)}"
    return f"key_hash NOT IN (SELECT key_hash FROM tallymq_outbox WHERE {rejected})" if holding else "1 = 1"  # noqa: S608 - only "?"


def _one_of(column: str, values: Collection[object]) -> str:
    return f"{column} IN ({', '.join('?' * len(values))})" if values else "1 = 0"


def _page(
    dialect: str, group: str, held_back: Collection[str], after: int, blocked: Sequence[int]
) -> Generator[Statement, Rows, Sequence[Sequence[Any]]]:
    """Return id, size and key hash of the oldest rows after `after`, without held-back topics and blocked keys."""
    waiting = _WAITING + (f" AND key_hash NOT IN ({', '.join('?' * len(blocked))})" if blocked else "")
    values = [group, after, *blocked]
    if not held_back:
        # Without the hint, MySQL scans in primary key order, through all rejected rows.
        hint = " FORCE INDEX (tallymq_outbox_group)" if dialect == "mysql" else ""
        found = yield Statement(f"{_SIZES}{hint} {waiting} ORDER BY row_id LIMIT ?", [*values, ROWS_MAX])
        return found.rows
    rows: list[Sequence[Any]] = []
    topic, before = "", _NUMBER_MAX
    # Read at most a page per topic, and nothing of held-back topics, which may be most of the table.
    while (found := (yield Statement(_NEXT_TOPIC, [group, topic]))).rows:
        topic = text(found.rows[0][0])
        if topic not in held_back:
            sql = f"{_SIZES} {waiting} AND row_id < ? AND topic = ? ORDER BY row_id LIMIT ?"
            found = yield Statement(sql, [*values, before, topic, ROWS_MAX])
            if found.rows:
                rows = sorted([*rows, *found.rows], key=lambda row: _integer(row[0]))[:ROWS_MAX]
            if len(rows) == ROWS_MAX:
                # There may be thousands of topics. From the remaining ones, only older rows matter.
                before = _integer(rows[-1][0])
    return rows


def _first_blocking(
    group: str, hashes: Sequence[int], before: int, holding: Collection[str]
) -> Generator[Statement, Rows, dict[int, int]]:
    """Return, for each of these keys, the oldest row below `before` that is another group's, or rejected."""
    first: dict[int, int] = {}
    for chunk, marks in _chunks(hashes):
        found = yield Statement(
            f"SELECT key_hash, MIN(row_id) FROM tallymq_outbox WHERE key_hash IN ({marks}) "  # noqa: S608 - only "?"
            "AND row_id < ? AND (refusal IS NULL AND (producer_group < ? OR producer_group > ?) "
            f"OR refusal IS NOT NULL AND {_one_of('topic', holding)}) GROUP BY key_hash",
            [*chunk, before, group, group, *holding],
        )
        first |= {_integer(key): _integer(number) for key, number in found.rows}
    return first


def _sizes(
    dialect: str, group: str, held_back: Collection[str], holding: Collection[str]
) -> Generator[Statement, Rows, Sequence[Sequence[Any]]]:
    """Return id, size and key hash of the oldest rows that no blocking row of the same key precedes."""
    *groups, last_id = (yield Statement(_ENDS)).rows[0]
    is_alone = all(each is None or text(each) == group for each in groups)
    free: list[Sequence[Any]] = []
    first: dict[int, int] = {}
    last = 0
    while True:
        found = yield from _page(dialect, group, held_back, last, list(first)[: schema.IDS_MAX])
        # A newer row may follow one of its key that committed after an earlier page was read.
        page = [[_integer(value) for value in row] for row in found if _integer(row[0]) <= _integer(last_id or 0)]
        if page and (holding or not is_alone):
            last = _integer(page[-1][0])
            unknown = {_integer(key) for _number, _size, key in page if key} - first.keys()
            first |= yield from _first_blocking(group, sorted(unknown), last, holding)
        free += [row for row in page if first.get(row[2], row[0]) >= row[0]]
        # Read another page if few rows are unblocked. Tiny shipments would be too slow.
        if len(page) < ROWS_MAX or len(free) >= ROWS_MAX // 2:
            return free[:ROWS_MAX]


def _oldest(
    dialect: str, group: str, held_back: Collection[str], holding: Collection[str]
) -> Generator[Statement, Rows, list[Row]]:
    """Return the oldest rows that fit one shipment. Sizes are read first, because one row may have 4 MiB."""
    sizes = yield from _sizes(dialect, group, held_back, holding)
    chosen: list[int] = []
    size = 0
    for number, length, _key in sizes:
        size += _integer(length)
        if chosen and size > BYTES_MAX:
            break
        chosen.append(_integer(number))
    columns = "row_id, topic, message_key, record, delivery_time_ms"
    rows: list[Row] = []
    for chunk, marks in _chunks(chosen):
        sql = f"SELECT {columns} FROM tallymq_outbox WHERE row_id IN ({marks}) ORDER BY row_id"  # noqa: S608 - only "?"
        found = yield Statement(sql, chunk)
        rows += [
            Row(_integer(number), Outgoing(text(topic), _octets(key), _octets(record), _integer(time_ms)))
            for number, topic, key, record, time_ms in found.rows
        ]
    return rows


def ship(
    dialect: str,
    group: str,
    owner: str,
    token: int,
    identities: Sequence[tuple[int, str]],
    confirmed: Sequence[str] = (),
) -> Generator[Statement, Rows, bool]:
    """Record each row's transaction and write the markers. Return False, with no change, if the lease was lost.

    It raises the lease's token by one, and deletes the rows of earlier transactions that are `confirmed`. It may be
    repeated after the reply to its COMMIT was lost. It also returns False if a row no longer waits, as when a proxy has
    read it from a lagging replica.
    """
    yield from begin_watched(dialect)
    sql = (
        f"UPDATE tallymq_relay SET token = token + 1, until_ms = {schema.CLOCK_MS[dialect]} + {LEASE_MS} "  # noqa: S608 - constants
        "WHERE producer_group = ? AND owner = ? AND token = ?"
    )
    kept = yield Statement(sql, [group, owner, token])
    transactions = by_transaction(identities)
    if kept.count != 1:
        is_repeated = yield from committed(dialect, list(transactions)[:1], locking=True)
        if is_repeated:
            yield from replicate_by_fence(dialect)
        yield Statement("COMMIT")
        return bool(is_repeated)
    yield from _delete(dialect, group, confirmed)
    for identity, numbers in transactions.items():
        for chunk, marks in _chunks(numbers):
            # LENGTH keeps the planner from using an index of all waiting rows.
            sql = f"UPDATE tallymq_outbox SET txn_id = ? WHERE row_id IN ({marks}) AND LENGTH(txn_id) = 0"  # noqa: S608 - only "?"
            if (yield Statement(sql, [identity, *chunk])).count != len(chunk):
                yield Statement("ROLLBACK")
                return False
    yield from write_markers(list(transactions))
    yield Statement("COMMIT")
    return True


def by_transaction(identities: Sequence[tuple[int, str]]) -> dict[str, list[int]]:
    """Group row ids by their transaction."""
    transactions: dict[str, list[int]] = {}
    for number, identity in identities:
        transactions.setdefault(identity, []).append(number)
    return transactions


def delete(dialect: str, group: str, identities: Sequence[str]) -> Plain:
    """Delete the rows of transactions that the service has confirmed."""
    # Use a READ COMMITTED transaction. Otherwise MySQL takes gap locks, which block the application's inserts.
    yield from begin_watched(dialect)
    yield from _delete(dialect, group, identities)
    yield Statement("COMMIT")


def _delete(dialect: str, group: str, identities: Sequence[str]) -> Plain:
    delete_from = "DELETE FROM tallymq_outbox"
    if dialect == "mysql":
        # Without the hint, MySQL scans the table and waits for each row of an open application transaction.
        delete_from = "DELETE gone FROM tallymq_outbox AS gone FORCE INDEX (tallymq_outbox_group)"
    for chunk, marks in _chunks(identities):
        where = f"producer_group = ? AND refusal IS NULL AND txn_id IN ({marks})"
        yield Statement(f"{delete_from} WHERE {where}", [group, *chunk])


def set_aside(dialect: str, numbers: Sequence[int], reason: str, identity: str = "") -> Plain:
    """Mark rows as permanently rejected, with the error name. They stay until they are retried or deleted.

    `identity` is the transaction that they were shipped as. If it has changed, another relay has taken them over.
    """
    yield from begin_watched(dialect)
    for chunk, marks in _chunks(numbers):
        sql = f"UPDATE tallymq_outbox SET refusal = ? WHERE txn_id = ? AND row_id IN ({marks})"  # noqa: S608 - only "?"
        yield Statement(sql, [reason[:255], identity, *chunk])
    yield Statement("COMMIT")


def set_topic_aside(dialect: str, group: str, topic: str, reason: str) -> Generator[Statement, Rows, int]:
    """Mark all waiting rows of a topic as rejected, a page at a time, and return their number."""
    last = count = 0
    while True:
        sql = f"{_SIZES} {_WAITING} AND topic = ? ORDER BY row_id LIMIT ?"
        found = yield Statement(sql, [group, last, topic, schema.IDS_MAX])
        numbers = [_integer(number) for number, _size, _key in found.rows]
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
    """Query the tables, so that a missing one raises. Also adopt rows that older clients left with a NULL `txn_id`."""
    yield Statement("SELECT token FROM tallymq_relay WHERE producer_group = ?", [""])
    yield from require_all_rows(dialect, "tallymq_outbox", allow_filter=True)
    unnamed = "producer_group = ? AND txn_id IS NULL"
    found = yield Statement(f"SELECT row_id, refusal FROM tallymq_outbox WHERE {unnamed} LIMIT 1", [group])  # noqa: S608 - only "?"
    if found.rows:
        yield from begin_watched(dialect)
        yield Statement(f"UPDATE tallymq_outbox SET txn_id = '' WHERE {unnamed}", [group])  # noqa: S608 - only "?"
        yield Statement("COMMIT")


def _chunks(values: Sequence[Value]) -> Iterator[tuple[Sequence[Value], str]]:
    """Yield the values in chunks that fit one statement, each with its "?" placeholders."""
    for start in range(0, len(values), schema.IDS_MAX):
        chunk = values[start : start + schema.IDS_MAX]
        yield chunk, ", ".join("?" * len(chunk))


def _integer(value: Any) -> int:  # noqa: ANN401 - a database's number
    return int(value)


def _octets(value: Any) -> bytes:  # noqa: ANN401 - bytes or a view of them
    return bytes(value)
