"""The SQL of pruning the inbox: the horizon of each queue, the pruner's lease, and the deletion.

A queue's *horizon* is a time. The group had finished every message that became visible before it, and the inbox rows of
those messages may be gone. The horizon is a time and not an offset, because offsets start over in a recreated topic and
are reused after a restore.

The rows are found by walking the primary key. An index on offsets would slow every handler's transaction, and building
it on a large table would block them.
"""

from collections.abc import Generator, Sequence
from typing import NamedTuple

import xxhash

from tallymq._db.steps import Plain, Rows, Statement, begin, number, text
from tallymq._db.visibility import Unreadable, may_have_rows, require_unfiltered
from tallymq.databases import schema

HORIZON_CACHED_MS = 1_000
"""How long a consumer relies on the horizons that it has read."""
GRACE_S = 3.0
"""The wait between moving a horizon and deleting rows, so that every consumer has read the new horizon."""
LEASE_MS = 60_000
WALKED_MAX = 5_000
"""The rows that one query examines."""

_HAS_ROWS = {
    "sqlite": "SELECT 1 FROM tallymq_inbox LIMIT 1 OFFSET ?",
    "postgresql": "SELECT 1 FROM pg_class WHERE oid = to_regclass('tallymq_inbox') AND reltuples > CAST(? AS BIGINT)",
    "mysql": "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() "
    "AND table_name = 'tallymq_inbox' AND table_rows > ?",
}
_DELETE = {
    "sqlite": "DELETE FROM tallymq_inbox",
    "postgresql": "DELETE FROM tallymq_inbox",
    "mysql": "DELETE handled FROM tallymq_inbox AS handled FORCE INDEX (PRIMARY)",
}
_OF_TOPIC = "consumer_group = ? AND topic = ?"


class Row(NamedTuple):
    """A row of the inbox."""

    message_id: str
    queue: int
    offset: int
    created_ms: int


def clock_ms(dialect: str) -> Generator[Statement, Rows, int]:
    """Return the database's time."""
    return number((yield Statement(f"SELECT {schema.CLOCK_MS[dialect]}")).rows[0][0])


def probe(dialect: str) -> Plain:
    """Query the tables of pruning, so that the driver raises if one is missing. Raises Unreadable."""
    yield Statement("SELECT 1 FROM tallymq_pruned, tallymq_pruner WHERE 1 = 0")
    yield from require_visible(dialect)


def require_visible(dialect: str) -> Plain:
    """Raise Unreadable if a policy may hide rows from a pruner, which would report that there are none."""
    for table in ("tallymq_inbox", "tallymq_pruned", "tallymq_pruner"):
        yield from require_unfiltered(dialect, table)


def horizons(dialect: str, group: str, topic: str, locking: str = "") -> Generator[Statement, Rows, dict[int, int]]:
    """Return the horizon of each queue that was pruned, in Unix milliseconds. Raises Unreadable.

    `locking` is the query's locking clause.
    """
    if not (yield from may_have_rows(dialect, "tallymq_pruned")):
        return {}
    found = yield Statement(f"SELECT queue, before_ms FROM tallymq_pruned WHERE {_OF_TOPIC}{locking}", [group, topic])  # noqa: S608 - constants
    return {number(queue): number(before_ms) for queue, before_ms in found.rows}


def horizons_for_consumer(
    dialect: str, group: str, topic: str, *, avoids_snapshot: bool = False
) -> Generator[Statement, Rows, dict[int, int]]:
    """Like `horizons`, but for a consumer whose role may lack access to `tallymq_pruned`.

    MySQL gives such a role the same error whether the table is missing or forbidden. So a pruner also leaves a notice
    row in the inbox, and without that row the consumer knows that nothing was pruned.

    With `avoids_snapshot`, MySQL reads with a shared lock, for which the right to SELECT is enough.
    """
    locking = " LOCK IN SHARE MODE" if avoids_snapshot and dialect == "mysql" else ""
    try:
        return (yield from horizons(dialect, group, topic, locking))
    except Unreadable:
        notice, values = schema.select_inbox("", [_notice_id(group, topic)])
        if dialect != "mysql" or (yield Statement(notice + locking, values)).rows:
            raise
    return {}


def _notice_id(group: str, topic: str) -> str:
    return xxhash.xxh128_hexdigest(f"{group} {topic}".encode())


def advance(dialect: str, group: str, topic: str, queue: int, before_ms: int, before_offset: int) -> Plain:
    """Advance a queue's horizon, unless it is later already. `before_offset` is stored only for people to read."""
    verb, ending = schema.insert_or_ignore(dialect, "tallymq_pruned")
    columns = "consumer_group, topic, queue, before_ms, before_offset"
    yield from begin(dialect)
    yield Statement(f"{verb} tallymq_pruned ({columns}) VALUES (?, ?, ?, 0, 0){ending}", [group, topic, queue])
    yield Statement(
        f"UPDATE tallymq_pruned SET before_ms = ?, before_offset = ? WHERE {_OF_TOPIC} AND queue = ? AND before_ms < ?",  # noqa: S608 - a constant
        [before_ms, before_offset, group, topic, queue, before_ms],
    )
    if dialect == "mysql":
        yield Statement(*schema.insert_inbox(dialect, [("", _notice_id(group, topic), "", 0, 0, before_ms)]))
    stored = yield from horizons(dialect, group, topic)
    yield Statement("COMMIT")
    if stored.get(queue, 0) < before_ms:
        raise Unreadable("An update of tallymq_pruned had no effect.", hint="Let its policies allow UPDATE.")


def take_lease(dialect: str, group: str, topic: str, owner: str, every_ms: int) -> Generator[Statement, Rows, bool]:
    """Take or renew the lease. Return False if another pruner has it, or has finished within `every_ms`."""
    verb, ending = schema.insert_or_ignore(dialect, "tallymq_pruner")
    columns = "consumer_group, topic, owner, until_ms, finished_ms"
    yield from begin(dialect)
    now_ms = yield from clock_ms(dialect)
    yield Statement(f"{verb} tallymq_pruner ({columns}) VALUES (?, ?, '', 0, 0){ending}", [group, topic])
    yield Statement(
        f"UPDATE tallymq_pruner SET owner = ?, until_ms = ? WHERE {_OF_TOPIC} "  # noqa: S608 - a constant
        "AND (owner = ? OR (until_ms <= ? AND finished_ms <= ?))",
        [owner, now_ms + LEASE_MS, group, topic, owner, now_ms, now_ms - every_ms],
    )
    # Read the owner back, because MySQL's row count omits a row whose values stay the same.
    found = yield Statement(f"SELECT owner FROM tallymq_pruner WHERE {_OF_TOPIC}", [group, topic])  # noqa: S608 - a constant
    yield Statement("COMMIT")
    return text(found.rows[0][0]) == owner


def end_lease(dialect: str, group: str, topic: str, owner: str, *, is_finished: bool) -> Plain:
    """Give the lease up, and record whether the whole topic was pruned."""
    finished = schema.CLOCK_MS[dialect] if is_finished else "finished_ms"
    yield from begin(dialect)
    yield Statement(
        f"UPDATE tallymq_pruner SET owner = '', until_ms = 0, finished_ms = {finished} WHERE {_OF_TOPIC} AND owner = ?",  # noqa: S608 - constants
        [group, topic, owner],
    )
    yield Statement("COMMIT")


def groups() -> Generator[Statement, Rows, list[str]]:
    """Return the groups that have rows, with one index lookup for each."""
    found = [""]
    sql = "SELECT consumer_group FROM tallymq_inbox WHERE consumer_group > ? ORDER BY consumer_group LIMIT 1"
    while rows := (yield Statement(sql, [found[-1]])).rows:
        found.append(text(rows[0][0]))
    return found[1:]


def old_rows(group: str, topic: str, after: str, before_ms: int) -> Generator[Statement, Rows, tuple[list[Row], str]]:
    """Examine the group's next WALKED_MAX rows after the id `after`.

    Return the topic's rows among them that predate `before_ms`, and the last id examined, or "" at the end.
    """
    following = "FROM tallymq_inbox WHERE consumer_group = ? AND message_id > ?"
    sql = f"SELECT message_id {following} ORDER BY message_id LIMIT 1 OFFSET {WALKED_MAX - 1}"
    last = "".join(text(row[0]) for row in (yield Statement(sql, [group, after])).rows)
    found = yield Statement(
        f"SELECT message_id, queue, queue_offset, created_ms {following} AND message_id <= ? AND topic = ? "
        "AND created_ms < ?",
        [group, after, last or "z", topic, before_ms],
    )
    return [Row(text(row[0]), number(row[1]), number(row[2]), number(row[3])) for row in found.rows], last


def delete(dialect: str, group: str, rows: Sequence[Row]) -> Generator[Statement, Rows, int]:
    """Delete up to IDS_MAX rows by their keys, which locks no others, and return how many were there."""
    marks = ", ".join("?" * len(rows))
    yield from begin(dialect)
    deleted = yield Statement(
        f"{_DELETE[dialect]} WHERE consumer_group = ? AND message_id IN ({marks}) AND created_ms <= ?",
        [group, *[row.message_id for row in rows], max(row.created_ms for row in rows)],
    )
    yield Statement("COMMIT")
    return deleted.count


def older_than(group: str, ids: Sequence[str], time_ms: int) -> Generator[Statement, Rows, list[str]]:
    """Return the ids, among `ids`, whose rows were created before `time_ms`."""
    sql, values = schema.select_inbox(group, ids)
    return [text(row[0]) for row in (yield Statement(f"{sql} AND created_ms < ?", [*values, time_ms])).rows]


def renew(group: str, ids: Sequence[str], time_ms: int) -> Plain:
    """Advance the time of these rows to `time_ms`, so that they are kept until a horizon passes that time."""
    sql = "UPDATE tallymq_inbox SET created_ms = ? WHERE consumer_group = ? AND message_id = ? AND created_ms < ?"
    for each in sorted(ids):
        yield Statement(sql, [time_ms, group, each, time_ms])


def is_large(dialect: str, rows: int) -> Generator[Statement, Rows, bool]:
    """Return whether the inbox has more than `rows` rows, by the database's estimate if it has one."""
    return bool((yield Statement(_HAS_ROWS[dialect], [rows])).rows)
