"""The timer that deletes the deduplication records of an entry's publish frames."""

import pytest

from tallymq.txn.messages.shared_expiry import DEADLINE_STEP_MS
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.outcomes import RequestRepeated
from tallymq.txn.model.types import SHARED_EXPIRY_VERSION, Batch, Identity, Request, TimersDue
from tallymq.txn.queries.apply_cost import expiry_limit
from tallymq.txn.queries.timers import CLEANUP_DELAY_MS_MAX, next_expire_ms

DEADLINE_MS = 1_010_000
DUE_MS = DEADLINE_MS + DEADLINE_STEP_MS
BATCHES = (Batch("t", 0, 1, 1, 0, 10, 0),)


def publish(instance, deadline_ms=DEADLINE_MS):
    return c.Publish(Identity(instance, 1, deadline_ms), "p", "", BATCHES)


def stored(shard, prefix):
    return [key for key, _ in shard.view.range(prefix, keys.end_of(prefix), 1_000)]


def remembered(shard):
    """Return the instances whose frames have a record."""
    return [keys.half_name(key)[0] for key in stored(shard, keys.FRAMES)]


def expire_at(shard, now_ms):
    shard.now_ms = now_ms
    return shard.do(c.Expire(1_000))


@pytest.fixture
def shard(one_queue):
    return one_queue()


def test_one_timer_deletes_the_records_of_an_entry_after_the_last_deadline(shard):
    shard.apply(publish(1), publish(2, DUE_MS - 1))
    assert len(stored(shard, keys.TIMERS)) == 1
    assert TimersDue(DUE_MS) in shard.notices
    expire_at(shard, DUE_MS - 1)
    assert remembered(shard) == [1, 2]
    expire_at(shard, DUE_MS)
    assert remembered(shard) == []
    assert stored(shard, keys.TIMERS) == []


def test_a_distant_deadline_keeps_no_other_record(shard):
    shard.apply(publish(1), publish(2, DEADLINE_MS + 60_000))
    expire_at(shard, DUE_MS)
    assert remembered(shard) == [2]


@pytest.mark.parametrize("in_same_entry", [False, True])
def test_a_retry_with_a_later_deadline_outlives_the_timer(shard, in_same_entry):
    retry = publish(2, DEADLINE_MS + 5_000)
    shard.apply(publish(1), publish(2), *[retry] * in_same_entry)
    assert shard.do(retry).repeated
    expire_at(shard, DEADLINE_MS + 5_000)
    assert remembered(shard) == [2]
    expire_at(shard, DEADLINE_MS + 5_001)
    assert remembered(shard) == []


def test_a_request_id_outlives_the_timer(shard):
    request = Request("order-1", b"digest", 60_000)
    shard.apply(publish(1), c.PublishOnce(Identity(2, 1, DEADLINE_MS), "p", "", BATCHES, request))
    expire_at(shard, DUE_MS)
    assert remembered(shard) == [2]
    assert isinstance(shard.do(c.PublishOnce(Identity(3, 1, DUE_MS), "p", "", BATCHES, request)), RequestRepeated)


def test_a_jump_of_the_time_does_not_shorten_the_life_of_a_record(shard):
    shard.apply(publish(1), publish(2))
    shard.now_ms += 60_000
    shard.do(c.StepTime(shard.now_ms - 60_000, shard.now_ms))
    expire_at(shard, shard.now_ms)
    expire_at(shard, DEADLINE_MS + 60_000)
    assert remembered(shard) == [1, 2]
    expire_at(shard, DEADLINE_MS + 60_001)
    assert remembered(shard) == []


def test_a_shard_of_the_previous_version_sets_a_timer_for_each_frame_and_fires_them_after_its_upgrade(one_queue):
    shard = one_queue(version=SHARED_EXPIRY_VERSION - 1)
    shard.apply(publish(1), publish(2))
    assert [keys.timer_parts(key)[:2] for key in stored(shard, keys.TIMERS)] == [
        (DEADLINE_MS + 1, keys.Timer.FRAME)
    ] * 2
    shard.apply(c.RaiseVersion(SHARED_EXPIRY_VERSION), publish(3))
    expire_at(shard, DUE_MS)
    assert remembered(shard) == []


def test_the_records_of_a_timer_count_towards_the_limits_of_an_expire(shard):
    shard.apply(*map(publish, range(1, 5)))
    assert next_expire_ms(shard.view, DUE_MS) == DUE_MS + CLEANUP_DELAY_MS_MAX
    shard.apply(*map(publish, range(5, 405)))
    shard.apply(publish(405))
    assert next_expire_ms(shard.view, DUE_MS) == DUE_MS
    shard.now_ms = DUE_MS
    shard.do(c.Expire(expiry_limit(shard.view, DUE_MS, 50)))
    assert remembered(shard) == [405]
