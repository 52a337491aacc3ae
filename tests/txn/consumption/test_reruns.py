"""Which messages a lease marks as ones that the group has had before a reset."""

from tallymq.txn.model import commands as c
from tallymq.txn.model.types import SKIP_HORIZONS_VERSION, GroupOptions


def reset(queue, offset):
    queue.now_ms += 1
    queue.do(c.ResetQueue("g", 0, "t", 1, 0, offset, queue.now_ms, False, 100))


def finish_one(queue):
    queue.publish(1)
    queue.do(c.Acknowledge("g", tuple(queue.lease().values())))


def marks(queue):
    return [span.is_rerun for span in queue.do(c.Lease("g", "t", 0, 1, 100, 10_000, 1_000, False)).spans]


def test_only_what_the_group_has_had_is_marked_also_after_a_second_reset(one_queue):
    queue = one_queue()
    finish_one(queue)
    queue.publish(1)
    reset(queue, 2)
    finish_one(queue)
    queue.publish(1)

    reset(queue, 0)
    reset(queue, 0)

    assert marks(queue) == [True, False, True, False]


def test_nothing_is_marked_after_a_change_of_the_filter(one_queue):
    queue = one_queue()
    queue.do(c.UpdateGroup("g", GroupOptions("t", tags="a"), ("tags",)))
    queue.publish(1)
    queue.do(
        c.FilteredLease("g", "t", 0, 1, 100, 10_000, 1_000, False, topic_id=1, filter_version=1, count=1, skipped=b"\1")
    )
    reset(queue, 0)
    queue.do(c.UpdateGroup("g", GroupOptions("t", tags=""), ("tags",)))

    assert marks(queue) == [False]


def test_nothing_is_stored_until_all_nodes_can_read_it(one_queue):
    queue = one_queue(version=SKIP_HORIZONS_VERSION - 1)
    finish_one(queue)
    reset(queue, 0)

    assert marks(queue) == [False]
