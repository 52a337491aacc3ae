"""The transactions that record a group's `keep_sent`, and delete the kept rows that are older than that."""

from collections.abc import Generator
from dataclasses import fields

from tallymq._db.steps import Plain, Rows, Statement
from tallymq._inbox.sql.pruning import clock_ms
from tallymq._outbox import keeping, kept_rows, leases
from tallymq._outbox.keeping import NOWHERE, Keeping
from tallymq._outbox.reading import ROWS_MAX
from tallymq._outbox.rows import begin_watched

ASKED_MS = 10 * 60_000
"""A shorter time replaces a longer one once no process has asked for the longer one for this long."""
PRUNED_PACKS_MAX = 2 * ROWS_MAX
"""The most packs that one transaction deletes. One runs for each shipment while old ones are left, so it catches up."""
PRUNED_TOPICS_MAX = 32
_NEVER_MS = 2**63 - 1


def probe(_dialect: str) -> Plain:
    """Query the tables, so that the driver raises if one is missing."""
    yield from keeping.read("")
    yield from kept_rows.next_topic("", "")


def ask(dialect: str, group: str, keep_ms: int, broker_ms: int) -> Generator[Statement, Rows, int]:
    """Ask that the group keep its rows for a time, or with 0 that it keep none. Return the time until now."""
    known = yield from keeping.find(dialect, group)
    former_ms = known.keep_ms if known else 0
    if not former_ms and not keep_ms:
        return 0
    database_ms = yield from clock_ms(dialect)
    if known is not None and keep_ms < former_ms and abs(database_ms - known.asked_ms) < ASKED_MS:
        return former_ms
    yield from begin_watched(dialect)
    if not former_ms:
        yield from _switch_on(dialect, group, broker_ms)
    elif not keep_ms:
        yield from leases.supersede(dialect, group)
    yield from keeping.update(group, keep_ms=keep_ms, asked_ms=database_ms)
    yield Statement("COMMIT")
    return former_ms


def _switch_on(dialect: str, group: str, broker_ms: int) -> Plain:
    token = yield from leases.supersede(dialect, group)
    # Read again: the source row is locked only now, and another process may have been first.
    known = yield from keeping.read(group)
    if known is not None and known.keep_ms:
        return
    yield Statement("DELETE FROM tallymq_keeping WHERE producer_group = ?", [group])
    zeros = ", 0" * (len(fields(Keeping)) - 3)
    yield Statement(f"INSERT INTO tallymq_keeping ({keeping.COLUMNS}) VALUES (?, '', ''{zeros})", [group])  # noqa: S608 - constants
    # A group that has never shipped a row may have sent half messages until now, and those leave no trace.
    yield from keeping.update(group, token=token, complete_ms=broker_ms)


def prune(dialect: str, known: Keeping, broker_ms: int, after: str) -> Generator[Statement, Rows, str | None]:
    """Delete some old rows of the topics after `after`. Return where to go on, or None if all topics are done.

    The caller has just confirmed that the cluster has `known.history`, so it lacks none of these rows.
    """
    group = known.producer_group
    # A clock that is ahead must not delete rows early, so both clocks have to agree.
    before_ms = min(broker_ms, (yield from clock_ms(dialect))) - known.keep_ms if known.keep_ms else _NEVER_MS
    yield from begin_watched(dialect, is_durable=False)
    left = PRUNED_PACKS_MAX
    newest_ms = 0
    is_done = False
    for _ in range(PRUNED_TOPICS_MAX):
        if is_done := not (topic := (yield from kept_rows.next_topic(group, after))):
            break
        deleted, has_more = yield from kept_rows.delete_oldest(group, topic, before_ms, left)
        if deleted:
            newest_ms = max(newest_ms, deleted[-1].visible_ms)
        left -= len(deleted)
        if has_more:
            break
        after = topic
    if newest_ms:
        yield from keeping.raise_complete_time(group, newest_ms + 1)
    now = yield from keeping.read(group)
    if now is None or (now.keep_ms, now.history) != (known.keep_ms, known.history) or _is_resending(now):
        yield Statement("ROLLBACK")
        return None
    if is_done and not known.keep_ms:
        yield Statement("DELETE FROM tallymq_keeping WHERE producer_group = ? AND keep_ms = 0", [group])
    yield Statement("COMMIT")
    return None if is_done else after


def _is_resending(known: Keeping) -> bool:
    return bool(known.keep_ms) and known.next_history != NOWHERE
