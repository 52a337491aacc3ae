"""Apply cost estimates and chunking, including decisions that move many messages."""

import pytest
from msgspec.structs import replace

from tallymq.txn.consumption.group import default_group
from tallymq.txn.consumption.lease import RECORDS_MAX
from tallymq.txn.messages.transaction import DECIDED_KEPT_MS
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import (
    Acknowledge,
    CheckSent,
    Command,
    Confirm,
    Confirmation,
    Decide,
    Decision,
    DropDeadLetters,
    DropGroup,
    DropQueue,
    EnsureQueue,
    Expire,
    Extend,
    Inquire,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Publish,
    PutGroup,
    Question,
    RecordChecks,
    Resolution,
    Resolve,
    TrimQueue,
)
from tallymq.txn.model.outcomes import Expired, Leased, Prepared, RangesDone, Result
from tallymq.txn.model.types import Batch, Coordinator, Identity, Participant
from tallymq.txn.queries import apply_cost, lookup
from tallymq.txn.queries.apply_cost import (
    HALF_COST,
    decisions_in_chunks,
    estimate_cost,
    expiry_limit,
    ranges_in_chunks,
    resolutions_in_chunks,
)
from tests.support.view import Shard

HOME = 0
"""The shard's number."""


def shard_with(*, ordered: bool) -> Shard:
    shard = Shard()
    for queue in range(2):
        shard.do(EnsureQueue("t", 1, queue, 2, 0, 0, ordered_by_key=ordered))
    return shard


def named(shard: Shard, sequence: int) -> Identity:
    return Identity(1, sequence, shard.now_ms + 60_000)


def batch(queue: int, count: int, *, ordered: bool, due_ms: int = 0) -> Batch:
    key_hashes = tuple(range(queue, 2 * count, 2)) if ordered else ()
    return Batch("t", queue, 2, count, 0, 100 * count, 1, (due_ms,) * count if due_ms else (), key_hashes)


def prepared(result: Result) -> None:
    assert isinstance(result, Prepared)


def coordinate(shard: Shard, sequence: int, count: int, *parts: Participant, ordered: bool = True) -> Decision:
    """Store a coordinator of two half batches; return what commits it."""
    batches = (batch(0, count, ordered=ordered), batch(1, count, ordered=ordered))
    prepared(shard.do(PrepareCoordinator(named(shard, sequence), "p", "x", batches, 6_000, parts)))
    return Decision(shard.index, 0, 1, sequence, 1, 0)


def deciding(*decisions: Decision, group: str = "p") -> Decide:
    return Decide(group, "x", "call", decisions)


def take_part(shard: Shard, sequence: int, of: int, count: int) -> Participant:
    """Store a participant of a coordinator on the same shard."""
    owner = Coordinator(HOME, 1, of, shard.now_ms + 60_000)
    batches = (batch(0, count, ordered=True),)
    prepared(shard.do(PrepareParticipant(named(shard, sequence), "p", "x", batches, 6_000, owner)))
    return Participant(HOME, shard.index, 0)


def lease_one_by_one(shard: Shard, count: int, *, attempts_max: int = 3) -> tuple[LeasedRange, ...]:
    """Publish messages one by one, and lease them 40 at a time; return the leases."""
    shard.do(PutGroup("g", attempts_max, 1_000, 10, 100))
    for sequence in range(count):
        shard.do(Publish(named(shard, sequence), "p", "x", (batch(0, 1, ordered=False),)))
    ranges: list[LeasedRange] = []
    for first_offset in range(0, count, 40):
        leased = shard.do(Lease("g", "t", 0, 1, 40, 1 << 20, 1_000, start_at_latest=False))
        assert isinstance(leased, Leased)
        ranges.append(LeasedRange("t", 0, leased.spans[0].lease, first_offset, 40))
    return tuple(ranges)


def test_a_coordinators_decision_counts_all_that_it_moves_and_once_only() -> None:
    shard = shard_with(ordered=True)
    part = take_part(shard, 1, of=2, count=30)
    decision = coordinate(shard, 2, 20, part)
    command = deciding(decision)
    assert estimate_cost(shard.view, command, shard.index) == 1 + 20 + 20 + 30 + 3 * HALF_COST + 1
    shard.do(command)
    info = lookup.queue(shard.view, "t", 0)
    assert info is not None
    assert info.next_offset == 20 + 30, "it moved them all"
    assert estimate_cost(shard.view, command, shard.index) == 1


def test_records_decided_in_bulk_cost_little() -> None:
    shard = shard_with(ordered=False)
    decision = coordinate(shard, 1, 1_000, ordered=False)
    assert estimate_cost(shard.view, deciding(decision), shard.index) == 1 + 2 * HALF_COST


def test_decisions_are_chunked_by_the_records_they_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=True)
    decisions = [coordinate(shard, sequence, 20) for sequence in range(1, 6)]
    chunks = list(decisions_in_chunks(shard.view, deciding(*decisions), shard.index))
    assert [len(chunk) for chunk in chunks] == [2, 2, 1]
    assert [one for chunk in chunks for one in chunk] == decisions
    # A decision that exceeds the limit by itself gets its own chunk.
    large = coordinate(shard, 6, 200)
    chunks = list(decisions_in_chunks(shard.view, deciding(large, *decisions), shard.index))
    assert [len(chunk) for chunk in chunks] == [1, 2, 2, 1]


def test_listed_participants_count_on_any_shard() -> None:
    shard = shard_with(ordered=False)
    elsewhere = [Participant(HOME + 1, index, 0) for index in range(1, 501)]
    decision = coordinate(shard, 1, 2, *elsewhere, ordered=False)
    assert estimate_cost(shard.view, deciding(decision), shard.index) == 1 + 500 + 2 * HALF_COST


def test_a_half_batch_counts_once_and_an_unapplied_one_as_the_maximum() -> None:
    shard = shard_with(ordered=True)
    decision = coordinate(shard, 1, 20)
    again = [replace(decision, sequence=sequence) for sequence in range(2, 50)]
    weight = estimate_cost(shard.view, deciding(decision), shard.index)
    assert estimate_cost(shard.view, deciding(decision, *again), shard.index) == weight + len(again)
    guessed = [replace(decision, index=shard.index + number) for number in (1, 2, 3)]
    assert [len(chunk) for chunk in decisions_in_chunks(shard.view, deciding(*guessed), shard.index)] == [1, 1, 1]


def test_leased_ranges_count_by_message_and_one_that_is_too_large_stands_alone() -> None:
    ranges = tuple(LeasedRange("t", 0, 1, first, 1_000) for first in range(0, 10_000, 1_000))
    largest = LeasedRange("t", 0, 1, 0, RECORDS_MAX)
    command = Acknowledge("g", (*ranges, largest, *ranges[:2]))
    chunks = list(ranges_in_chunks(shard_with(ordered=False).view, command))
    assert [len(chunk) for chunk in chunks] == [4, 4, 2, 1, 2]
    assert [one for chunk in chunks for one in chunk] == [*ranges, largest, *ranges[:2]]
    for ordered in (True, False):
        view = shard_with(ordered=ordered).view
        for command in (Acknowledge("g", ranges), Extend("g", ranges, 1_000)):
            assert estimate_cost(view, command, 0) == 10_000


def test_dead_lettering_singly_published_messages_costs_per_message() -> None:
    shard = shard_with(ordered=False)
    command = NegativeAcknowledge("g", lease_one_by_one(shard, 200), 0, "reason", dead_letter=True)
    weight = estimate_cost(shard.view, command, shard.index)
    assert shard.do(command) == RangesDone((None,) * 5)
    assert weight == sum(key[:1] == keys.DEAD_LETTERS for key, _ in shard.view.items()) == 200


def test_a_failure_is_charged_for_the_messages_it_revokes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first message of each key fails, and those leased behind it wait for the key lock again."""
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=True)
    shard.do(default_group("g"))
    of_ten_keys = replace(batch(0, 200, ordered=True), key_hashes=tuple(sorted(range(0, 20, 2)) * 20))
    shard.do(Publish(named(shard, 1), "p", "x", (of_ten_keys,)))
    leased = shard.do(Lease("g", "t", 0, 1, 200, 1 << 20, 60_000, start_at_latest=False, key_records_max=20))
    assert isinstance(leased, Leased)
    firsts = tuple([LeasedRange("t", 0, leased.spans[0].lease, offset, 1) for offset in range(10)])
    command = NegativeAcknowledge("g", firsts, 0, "", dead_letter=False)
    assert estimate_cost(shard.view, command, shard.index) == 200
    assert estimate_cost(shard.view, replace(command, dead_letter=True), shard.index) == 10
    chunks = list(ranges_in_chunks(shard.view, command))
    assert [len(chunk) for chunk in chunks] == [5, 5]
    for chunk in chunks:
        assert shard.do(replace(command, ranges=chunk)) == RangesDone((None,) * 5)
    standing = lookup.group_queue(shard.view, "g", "t", 0)
    assert standing is not None
    assert (standing.leased, standing.waiting, standing.behind) == (0, 10, 190)


@pytest.mark.parametrize(("attempts_max", "limit"), [(1, 2), (2, 5)])
def test_last_attempt_expiries_are_chunked(monkeypatch: pytest.MonkeyPatch, attempts_max: int, limit: int) -> None:
    """On the last attempt each message is dead-lettered. Before that, a lease's messages wait as one range."""
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=False)
    lease_one_by_one(shard, 200, attempts_max=attempts_max)
    shard.now_ms += 1_000
    assert expiry_limit(shard.view, shard.now_ms, 1_000) == limit


def test_resolutions_are_chunked_by_record_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=True)
    owner = Coordinator(HOME, 1, 9, shard.now_ms + 60_000)
    parts = [take_part(shard, sequence, of=9, count=40) for sequence in range(1, 6)]
    resolutions = [Resolution(part.index, 0, owner, "p", "x", commit=True) for part in parts]
    chunks = list(resolutions_in_chunks(shard.view, resolutions))
    assert [len(chunk) for chunk in chunks] == [2, 2, 1]
    assert estimate_cost(shard.view, Resolve(tuple(resolutions)), shard.index) == 5 * (40 + HALF_COST)


def test_timers_that_are_due_together_are_released_in_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=True)
    due_ms = shard.now_ms + 60_000
    for sequence in range(1, 11):
        shard.do(Publish(named(shard, sequence), "p", "x", (batch(0, 30, ordered=True, due_ms=due_ms),)))
    shard.now_ms = due_ms
    offsets = [0]
    while offsets[-1] < 300:
        limit = expiry_limit(shard.view, shard.now_ms, 1_000)
        assert isinstance(shard.do(Expire(limit)), Expired)
        info = lookup.queue(shard.view, "t", 0)
        assert info is not None
        offsets.append(info.next_offset)
    assert offsets == [0, 90, 180, 270, 300]
    assert not any(key[:1] == keys.DELAYED for key, _ in shard.view.items())


def test_timers_due_after_the_estimate_are_left_for_the_next_expire() -> None:
    """An entry's timestamp is later than the time of its estimate."""
    shard = shard_with(ordered=True)
    due_ms = shard.now_ms + 1_000
    for sequence in range(1, 11):
        made = batch(0, 30, ordered=True, due_ms=due_ms + (sequence > 1))
        shard.do(Publish(named(shard, sequence), "p", "x", (made,)))
    limit = expiry_limit(shard.view, due_ms, 1_000)
    shard.now_ms = due_ms + 1
    shard.do(Expire(limit))
    info = lookup.queue(shard.view, "t", 0)
    assert info is not None
    assert info.next_offset == 30


def test_a_half_batch_decided_record_by_record_expires_in_one_command() -> None:
    shard = shard_with(ordered=False)
    for sequence in (1, 2):
        prepared(shard.do(Prepare(named(shard, sequence), "p", "x", (batch(0, 30, ordered=False),), 6_000)))
        for record in range(30):
            shard.do(deciding(Decision(shard.index - record, 0, 1, sequence, 1 << record, 0)))
    shard.now_ms += DECIDED_KEPT_MS
    limit = expiry_limit(shard.view, shard.now_ms, 1_000)
    shard.do(Expire(limit))
    assert limit == 60
    assert not any(key[:1] == keys.HALVES for key, _ in shard.view.items())


def test_rejected_and_whole_batch_decisions_cost_little() -> None:
    shard = shard_with(ordered=True)
    decision = coordinate(shard, 1, 500)
    assert estimate_cost(shard.view, deciding(decision, group="other"), shard.index) == 1
    assert estimate_cost(shard.view, deciding(replace(decision, sequence=2)), shard.index) == 1
    plain = shard_with(ordered=False)
    prepared(plain.do(Prepare(named(plain, 1), "p", "x", (batch(0, 500, ordered=False),), 6_000)))
    whole = Decision(plain.index, 0, 1, 1, bits.full(500), 0)
    assert estimate_cost(plain.view, deciding(whole), plain.index) == HALF_COST


def test_a_lease_counts_the_messages_it_may_scan() -> None:
    """On a key-ordered topic this includes the messages that it may have to skip."""
    command = Lease("g", "t", 0, 1, 300, 1 << 20, 1_000, start_at_latest=False, key_records_max=2)
    for ordered, before in ((True, 500), (False, 300)):
        shard = shard_with(ordered=ordered)
        shard.do(default_group("g"))
        shard.do(Publish(named(shard, 1), "p", "x", (batch(0, 500, ordered=ordered),)))
        assert estimate_cost(shard.view, command, shard.index) == before
        assert estimate_cost(shard.view, replace(command, start_at_latest=True), shard.index) == 0
        shard.do(command)
        assert estimate_cost(shard.view, command, shard.index) == 200


def test_a_lease_counts_redeliveries() -> None:
    shard = shard_with(ordered=False)
    for leased in lease_one_by_one(shard, 200):
        for offset in range(leased.first_offset, leased.first_offset + leased.count):
            one = replace(leased, first_offset=offset, count=1)
            assert shard.do(NegativeAcknowledge("g", (one,), 0, "", dead_letter=False)) == RangesDone((None,))
    command = Lease("g", "t", 0, 1, 150, 1 << 20, 1_000, start_at_latest=False)
    assert estimate_cost(shard.view, command, shard.index) == 150
    assert estimate_cost(shard.view, replace(command, records_max=1_000), shard.index) == 200
    shard.do(Publish(named(shard, 1_000), "p", "x", (batch(0, 500, ordered=False),)))
    assert estimate_cost(shard.view, replace(command, records_max=300), shard.index) == 300


def test_a_lease_counts_messages_behind_key_lock_holders() -> None:
    """The other messages of a key wait behind the first, and one lease may include some of them."""
    shard = shard_with(ordered=True)
    shard.do(default_group("g"))
    of_one_key = replace(batch(0, 50, ordered=True), key_hashes=(2,) * 50)
    shard.do(Publish(named(shard, 1), "p", "x", (of_one_key,)))
    command = Lease("g", "t", 0, 1, 1, 1 << 20, 1_000, start_at_latest=False)
    first = shard.do(command)
    assert isinstance(first, Leased)
    # This scans all of them, and finds none that holds its key lock.
    shard.do(replace(command, records_max=100))
    held = LeasedRange("t", 0, first.spans[0].lease, 0, 1)
    assert shard.do(Acknowledge("g", (held,))) == RangesDone((None,))
    more = replace(command, records_max=100, key_records_max=20)
    weight = estimate_cost(shard.view, more, shard.index)
    leased = shard.do(more)
    assert isinstance(leased, Leased)
    assert weight == sum(span.count for span in leased.spans) == 20


@pytest.mark.parametrize(
    "command",
    [
        DropDeadLetters("g", "t", 1, 0, 0, 300),
        DropGroup("g", 1, 300),
        DropQueue("t", 1, 0, 300),
        TrimQueue("t", 1, 0, 9_999, 300),
    ],
    ids=lambda command: type(command).__name__,
)
def test_a_removal_costs_its_limit(command: Command) -> None:
    assert estimate_cost(shard_with(ordered=False).view, command, 0) == 300


def test_cross_shard_commands_cost_per_half_batch() -> None:
    """After an outage all participants inquire at once, and concurrent commands share an entry."""
    owner = Coordinator(HOME, 1, 1, 60_000)
    questions = (Question(Participant(3, 7, 0), owner, "p", "x"),) * 256
    confirmations = (Confirmation(7, 0, Participant(3, 7, 0)),) * 256
    view = shard_with(ordered=False).view
    assert estimate_cost(view, Inquire(questions), 0) == 256 * HALF_COST
    assert estimate_cost(view, Confirm(confirmations), 0) == 256
    assert estimate_cost(view, RecordChecks((CheckSent(7, 0, 1),) * 256), 0) == 256


def test_simultaneous_lease_expiries_are_chunked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    shard = shard_with(ordered=True)
    shard.do(default_group("g"))
    shard.do(Publish(named(shard, 1), "p", "x", (batch(0, 200, ordered=True),)))
    for _ in range(5):
        shard.do(Lease("g", "t", 0, 1, 40, 1 << 20, 1_000, start_at_latest=False))
    shard.now_ms += 1_000
    assert [expiry_limit(shard.view, shard.now_ms, limit) for limit in (1_000, 1)] == [2, 1]
