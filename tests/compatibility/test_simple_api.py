"""While a node still runs the release, the simple API of the others works or names the cause, and halts no node."""

import grpc
import pytest

from tallymq.proto import broker_pb2 as pb
from tallymq.proto import broker_pb2_grpc
from tests.compatibility.releases import export
from tests.support.nodes import CALL_S, Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS, restart, spread_leaders
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def outcome(method, request):
    """Return the reply, or None if the call failed because of the old node."""
    try:
        return method(request, timeout=CALL_S)
    except grpc.RpcError as error:
        if "UPGRADE_UNFINISHED" not in error.details():
            raise
        return None


def test_it_fails_by_name_during_a_rolling_upgrade_and_loses_nothing(tmp_path):
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        entry, old, _ = cluster.nodes
        old.environment = export(FIRST_RELEASE, tmp_path / "release")
        cluster.start()
        cluster.create_topic("orders", queue_count=3)
        spread_leaders(cluster)
        messages = [pb.Message(topic="orders", key=str(number), body=b"x") for number in range(12)]
        receive = pb.ReceiveRequest(topic="orders", consumer_group="billing", max_messages=100, lease_ms=1_000)
        with entry.channel() as channel:
            stub, stored = broker_pb2_grpc.BrokerStub(channel), set()
            for message in messages:
                assert not outcome(stub.Send, pb.SendRequest(messages=[message], request_id="a"))
                if sent := outcome(stub.Send, pb.SendRequest(messages=[message])):
                    stored.update(sent.message_ids)
                if half := outcome(
                    stub.Prepare, pb.PrepareTransactionRequest(producer_group="shop", messages=[message])
                ):
                    stub.Commit(pb.EndTransactionRequest(transaction_id=half.transaction_id), timeout=CALL_S)
                    stored.add(half.id)
            assert not outcome(
                stub.Prepare, pb.PrepareTransactionRequest(producer_group="shop", messages=messages, request_id="b")
            )
            outcome(stub.Receive, receive)
            assert stored
            assert old.is_ready()

            restart(cluster, old, CURRENT)
            again = pb.SendRequest(messages=messages, request_id="c")
            stored.update(wait_for("request ids", lambda: outcome(stub.Send, again)).message_ids)
            received = set()

            def has_all():
                received.update(each.id for each in stub.Receive(receive, timeout=CALL_S).messages)
                return received >= stored

            wait_for("all messages", has_all)
            assert received == stored
