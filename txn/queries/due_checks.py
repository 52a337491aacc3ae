"""Queries about checks: which are due in each check queue, and how many go unanswered."""

from collections.abc import Iterator

from tallymq.txn.model import keys
from tallymq.txn.model.answers import CheckQueue, HalfInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import Mark
from tallymq.txn.model.types import View
from tallymq.txn.queries.transactions import scheduled_halves


def check_queues(view: View, after: tuple[str, str] | None, limit: int) -> list[CheckQueue]:
    """Return at most `limit` check queues after the (group, principal) `after`, or from the first if it is None.

    Each queue costs one seek, however many half batches it holds.
    """
    draft = reading(view)
    start = keys.CHECKS if after is None else keys.end_of(keys.checks_of(*after))
    found: list[CheckQueue] = []
    while len(found) < limit:
        first = draft.range(start, keys.end_of(keys.CHECKS), 1, Mark)
        if not first:
            break
        key = first[0][0]
        group, principal = keys.checked_by(key)
        found.append(CheckQueue(group, principal, keys.check_due_ms(key)))
        start = keys.end_of(keys.checks_of(group, principal))
    return found


def _check_queues(view: View) -> Iterator[CheckQueue]:
    after: tuple[str, str] | None = None
    while page := check_queues(view, after, 100):
        yield from page
        after = (page[-1].producer_group, page[-1].principal)


def check_queue_next_ms(view: View, group: str, principal: str) -> int:
    """Return when the next check in a check queue is due, or 0 if the queue is empty."""
    start = keys.checks_of(group, principal)
    first = reading(view).range(start, keys.end_of(start), 1, Mark)
    return keys.check_due_ms(first[0][0]) if first else 0


def check_queue_due(
    view: View, group: str, principal: str, until_ms: int, limit: int, after: tuple[int, int, int] = (0, 0, 0)
) -> list[HalfInfo]:
    """Return at most `limit` half batches of a check queue that are due by `until_ms`, most overdue first.

    `after` is the (due time, index, batch) to resume after. The results omit their decisions.
    """
    checks = keys.checks_of(group, principal)
    start = keys.check_key(checks, *after) + b"\0"
    return scheduled_halves(view, start, keys.due_before(checks, until_ms), limit)


def checks_due(view: View, now_ms: int, limit: int) -> list[HalfInfo]:
    """Return at most `limit` half batches whose check is due. It visits every check queue, so it suits few groups."""
    found: list[HalfInfo] = []
    for queue in _check_queues(view):
        if queue.next_check_ms <= now_ms and len(found) < limit:
            found.extend(check_queue_due(view, queue.producer_group, queue.principal, now_ms, limit - len(found)))
    return found


def next_check_ms(view: View) -> int:
    """Return when the next check is due, or 0 if none is scheduled. It visits every check queue."""
    return min((queue.next_check_ms for queue in _check_queues(view)), default=0)


def unanswered_total(view: View) -> int:
    """Return the number of transactions in doubt with at least `UNANSWERED_MAX` consecutive unanswered checks."""
    return reading(view).counts().unanswered
