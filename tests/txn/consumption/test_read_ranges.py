"""What a group has read stays read once the group is gone, and what it has only passed over does not."""

import pytest

from tallymq.txn.model import bits
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import READ_RANGES_VERSION, GroupOptions
from tallymq.txn.queries import lookup
from tallymq.txn.queries.retention import first_unread


def delete(queue):
    queue.do(c.DeleteGroup("g"))
    # The smallest steps, so that the removal resumes after the unfinished messages are gone.
    while not queue.do(c.DropGroup("g", queue.index, 1)).complete:
        pass


def leave(queue):
    queue.do(c.CreateTopic("t", (0,), 0, 0))
    queue.do(c.LeaveTopic("g", "t"))
    queue.do(c.Expire(1_000))
    queue.now_ms += 1


both_ways = pytest.mark.parametrize("remove", [delete, leave])


def commit(queue, count):
    """Store messages of transactions, each in a batch of its own."""
    for _ in range(count):
        queue.publish(1, half=True)
        queue.do(c.Decide("p", "", "call", (c.Decision(queue.index, 0, 1, queue.index - 1, 1, 0),)))


def finish(queue, count, **options):
    queue.do(c.Acknowledge("g", tuple(queue.lease(count, **options).values())))


def unread_from(queue, read=range(0)):
    assert queue.position is None
    return first_unread(queue.view, queue.info, queue.info.first_offset, queue.info.next_offset, read)


@both_ways
def test_the_finished_messages_stay_read_and_the_leased_ones_do_not(one_queue, remove):
    queue = one_queue()
    commit(queue, 6)
    finish(queue, 2)
    for _ in range(3):
        queue.lease(1)
    remove(queue)
    assert unread_from(queue) == 2


@both_ways
def test_an_older_log_forgets_what_was_read(one_queue, remove):
    queue = one_queue(version=READ_RANGES_VERSION - 1)
    commit(queue, 2)
    finish(queue, 2)
    remove(queue)
    assert unread_from(queue) == 0


@both_ways
def test_a_group_that_began_at_the_end_releases_nothing_before_its_start(one_queue, remove):
    queue = one_queue()
    commit(queue, 2)
    queue.lease(latest=True)
    commit(queue, 3)
    finish(queue, 2)
    remove(queue)
    assert unread_from(queue) == 0
    assert unread_from(queue, read=range(2)) == 4


def test_what_a_reset_has_skipped_is_unread(one_queue):
    queue = one_queue()
    commit(queue, 4)
    finish(queue, 1)
    queue.do(c.ResetQueue("g", 0, "t", 1, 0, 3, queue.now_ms + 1, False, 100))
    finish(queue, 1)
    delete(queue)
    assert unread_from(queue) == 1


@both_ways
def test_a_group_with_a_filter_releases_nothing(one_queue, remove):
    queue = one_queue()
    queue.do(c.UpdateGroup("g", GroupOptions("t", tags="paid"), ("tags",)))
    commit(queue, 2)
    version = lookup.group(queue.view, "g").options_version
    skips_both = {"topic_id": 1, "filter_version": version, "count": 2, "skipped": bits.pack(0b11)}
    queue.do(c.FilteredLease("g", "t", 0, 1, 100, 10_000, 1_000, False, **skips_both))
    assert queue.position.floor_offset == 2
    remove(queue)
    assert unread_from(queue) == 0


@both_ways
def test_a_group_that_consumed_by_offsets_from_the_end_releases_nothing(one_queue, remove):
    queue = one_queue()
    commit(queue, 2)
    queue.do(c.CommitOffset("g", "t", 1, 0, 2, is_read=True))
    assert queue.position.floor_offset == 2
    remove(queue)
    assert unread_from(queue) == 0


def test_dead_letters_and_their_redriven_copies_wait_for_no_receiver(one_queue):
    queue = one_queue()
    commit(queue, 2)
    queue.do(c.NegativeAcknowledge("g", tuple(queue.lease().values()), 0, "no", True))
    queue.do(c.DiscardDeadLetters("g", "t", 1, 0, (0,)))
    queue.do(c.RedriveDeadLetters("g", "t", 1, 0, (1,), key_hashes=(), redrive_id=1))
    delete(queue)
    assert unread_from(queue) == queue.info.next_offset == 3


def test_a_later_group_that_reads_less_makes_nothing_unread(one_queue):
    queue = one_queue()
    commit(queue, 3)
    for count in 2, 1:
        finish(queue, count)
        leave(queue)
    assert unread_from(queue) == 2
