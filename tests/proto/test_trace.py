"""Tracing within a batch, after retention, and for groups that consume by offsets or follow another site."""

import msgspec

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import trace
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.txn.consumption.offsets import RESERVATION_MS
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.state import CursorState
from tallymq.txn.model.types import Put
from tests.support.txn.offsets import AT, Queue

BATCH = RecordBatch(records=[Record(key=key) for key in (b"a", b"b", b"a")]).SerializeToString()


def traced(queue, key):
    found, after = [], b""
    while True:
        tracer = trace.Tracer(lambda: queue.view, lambda _: BATCH, trace.Trace(key, "t", after=after), lambda *_: True)
        list(tracer.queue(1))
        found += [(each.offset, each.state, *(group.state for group in each.groups)) for each in tracer.reply.messages]
        if not (after := tracer.reply.next):
            return found


def test_a_search_resumes_within_a_batch(monkeypatch):
    monkeypatch.setattr(trace, "ROWS_MAX", 1)
    assert [each[0] for each in traced(Queue(), "a")] == [0, 2, 3, 5]


def test_a_committed_offset_is_no_acknowledgement():
    queue = Queue()
    queue.send_back(4)
    queue.commit(6)
    assert [each[2] for each in traced(queue, "b")] == [pb.DELIVERY_STATE_PASSED, pb.DELIVERY_STATE_RETRYING]
    queue.after(200)
    assert traced(queue, "b")[-1] == (6, pb.MESSAGE_STATE_VISIBLE, pb.DELIVERY_STATE_RETRYING)


def test_a_dead_letter_is_found_after_its_offset_was_trimmed():
    queue = Queue()
    queue.send_back(2, dead_letter=True)
    queue.commit(6)
    assert queue.trim() == 6
    assert traced(queue, "a") == [(2, pb.MESSAGE_STATE_EXPIRED, pb.DELIVERY_STATE_DEAD)]


def fates(queue):
    """Return the group's states for the offsets 1 and 4."""
    return [pb.DeliveryState.Name(each[2]).removeprefix("DELIVERY_STATE_") for each in traced(queue, "b")]


def lease_first(queue):
    queue.acknowledge(queue.do(c.Lease("g", "t", 0, 1, 1, 10_000, 1_000, False)))


def test_what_a_group_finished_at_another_site_is_not_shown_as_acknowledged():
    queue = Queue()
    lease_first(queue)
    queue.do(c.AdvanceGroup(*AT, 1, 0, 3))
    queue.acknowledge(queue.lease())
    assert fates(queue) == ["PASSED", "ACKNOWLEDGED"]
    queue.reset(0)
    queue.acknowledge(queue.lease())
    assert fates(queue) == ["ACKNOWLEDGED"] * 2


def test_what_a_consumer_by_offsets_may_have_read_is_not_shown_as_skipped():
    queue = Queue()
    queue.commit(6)
    queue.commit(0, may_rewind=True)
    queue.after(RESERVATION_MS)
    lease_first(queue)
    queue.reset(6)
    assert fates(queue) == ["PASSED"] * 2


def test_a_cursor_that_an_older_node_rewrote_does_not_show_a_handled_message_as_skipped():
    queue = Queue()
    queue.acknowledge(queue.lease())
    queue.reset(0)
    ((key, value),) = queue.view.range(keys.CURSORS, keys.end_of(keys.CURSORS), 2)
    released = msgspec.msgpack.decode(value)[: CursorState.__struct_fields__.index("skipped")]
    queue.view.fold([Put(key, msgspec.msgpack.encode(released))])
    queue.reset(6)
    assert fates(queue) == ["PASSED"] * 2
