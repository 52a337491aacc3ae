"""A jump of a shard's time ages nothing, and a step back brings the scheduled work with it."""

import itertools

import pytest
from msgspec.structs import replace

from tallymq.proto.broker_logic.reconciliation import Scan, Scanner
from tallymq.txn.maintenance.time_steps import GRACE_MS, JUMPS_MAX, PAGE
from tallymq.txn.model import commands as c
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Rejection, RequestRepeated, Stored
from tallymq.txn.model.types import (
    PURGES_VERSION,
    TURNS_VERSION,
    Batch,
    Coordinator,
    Identity,
    Participant,
    Request,
)
from tallymq.txn.queries import lookup
from tests.support.reference_counts import wrong_usage
from tests.support.view import Shard

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
sequences = itertools.count(1)


@pytest.fixture
def shard():
    made = Shard(100 * DAY_MS)
    made.apply(c.RaiseVersion(14), c.EnsureQueue("t", 1, 0, 1, 7 * DAY_MS, 0), c.PutGroup("g", 5, 30_000, 1_000, 1_000))
    return made


def wait(shard, duration_ms=0):
    shard.now_ms += duration_ms
    while shard.do(c.Expire(100)).handled:
        pass


def step(shard, step_ms):
    command = c.StepTime(shard.now_ms, shard.now_ms + step_ms)
    shard.now_ms += step_ms
    shard.apply(command)
    shard.apply(command)
    wait(shard)


def frame(shard, *times_ms):
    batch = Batch(topic="t", queue=0, queue_count=1, count=1, start=9, length=10, crc32c=1, delivery_times_ms=times_ms)
    return Identity(1, next(sequences), shard.now_ms + 60_000), "g", "", (batch,)


def pay(shard):
    return shard.do(c.PublishOnce(*frame(shard), Request("payment", b"content", HOUR_MS)))


def lease(shard):
    return shard.do(c.Lease("g", "t", 0, 1, 10, 1_000, 30_000, False)).spans


def expired(shard):
    return lookup.trim_until(shard.view, "t", 0, shard.now_ms, 10)


def visible(shard):
    return lookup.queue(shard.view, "t", 0).next_offset


def floor_time_ms(shard):
    scanner = Scanner(lambda: shard.view, bytes, Scan("g", "t", 0, offset=1 << 60))
    list(scanner.run(1, shard.now_ms))
    return scanner.scanned.floor_time_ms


def test_a_jump_does_not_count_towards_retention(shard):
    shard.do(c.Publish(*frame(shard)))
    wait(shard, DAY_MS)
    step(shard, 8 * DAY_MS)
    shard.do(c.Publish(*frame(shard)))
    counts = []
    for duration_ms in (6 * DAY_MS - 1, 1, DAY_MS - 1, 1):
        wait(shard, duration_ms)
        counts.append(expired(shard))
    assert counts == [0, 1, 1, 2]


@pytest.mark.parametrize("jump_ms", [HOUR_MS - 1_000, 8 * DAY_MS])
def test_a_jump_does_not_shorten_the_window_of_a_request_id(shard, jump_ms):
    pay(shard)
    step(shard, jump_ms)
    wait(shard, HOUR_MS)
    assert isinstance(pay(shard), RequestRepeated)
    wait(shard, 1)
    assert isinstance(pay(shard), Stored)


def test_a_jump_does_not_forget_a_decision(shard):
    prepare = c.Prepare(*frame(shard), 1_000)
    (half,) = shard.do(prepare).batches
    shard.do(c.Decide("g", "", "producer", (c.Decision(half.index, half.batch, 1, prepare.identity.sequence, 1, 0),)))
    step(shard, DAY_MS)
    assert shard.view.get(keys.half_key(half.index, half.batch))
    wait(shard, HOUR_MS)
    assert not shard.view.get(keys.half_key(half.index, half.batch))


@pytest.mark.parametrize("is_undone", [False, True])
def test_a_delay_that_a_jump_ends_waits_for_a_correction(shard, is_undone):
    shard.do(c.Publish(*frame(shard, shard.now_ms + HOUR_MS)))
    step(shard, DAY_MS)
    if is_undone:
        step(shard, -DAY_MS)
    wait(shard, (HOUR_MS if is_undone else GRACE_MS) - 1)
    assert visible(shard) == 0
    wait(shard, 1)
    assert visible(shard) == 1


def upgrade(shard):
    shard.do(c.RaiseVersion(PURGES_VERSION))


@pytest.mark.parametrize(("jump_ms", "wait_ms"), [(120_000, 41), (8 * HOUR_MS, 10_000), (8 * DAY_MS, GRACE_MS)])
def test_an_overdue_delay_waits_in_proportion_to_the_jump(shard, jump_ms, wait_ms):
    upgrade(shard)
    shard.do(c.Publish(*frame(shard, shard.now_ms + 60_000)))
    step(shard, jump_ms)
    wait(shard, wait_ms - 1)
    assert visible(shard) == 0
    wait(shard, 1)
    assert visible(shard) == 1


@pytest.mark.parametrize("second_jump_ms", [0, 10_000])
def test_neither_an_upgrade_nor_a_short_jump_lets_a_delay_overtake_one_that_waits(shard, second_jump_ms):
    for due_ms in (60_000, HOUR_MS + 20_000):
        shard.do(c.Publish(*frame(shard, shard.now_ms + due_ms)))
    step(shard, HOUR_MS)
    upgrade(shard)
    if second_jump_ms:
        step(shard, second_jump_ms)
    wait(shard, GRACE_MS - second_jump_ms - 1)
    assert visible(shard) == 0
    wait(shard, 1)
    assert visible(shard) == 2


def test_delays_keep_their_order_across_a_jump(shard):
    frames = [frame(shard, shard.now_ms + due_ms) for due_ms in (HOUR_MS, DAY_MS + 1_000, DAY_MS + GRACE_MS + 1)]
    shard.apply(*[c.Publish(*each) for each in frames])
    step(shard, DAY_MS)
    wait(shard, 1_000)
    wait(shard, GRACE_MS)
    assert [run.sequence for run in lookup.browse(shard.view, "t", 0, 0, 9)] == [each[0].sequence for each in frames]


def test_a_jump_postpones_no_delay_that_it_has_not_passed(shard):
    step(shard, DAY_MS)
    shard.do(c.Publish(*frame(shard, shard.now_ms + 1_000)))
    wait(shard, 1_000)
    assert visible(shard) == 1


@pytest.mark.parametrize(("back_ms", "earlier_leases"), [(20_000, 0), (DAY_MS, PAGE)])
def test_a_lease_from_after_a_step_back_is_not_moved(shard, back_ms, earlier_leases):
    for _ in range(earlier_leases):
        shard.do(c.Publish(*frame(shard)))
        assert shard.do(c.Lease("g", "t", 0, 1, 10, 1_000, HOUR_MS, False)).spans
    command = c.StepTime(shard.now_ms, shard.now_ms - back_ms)
    shard.now_ms -= back_ms
    shard.apply(command, c.Publish(*frame(shard)))
    assert lease(shard)
    wait(shard)
    wait(shard, 29_999)
    assert lookup.group_queue(shard.view, "g", "t", 0).leased == earlier_leases + 1


def test_pruning_is_held_back_by_a_backlog_behind_a_timestamp_that_is_ahead(shard):
    step(shard, DAY_MS)
    shard.do(c.Publish(*frame(shard)))
    step(shard, -DAY_MS)
    stepped_ms = shard.now_ms
    wait(shard, HOUR_MS)
    shard.do(c.Publish(*frame(shard)))
    assert floor_time_ms(shard) == stepped_ms
    (run,) = shard.do(c.Lease("g", "t", 0, 1, 1, 1_000, 30_000, False)).spans
    shard.do(c.Acknowledge("g", (c.LeasedRange("t", 0, run.lease, 0, 1),)))
    assert floor_time_ms(shard) == shard.now_ms


@pytest.mark.parametrize("is_recorded", [False, True])
def test_leases_and_checks_move_back_with_the_time(shard, is_recorded):
    if is_recorded:
        step(shard, DAY_MS)
    shard.apply(c.Publish(*frame(shard)), c.Prepare(*frame(shard), 5_000))
    assert lease(shard)
    step(shard, -DAY_MS)
    assert lookup.next_check_ms(shard.view) == shard.now_ms + 5_000
    wait(shard, 29_999)
    assert not lease(shard)
    wait(shard, 1)
    wait(shard, 60_000)
    assert lease(shard)


def test_a_coordinator_that_was_reported_missing_stays_out_after_a_step_back(shard):
    identity, *rest = frame(shard)
    step(shard, DAY_MS)
    named = Coordinator(0, identity.instance, identity.sequence, identity.deadline_ms)
    shard.do(c.Inquire((c.Question(Participant(1, 5, 0), named, "g", ""),)))
    wait(shard, 1_000)
    step(shard, -DAY_MS)
    assert shard.do(c.PrepareCoordinator(identity, *rest, 1_000, (Participant(1, 5, 0),))) is Rejection.FENCED


@pytest.mark.parametrize("commits", [False, True])
def test_a_delay_that_was_over_only_when_it_was_prepared_blocks_no_key(shard, commits):
    shard.do(c.EnsureQueue("keyed", 2, 0, 1, 0, 0, ordered_by_key=True))

    def keyed(*times_ms):
        *rest, (batch,) = frame(shard, *times_ms)
        return *rest, (replace(batch, topic="keyed", key_hashes=(7,)),)

    due_ms = shard.now_ms + HOUR_MS
    step(shard, DAY_MS)
    prepare = c.Prepare(*keyed(due_ms), 1_000)
    (half,) = shard.do(prepare).batches
    step(shard, -DAY_MS)
    decision = c.Decision(half.index, half.batch, 1, prepare.identity.sequence, int(commits), int(not commits))
    shard.apply(c.Decide("g", "", "producer", (decision,)), c.Publish(*keyed()))
    assert lookup.queue(shard.view, "keyed", 0).next_offset == 1
    wait(shard, HOUR_MS)
    assert lookup.queue(shard.view, "keyed", 0).next_offset == 1 + commits


def test_the_time_of_fencing_tokens_keeps_rising(shard):
    seen = []
    for step_ms in (DAY_MS, -DAY_MS, HOUR_MS, -HOUR_MS, -HOUR_MS, 3 * DAY_MS):
        step(shard, step_ms)
        wait(shard, 1_000)
        seen.append(jumps.rising_ms(Draft(shard.view, 0, shard.now_ms, metadata_shard=False)))
    assert seen == sorted(set(seen))
    assert seen[-1] == shard.now_ms


def test_many_jumps_are_merged_and_none_is_lost(shard):
    shard.do(c.Publish(*frame(shard)))
    for _ in range(2 * JUMPS_MAX):
        step(shard, DAY_MS)
        wait(shard, 1_000)
    wait(shard, 7 * DAY_MS - 2 * JUMPS_MAX * 1_000 - 1)
    assert (len(jumps.state_of(reading(shard.view)).jumps), expired(shard)) == (JUMPS_MAX, 0)
    wait(shard, 1)
    assert expired(shard) == 1


def test_a_will_that_moves_back_still_counts_towards_its_tenants_storage(shard):
    shard.apply(c.RaiseVersion(TURNS_VERSION), c.CountUsage(100))
    step(shard, DAY_MS)
    shard.do(c.OpenMqttSession(bytes(32), "shop/", 1, 1, False, HOUR_MS, will=b"gone", will_delay_ms=HOUR_MS))
    shard.do(c.CloseMqttSession(1, 1, HOUR_MS, with_will=True, progress=b""))
    step(shard, -DAY_MS)
    assert wrong_usage(shard.view) == {}
