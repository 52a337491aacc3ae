"""The outbox: messages that wait in the user's database until the service can be reached, and whose turn it is to ship.

Rule 1. A row is written in the user's transaction, so it is there if, and only if, that committed.
Rule 2. Whoever ships has the turn of the producer group: a row of `tallymq_relay` with a token that grows with each
    claim and each shipment. A relay that was overtaken finds another token, and changes nothing.
Rule 3. A row names the transaction that it goes out as before anybody can see that one, in the same database
    transaction as that one's marker. So whoever comes next asks the service about it, and sends nothing twice.
Rule 4. A row goes only once the service has confirmed the commit: until then its key stays in the outbox, and nothing
    of that key overtakes it, whichever group of this database it is of.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import xxhash

from tallymq._base.records import Outgoing
from tallymq.databases import schema
from tallymq.databases.steps import Plain, Rows, Statement, begin, now_ms, text, write_markers

Value = TypeVar("Value", int, str)

ROWS_MAX = 2_000
"""Rows of one shipment: what it costs besides them, round trips mostly, is shared by all."""
BYTES_MAX = 4 * 1024 * 1024
"""Of the records of one shipment; one row goes whatever its size."""
TURN_MS = 30_000
"""How long a claim holds, by the database's clock. Who claims too early costs another its shipment, no message."""

_NUMBER_MAX = 2**63 - 1
_ANYTHING = tuple(
    "SELECT row_id FROM tallymq_outbox "  # noqa: S608 - constants
    f"WHERE producer_group = ? AND txn_id {shipped} AND refusal IS NULL ORDER BY txn_id, row_id LIMIT 1"
    for shipped in ("= ''", "> ''")
)
"""Rows to ship, and rows shipped: asked for both at once MySQL passes over all that was refused. In an order, so that
the index is taken which leaves that out."""
_RELAY = "SELECT token FROM tallymq_relay WHERE producer_group = ?"
_SIZES = "SELECT row_id, LENGTH(record), key_hash FROM tallymq_outbox"
_WAITING = "WHERE producer_group = ? AND txn_id = '' AND refusal IS NULL AND row_id > ?"
_NEXT_TOPIC = (
    "SELECT topic FROM tallymq_outbox WHERE producer_group = ? AND txn_id = '' AND topic > ? ORDER BY topic LIMIT 1"
)
_FIRST_AND_LAST_GROUP = (
    "SELECT (SELECT MIN(producer_group) FROM tallymq_outbox), (SELECT MAX(producer_group) FROM tallymq_outbox)"
)
"""The ends of an index: whether there is any other group than one's own costs nothing."""


@dataclass(frozen=True, slots=True)
class Row:
    """A message that waits."""

    number: int
    outgoing: Outgoing


@dataclass(frozen=True, slots=True)
class Turn:
    """What a relay found when its turn came: rows shipped and not confirmed, or else rows to ship, oldest first."""

    token: int
    shipped: Sequence[tuple[int, str]]
    rows: Sequence[Row]
    topics: Mapping[str, Collection[str]]
    """Of each transaction shipped."""


ANOTHERS = Turn(0, (), (), {})
"""Another relay's. It may be dead: then it ends after TURN_MS."""


def key_hash(outgoing: Outgoing) -> int:
    """Return by what a key is found, 64 bits with a sign as databases have it; 0 for a message without a key."""
    if not outgoing.key:
        return 0
    return xxhash.xxh64_intdigest(outgoing.topic.encode() + b"\0" + outgoing.key) - (1 << 63)


def defer(group: str, messages: Sequence[Outgoing]) -> Plain:
    """In the user's transaction: these messages go out once the service can be reached."""
    # Each named: a table that an earlier build made has no default for `txn_id`, and nobody finds what has NULL there.
    columns = "producer_group, topic, key_hash, txn_id, message_key, record, delivery_time_ms, created_ms"
    for each in messages:
        values = [group, each.topic, key_hash(each), each.key, each.record, each.delivery_time_ms, now_ms()]
        yield Statement(f"INSERT INTO tallymq_outbox ({columns}) VALUES (?, ?, ?, '', ?, ?, ?, ?)", values)  # noqa: S608 - only "?"


def is_waiting(hashes: Sequence[int]) -> Generator[Statement, Rows, bool]:
    """Tell whether anything of these keys waits here. In no transaction: what is newest and committed counts."""
    for chunk, marks in _chunks(hashes):
        sql = f"SELECT row_id FROM tallymq_outbox WHERE key_hash IN ({marks}) AND refusal IS NULL LIMIT 1"  # noqa: S608 - only "?"
        found = yield Statement(sql, chunk)
        if found.rows:
            return True
    return False


def claim(
    dialect: str, group: str, owner: str, held_back: Collection[str] = ()
) -> Generator[Statement, Rows, Turn | None]:
    """Take the turn of a group, or return ANOTHERS where another relay has it, or None where nothing waits for any.

    No row is of a topic held back.
    """
    for sql in _ANYTHING:
        if (yield Statement(sql, [group])).rows:
            break
    else:
        # Whoever is next to write a row ships it at once.
        yield from leave(group, owner)
        return None
    yield from begin(dialect)
    claimed = yield _claiming(dialect, group, owner)
    if claimed.count != 1 and not (yield Statement(_RELAY, [group])).rows:
        # Not where there is a row: on MySQL this would lock it, and whoever else waits for the turn, too.
        verb, ending = schema.INSERT_OR_IGNORE[dialect]
        yield Statement(
            f"{verb} tallymq_relay (producer_group, owner, token, until_ms) VALUES (?, '', 0, 0){ending}", [group]
        )
        claimed = yield _claiming(dialect, group, owner)
    if claimed.count != 1:
        yield Statement("ROLLBACK")
        return ANOTHERS
    found = yield Statement(_RELAY, [group])
    token = _integer(found.rows[0][0])
    # A shipment or two, whatever waits behind them: so they are sorted here, and the index serves.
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
        rows = yield from _oldest(dialect, group, held_back)
    yield Statement("COMMIT")
    return Turn(token, sorted(shipped), rows, topics)


def leave(group: str, owner: str) -> Plain:
    """Give the turn back, if it is this relay's: nobody has to wait until it ends."""
    sql = "UPDATE tallymq_relay SET until_ms = 0 WHERE producer_group = ? AND owner = ? AND until_ms > 0"
    yield Statement(sql, [group, owner])


def _claiming(dialect: str, group: str, owner: str) -> Statement:
    """Return the claim. One that lasts longer than any can was made while the clock was wrong, and holds nobody up."""
    now = schema.CLOCK_MS[dialect]
    sql = (
        f"UPDATE tallymq_relay SET owner = ?, token = token + 1, until_ms = {now} + {TURN_MS} "  # noqa: S608 - constants
        f"WHERE producer_group = ? AND (owner = ? OR until_ms < {now} OR until_ms > {now} + {2 * TURN_MS})"
    )
    return Statement(sql, [owner, group, owner])


def _page(
    dialect: str, group: str, held_back: Collection[str], after: int, blocked: Sequence[int]
) -> Generator[Statement, Rows, Sequence[Sequence[Any]]]:
    """Return number, size and key of the oldest rows behind a number, without the topics held back and these keys."""
    waiting = _WAITING + (f" AND key_hash NOT IN ({', '.join('?' * len(blocked))})" if blocked else "")
    values = [group, after, *blocked]
    if not held_back:
        # Without the hint MySQL reads the table in the order of its rows, and with them all that were refused.
        hint = " FORCE INDEX (tallymq_outbox_group)" if dialect == "mysql" else ""
        found = yield Statement(f"{_SIZES}{hint} {waiting} ORDER BY row_id LIMIT ?", [*values, ROWS_MAX])
        return found.rows
    rows: list[Sequence[Any]] = []
    topic, before = "", _NUMBER_MAX
    # Of each topic a page at most is read, and nothing of those held back, which may be most of the table.
    while (found := (yield Statement(_NEXT_TOPIC, [group, topic]))).rows:
        topic = text(found.rows[0][0])
        if topic not in held_back:
            sql = f"{_SIZES} {waiting} AND row_id < ? AND topic = ? ORDER BY row_id LIMIT ?"
            found = yield Statement(sql, [*values, before, topic, ROWS_MAX])
            if found.rows:
                rows = sorted([*rows, *found.rows], key=lambda row: _integer(row[0]))[:ROWS_MAX]
            if len(rows) == ROWS_MAX:
                # There may be thousands of topics: of the others only what is older is of interest.
                before = _integer(rows[-1][0])
    return rows


def _first_of_others(group: str, hashes: Sequence[int], before: int) -> Generator[Statement, Rows, dict[int, int]]:
    """Return the oldest row that another group has of each of these keys, if that is older than a number."""
    first: dict[int, int] = {}
    for chunk, marks in _chunks(hashes):
        found = yield Statement(
            f"SELECT key_hash, MIN(row_id) FROM tallymq_outbox WHERE key_hash IN ({marks}) "  # noqa: S608 - only "?"
            "AND row_id < ? AND refusal IS NULL AND (producer_group < ? OR producer_group > ?) GROUP BY key_hash",
            [*chunk, before, group, group],
        )
        first |= {_integer(key): _integer(number) for key, number in found.rows}
    return first


def _sizes(dialect: str, group: str, held_back: Collection[str]) -> Generator[Statement, Rows, Sequence[Sequence[Any]]]:
    """Return number, size and key of the oldest rows that are behind no other group's."""
    groups = yield Statement(_FIRST_AND_LAST_GROUP)
    is_alone = all(each is None or text(each) == group for each in groups.rows[0])
    free: list[Sequence[Any]] = []
    first: dict[int, int] = {}
    last = 0
    while True:
        found = yield from _page(dialect, group, held_back, last, list(first)[: schema.IDS_MAX])
        page = [[_integer(value) for value in row] for row in found]
        if page and not is_alone:
            last = _integer(page[-1][0])
            unknown = {_integer(key) for _number, _size, key in page if key} - first.keys()
            first |= yield from _first_of_others(group, sorted(unknown), last)
        free += [row for row in page if first.get(row[2], row[0]) >= row[0]]
        # Another page where few are free: shipments of single rows would take for ever.
        if len(page) < ROWS_MAX or len(free) >= ROWS_MAX // 2:
            return free[:ROWS_MAX]


def _oldest(dialect: str, group: str, held_back: Collection[str]) -> Generator[Statement, Rows, list[Row]]:
    """Return the oldest rows, as many as one shipment holds. Their sizes are asked for first: one may be of 4 MiB."""
    sizes = yield from _sizes(dialect, group, held_back)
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
    dialect: str, group: str, owner: str, token: int, identities: Sequence[tuple[int, str]]
) -> Generator[Statement, Rows, bool]:
    """Say as which transactions rows go out, and that those commit; False, and nothing, where the turn is another's."""
    yield from begin(dialect)
    sql = (
        f"UPDATE tallymq_relay SET token = token + 1, until_ms = {schema.CLOCK_MS[dialect]} + {TURN_MS} "  # noqa: S608 - constants
        "WHERE producer_group = ? AND owner = ? AND token = ?"
    )
    kept = yield Statement(sql, [group, owner, token])
    if kept.count != 1:
        yield Statement("ROLLBACK")
        return False
    transactions = by_transaction(identities)
    for identity, numbers in transactions.items():
        for chunk, marks in _chunks(numbers):
            yield Statement(f"UPDATE tallymq_outbox SET txn_id = ? WHERE row_id IN ({marks})", [identity, *chunk])  # noqa: S608 - only "?"
    yield from write_markers(list(transactions))
    yield Statement("COMMIT")
    return True


def by_transaction(identities: Sequence[tuple[int, str]]) -> dict[str, list[int]]:
    """Return the numbers of the rows that go out as each transaction."""
    transactions: dict[str, list[int]] = {}
    for number, identity in identities:
        transactions.setdefault(identity, []).append(number)
    return transactions


def delete(dialect: str, group: str, identities: Sequence[str]) -> Plain:
    """Take away the rows of transactions that the service said are decided."""
    delete_from = "DELETE FROM tallymq_outbox"
    if dialect == "mysql":
        # As `schema` does it: without the hint it looks through the table, and waits at each row of a transaction of
        # the users' that is under way.
        delete_from = "DELETE gone FROM tallymq_outbox AS gone FORCE INDEX (tallymq_outbox_group)"
    # In a transaction for its isolation: else MySQL locks the gap beside them, where the users insert theirs.
    yield from begin(dialect)
    for chunk, marks in _chunks(identities):
        where = f"producer_group = ? AND refusal IS NULL AND txn_id IN ({marks})"
        yield Statement(f"{delete_from} WHERE {where}", [group, *chunk])
    yield Statement("COMMIT")


def set_aside(dialect: str, numbers: Sequence[int], refusal: str, identity: str = "") -> Plain:
    """Let rows that the service refuses for good stay behind, with why; others of their keys go on.

    `identity`: as which transaction they were shipped. Where that has changed it is another relay's business.
    """
    yield from begin(dialect)
    for chunk, marks in _chunks(numbers):
        sql = f"UPDATE tallymq_outbox SET refusal = ? WHERE txn_id = ? AND row_id IN ({marks})"  # noqa: S608 - only "?"
        yield Statement(sql, [refusal[:255], identity, *chunk])
    yield Statement("COMMIT")


def set_topic_aside(dialect: str, group: str, topic: str, refusal: str) -> Generator[Statement, Rows, int]:
    """Let all rows of a topic that wait stay behind, a page at a time; return how many they are."""
    last = count = 0
    while True:
        sql = f"{_SIZES} {_WAITING} AND topic = ? ORDER BY row_id LIMIT ?"
        found = yield Statement(sql, [group, last, topic, schema.IDS_MAX])
        numbers = [_integer(number) for number, _size, _key in found.rows]
        if not numbers:
            return count
        yield from set_aside(dialect, numbers, refusal)
        last = numbers[-1]
        count += len(numbers)


def probe_outbox(dialect: str, group: str) -> Plain:
    """Touch the tables; the driver's error says if one is not there. Adopt what waits from an earlier build."""
    yield Statement("SELECT token FROM tallymq_relay WHERE producer_group = ?", [""])
    unnamed = "producer_group = ? AND txn_id IS NULL"
    found = yield Statement(f"SELECT row_id, refusal FROM tallymq_outbox WHERE {unnamed} LIMIT 1", [group])  # noqa: S608 - only "?"
    if found.rows:
        yield from begin(dialect)
        yield Statement(f"UPDATE tallymq_outbox SET txn_id = '' WHERE {unnamed}", [group])  # noqa: S608 - only "?"
        yield Statement("COMMIT")


def _chunks(values: Sequence[Value]) -> Iterator[tuple[Sequence[Value], str]]:
    """Return as many values as one statement names, again and again, each time with a "?" for each."""
    for start in range(0, len(values), schema.IDS_MAX):
        chunk = values[start : start + schema.IDS_MAX]
        yield chunk, ", ".join("?" * len(chunk))


def _integer(value: Any) -> int:  # noqa: ANN401 - a database's number
    return int(value)


def _octets(value: Any) -> bytes:  # noqa: ANN401 - bytes or a view of them
    return bytes(value)
