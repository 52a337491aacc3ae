"""A handler on the simple API publishes under the ids that the libraries derive, so a repair doubles nothing."""

import pytest

from tallymq._base.records import outgoing
from tallymq._inbox.causes import Cause
from tallymq.proto import broker_pb2 as pb
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tallymq.proto.headers import derived_id
from tallymq.proto.messaging_pb2 import Record
from tests.service.core.simple.calls import ack, commit, message, prepare, send
from tests.support.sdk.inbox import on_a_node

pytestmark = [pytest.mark.long, on_a_node]


@pytest.fixture
def stub(cluster):
    with cluster.nodes[0].channel() as channel:
        yield BrokerStub(channel)


def take(stub, topic, group="shop"):
    (received,) = stub.Receive(pb.ReceiveRequest(topic=topic, consumer_group=group, wait_ms=60_000)).messages
    ack(stub, received)
    return received


def test_neither_a_repair_nor_a_reapplied_message_pays_twice(receiver, topic, stub):
    def forward():
        order = take(stub, topic)
        commit(stub, prepare(stub, message("1", receiver.name, derived_from=f"{order.cause}:1")))
        receiver.consume()
        return order, take(stub, receiver.name, "audit")

    receiver.create()
    send(stub, message("", topic))
    order, first = forward()
    by_library = Cause("shop", order.id).identified(outgoing(receiver.name, ""))
    assert first.outbox_id == derived_id(receiver.name, Record.FromString(by_library.record))

    assert receiver.admin.reconcile("shop", topic, inbox=receiver.inbox, repair=True).repaired == 1
    _, second = forward()
    assert (receiver.effects(), first.first_copy_time_ms, second.first_copy_time_ms) == ([1], 0, order.visible_time_ms)

    # The next handler passes on the same id and the repair's time.
    for each in (first, second):
        send(stub, message("", receiver.name, derived_from=f"{each.cause}:1"))
    third, fourth = (take(stub, receiver.name, "audit") for _ in range(2))
    assert (fourth.outbox_id, fourth.first_copy_time_ms) == (third.outbox_id, order.visible_time_ms)

    receiver.admin.reset_group("shop", topic, to="earliest", reapply=True)
    _, reapplied = forward()
    assert (receiver.effects(), reapplied.first_copy_time_ms) == ([1], order.visible_time_ms)


def test_trace_and_reconcile_find_a_message_by_its_search_key(receiver, stub):
    prepared = prepare(stub, message("1", receiver.create().name, key="account", keys=["order-17"]))
    receiver.execute("INSERT INTO tallymq_txn VALUES (?, 1, 0)", prepared.id)
    found = receiver.admin.trace_message("order-17", topic=receiver.name, sent_from=receiver.inbox)
    assert [each.state for each in (*found.messages, *found.rows)] == ["in_doubt", "committed"]
    commit(stub, prepared)
    receiver.consume()
    assert receiver.reconcile(sent_query="SELECT 'order-17'", sent_from=receiver.inbox).is_consistent
