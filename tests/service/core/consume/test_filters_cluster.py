"""Filters, pollers and broadcasts on three nodes and a gateway, also while leaders die."""

import grpc
import pytest

from tallymq import FilterConflict, OutcomeUnknown, Tally, Unavailable
from tallymq.exceptions import GroupInUse
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.service.running import SECONDS, error_info
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
SETTINGS = {"shards": 3, "segment_bytes": 8 << 20, "ballast_bytes": 0, "free_bytes_min": 0}


def poll(address, tags):
    """Return the name of the error of a simple Receive with this filter, or "OK"."""
    with grpc.insecure_channel(address) as channel:
        request = broker_pb2.ReceiveRequest(topic="orders", consumer_group="g", tags=tags)
        try:
            broker_pb2_grpc.BrokerStub(channel).Receive(request, timeout=SECONDS)
        except grpc.RpcError as error:
            return error_info(error).reason
        return "OK"


def publish(tally, numbers):
    for number in numbers:
        tally.publish("orders", str(number), key=str(number), tag="ab"[number % 2], timeout_s=SECONDS)


@pytest.mark.soak
def test_filters_and_broadcasts_outlive_the_metadata_leader(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS, tls=False) as cluster:
        cluster.start()
        cluster.create_topic("orders", 6)
        with running_gateways(cluster) as (gateway,), Tally(cluster.url) as producer:
            grouped, direct, behind_gateway = set(), [], []
            with Tally(cluster.url) as first, Tally(f"tally://{gateway.client_address}") as second:
                second.consumer("orders", group="g", tags="a", lease_s=2)(lambda each: grouped.add(int(each.body)))
                first.consumer("orders", broadcast=True)(lambda each: direct.append(int(each.body)))
                second.consumer("orders", broadcast=True, tags="b")(lambda each: behind_gateway.append(int(each.body)))
                first.start()
                second.start()
                publish(producer, range(40))
                assert [poll(node.client_address, "b") for node in cluster.nodes] == ["FILTER_CONFLICT"] * 3
                cluster.node(cluster.wait_leaders()[0]).kill()
                with pytest.raises(FilterConflict):
                    producer.receive("orders", group="g", tags="b")
                publish(producer, range(40, 80))
                wait_for("all messages", lambda: len(grouped) >= 40 and len(direct) >= 80 and len(behind_gateway) >= 40)
            assert (sorted(grouped), sorted(direct)) == ([*range(0, 80, 2)], [*range(80)])
            assert sorted(behind_gateway) == [*range(1, 80, 2)]
            assert poll(gateway.client_address, "b") == "OK"
            assert producer.admin.list_groups() == ["g"]


def test_an_outage_does_not_end_an_idle_broadcast_loop_as_if_the_topic_were_empty(tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster:
        cluster.start()
        cluster.create_topic("orders", 1)
        with Tally(cluster.url) as tally:
            assert not list(tally.receive("orders", broadcast=True, idle_timeout_s=0.05))
        with Tally(cluster.url, timeout_s=2) as tally:
            receiver = tally.receive("orders", broadcast=True, idle_timeout_s=0.05)
            cluster.nodes[0].freeze()
            with pytest.raises((Unavailable, OutcomeUnknown)):
                next(receiver)
            cluster.nodes[0].thaw()


@pytest.mark.soak
def test_a_polling_group_is_not_deleted_whichever_node_leads_its_queue(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS, tls=False) as cluster:
        cluster.start()
        with Tally(cluster.url) as tally:
            for number, node in enumerate(cluster.nodes * 2):
                name = f"mail-{number}"
                cluster.create_topic(name, 1)
                with grpc.insecure_channel(node.client_address) as channel:
                    request = broker_pb2.ReceiveRequest(topic=name, consumer_group=name, wait_ms=200)
                    broker_pb2_grpc.BrokerStub(channel).Receive(request, timeout=SECONDS)
                with pytest.raises(GroupInUse):
                    tally.admin.delete_group(name)


@pytest.mark.soak
def test_a_deployment_that_removes_a_filter_skips_nothing_on_any_node(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS, tls=False) as cluster:
        cluster.start()
        cluster.create_topic("orders", 6)
        handled = set()
        with Tally(cluster.url) as new:
            with Tally(cluster.url) as old:
                old.consumer("orders", group="g", tags="a")(lambda each: None)
                old.start()
                new.consumer("orders", group="g")(lambda each: handled.add(int(each.body)))
                new.start()

                def has_reached_every_queue():
                    publish(new, {*range(1, 80, 2)} - handled)
                    return len(handled) == 40

                wait_for("the new version's streams", has_reached_every_queue)
                publish(new, range(80, 120))
                wait_for("the messages of the overlap", lambda: len(handled) == 80)

            def is_filter_gone():
                publish(new, [41])
                return not new.admin.describe_group("g").group.topic_options

            wait_for("the filter's end", is_filter_gone)
