"""A group that was created for a topic holds its messages, and its first consumer still chooses where to start."""

from tallymq.proto.broker_logic.group_options import hold_command
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.types import GroupOptions
from tallymq.txn.queries import lookup


def test_retention_waits_for_the_first_consumer(one_queue):
    queue = one_queue()
    queue.do(hold_command("g", "t"))
    queue.publish(1, 2)
    assert queue.trim() == 0
    queue.do(c.Acknowledge("g", tuple(queue.lease().values())))
    assert queue.trim() == 2


def test_the_first_consumer_of_any_kind_chooses_where_to_start(one_queue):
    for first in (
        c.Lease("g", "t", 0, 1, 9, 999, 1_000, True),
        c.JoinGroup("g", "t", 1, (0,), True),
        c.JoinGroup("g", "t", 1, (0,), False, 1 << 40),
        c.CommitOffset("g", "t", 1, 0, 2, is_read=True),
        c.ResetQueue("g", 0, "t", 1, 0, 2, 1, False, 9),
    ):
        queue = one_queue()
        queue.do(hold_command("g", "t"))
        queue.publish(1, 2)
        queue.do(first)
        queue.publish(3)
        queue.apply(hold_command("g", "t"), c.JoinGroup("g", "t", 1, (0,), True))
        assert queue.position.floor_offset == 2, first


def test_queues_that_are_created_later_are_held_until_the_group_is_deleted(one_queue):
    shard = one_queue()
    shard.do(c.PutGroup("g", 1, 1, 1, 1, options=(GroupOptions("u", holds_messages=True),), options_version=1))
    shard.apply(c.EnsureQueue("u", 2, 0, 2, 0, 0), c.EnsureQueue("uu", 3, 0, 1, 0, 0))
    assert [lookup.group_watermarks(shard.view, topic, 0) for topic in ("t", "u", "uu")] == [{}, {"g": 0}, {}]
    shard.apply(c.DropGroup("g", 9, 100), c.EnsureQueue("u", 2, 1, 2, 0, 0))
    assert not [key for key, _ in shard.view.items() if key.startswith((keys.CURSORS, keys.HOLDERS))]


def test_an_upgrade_makes_no_group_hold_more(one_queue):
    queue = one_queue(version=14)
    queue.apply(default_group("h"), c.UpdateGroup("g", GroupOptions("t", max_rate=5), ("max_rate",)))
    queue.do(c.RaiseVersion(15))
    queue.publish(1)
    assert queue.trim() == 1
