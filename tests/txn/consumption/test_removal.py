"""Deleted state is removed in chunks, and no step rereads what earlier steps removed."""

from collections import Counter

import pytest
from msgspec.structs import replace

from tallymq.txn.messages.transaction import DECIDED_KEPT_MS
from tallymq.txn.model import keys
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import (
    Command,
    Decide,
    Decision,
    DeleteGroup,
    DropDeadLetters,
    DropGroup,
    DropQueue,
    EnsureQueue,
    Expire,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    Publish,
    PutGroup,
    TrimQueue,
)
from tallymq.txn.model.outcomes import DeadLettersDropped, GroupDropped, Leased, QueueDropped
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import dead_letters, lookup
from tests.support.view import Shard, SortedView

FRAMES, RECORDS = 40, 3


class Watched(SortedView):
    """Records the start keys of the scans since it was last asked."""

    def __init__(self) -> None:
        super().__init__()
        self.starts: list[bytes] = []

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        self.starts.append(start)
        return super().range(start, end, limit)


def with_dead_letters() -> Shard:
    """A queue whose every message is a dead letter of a group."""
    shard = Shard()
    shard.view = Watched()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0))
    shard.do(PutGroup("g", 1, 30_000, 0, 0))
    for sequence in range(FRAMES):
        identity = Identity(7, sequence, shard.now_ms + 1_000)
        shard.do(Publish(identity, "p", "", (Batch("t", 0, 1, RECORDS, 0, 300, 0),)))
        leased = shard.do(Lease("g", "t", 0, 1, 100, 1 << 30, 0, start_at_latest=False))
        assert isinstance(leased, Leased)
        (span,) = leased.spans
        those = LeasedRange("t", 0, span.lease, span.first_offset, span.count)
        shard.do(NegativeAcknowledge("g", (those,), 0, "no", dead_letter=True))
    return shard


def counted(shard: Shard, limit: int) -> dict[str, int]:
    found, after = Counter[str](), b""
    while after is not None:
        some, after = lookup.dead_letter_counts(shard.view, after, limit)
        for (group, _), count in some.items():
            found[group] += count
    return found


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_dead_letters_are_counted_by_group_until_it_is_deleted(limit: int) -> None:
    shard = with_dead_letters()
    shard.do(PutGroup("other", 1, 30_000, 0, 0))
    leased = shard.do(Lease("other", "t", 0, 1, 3, 1 << 30, 0, start_at_latest=False))
    assert isinstance(leased, Leased)
    (span,) = leased.spans
    those = LeasedRange("t", 0, span.lease, span.first_offset, span.count)
    shard.do(NegativeAcknowledge("other", (those,), 0, "no", dead_letter=True))
    assert counted(shard, limit) == {"g": FRAMES * RECORDS, "other": 3}
    shard.do(DeleteGroup("g"))
    assert shard.do(DropGroup("g", shard.index, 1_000)) == GroupDropped(complete=True)
    assert counted(shard, limit) == {"other": 3}


def found(shard: Shard, limit: int) -> list[GroupPosition]:
    positions, after = list[GroupPosition](), b""
    while after is not None:
        some, after = dead_letters.positions(shard.view, after, limit)
        positions += some
    return positions


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_dead_letters_are_found_until_deleted(limit: int) -> None:
    shard = with_dead_letters()
    shard.do(PutGroup("other", 1, 30_000, 0, 0))
    shard.do(Lease("other", "t", 0, 1, 3, 1 << 30, 0, start_at_latest=False))
    died_ms = shard.now_ms
    assert found(shard, limit) == [GroupPosition("g", "t", 1, 0)]
    shard.now_ms += 1_000
    drop = DropDeadLetters("g", "t", 1, 0, died_ms - 1, 1_000)
    assert shard.do(drop) == DeadLettersDropped(0, FRAMES * RECORDS, complete=True)
    first = replace(drop, until_ms=died_ms, limit=FRAMES - 1)
    assert shard.do(first) == DeadLettersDropped((FRAMES - 1) * RECORDS, RECORDS, complete=False)
    assert found(shard, limit) == [GroupPosition("g", "t", 1, 0)]
    assert shard.do(first) == DeadLettersDropped(RECORDS, 0, complete=True)
    assert found(shard, limit) == []


@pytest.mark.parametrize(
    ("what", "letter"), [("group", keys.DEAD_LETTERS), ("queue", keys.DEAD_LETTERS), ("queue", keys.ENTRIES)]
)
def test_a_removal_step_resumes_where_the_last_one_ended(what: str, letter: bytes) -> None:
    shard = with_dead_letters()
    assert isinstance(shard.view, Watched)
    command: Command = DropQueue("t", 1, 0, 7)
    if what == "group":
        shard.do(DeleteGroup("g"))
        command = DropGroup("g", shard.index, 7)
    steps, reached = 0, b""
    while True:
        before = {key for key, _ in shard.view.items()}
        shard.view.starts.clear()
        result = shard.do(command)
        assert isinstance(result, GroupDropped | QueueDropped)
        read = [start for start in shard.view.starts if start[:1] == letter]
        assert all(start >= reached for start in read)
        gone = before - {key for key, _ in shard.view.items()}
        reached = max((key for key in gone if key[:1] == letter), default=reached)
        steps += 1
        if result.complete:
            break
    assert steps > FRAMES // 7
    assert not shard.view.range(keys.DEAD_LETTERS, keys.end_of(keys.DEAD_LETTERS), 1)


def test_dropping_a_queue_skips_its_trimmed_entries() -> None:
    shard = Shard()
    shard.view = view = Watched()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0))
    for sequence in range(FRAMES):
        identity = Identity(7, sequence, shard.now_ms + 1_000)
        shard.do(Publish(identity, "p", "", (Batch("t", 0, 1, RECORDS, 0, 300, 0),)))
    shard.do(TrimQueue("t", 1, 0, 9 * RECORDS, 1_000))
    view.starts.clear()
    assert shard.do(DropQueue("t", 1, 0, 1_000)) == QueueDropped(complete=True)
    read = [start for start in view.starts if start[:1] == keys.ENTRIES]
    assert min(read) == keys.entry_key(keys.queue_id_of(1, 0), 9 * RECORDS)
    assert not view.range(keys.ENTRIES, keys.end_of(keys.ENTRIES), 1)


def test_a_batch_with_one_decision_expires_without_a_scan() -> None:
    """Nearly all batches have one decision, and after an hour they expire as fast as they are stored."""
    shard = Shard()
    shard.view = view = Watched()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0))
    shard.do(Prepare(Identity(7, 1, shard.now_ms), "p", "", (Batch("t", 0, 1, RECORDS, 0, 300, 0),), 6_000))
    shard.do(Decide("p", "", "call", (Decision(shard.index, 0, 7, 1, (1 << RECORDS) - 1, 0),)))
    assert view.range(keys.DECISIONS, keys.end_of(keys.DECISIONS), 1)
    shard.now_ms += DECIDED_KEPT_MS
    view.starts.clear()
    shard.do(Expire(10))
    assert not [start for start in view.starts if start[:1] == keys.DECISIONS]
    assert not view.range(keys.DECISIONS, keys.end_of(keys.DECISIONS), 1)
    assert not view.range(keys.HALVES, keys.end_of(keys.HALVES), 1)
