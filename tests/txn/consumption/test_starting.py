"""A group that starts like another gets exactly what the other has not finished."""

import pytest

from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import commands as c
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.queries import lookup
from tests.support.reference_counts import wrong_usage


@pytest.fixture
def queue(one_queue):
    """The queue is ordered by key. "g" is the old group, and "new" and "third" have no position."""
    made = one_queue(ordered=True)
    made.apply(c.CreateTopic("t", (0,), 0, 0), default_group("new"), default_group("third"))
    return made


def start_command(group="new", like="g"):
    return c.CopyPosition(group, 0, "t", 1, 0, 0, 1, like)


def lease(queue, group="new"):
    """Return the span of each leased offset."""
    spans = queue.do(c.Lease(group, "t", 0, 1, 100, 10_000, 600_000, False)).spans
    return {offset: span for span in spans for offset in range(span.first_offset, span.first_offset + span.count)}


def acknowledge(queue, leased, group="new"):
    ranges = tuple(c.LeasedRange("t", 0, span.lease, offset, 1) for offset, span in leased.items())
    queue.do(c.Acknowledge(group, ranges))


def reject_next(queue, key):
    queue.publish(key)
    queue.do(c.NegativeAcknowledge("g", tuple(queue.lease().values()), 0, "no", True))


def redrive(queue, group, offset, key):
    queue.do(c.RedriveDeadLetters(group, "t", 1, 0, (offset,), key_hashes=(key,), redrive_id=queue.index))


def test_messages_finished_ahead_stay_finished_and_a_retry_keeps_its_time_its_attempt_and_its_key(queue):
    queue.publish(1, 2, 3)
    leased = queue.lease()
    queue.do(c.NegativeAcknowledge("g", (leased[0],), 5_000, "later", False))
    queue.do(c.Acknowledge("g", (leased[1], leased[2])))
    queue.publish(1, 2)

    queue.do(start_command())

    assert list(lease(queue)) == [4]
    queue.now_ms += 5_000
    retried = lease(queue)
    assert (list(retried), retried[0].attempt) == ([0], 2)
    assert retried[0].lease > leased[0].lease
    acknowledge(queue, retried)
    assert list(lease(queue)) == [3]


def test_the_copy_outlives_the_other_groups_departure(queue):
    reject_next(queue, 1)
    queue.publish(2)
    queue.apply(start_command(), c.LeaveTopic("g", "t"))
    assert lookup.group_queue(queue.view, "new", "t", 0).dead_letters == 1
    assert not wrong_usage(queue.view)

    redrive(queue, "new", 0, key=1)
    assert list(lease(queue)) == [1, 2]


def test_it_gets_what_was_redriven_for_the_other_group_before_but_not_afterwards(queue):
    reject_next(queue, 1)
    reject_next(queue, 2)
    redrive(queue, "g", 0, key=1)
    queue.do(start_command())
    redrive(queue, "g", 1, key=2)
    queue.do(start_command("third", like="new"))

    assert list(lease(queue)) == [2]
    assert list(lease(queue, "third")) == [2]
    assert list(queue.lease()) == [2, 3]


def test_a_repeated_command_does_not_move_the_group_back(queue):
    queue.lease()
    queue.publish(1)
    queue.do(start_command())
    acknowledge(queue, lease(queue))
    queue.do(start_command())
    assert not lease(queue)


def test_it_replaces_the_state_of_a_consumer_that_came_too_early(queue):
    queue.publish(1, 2)
    queue.do(c.Acknowledge("g", (queue.lease()[0],)))
    early = lease(queue)
    queue.do(start_command())

    acknowledge(queue, early)
    queue.now_ms += 1_000
    queue.do(c.Expire(100))
    queue.now_ms += 60_000
    assert list(lease(queue)) == [1]


def test_it_waits_while_a_reset_of_the_other_group_is_removing_state(queue):
    queue.publish(*range(10))
    queue.lease()
    queue.do(c.ResetQueue("g", 0, "t", 1, 0, 0, 1, False, 1))
    assert queue.do(start_command()) == Rejection.RESET_IN_PROGRESS
