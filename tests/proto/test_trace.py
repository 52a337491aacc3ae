"""Tracing within a batch, after retention, and for groups that consume by offsets."""

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import trace
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tests.txn.consumption.test_offsets import Queue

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
