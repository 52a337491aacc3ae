"""A command's reads are bounded, whatever else is stored and wherever it is in its entry."""

import sys
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING

import pytest

from tallymq.txn.consumption import in_flight
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.commands import (
    Acknowledge,
    Command,
    Decide,
    Decision,
    DeleteGroup,
    DropGroup,
    EnsureQueue,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    Publish,
    PutGroup,
)
from tallymq.txn.model.outcomes import GroupDropped, Leased, RangesDone, Rejection
from tallymq.txn.model.types import Batch, Delete, DeliveryStage, Effect, Identity
from tallymq.txn.queries import lookup
from tests.support.view import Shard, SortedView

if TYPE_CHECKING:
    from _typeshed import TraceFunction


class CountingView(SortedView):
    """Counts range scans, the pairs that they return, and the deleted keys between those pairs.

    A real store keeps a tombstone for each deleted key until compaction, and a scan has to skip them all.
    """

    def __init__(self) -> None:
        super().__init__()
        self.looks = self.pairs_read = self.marks_passed = 0
        self._marks: list[bytes] = []

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = super().range(start, end, limit)
        until = found[-1][0] if len(found) == limit else end
        self.looks += 1
        self.pairs_read += len(found)
        self.marks_passed += bisect_left(self._marks, until) - bisect_left(self._marks, start)
        return found

    def fold(self, effects: Sequence[Effect]) -> None:
        super().fold(effects)
        gone = {effect.key for effect in effects if isinstance(effect, Delete)}
        if gone:
            self._marks = sorted(gone.union(self._marks))


def counting_shard(*, ordered: bool) -> tuple[Shard, CountingView]:
    """Return a shard with a queue and a group, and its counting view."""
    shard = Shard()
    shard.view = view = CountingView()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0, ordered_by_key=ordered))
    shard.do(PutGroup("g", 10, 60_000, 10, 100))
    return shard, view


def publish_one_by_one(shard: Shard, key_hashes: list[int], *, ordered: bool) -> None:
    for sequence, key_hash in enumerate(key_hashes):
        batch = Batch("t", 0, 1, 1, 0, 100, 1, (), (key_hash,) if ordered else ())
        shard.do(Publish(Identity(1, sequence, shard.now_ms + 60_000), "p", "x", (batch,)))


def lease(shard: Shard, count: int) -> LeasedRange:
    """Lease the next messages of the queue."""
    leased = shard.do(Lease("g", "t", 0, 1, count, 1 << 20, 60_000, start_at_latest=False))
    assert isinstance(leased, Leased)
    return LeasedRange("t", 0, leased.spans[0].lease, leased.spans[0].first_offset, count)


def hot_key(count: int) -> tuple[Shard, Command]:
    """Return a shard, and a command that decides `count` separately prepared transactions of one key in order."""
    shard, _ = counting_shard(ordered=True)
    decisions: list[Decision] = []
    for sequence in range(count):
        batch = Batch("t", 0, 1, 1, 0, 100, 1, (), (7,))
        shard.do(Prepare(Identity(1, sequence, shard.now_ms + 60_000), "p", "x", (batch,), 6_000))
        decisions.append(Decision(shard.index, 0, 1, sequence, 1, 0))
    return shard, Decide("p", "x", "call", tuple(decisions))


def turns_from_behind(count: int) -> tuple[Shard, Command]:
    """Return a shard, and a command whose acknowledgements each pass a key lock to the key's next message.

    The first key's next message is the last on the queue.
    """
    shard, _ = counting_shard(ordered=True)
    publish_one_by_one(shard, [*range(count), *reversed(range(count))], ordered=True)
    held = lease(shard, count)
    shard.do(Lease("g", "t", 0, 1, count, 1 << 20, 60_000, start_at_latest=False))
    return shard, Acknowledge("g", (held,))


def delayed_one_by_one(count: int) -> tuple[Shard, Command]:
    """Return a shard, and a command that decides a half batch record by record. All share one delivery time."""
    shard, _ = counting_shard(ordered=True)
    times = (shard.now_ms + 100_000,) * count
    batch = Batch("t", 0, 1, count, 0, 100 * count, 1, times, tuple(range(count)))
    shard.do(Prepare(Identity(1, 1, shard.now_ms + 60_000), "p", "x", (batch,), 6_000))
    decisions = tuple([Decision(shard.index, 0, 1, 1, 1 << record, 0) for record in range(count)])
    return shard, Decide("p", "x", "call", decisions)


def lines_run(work: Callable[[], object]) -> int:
    """Return the number of Python lines executed, counting repetitions."""
    count = 0

    def trace(frame: FrameType, event: str, _: object) -> TraceFunction:
        nonlocal count
        count += event == "line"
        return trace

    around = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(around)
    return count


@pytest.mark.parametrize("made", [hot_key, turns_from_behind, delayed_one_by_one])
@pytest.mark.long
def test_a_command_costs_the_same_early_or_late_in_an_entry(
    made: Callable[[int], tuple[Shard, Command]],
) -> None:
    costs: list[float] = []
    for count in (100, 800):
        shard, command = made(count)
        costs.append(lines_run(partial(shard.do, command)) / count)
    assert costs[1] < 1.1 * costs[0]


def test_acting_on_a_dead_letter_does_not_read_the_later_ones() -> None:
    shard, view = counting_shard(ordered=False)
    publish_one_by_one(shard, [0] * 1_000, ordered=False)
    held = lease(shard, 1_000)
    shard.do(NegativeAcknowledge("g", (held,), 0, "", dead_letter=True))
    view.pairs_read = 0
    assert shard.do(Acknowledge("g", (held,) * 100)) == RangesDone((Rejection.LEASE_LOST,) * 100)
    assert view.pairs_read <= 100 * 20


def test_is_held_stops_at_the_first_lagging_groups() -> None:
    shard, view = counting_shard(ordered=False)
    shard.do(Publish(Identity(1, 1, shard.now_ms + 60_000), "p", "x", (Batch("t", 0, 1, 10, 0, 100, 1),)))
    assert not lookup.is_held(view, "t", 0)
    for number in range(1_000):
        shard.do(default_group(f"of-a-process-{number}"))
        shard.do(Lease(f"of-a-process-{number}", "t", 0, 1, 1, 1 << 20, 60_000, start_at_latest=False))
    view.pairs_read = 0
    assert lookup.is_held(view, "t", 0)
    assert view.pairs_read < 100


def test_retention_reads_only_the_start_of_a_young_queue() -> None:
    shard, view = counting_shard(ordered=False)
    publish_one_by_one(shard, [0] * 1_000, ordered=False)
    view.pairs_read = 0
    assert lookup.trim_until(view, "t", 0, shard.now_ms, 1_000) == 0
    assert view.pairs_read < 10


def one_stays(count: int, *, ordered: bool = False) -> tuple[Shard, CountingView, list[LeasedRange]]:
    """Return a shard on which a group has finished all messages but the first, and the group's leases."""
    shard, view = counting_shard(ordered=ordered)
    publish_one_by_one(shard, list(range(count)), ordered=ordered)
    held = [lease(shard, 1) for _ in range(count)]
    shard.do(Acknowledge("g", tuple(held[1:])))
    return shard, view, held


def test_a_late_ack_does_not_rescan_everything_acknowledged_since(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_flight, "SPAN_MAX", 20)
    shard, view, held = one_stays(1_000)
    for command in (Acknowledge("g", held[1:2]), NegativeAcknowledge("g", held[1:2], 0, "", dead_letter=False)):
        view.marks_passed = 0
        assert shard.do(command) == RangesDone((None,))
        assert view.marks_passed <= 30


def test_a_status_query_does_not_scan_later_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_flight, "SPAN_MAX", 20)
    shard, view = counting_shard(ordered=False)
    shard.do(Prepare(Identity(9, 1, shard.now_ms + 60_000), "p", "x", (Batch("t", 0, 1, 1, 0, 100, 1),), 6_000))
    index = shard.index
    shard.do(Decide("p", "x", "call", (Decision(index, 0, 9, 1, 1, 0),)))
    publish_one_by_one(shard, [0] * 1_000, ordered=False)
    shard.do(Acknowledge("g", tuple([lease(shard, 1) for _ in range(1_001)])))
    shard.do(Publish(Identity(2, 1, shard.now_ms + 60_000), "p", "x", (Batch("t", 0, 1, 1, 0, 100, 1),)))
    lease(shard, 1)
    half = lookup.half(view, index, 0)
    assert half is not None
    view.marks_passed = 0
    found = lookup.standing(view, half, 0)
    assert found is not None
    assert [one.stage for one in found.groups] == [DeliveryStage.ACKNOWLEDGED]
    assert view.marks_passed <= 50


def test_caught_up_groups_need_no_range_scan() -> None:
    shard, view = counting_shard(ordered=False)
    publish_one_by_one(shard, [0] * 100, ordered=False)
    shard.do(Acknowledge("g", tuple([lease(shard, 1) for _ in range(100)])))
    view.marks_passed = 0
    assert lookup.group_watermarks(view, "t", 0) == {"g": 100}
    assert not lookup.has_leasable(view, "g", "t", 0, shard.now_ms)
    shard.do(DeleteGroup("g"))
    assert shard.do(DropGroup("g", shard.index, 100)) == GroupDropped(complete=True)
    assert view.marks_passed == 0


def test_revoked_messages_are_read_in_bulk() -> None:
    shard, view = counting_shard(ordered=True)
    publish_one_by_one(shard, [7] * 500, ordered=True)
    command = Lease("g", "t", 0, 1, 500, 1 << 20, 60_000, start_at_latest=False, key_records_max=500)
    leased = shard.do(command)
    assert isinstance(leased, Leased)
    assert sum(one.count for one in leased.spans) == 500
    first = LeasedRange("t", 0, leased.spans[0].lease, 0, 1)
    view.looks = 0
    assert shard.do(NegativeAcknowledge("g", (first,), 0, "", dead_letter=False)) == RangesDone((None,))
    standing = lookup.group_queue(view, "g", "t", 0)
    assert standing is not None
    assert (standing.leased, standing.waiting, standing.behind) == (0, 1, 499)
    assert view.looks <= 500 // 10


def test_a_decision_does_not_scan_rollbacks_behind_a_message_in_doubt() -> None:
    shard, view = counting_shard(ordered=True)
    made: list[int] = []
    for sequence in range(501):
        batch = Batch("t", 0, 1, 1, 0, 100, 1, (), (7,))
        shard.do(Prepare(Identity(1, sequence, shard.now_ms + 60_000), "p", "x", (batch,), 6_000))
        made.append(shard.index)
    for sequence in range(1, 500):
        shard.do(Decide("p", "x", "call", (Decision(made[sequence], 0, 1, sequence, 0, 1),)))
    view.marks_passed = 0
    shard.do(Decide("p", "x", "call", (Decision(made[500], 0, 1, 500, 1, 0),)))
    assert view.marks_passed == 0
