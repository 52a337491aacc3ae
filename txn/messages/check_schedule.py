"""Asking: when a half batch in doubt is asked about next, and what is kept of the checks about it.

Rule 12: a half batch with something in doubt stands in exactly one line, that of the group and principal that prepared
it, at the time of its next check; it leaves the line with the last decision and in no other way. Of its checks there
is kept how many there were, the first and the last time, whom the last one went to, how many in a row nobody answered
and how many answers left it in doubt: a fixed size, however long it goes on. A participant (rule 16) stands in the line
of its coordinator's shard instead; a half batch that follows another in its frame in none, for it is decided with it.
"""

from __future__ import annotations

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import CheckSent, RecordChecks
from tallymq.txn.model.draft import Draft, decode, encode
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import MARK, HalfState
from tallymq.txn.model.types import Role, View

UNANSWERED_MAX = 15
"""After so many checks in a row that nobody answered somebody is to be told: about an hour, with the usual waits."""

_CHUNK = 1_000


def schedule(draft: Draft, half: HalfState) -> None:
    """Let a half batch stand in its line, at the time of its next check; what follows another one stands in none."""
    if half.role is Role.FOLLOWER:
        return
    draft.put(_key(half), MARK)
    if half.role is Role.PARTICIPANT:
        draft.joint_set(half.next_check_ms)
        return
    draft.check_set(half.next_check_ms, half.producer_group, half.principal)


def end(draft: Draft, half: HalfState) -> None:
    """Ask no more: nothing of it is in doubt."""
    if half.role is Role.FOLLOWER:
        return
    draft.delete(_key(half))
    if half.unanswered >= UNANSWERED_MAX:
        draft.delete(_unanswered_key(half))


def decided(draft: Draft, half: HalfState, count: int) -> None:
    """Count off so many transactions that were decided, if they had been counted as unanswered."""
    if half.unanswered >= UNANSWERED_MAX:
        _count(draft, -count)


def record_checks(draft: Draft, command: RecordChecks) -> Done:
    """Move checks to their next time. A half batch that was decided meanwhile is left alone."""
    for check in command.checks:
        half = draft.get(keys.half_key(check.index, check.batch), HalfState)
        if half is None or half.next_check_ms == 0 or half.role is Role.FOLLOWER:
            continue
        draft.delete(_key(half))
        after = _checked(half, check, draft.stamped_ms)
        _mark(draft, half, after)
        draft.put(keys.half_key(check.index, check.batch), after)
        schedule(draft, after)
    return Done()


def _checked(half: HalfState, check: CheckSent, now_ms: int) -> HalfState:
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


def _mark(draft: Draft, before: HalfState, after: HalfState) -> None:
    """List it, or list it no more, as the checks in a row that nobody answered have become many, or few again."""
    was, now = before.unanswered >= UNANSWERED_MAX, after.unanswered >= UNANSWERED_MAX
    if now and not was:
        draft.put(_unanswered_key(after), MARK)
        _count(draft, _in_doubt(after))
    elif was and not now:
        draft.delete(_unanswered_key(after))
        _count(draft, -_in_doubt(after))


def _count(draft: Draft, change: int) -> None:
    counts = draft.counts()
    draft.put_counts(replace(counts, unanswered=counts.unanswered + change))


def _in_doubt(half: HalfState) -> int:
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


def lines_of(view: View) -> list[tuple[bytes, bytes | None]]:
    """Return what brings a state of format 2 to format 3: the checks in a line for each group, the old ones gone.

    A value of None: the key goes. Reads all half batches, so it is for a start only.
    """
    changes: list[tuple[bytes, bytes | None]] = []
    start = keys.CHECKS_UNTIL_2
    while pairs := view.range(start, keys.end_of(keys.CHECKS_UNTIL_2), _CHUNK):
        for key, _ in pairs:
            stored = view.get(keys.half_key(*keys.half_name(key)))
            if stored is not None:
                # First: whoever is cut short in between finds the old key, and does it again.
                changes.append((_key(decode(stored, HalfState)), encode(MARK)))
            changes.append((key, None))
        start = pairs[-1][0] + b"\0"
    return changes
