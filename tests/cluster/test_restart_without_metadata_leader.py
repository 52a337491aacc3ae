"""A node that restarts while shard 0 has no leader still serves the shards that have one."""

import grpc
import pytest

from tallymq import Decision, Tally
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

SECONDS = 60
SETTINGS = {"replication_factor": 3, "shards": 5, "segment_bytes": 4 << 20, "drain_ms_max": 500}


def serves_any(node, receipts):
    with node.channel() as channel:
        for receipt in receipts:
            request = admin_pb2.GetMessageRequest(message_id=bytes.fromhex(receipt.id))
            try:
                return admin_pb2_grpc.AdminStub(channel).GetMessage(request, timeout=SECONDS).topic == "orders"
            except grpc.RpcError:
                continue
    return False


@pytest.mark.soak
def test_a_restarted_node_serves_shards_with_a_leader_and_lets_programs_start_when_it_is_alone(tmp_path):
    with Cluster.create(tmp_path, 4, SETTINGS) as cluster:
        cluster.start()
        cluster.create_topic("orders", 4)
        with Tally(cluster.url, timeout_s=SECONDS) as tally:
            receipts = [tally.publish("orders", b"m", key=str(number)) for number in range(16)]
        running, restarted, *lost = cluster.nodes
        # Shard 0 needs three of the four nodes, and the other shards two of their three.
        for node in lost:
            node.kill()
        restarted.stop()
        restarted.start()
        wait_for("a message from the restarted node", lambda: serves_any(restarted, receipts), SECONDS)

        running.kill()
        restarted.stop()
        restarted.start()
        with Tally(f"tally://{restarted.client_address}", group="shop") as tally:
            tally.check("orders")(lambda _half: Decision.COMMIT)
            tally.start(timeout_s=SECONDS)
