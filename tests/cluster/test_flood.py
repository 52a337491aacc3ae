"""Follows docs/runbooks/full-disk.md on three nodes with small disks."""

import os
from contextlib import ExitStack

import grpc
import pytest

from tests.compatibility.cli import Cli
from tests.support.filesystem import MIB, LoopFileSystem
from tests.support.mixed_topics import publish_together
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.needs_root, pytest.mark.soak]

SETTINGS = {"shards": 1, "segment_bytes": 8 * MIB, "free_bytes_min": 96 * MIB, "ballast_bytes": 4 * MIB}


@pytest.fixture
def cluster(tmp_path):
    with ExitStack() as disks, Cluster.create(tmp_path, 3, SETTINGS) as made:
        for node in made.nodes:
            disks.enter_context(LoopFileSystem(node.data, "ext4", 320 * MIB))
        made.start()
        yield made


@pytest.mark.parametrize("others", [{}, {"orders": b"order"}], ids=["alone", "mixed with orders"])
def test_deleting_a_flood_behind_older_messages_lets_writes_resume(cluster, others):
    cli = Cli(cluster.addresses)
    for topic in ("orders", "junk"):
        cli.run(f"topic create {topic} --queues 1")
    cli.run("message publish junk first")
    cli.run("message consume junk --group reports -n 1")
    body = os.urandom(MIB)
    for _ in range(60):
        publish_together(cluster.nodes[0], orders=body)

    def is_refused():
        try:
            publish_together(cluster.nodes[0], junk=body, **others)
        except grpc.RpcError as error:
            return "disk" in error.details()
        return False

    def findings_of(health):
        return " ".join(f"{each['message']} {each['action']}" for each in health["findings"])

    wait_for("full disks", is_refused, 300, pause_s=0.03)
    _, health = cli.repeat("cluster health", until=lambda _, found: "because disks are full" in findings_of(found))
    assert "Its largest topics: junk, " in findings_of(health)
    assert "group reports holds" in findings_of(health)
    assert "tallymqd recover" not in findings_of(health)
    cli.run("topic update junk --pause --yes")
    cli.run("topic delete junk --yes")
    cli.run("message publish orders last")
    wait_for("the space", lambda: all(node.gauge("tallymq_log_bytes") < 100 * MIB for node in cluster.nodes))
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    orders = cli.run("message tail orders -n 1000")
    assert [each["offset"] for each in orders] == [*range(len(orders))]
    assert orders[-1]["body"] == "last"
