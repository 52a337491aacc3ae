"""Counts of a queue's messages, and of a plan, leave out the copies that were redriven for other groups."""

import pytest

from tallymq.proto.broker_logic.departures import stake_on
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import REDRIVE_COUNTS_VERSION
from tallymq.txn.queries import purges, redrives, resets


def redrive(queue, *offsets):
    leased = queue.lease()
    for offset, lease in leased.items():
        dies = offset in offsets
        queue.do(c.NegativeAcknowledge("g", (lease,), 0, "bad", True) if dies else c.Acknowledge("g", (lease,)))
    queue.do(c.RedriveDeadLetters("g", "t", 1, 0, offsets, (), 1))


def move(queue, group, offset):
    queue.now_ms += 1
    queue.do(c.ResetQueue(group, 0, "t", 1, 0, offset, queue.now_ms, False, 100))


@pytest.fixture
def queue(one_queue):
    """Offsets 0 to 3 are messages, 4 to 6 copies for g, and 7 and 8 messages. The group `other` is at 0."""
    queue = one_queue()
    queue.do(default_group("other"))
    move(queue, "other", 0)
    queue.publish(1, 2, 3, 4)
    redrive(queue, 0, 1, 3)
    queue.publish(5, 6)
    return queue


@pytest.mark.parametrize(("group", "offset", "count"), [("other", 0, 6), ("other", 5, 2), ("g", 0, 9), ("g", 5, 4)])
def test_a_rewind_counts_only_the_groups_own_copies(queue, group, offset, count):
    move(queue, group, 9)
    assert resets.plan(queue.view, group, "t", 1, 0, offset, 0).replayed == count


@pytest.mark.parametrize(("group", "offset", "count"), [("other", 9, 6), ("other", 5, 4), ("g", 9, 5), ("new", 9, 6)])
def test_a_skip_counts_only_the_groups_own_copies(queue, group, offset, count):
    assert resets.plan(queue.view, group, "t", 1, 0, offset, 0).skipped == count


def test_a_purge_takes_a_copy_only_from_its_group(queue):
    assert {each.group: each.messages for each in purges.losses(queue.view, "t", 0, 9)} == {"g": 5, "other": 6}


@pytest.mark.parametrize(("end", "messages"), [(4, 4), (7, 4), (9, 6)])
def test_a_purge_reports_the_messages_that_its_plan_has_counted(queue, end, messages):
    planned = end - purges.copies_below(queue.view, "t", 0, end)
    assert queue.do(c.PurgeQueue("t", 1, 0, end, 100)).removed == planned == messages


def test_a_group_that_leaves_gives_up_no_copy_of_another_group(queue):
    topic = type("Topic", (), {"name": "t", "topic_id": 1})
    assert stake_on(queue.view, "other", topic, 0, queue.now_ms).unread == 6


def test_a_search_that_reaches_its_limit_counts_too_many_and_never_too_few(queue, monkeypatch):
    monkeypatch.setattr(redrives, "ENTRIES_MAX", 0)
    assert resets.plan(queue.view, "other", "t", 1, 0, 9, 0).skipped == 9


def test_a_copy_from_before_the_upgrade_is_neither_counted_nor_subtracted(one_queue):
    queue = one_queue(version=REDRIVE_COUNTS_VERSION - 1)
    queue.publish(1, 2)
    redrive(queue, 0, 1)
    assert queue.info.redriven == 0
    queue.do(c.RaiseVersion(REDRIVE_COUNTS_VERSION))
    redrive(queue, 2)
    queue.do(c.PurgeQueue("t", 1, 0, 4, 100))
    assert queue.info.redriven == 1
