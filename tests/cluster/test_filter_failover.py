"""A new leader knows of a poller without a filter that is still working on its messages."""

import grpc
import pytest

from tallymq.proto import broker_pb2 as pb
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tests.support.nodes import CALL_S, Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak


def receive(stub, **fields):
    """Return the reply, or None during an election."""
    request = pb.ReceiveRequest(topic="orders", consumer_group="readers", max_messages=10, **fields)
    try:
        return stub.Receive(request, timeout=CALL_S)
    except grpc.RpcError as error:
        if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
            raise
        return None


def send(stub, *tags):
    messages = [pb.Message(topic="orders", tag=tag, body=tag.encode()) for tag in tags]
    stub.Send(pb.SendRequest(messages=messages), timeout=CALL_S)


def test_a_new_leader_lets_no_filter_skip_for_a_busy_poller(tmp_path):
    with Cluster.create(tmp_path, tls=False) as cluster:
        cluster.start()
        shard = cluster.create_topic("orders", queue_count=1).queue_shards[0]
        leader = cluster.node(cluster.wait_leaders()[shard])
        with next(each for each in cluster.nodes if each is not leader).channel() as channel:
            stub = BrokerStub(channel)
            wait_for("the filter", lambda: receive(stub, tags="b", wait_ms=100))
            send(stub, "a")
            assert receive(stub, wait_ms=2_000, lease_ms=600_000).messages
            send(stub, "a", "b")
            leader.kill()
            wait_for("a new leader", lambda: cluster.leaders().get(shard) not in (None, "", leader.name))
            assert not wait_for("a poll", lambda: receive(stub, tags="b", wait_ms=1_000)).messages
            assert [each.tag for each in receive(stub, wait_ms=2_000).messages] == ["a", "b"]
