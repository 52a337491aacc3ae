"""Runs, postponing and hourly rates wait until no node of 0.6.0 is left, and then survive a restart."""

import grpc
import pytest

from tallymq import Tally, TallyError
from tallymq.proto import broker_pb2 as pb
from tallymq.proto import broker_pb2_grpc
from tests.compatibility.releases import VERSION_0_6, export
from tests.support.nodes import CALL_S, Cluster
from tests.support.upgrades import CURRENT, SETTINGS, restart, spread_leaders
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

HOUR_MS = 3_600_000
KEYS = 12


def receive(stub, count):
    """Return at least `count` messages."""
    request = pb.ReceiveRequest(
        topic="rows", consumer_group="billing", max_messages=100, max_per_key=9, lease_ms=HOUR_MS
    )
    found = []

    def has_all():
        found.extend(stub.Receive(request, timeout=CALL_S).messages)
        return len(found) >= count

    wait_for("the messages", has_all)
    return found


def postpone(stub, message):
    return stub.Release(pb.ReleaseLeaseRequest(receipts=[message.receipt], delay_ms=HOUR_MS), timeout=CALL_S)


@pytest.mark.parametrize(
    "old_number",
    [pytest.param(0, id="old metadata leader"), pytest.param(1, id="new metadata leader", marks=pytest.mark.soak)],
)
def test_they_are_refused_or_ignored_during_an_upgrade_and_work_after_it(tmp_path, old_number):
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        old = cluster.nodes[old_number]
        old.environment = export(VERSION_0_6, tmp_path / "release")
        entry = cluster.nodes[2]
        cluster.start()
        spread_leaders(cluster)
        with (
            Tally(cluster.url, timeout_s=60) as tally,
            Tally(f"tally://{entry.client_address}", forwarding="always") as forwarded,
            entry.channel() as channel,
        ):
            stub = broker_pb2_grpc.BrokerStub(channel)
            tally.admin.create_topic("rows", queues=3, order="key")
            messages = [pb.Message(topic="rows", key=str(key)) for key in range(KEYS)]
            stub.Send(pb.SendRequest(messages=messages * 3), timeout=CALL_S)
            firsts = receive(stub, KEYS)
            assert len(firsts) == KEYS
            for each in firsts:
                with pytest.raises(grpc.RpcError, match="UPGRADE_UNFINISHED"):
                    postpone(stub, each)
            for client in (forwarded, tally):
                assert client.admin.create_group("slow", max_rate="60/m").options.max_rate == 1
                with pytest.raises(TallyError) as caught:
                    client.admin.update_group("slow", max_rate="20/m")
                assert caught.value.name == "UPGRADE_UNFINISHED"
                assert client.admin.describe_group("slow").group.options.max_rate == 1

            restart(cluster, old, CURRENT)
            tally.admin.update_group("slow", max_rate="1/h")
            assert postpone(stub, firsts[0]).delayed
            stub.Ack(pb.AckRequest(receipts=[each.receipt for each in firsts[1:]]), timeout=CALL_S)
            runs = receive(stub, 2 * (KEYS - 1))
            assert firsts[0].key not in {each.key for each in runs}

            for node in cluster.nodes:
                node.kill()
            cluster.start()
            spread_leaders(cluster)
            (traced,) = tally.admin.trace_message(firsts[0].id).messages
            assert "postponed by its handler" in [each.detail for each in traced.groups]
            slow = pb.ReceiveRequest(topic="rows", consumer_group="slow", max_messages=100, wait_ms=1_000)
            replies = [stub.Receive(slow, timeout=CALL_S, wait_for_ready=True) for _ in range(4)]
            assert 1 <= sum(len(reply.messages) for reply in replies) <= len(cluster.nodes)
