"""Resolves transactions of several frames. The single shard plays both coordinator and participant."""

from tallymq.memory.shard import Shard
from tallymq.memory.state import State
from tallymq.txn.messages.check_backoff import back_off_ms
from tallymq.txn.model.commands import CheckSent, Confirm, Inquire, RecordChecks, Resolve
from tallymq.txn.model.outcomes import Answers
from tallymq.txn.queries import cross_shard

PARTS_MAX = 256
NO_JITTER = 1.0


def next_ms(state: State) -> int:
    """Return when a participant next inquires about its coordinator, or 0 if none is waiting."""
    return min((queue.next_ms for queue in cross_shard.inquiry_queues(state.shard.view)), default=0)


def resolve(state: State) -> bool:
    """Send decisions to participants and answer their inquiries. Return whether anything was due."""
    page = cross_shard.undelivered_decisions(state.shard.view, Shard.number, Shard.number, PARTS_MAX)
    if page:
        state.apply(Resolve(tuple(each.resolution for each in page)))
        state.apply(Confirm(tuple(each.confirmation for each in page)))
    return _ask(state) or bool(page)


def _ask(state: State) -> bool:
    due = cross_shard.inquiries(state.shard.view, Shard.number, state.now_ms, PARTS_MAX)
    if not due:
        return False
    answers = state.apply(Inquire(tuple(cross_shard.question(half, Shard.number) for half in due)))
    assert isinstance(answers, Answers)
    decided, waiting = cross_shard.sort_answers(due, answers.states)
    if decided:
        state.apply(Resolve(decided))
    now_ms = state.now_ms
    # The coordinator pushes its decision. Inquiries cover lost messages, which do not occur in memory.
    again = [
        CheckSent(half.index, half.batch, now_ms + back_off_ms(half.prepared_ms, now_ms, NO_JITTER), counted=False)
        for half in waiting
    ]
    if again:
        state.apply(RecordChecks(tuple(again)))
    return True
