"""Runs of one key, and postponed messages. The reference model checks both in random histories."""

from tallymq.txn.model import commands as c

RUNS = {"key_records_max": 3, "reserves_tokens": True}


def test_a_postponed_message_has_a_timer_and_comes_again_without_its_run(one_queue):
    queue = one_queue(ordered=True)
    queue.publish(7, 7, 7)
    queue.do(c.Release("g", (queue.lease(**RUNS)[0],), delay_ms=500))
    assert queue.position.waiting == 1
    assert queue.position.behind == 2
    queue.now_ms += 499
    assert queue.do(c.Expire(100)).next_due_ms == queue.now_ms + 1
    assert not queue.lease(**RUNS)
    queue.now_ms += 1
    assert list(queue.lease(**RUNS)) == [0]


def test_a_suspect_that_is_postponed_is_no_longer_leased_alone(one_queue):
    queue = one_queue()
    queue.publish(1)
    queue.lease(refund_expired=True)
    queue.now_ms += 1_000
    queue.do(c.Expire(100))
    queue.publish(2)
    (suspect,) = queue.lease(refund_expired=True).values()
    queue.do(c.Release("g", (suspect,), delay_ms=1))
    queue.now_ms += 1
    assert list(queue.lease(refund_expired=True)) == [0, 1]
