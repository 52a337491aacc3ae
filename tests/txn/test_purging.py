"""Purges, and how they meet leases, key order, resets, dead letters, transactions and delays."""

from random import Random

import pytest

from tallymq.txn.messages import cancellation, delayed_index
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Cancelled, Rejection
from tallymq.txn.model.types import QueueGrew
from tallymq.txn.queries import lookup, purges, resets
from tallymq.txn.queries.delayed import with_size
from tallymq.txn.queries.stored import cancelled
from tests.support.reference_counts import count_all, wrong_usage


def purge(queue, end, limit=1):
    """Purge in the smallest steps, and return how many messages went."""
    results = []
    while not results or not results[-1].complete:
        results.append(queue.do(c.PurgeQueue("t", 1, 0, end, limit)))
        assert len(results) < 200, "the purge makes no progress"
    assert_counted(queue)
    return sum(each.removed for each in results)


def purge_delayed(queue, since_ms=0, before_ms=0, last_index=1_000):
    results = []
    while not results or not results[-1].complete:
        start = results[-1].next_start if results else b""
        results.append(queue.do(c.PurgeDelayed("t", 1, 0, last_index, since_ms, before_ms, start, 1)))
    assert_counted(queue)
    return sum(each.removed for each in results)


def assert_counted(queue):
    assert stored(queue, keys.BODIES) == count_all(queue.view)
    assert not wrong_usage(queue.view)


def stored(queue, prefix):
    return queue.view.range(prefix, keys.end_of(prefix), 1_000)


def test_a_purge_ends_only_the_leases_of_its_messages_and_keeps_dead_letters(one_queue):
    queue = one_queue()
    queue.publish(1, 2, 3)
    queue.publish(4, 5)
    leased = queue.lease(4)
    queue.do(c.NegativeAcknowledge("g", (leased[0],), 0, "bad", True))
    queue.do(c.NegativeAcknowledge("g", (leased[1],), 500, "later", False))
    assert sum(each.messages for each in purges.losses(queue.view, "t", 0, 3)) == 2
    assert purge(queue, 3) == 3
    assert queue.do(c.Acknowledge("g", (leased[2], leased[3]))).results == (Rejection.LEASE_LOST, None)
    assert queue.do(c.RedriveDeadLetters("g", "t", 1, 0, (0,), (), 1)).count == 1
    assert purge(queue, 3) == 0
    queue.now_ms += 500
    assert [*queue.lease()] == [4, 5]


def test_a_purge_passes_each_key_lock_to_the_first_message_that_stays(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(7, 7)
    queue.publish(7, 7)
    first = queue.lease()
    purge(queue, 2, limit=100)
    assert QueueGrew("t", 0, "g") in queue.notices
    second = queue.lease()
    assert ([*first], [*second]) == ([0], [2])
    assert second[2].lease > first[0].lease


def test_transactions_in_doubt_and_the_messages_behind_them_outlive_a_purge(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(7)
    queue.publish(7, half=True)
    commit = c.Decision(queue.index, 0, 1, queue.index - 1, 1, 0)
    queue.publish(7)
    assert (purge(queue, 1_000), purge_delayed(queue)) == (1, 0)
    queue.do(c.Decide("p", "", "call", (commit,)))
    assert [*queue.lease(key_records_max=9)] == [1, 2]


def test_a_purge_moves_a_group_that_consumes_by_offsets_and_drops_its_retries(one_queue):
    queue = one_queue()
    queue.publish(1, 2, 3)
    queue.apply(c.CommitOffset("g", "t", 1, 0, 0), c.SendBack("g", "t", 1, 0, 2, 100))
    assert purge(queue, 3) == 3
    queue.now_ms += 100
    queue.do(c.Expire(100))
    assert (queue.position.floor_offset, queue.position.waiting, queue.info.next_offset) == (3, 0, 3)


def test_a_purge_waits_for_the_removal_of_a_deleted_group(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(7, 7, 7)
    queue.lease()
    queue.do(c.DropGroup("g", 9, 1))
    assert not queue.do(c.PurgeQueue("t", 1, 0, 3, 100)).complete
    queue.do(c.DropGroup("g", 9, 100))
    assert purge(queue, 3) == 3


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("ordered", [False, True])
def test_consumers_and_resets_between_the_steps_of_a_purge_lose_nothing_that_stays(one_queue, ordered):
    for seed in range(30):
        chance = Random(seed)
        queue = one_queue(ordered=ordered)
        key_of = chance.choices(range(3), k=24)
        for first in range(0, 24, 3):
            queue.publish(*key_of[first : first + 3])
        for _ in range(8):
            for leased in queue.lease(chance.randint(1, 9), key_records_max=chance.randint(1, 6)).values():
                if chance.random() < 0.3:
                    queue.do(c.NegativeAcknowledge("g", (leased,), 5, "later", False))
            if chance.random() < 0.15:
                queue.do(c.ResetQueue("g", 0, "t", 1, 0, 0, queue.index, False, 1))
            queue.do(c.PurgeQueue("t", 1, 0, 12, chance.randint(1, 3)))
        purge(queue, 12)
        got = []
        for _ in range(15):
            queue.now_ms += 60_000
            queue.do(c.Expire(100))
            leased = queue.lease()
            queue.do(c.Acknowledge("g", tuple(leased.values())))
            got += leased
        in_key_order = sorted(got if ordered else sorted(got), key=key_of.__getitem__)
        assert in_key_order == sorted(range(12, 24), key=key_of.__getitem__), seed
        assert (queue.position.leased, queue.position.waiting, queue.position.behind) == (0, 0, 0), seed
        assert not any(stored(queue, each) for each in (keys.IN_FLIGHT, keys.WAITING, keys.KEY_LOCKS)), seed


def test_delayed_messages_are_purged_by_when_they_were_published(one_queue):
    queue = one_queue()
    for count, delay_ms in ((1, 900), (2, 100), (4, 500)):
        queue.publish(*range(count), delay_ms=delay_ms)
    last_index = queue.index
    assert with_size(queue.view, queue.info).delayed_bytes == 70
    assert purge(queue, 1_000) == 0
    assert purge_delayed(queue, since_ms=queue.now_ms - 1, before_ms=queue.now_ms) == 2
    assert purge_delayed(queue, last_index=last_index - 1) == 1
    assert with_size(queue.view, queue.info).delayed_bytes == 40
    queue.now_ms += 1_000
    queue.do(c.Expire(100))
    assert (queue.info.next_offset, queue.info.delayed) == (4, 0)


def id_records(queue):
    return [len(stored(queue, prefix)) for prefix in (keys.DELAYED_IDS, keys.PURGED_IDS, keys.PURGED_BY_QUEUE)]


@pytest.mark.parametrize(("version", "records"), [(15, [50, 0, 0]), (16, [1, 2, 2])])
def test_purged_delayed_messages_count_as_cancelled_for_a_day(one_queue, version, records):
    queue = one_queue(version=version)
    queue.publish(*range(50), delay_ms=500)
    ids = [key[1:] for key, _ in stored(queue, keys.DELAYED_IDS)]
    repeated = Cancelled("t", queue.now_ms + 500, repeated=True)
    queue.do(c.CancelDelayed(ids[20]))
    queue.now_ms += 1
    assert purge_delayed(queue) == 49
    assert id_records(queue) == records

    queue.now_ms += delayed_index.KEPT_MS - 1
    queue.do(c.Expire(100))
    assert queue.do(c.CancelDelayed(ids.pop(20))) is Rejection.UNKNOWN_DELAYED_MESSAGE, "it is in neither run"
    assert {queue.do(c.CancelDelayed(each)) for each in ids} == {repeated}
    assert {cancellation.topic_of(reading(queue.view), each) for each in ids} == {"t"}
    assert all(cancelled(queue.view, each) for each in ids)

    queue.now_ms += 1
    for _ in range(3):
        queue.do(c.Expire(1))
    assert id_records(queue) == [0, 0, 0]
    assert not stored(queue, keys.TIMERS)


def test_the_ids_of_purged_messages_are_deleted_with_their_queue(one_queue):
    queue = one_queue()
    for _ in range(3):
        queue.publish(1, 2, delay_ms=500)
    assert purge_delayed(queue) == 6
    assert any(queue.do(c.DropQueue("t", 1, 0, 1)).complete for _ in range(10))
    assert id_records(queue) == [0, 0, 0]
    assert {keys.timer_parts(key)[1] for key, _ in stored(queue, keys.TIMERS)} == {keys.Timer.ENTRY_FRAMES}


def test_a_delayed_transaction_that_was_in_doubt_at_the_preview_stays(one_queue):
    queue = one_queue()
    queue.publish(1, delay_ms=500, half=True)
    previewed = queue.index
    queue.do(c.Decide("p", "", "call", (c.Decision(previewed, 0, 1, previewed - 1, 1, 0),)))
    assert purge_delayed(queue, last_index=previewed) == 0
    assert purge_delayed(queue) == 1


def test_since_spares_an_older_message_that_was_published_while_the_time_was_ahead(one_queue):
    def step(step_ms):
        queue.now_ms += step_ms
        queue.do(c.StepTime(queue.now_ms - step_ms, queue.now_ms))

    queue = one_queue()
    step(60_000)
    queue.publish(1, delay_ms=500)
    step(-60_000)
    queue.publish(2, 3, delay_ms=500)
    assert purge_delayed(queue, since_ms=queue.now_ms) == 2
    assert purge_delayed(queue) == 1


def test_no_time_selects_a_message_that_was_delayed_before_version_15(one_queue):
    queue = one_queue(version=14)
    queue.publish(1, 2, delay_ms=500)
    queue.do(c.RaiseVersion(15))
    queue.publish(3, delay_ms=500)
    assert with_size(queue.view, queue.info).delayed_bytes == 30
    assert purge_delayed(queue, before_ms=queue.now_ms + 1) == 1
    assert purge_delayed(queue) == 2


def test_a_purge_of_a_parent_queue_unblocks_its_added_queue(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(1)
    queue.lease()
    for number in (1, 0):
        queue.do(c.EnsureQueue("t", 1, number, 1, 0, 0, ordered_by_key=True, grown_count=2, groups=("g",)))
    queue.publish(1)
    assert not lookup.has_leasable(queue.view, "g", "t", 1, queue.now_ms)
    purge(queue, 1, limit=100)
    assert QueueGrew("t", 1, "g") in queue.notices
    assert lookup.has_leasable(queue.view, "g", "t", 1, queue.now_ms)


def test_the_plan_of_a_reset_tells_whether_messages_of_its_time_are_gone(one_queue):
    def is_trimmed(time_ms):
        return resets.plan(queue.view, "g", "t", 1, 0, 0, time_ms).is_trimmed

    queue = one_queue()
    queue.publish(1)
    assert not is_trimmed(1)
    queue.trim()
    assert [is_trimmed(each) for each in (0, 1, queue.now_ms, queue.now_ms + 1)] == [False, True, True, False]
