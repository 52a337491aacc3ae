"""Clients go on working while a node is down, and messages without a key even while a shard has no leader."""

import logging
from itertools import combinations
from uuid import uuid4

import pytest

from tallymq import Tally
from tallymq._transport import nodes
from tallymq.proto import broker_pb2 as pb
from tallymq.proto import broker_pb2_grpc
from tallymq.service.core.simple.placement import queue_of_key
from tests.support.gateways import running_gateways
from tests.support.nodes import CALL_S, Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

SENDS = 30


def send_through(server, stopped):
    """Send with and without request ids. Return the requests that have one."""
    with server.channel() as channel:
        stub = broker_pb2_grpc.BrokerStub(channel)

        def settled_layout():
            layout = stub.GetLayout(pb.GetLayoutRequest(topic="clicks"), timeout=CALL_S).layout
            return layout.split(":")[3:] == [str(stopped)] and layout

        layout = wait_for("the end of the elections", settled_layout)
        requests = [pb.SendRequest(messages=[{"layout": layout}], request_id=uuid4().hex) for _ in range(SENDS)]
        for request in requests:
            stub.Send(request, timeout=CALL_S)
            stub.Send(pb.SendRequest(messages=[{"topic": "clicks"}]), timeout=CALL_S)
    return requests


def prepare_through(server, shards, stopped):
    """Prepare a batch with a key on each shard. Only the transaction on the stopped shard may fail."""
    keys = {shards[queue_of_key(key, len(shards))]: key for key in map(str, range(100))}
    request = pb.PrepareBatchRequest()
    for key in keys.values():
        request.transactions.add(producer_group="shop", request_id=key, messages=[{"topic": "clicks", "key": key}])
    with server.channel() as channel:
        stub = broker_pb2_grpc.BrokerStub(channel)

        def errors():
            results = stub.PrepareBatch(request, timeout=CALL_S).results
            return {shard: each.error.name for shard, each in zip(keys, results, strict=True) if each.error.name}

        # A batch that had waited for the election would report OUTCOME_UNKNOWN.
        wait_for("the other shards' results", lambda: errors() == {stopped: "NOT_LEADER"})


def stoppable_shard(cluster, admin):
    """Return a shard, and two nodes whose loss stops no other."""
    voters = {each.status.shard: set(each.voters) for each in admin.list_shards()}
    for pair in combinations(cluster.nodes, 2):
        stopped = [shard for shard, names in voters.items() if len(names - {node.name for node in pair}) < 2]
        if len(stopped) == 1:
            return stopped[0], pair
    raise AssertionError(f"no two nodes stop exactly one of {voters}")


def test_keyless_messages_avoid_a_shard_until_it_has_a_leader_again(tmp_path):
    with Cluster.create(tmp_path, 5, {"shards": 6, "replication_factor": 3}, tls=False) as cluster:
        cluster.start()
        shards = cluster.create_topic("clicks", 5).queue_shards
        with running_gateways(cluster) as (gateway,), Tally(cluster.url) as tally:
            # With a size limit, senders favour no queue of a leader, and so reach each one soon.
            tally.admin.update_topic("clicks", retention_bytes=1 << 30)
            stopped, victims = stoppable_shard(cluster, tally.admin)
            entry = next(node for node in cluster.nodes if node not in victims)
            tally.publish("clicks", "before")
            for node in victims:
                node.kill()

            requests = send_through(entry, stopped) + send_through(gateway, stopped)
            prepare_through(entry, shards, stopped)
            prepare_through(gateway, shards, stopped)
            used = {shards[tally.publish("clicks", "during").queue] for _ in range(SENDS)}
            assert stopped not in used

            victims[0].start()
            wait_for("that shard's use", lambda: shards[tally.publish("clicks", "after").queue] == stopped)
        with entry.channel() as channel:
            stub = broker_pb2_grpc.BrokerStub(channel)
            assert all(stub.Send(request, timeout=CALL_S).duplicate for request in requests)


def test_a_consumer_warns_of_a_node_only_if_it_needs_that_node(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(nodes, "WARN_AFTER_S", 0.0)
    caplog.set_level(logging.INFO, "tallymq")
    with Cluster.create(tmp_path, 3, {"shards": 1}, tls=False) as cluster:
        cluster.start()
        cluster.create_topic("clicks", 1)
        leader = cluster.node(cluster.wait_leaders()[0])
        follower = next(node for node in cluster.nodes if node is not leader)
        with Tally(f"tally://{leader.client_address}") as tally:
            handled = []
            tally.consumer("clicks", group="readers")(lambda message: handled.append(message.id))
            tally.start()
            tally.publish("clicks", "first")
            wait_for("a delivery", lambda: handled)

            follower.kill()
            wait_for("three reconnections", lambda: caplog.text.count(f"clicks at {follower.client_address}") >= 3)
            assert "is waiting for a node" not in caplog.text

            leader.kill()
            wait_for("the warning", lambda: "is waiting for a node" in caplog.text)
