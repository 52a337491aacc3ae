"""Checks for an inbox that nothing prunes. It reads only the tables, whichever library writes them."""

from collections.abc import Generator

from tallymq._db.steps import Rows, Statement, text
from tallymq._inbox.sql import pruning
from tallymq._pruning.upkeep import LARGE_ROWS
from tallymq.doctor._backlog import LISTED_MAX
from tallymq.doctor._finding import Finding, Findings
from tallymq.doctor._tables import existing

UNPRUNED_DAYS = 35
"""Longer than the pause of a monthly job."""
EXAMINED_MAX = 100_000
"""The rows of each group that are read. The inbox has no index on their age."""
NAMED_MAX = 10


def unpruned(dialect: str) -> Findings:
    """Find groups and topics without a recent pruning that have old rows, or any rows in a large inbox."""
    present = yield from existing(dialect)
    if "tallymq_inbox" not in present:
        return []
    now_ms = yield from pruning.clock_ms(dialect)
    recent_ms = now_ms - UNPRUNED_DAYS * 86_400_000
    pruned = set()
    if "tallymq_pruner" in present:
        sql = "SELECT consumer_group, topic FROM tallymq_pruner WHERE finished_ms >= ?"
        pruned = {(text(group), text(topic)) for group, topic in (yield Statement(sql, [recent_ms])).rows}
    is_large = yield from pruning.is_large(dialect, LARGE_ROWS)
    names = []
    for group in (yield from pruning.groups())[:LISTED_MAX]:
        topics = yield from _topics_with_rows(group, before_ms=now_ms if is_large else recent_ms)
        names += [f"{group!r} on {topic!r}" for topic in topics if (group, topic) not in pruned]
    if not names:
        return []
    rows = f"more than {LARGE_ROWS:,} rows" if is_large else "older rows"
    others = f", and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    problem = (
        f"Nothing has pruned these groups in the last {UNPRUNED_DAYS} days, and tallymq_inbox has {rows}: "
        f"{', '.join(names[:NAMED_MAX])}{others}."
    )
    fix = (
        "Run `tallymq inbox prune DATABASE_URL --keep 30d --all-tables` regularly, with a time that is longer than "
        "the topics' retention and the age of your backups. It keeps the rows of a deleted group or topic, and of a "
        "topic that its group has left, because a group that returns needs them. Once no message that such a group has "
        "applied can be delivered again, delete its rows: "
        "`DELETE FROM tallymq_inbox WHERE consumer_group = 'GROUP' AND topic = 'TOPIC'`."
    )
    return [Finding("inbox", "advice", problem, fix)]


def _topics_with_rows(group: str, before_ms: int) -> Generator[Statement, Rows, list[str]]:
    examined = f"SELECT topic, created_ms FROM tallymq_inbox WHERE consumer_group = ? LIMIT {EXAMINED_MAX}"  # noqa: S608 - a constant
    sql = f"SELECT DISTINCT topic FROM ({examined}) AS examined WHERE created_ms <= ? ORDER BY 1 LIMIT {LISTED_MAX}"  # noqa: S608 - constants
    return [text(row[0]) for row in (yield Statement(sql, [group, before_ms])).rows]
