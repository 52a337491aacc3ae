"""While a node still runs the release, the simple API of the others works or names the cause, and halts no node."""

import grpc
import pytest

from tallymq.proto import broker_pb2 as pb
from tallymq.proto import broker_pb2_grpc
from tests.compatibility.releases import export
from tests.support.nodes import CALL_S, Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.service.running import error_info
from tests.support.upgrades import CURRENT, SETTINGS, restart, spread_leaders
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

WITHOUT_BATCHES = "4e560561"
"""The release 0.6.0."""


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


@pytest.mark.soak
@pytest.mark.parametrize("queue_count", [3, 12])
def test_a_batch_is_stored_once_beside_an_older_node_which_never_confuses_its_transactions(tmp_path, queue_count):
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        entry, old, _ = cluster.nodes
        old.environment = export(WITHOUT_BATCHES, tmp_path / "release")
        cluster.start()
        cluster.create_topic("orders", queue_count=queue_count)
        spread_leaders(cluster)
        batch = pb.PrepareBatchRequest()
        for key in map(str, range(40)):
            batch.transactions.add(producer_group="shop", request_id=key, messages=[{"topic": "orders", "key": key}])
        with entry.channel() as channel, old.channel() as old_channel:
            stub = broker_pb2_grpc.BrokerStub(channel)

            def prepare_all():
                ids = [each.reply.id for each in stub.PrepareBatch(batch, timeout=CALL_S).results]
                return all(ids) and ids

            def repeat_at_old_node(request):
                try:
                    return broker_pb2_grpc.BrokerStub(old_channel).Prepare(request, timeout=CALL_S).id
                except grpc.RpcError as error:
                    return error_info(error).reason

            ids = wait_for("all results", prepare_all)
            assert len(set(ids)) == 40
            for request, own_id in zip(batch.transactions, ids, strict=True):
                assert repeat_at_old_node(request) in (own_id, "REQUEST_ID_REUSED")
            assert old.is_ready()
            restart(cluster, old, CURRENT)
            assert wait_for("all results", prepare_all) == ids
