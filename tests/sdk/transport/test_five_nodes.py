"""On five real nodes with replication factor 3, a client given one address can use every queue."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tallymq import Message, Tally
from tallymq._base.records import queue_of_key
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import CALL_S, Cluster
from tests.support.sdk.banks import Bank, balance
from tests.support.waiting import wait_for

TOPIC = "spread"
QUEUES = 5
PATIENCE_S = 300.0
KEYS = [
    next(str(number) for number in range(1_000) if queue_of_key(str(number).encode(), QUEUES) == queue)
    for queue in range(QUEUES)
]


@pytest.fixture
def five(tmp_path: Path) -> Iterator[Cluster]:
    """Five nodes with a short check delay, and a topic with a queue on every shard but the first."""
    settings = {"copies": 3, "shards": QUEUES + 1, "check_after_ms": 1_000, "orphan_after_ms": 500}
    with Cluster.create(tmp_path / "cluster", 5, settings) as cluster:
        cluster.start()
        assert sorted(cluster.create_topic(TOPIC, QUEUES).queue_shards) == list(range(1, QUEUES + 1))
        yield cluster


def held(cluster: Cluster) -> dict[str, set[int]]:
    """Return the shards of which each node reports a replica."""
    found = {}
    for node in cluster.nodes:
        with node.channel() as channel:
            listed = admin_pb2_grpc.AdminStub(channel).ListShards(admin_pb2.ListShardsRequest(), timeout=CALL_S)
        found[node.name] = {copy.status.shard for copy in listed.shards}
    return found


@pytest.mark.long
@pytest.mark.soak
def test_all_queues_are_used_through_any_one_node_whichever_other_is_gone(five: Cluster, bank: Bank) -> None:
    assert {name: len(shards) for name, shards in held(five).items()} == dict.fromkeys(held(five), 4)
    only, lilei = five.nodes[0], bank("lilei")
    seen: set[str] = set()
    wanted: set[str] = set()
    with (
        Tally(
            f"tally://{only.client_address}", group="bank", checker=f"sqlite:///{lilei}", timeout_s=PATIENCE_S
        ) as tally,
        closing(sqlite3.connect(lilei, timeout=60)) as connection,
    ):

        @tally.consumer(TOPIC, group="readers", lease_s=5)
        def handle(message: Message) -> None:
            seen.add(message.text())

        tally.start()
        for number, gone in enumerate((None, *five.nodes[1:])):
            if gone is not None:
                gone.kill()
            for queue, key in enumerate(KEYS):
                assert tally.publish(TOPIC, f"published {number} {queue}", key=key).queue == queue
                tally.prepare(TOPIC, f"prepared {number} {queue}", key=key).commit()
            with tally.transaction(connection) as tx:
                connection.execute("UPDATE account SET balance = balance - 1")
                for queue, key in enumerate(KEYS):
                    tx.publish(TOPIC, f"together {number} {queue}", key=key)
            ways = ("published", "prepared", "together")
            wanted.update(f"{way} {number} {queue}" for way in ways for queue in range(QUEUES))
            wait_for("all of it", lambda: seen >= wanted, PATIENCE_S)
            if gone is not None:
                gone.start()
                gone.wait_ready()
    assert seen == wanted
    assert balance(lilei) == 1_000 - 5
