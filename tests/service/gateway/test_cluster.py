"""Gateway processes in front of real clusters, while nodes and gateways die, join and leave."""

import pytest

from tallymq.proto import admin_pb2, admin_pb2_grpc, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.gateways import create_gateway, running_gateways
from tests.support.machine import machine
from tests.support.nodes import Cluster, Node
from tests.support.operating import TOPIC, Operated, operating
from tests.support.ports import free_port_before
from tests.support.secure import channel_of_loop
from tests.support.service.running import SECONDS, batch, bodies
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}


def publish_to_all_queues(gateway, text):
    with gateway.channel() as channel:
        stub = messaging_pb2_grpc.MessagingStub(channel)
        for queue in range(4):
            stub.Publish(pb.PublishRequest(batches=[batch(TOPIC, bodies(text), queue, 4)]), timeout=SECONDS)


def consume(gateway, count):
    texts, request = [], pb.FetchRequest(consumer_group="readers", topic=TOPIC, consumer=1, wait_ms=30_000)
    with gateway.channel() as channel:
        while len(texts) < count:
            deliveries = messaging_pb2_grpc.MessagingStub(channel).Fetch(request, timeout=SECONDS).deliveries
            assert deliveries, texts
            texts += [record.body.decode() for each in deliveries for record in each.records.records]
    return sorted(texts)


def gateways_of(node):
    with node.channel() as channel:
        report = admin_pb2_grpc.AdminStub(channel).GetNode(admin_pb2.GetNodeRequest(), timeout=SECONDS).report
    return [each.gateway for each in report.gateways]


@pytest.mark.soak
async def test_a_session_outlives_its_node_and_a_killed_gateway_loses_nothing(tmp_path):
    with Cluster.create(tmp_path, 3, SMALL, operator="ann") as cluster:
        cluster.start()
        cluster.create_topic(TOPIC)
        with running_gateways(cluster, 2) as (first, second):
            operator = Operated(tmp_path, cluster)
            assert [each["gateways"] for each in operator.ask("node", "list")] == [["gateway-1", "gateway-2"]] * 3
            async with channel_of_loop(second.client_address, second.certificates) as channel:
                session = messaging_pb2_grpc.MessagingStub(channel).Session(timeout=2 * SECONDS)
                await session.write(pb.SessionRequest(hello=pb.SessionHello(producer_group="bank", instance=5)))
                assert (await session.read()).welcome.node == "gateway-2"
                holder = wait_for(
                    "its node", lambda: next((n for n in cluster.nodes if n.gauge("tallymq_sessions")), None)
                )
                holder.kill()
                publish_to_all_queues(first, "published")
                request = pb.PrepareRequest(
                    identity=pb.FrameIdentity(instance=5, sequence=1),
                    producer_group="bank",
                    batches=[batch(TOPIC, bodies("prepared"), 0, 4)],
                    check_after_ms=1_000,
                )
                with first.channel() as to_first:
                    messaging_pb2_grpc.MessagingStub(to_first).Prepare(request, timeout=SECONDS)
                first.kill()
                answer = pb.CheckAnswer(check=(await session.read()).check.check, commit_bits=b"\x01")
                await session.write(pb.SessionRequest(answer=answer))
                assert consume(second, 5) == ["prepared", *["published"] * 4]

            survivors = [node for node in cluster.nodes if node.is_running]
            (listed,) = operator.ask("node", "list", "--gateways")
            assert (listed["gateway"], listed["client_address"]) == ("gateway-2", second.client_address)
            assert listed["seen_by"] == [node.name for node in survivors]
            # A frozen process stands for a machine that died without closing its connections.
            second.freeze()
            await until(lambda: not any(map(gateways_of, survivors)))
            second.thaw()
            await until(lambda: all(map(gateways_of, survivors)))


@pytest.mark.soak
def test_it_follows_the_cluster_after_its_only_configured_node_was_replaced(tmp_path):
    with operating(tmp_path) as operator:
        cluster = operator.cluster
        gateway = create_gateway(cluster, servers=cluster.node("node-1").client_address)
        with Cluster([gateway]):
            gateway.start()
            operation, joining = operator.begin("add", "node-4")
            cluster.nodes.append(operator.machine("node-4", joining))
            cluster.node("node-4").start()
            operator.wait(operation)
            gateway.wait_ready()
            removed = cluster.node("node-1")
            operator.wait(operator.begin("remove", "node-1")[0])
            wait_for("the link to the removed node to end", lambda: not gateways_of(removed))
            wait_for("a link to the new node", lambda: gateways_of(cluster.node("node-4")))
            publish_to_all_queues(gateway, "a")
            assert consume(gateway, 4) == ["a"] * 4


@pytest.mark.soak
def test_a_local_cluster_takes_a_gateway_without_certificates(tmp_path):
    port, gateway = free_port_before(1, 2, 3, 100, 101, 103, 200, 201, 203), Node("gateway", tmp_path)
    gateway.arguments = ["--gateway", "--server", f"127.0.0.1:{port}", "--listen", gateway.client_address]
    gateway.arguments += ["--listen-metrics", f"127.0.0.1:{gateway.metrics_port}"]
    with Cluster([gateway]) as through:
        gateway.start()
        with machine(tmp_path, port, 3):
            gateway.wait_ready()
            through.create_topic(TOPIC)
            publish_to_all_queues(gateway, "a")
            assert consume(gateway, 4) == ["a"] * 4
            (listed,) = Operated(tmp_path, through).ask("node", "list", "--gateways")
            assert listed["seen_by"] == ["node-1", "node-2", "node-3"]
