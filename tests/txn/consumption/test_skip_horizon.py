"""When a lease tells of messages that the group has passed over."""

from tallymq.txn.consumption.skip_horizon import REPLY_MS_MAX, UNRECORDED
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import SKIP_HORIZONS_VERSION, GroupOptions

HOUR_MS = 3_600_000


def next_horizon_ms(queue):
    queue.publish(9)
    return queue.do(c.Lease("g", "t", 0, 1, 100, 10_000, 1_000, False)).spans[0].skip_horizon_ms


def let_one_die(queue, reason):
    """Return when the message became visible."""
    queue.publish(1)
    visible_ms = queue.now_ms
    queue.now_ms += HOUR_MS
    queue.do(c.NegativeAcknowledge("g", tuple(queue.lease().values()), 0, reason, True))
    return visible_ms


def test_a_skip_covers_only_the_time_of_its_messages(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(1)
    visible_ms = queue.now_ms
    queue.now_ms += HOUR_MS
    queue.do(c.ResetQueue("g", 0, "t", 1, 0, 1, queue.now_ms, False, 100))
    assert next_horizon_ms(queue) == visible_ms + REPLY_MS_MAX


def test_a_start_at_the_end_covers_no_later_time(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(1)
    queue.do(c.JoinGroup("g", "t", 1, (0,), True))
    started_ms = queue.now_ms
    queue.now_ms += HOUR_MS
    assert next_horizon_ms(queue) == started_ms


def test_a_topic_without_key_order_has_no_horizon(one_queue):
    queue = one_queue()
    queue.publish(1)
    queue.do(c.ResetQueue("g", 0, "t", 1, 0, 1, queue.now_ms, False, 100))
    assert next_horizon_ms(queue) == 0


def test_a_recorded_dead_letter_raises_no_horizon(one_queue):
    queue = one_queue(ordered=True)
    let_one_die(queue, "closed")
    assert next_horizon_ms(queue) == 0


def test_an_unrecorded_dead_letter_raises_it(one_queue):
    queue = one_queue(ordered=True)
    visible_ms = let_one_die(queue, f"closed{UNRECORDED}")
    assert next_horizon_ms(queue) == visible_ms + REPLY_MS_MAX


def test_a_dead_letter_from_before_the_upgrade_raises_it(one_queue):
    queue = one_queue(ordered=True, version=SKIP_HORIZONS_VERSION - 1)
    visible_ms = let_one_die(queue, "closed")
    queue.do(c.RaiseVersion(SKIP_HORIZONS_VERSION))
    assert next_horizon_ms(queue) == visible_ms + REPLY_MS_MAX


def test_a_filter_that_has_changed_while_the_group_was_at_another_site_raises_no_horizon(one_queue):
    queue = one_queue(ordered=True)
    queue.do(c.UpdateGroup("g", GroupOptions("t", tags="a"), ("tags",)))
    queue.do(c.JoinGroup("g", "t", 1, (0,), False))
    queue.do(c.UpdateGroup("g", GroupOptions("t", tags=""), ("tags",)))
    queue.publish(1)
    queue.do(c.AdvanceGroup("g", "t", 1, 0, 0, 0, 1))
    assert next_horizon_ms(queue) == 0
