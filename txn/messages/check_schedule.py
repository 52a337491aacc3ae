"""The check schedule: when each half batch in doubt is checked next, and its check history.

A half batch with transactions in doubt is in exactly one check queue, which belongs to the producer group and principal
that prepared the batch. The queue is ordered by the time of the next check, and a batch leaves it only when the batch's
last record is decided. A participant is in the inquiry queue for its coordinator's shard instead. A coordinator sibling
is in neither, because it is decided with its coordinator. An incomplete transaction of an earlier epoch is not queued
either, because it waits for an operator.

The history has a fixed size: the number of checks, the first and last check time, the last recipient, the number of
consecutive unanswered checks, and the number of answers that left the batch in doubt.
"""

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import CheckSent, RecordChecks
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import MARK, HalfState
from tallymq.txn.model.types import Inherited, Role

UNANSWERED_MAX = 15
"""After this many consecutive unanswered checks, a half batch is reported to operators. That takes about an hour."""


def schedule(draft: Draft, half: HalfState) -> None:
    """Put a half batch in its check or inquiry queue at its next check time."""
    if half.role is Role.SIBLING or half.inherited is Inherited.INCOMPLETE:
        return
    draft.put(_key(half), MARK)
    if half.role is Role.PARTICIPANT:
        draft.cross_shard_due(half.next_check_ms)
        return
    draft.check_set(half.next_check_ms, half.producer_group, half.principal)


def end(draft: Draft, half: HalfState) -> None:
    """Stop checking a half batch that has nothing left in doubt."""
    if half.role is Role.SIBLING:
        return
    draft.delete(_key(half))
    if half.unanswered >= UNANSWERED_MAX:
        draft.delete(_unanswered_key(half))


def decided(draft: Draft, half: HalfState, count: int) -> None:
    """Subtract `count` newly decided transactions from the shard's counts of inherited and unanswered transactions."""
    if half.inherited:
        _count_inherited(draft, -count)
    if half.unanswered >= UNANSWERED_MAX:
        _count_unanswered(draft, -count)


def inherit(draft: Draft, half: HalfState, inherited: Inherited) -> HalfState:
    """Mark a half batch in doubt as inherited from an earlier epoch, and return the stored result.

    Its count of unanswered checks restarts at 0.
    """
    after = replace(half, inherited=inherited, unanswered=0)
    _update_unanswered_mark(draft, half, after)
    if not half.inherited:
        _count_inherited(draft, _in_doubt_count(half))
    if inherited is Inherited.INCOMPLETE:
        draft.delete(_key(half))
    draft.put(keys.half_key(half.source.reference.index, half.source.reference.batch), after)
    return after


def record_checks(draft: Draft, command: RecordChecks) -> Done:
    """Record and reschedule checks, ignoring half batches that were decided in the meantime."""
    for check in command.checks:
        half = draft.get(keys.half_key(check.index, check.batch), HalfState)
        if half is None or half.next_check_ms == 0 or half.role is Role.SIBLING:
            continue
        draft.delete(_key(half))
        after = _checked(half, check, draft.stamped_ms)
        _update_unanswered_mark(draft, half, after)
        draft.put(keys.half_key(check.index, check.batch), after)
        schedule(draft, after)
    return Done()


def _checked(half: HalfState, check: CheckSent, now_ms: int) -> HalfState:
    # 0 would mean that nothing is left in doubt.
    next_check_ms = max(check.next_check_ms, 1)
    if check.answered:
        return replace(half, next_check_ms=next_check_ms, unanswered=0, unknown=half.unknown + 1)
    if not check.counted:
        return replace(half, next_check_ms=next_check_ms)
    return replace(
        half,
        next_check_ms=next_check_ms,
        checks=half.checks + 1,
        unanswered=half.unanswered + 1,
        first_check_ms=half.first_check_ms or now_ms,
        last_check_ms=now_ms,
        asked=check.asked,
    )


def _update_unanswered_mark(draft: Draft, before: HalfState, after: HalfState) -> None:
    """Add or remove the unanswered mark when the count of consecutive unanswered checks crosses the threshold."""
    was_marked = before.unanswered >= UNANSWERED_MAX
    is_marked = after.unanswered >= UNANSWERED_MAX
    if is_marked and not was_marked:
        draft.put(_unanswered_key(after), MARK)
        _count_unanswered(draft, _in_doubt_count(after))
    elif was_marked and not is_marked:
        draft.delete(_unanswered_key(after))
        _count_unanswered(draft, -_in_doubt_count(after))


def _count_unanswered(draft: Draft, change: int) -> None:
    counts = draft.counts()
    draft.put_counts(replace(counts, unanswered=counts.unanswered + change))


def _count_inherited(draft: Draft, change: int) -> None:
    counts = draft.counts()
    draft.put_counts(replace(counts, inherited=counts.inherited + change))


def _in_doubt_count(half: HalfState) -> int:
    decided = bits.unpack(half.committed) | bits.unpack(half.rolled_back)
    return half.source.reference.count - decided.bit_count()


def _key(half: HalfState) -> bytes:
    reference = half.source.reference
    if half.coordinator is not None:
        return keys.inquiry_key(half.coordinator.shard, half.next_check_ms, reference.index, reference.batch)
    checks = keys.checks_of(half.producer_group, half.principal)
    return keys.check_key(checks, half.next_check_ms, reference.index, reference.batch)


def _unanswered_key(half: HalfState) -> bytes:
    return keys.unanswered_key(half.source.reference.index, half.source.reference.batch)
