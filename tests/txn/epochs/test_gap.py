"""The time between the surviving data and a new epoch is a jump, and so ages nothing."""

import itertools
from copy import deepcopy

import pytest

from tallymq.txn.epochs.begin import begin
from tallymq.txn.epochs.shard import StoppedShard
from tallymq.txn.maintenance.time_steps import GRACE_MS
from tallymq.txn.model import commands as c
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import RequestRepeated, Stored
from tallymq.txn.model.types import STATE_MACHINE_VERSION, Batch, Identity, Request
from tallymq.txn.queries import lookup
from tallymq.txn.queries.cross_shard import recorded_version
from tests.support.txn.commands import SURVIVOR, begin_epoch
from tests.support.view import Shard

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
GAP_MS = 15 * DAY_MS
sequences = itertools.count(1)


def shard_of_version(version):
    made = Shard(100 * DAY_MS)
    made.apply(
        c.RaiseVersion(version),
        c.CreateTopic("t", (0,), 7 * DAY_MS, 0),
        c.EnsureQueue("t", 1, 0, 1, 7 * DAY_MS, 0),
    )
    return made


@pytest.fixture
def shard():
    return shard_of_version(STATE_MACHINE_VERSION)


def restore(shard, gap_ms=GAP_MS):
    begin_epoch(shard, survivor=None, epoch=shard.now_ms + gap_ms)


def wait(shard, duration_ms=0):
    shard.now_ms += duration_ms
    while shard.do(c.Expire(100)).handled:
        pass


def step(shard, step_ms):
    command = c.StepTime(shard.now_ms, shard.now_ms + step_ms)
    shard.now_ms += step_ms
    shard.apply(command)
    wait(shard)


def frame(shard, *times_ms):
    batch = Batch(topic="t", queue=0, queue_count=1, count=1, start=9, length=10, crc32c=1, delivery_times_ms=times_ms)
    return Identity(1, next(sequences), shard.now_ms + 60_000), "g", "", (batch,)


def pay(shard):
    return shard.do(c.PublishOnce(*frame(shard), Request("payment", b"content", HOUR_MS)))


def first_token_of(shard, group):
    shard.do(c.PutGroup(group, 5, 30_000, 1_000, 1_000))
    return shard.do(c.Lease(group, "t", 0, 1, 1, 1_000, 30_000, False)).spans[0].lease


def visible(shard):
    return lookup.queue(shard.view, "t", 0).next_offset


@pytest.mark.parametrize("survivor", [None, SURVIVOR], ids=["restore", "recovery"])
@pytest.mark.parametrize("version", [8, 13, 14, STATE_MACHINE_VERSION])
def test_retention_goes_on_from_the_end_of_the_surviving_data(version, survivor):
    shard = shard_of_version(version)
    shard.do(c.Publish(*frame(shard)))
    wait(shard, DAY_MS)
    begin_epoch(shard, survivor=survivor, epoch=shard.now_ms + GAP_MS)
    assert lookup.trim_until(shard.view, "t", 0, shard.now_ms + 6 * DAY_MS - 1, 10) == 0
    assert lookup.trim_until(shard.view, "t", 0, shard.now_ms + 6 * DAY_MS, 10) == 1


@pytest.mark.parametrize(("gap_ms", "version"), [(DAY_MS, 13), (DAY_MS + 1, 14)])
def test_recent_data_from_before_jumps_keeps_its_way_back(gap_ms, version):
    shard = shard_of_version(13)
    restore(shard, gap_ms)
    assert recorded_version(shard.view) == version
    assert bool(jumps.state_of(reading(shard.view)).jumps) == (version == 14)


def test_a_request_id_keeps_the_rest_of_its_window(shard):
    pay(shard)
    restore(shard)
    wait(shard, HOUR_MS)
    assert isinstance(pay(shard), RequestRepeated)
    wait(shard, 1)
    assert isinstance(pay(shard), Stored)


def test_a_request_id_of_the_new_epoch_has_its_usual_window(shard):
    restore(shard)
    pay(shard)
    wait(shard, HOUR_MS + 1)
    assert isinstance(pay(shard), Stored)


def test_a_decision_is_remembered(shard):
    prepare = c.Prepare(*frame(shard), 1_000)
    (half,) = shard.do(prepare).batches
    shard.do(c.Decide("g", "", "producer", (c.Decision(half.index, half.batch, 1, prepare.identity.sequence, 1, 0),)))
    restore(shard)
    wait(shard)
    assert shard.view.get(keys.half_key(half.index, half.batch))


def test_a_transaction_in_doubt_is_checked_at_once(shard):
    shard.do(c.Prepare(*frame(shard), HOUR_MS))
    restore(shard)
    wait(shard)
    assert lookup.checks_due(shard.view, shard.now_ms, 10)


def test_a_delay_that_ended_in_the_gap_waits_only_for_the_grace(shard):
    shard.do(c.Publish(*frame(shard, shard.now_ms + DAY_MS)))
    restore(shard)
    wait(shard, GRACE_MS - 1)
    assert visible(shard) == 0
    wait(shard, 1)
    assert visible(shard) == 1


def test_delays_keep_their_order_if_the_nodes_start_later(shard):
    frames = [frame(shard, shard.now_ms + due_ms) for due_ms in (DAY_MS, GAP_MS + 1_000, GAP_MS + GRACE_MS)]
    shard.apply(*[c.Publish(*each) for each in frames])
    restore(shard)
    step(shard, 10_000)
    wait(shard, GRACE_MS - 10_000)
    assert [run.sequence for run in lookup.browse(shard.view, "t", 0, 0, 9)] == [each[0].sequence for each in frames]


def test_a_delay_that_ends_after_the_gap_keeps_its_time(shard):
    shard.do(c.Publish(*frame(shard, shard.now_ms + GAP_MS + HOUR_MS)))
    restore(shard)
    wait(shard, HOUR_MS - 1)
    assert visible(shard) == 0
    wait(shard, 1)
    assert visible(shard) == 1


def test_inboxes_are_pruned_by_the_time_before_the_gap_for_a_day(shard):
    last_ms = shard.now_ms
    restore(shard)
    step(shard, 10_000)
    assert jumps.certain_ms(reading(shard.view), shard.now_ms + DAY_MS) == last_ms + DAY_MS


def test_a_shard_that_starts_empty_can_follow_a_corrected_clock(shard):
    empty = Shard(0)
    begin_epoch(shard, empty, epoch=shard.now_ms + GAP_MS)
    assert jumps.undoable_ms(reading(empty.view), empty.now_ms) == GAP_MS


def test_tokens_do_not_go_back_when_the_gap_is_undone(shard):
    shard.do(c.Publish(*frame(shard)))
    restore(shard)
    earlier = first_token_of(shard, "earlier")
    wait(shard, 1_000)
    step(shard, -GAP_MS)
    assert first_token_of(shard, "later") > earlier


def test_tokens_that_are_ahead_of_the_clock_rise_through_the_gap(shard):
    shard.do(c.Publish(*frame(shard)))
    step(shard, GAP_MS)
    step(shard, -GAP_MS)
    lost = deepcopy(shard)
    wait(lost, HOUR_MS)
    lost_token = first_token_of(lost, "g")
    restore(shard, 2 * HOUR_MS)
    assert first_token_of(shard, "g") > lost_token


def test_a_run_that_is_repeated_records_the_gap_once(shard):
    other = Shard(shard.now_ms)
    epoch = shard.now_ms + GAP_MS
    for metadata in (deepcopy(shard), shard):
        # The first run is interrupted before its last write, which is to the metadata shard.
        pair = enumerate((metadata, other))
        begin([StoppedShard(n, one.view, one.view.fold, one.index, one.now_ms, epoch) for n, one in pair], None)
    assert jumps.undoable_ms(reading(other.view), epoch) == GAP_MS
