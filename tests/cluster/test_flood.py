"""Follows docs/runbooks/full-disk.md on nodes with small disks."""

import os
import re
import shutil
from contextlib import ExitStack

import grpc
import pytest

from tallymq import Tally
from tests.compatibility.cli import Cli
from tests.support.filesystem import MIB, LoopFileSystem
from tests.support.mixed_topics import publish_together
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.needs_root]

SETTINGS = {"shards": 1, "segment_bytes": 8 * MIB, "free_bytes_min": 96 * MIB, "ballast_bytes": 4 * MIB}


@pytest.fixture
def node_count():
    return 3


@pytest.fixture
def cluster(tmp_path, node_count):
    with ExitStack() as disks, Cluster.create(tmp_path, node_count, SETTINGS) as made:
        for node in made.nodes:
            disks.enter_context(LoopFileSystem(node.data, "ext4", 320 * MIB))
        made.start()
        yield made


@pytest.mark.soak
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


@pytest.mark.soak
@pytest.mark.parametrize("node_count", [1])
@pytest.mark.parametrize("is_purged", [False, True], ids=["with their messages", "after a purge"])
def test_the_advice_of_health_frees_a_disk_full_of_dead_letters(cluster, is_purged):
    (node,) = cluster.nodes
    cli = Cli(cluster.addresses)
    cli.run("topic create junk --queues 1")
    body = os.urandom(MIB)
    with Tally(cluster.url, timeout_s=60) as tally:
        while shutil.disk_usage(node.data).free > 130 * MIB:
            tally.publish("junk", body)
            for message in tally.receive("junk", group="billing", limit=1):
                message.reject("unwanted")
    if is_purged:
        cli.run("topic purge junk --yes")
    (node.data / "other-file").write_bytes(bytes(max(shutil.disk_usage(node.data).free - 90 * MIB, 0)))

    def advised(health):
        actions = [each["action"] for each in health["findings"] if "refuses writes" in each["message"]]
        return re.findall(r"`tallymq (.+?)`", " ".join(actions))

    commands = ["dead-letter delete billing junk", *([] if is_purged else ["topic purge junk"])]
    cli.repeat("cluster health", until=lambda _, health: advised(health) == commands)
    for command in commands:
        cli.run(f"{command} --yes")
    wait_for("the space", lambda: node.gauge("tallymq_log_bytes") < 40 * MIB, 120)
    cli.run("message publish junk last")


@pytest.mark.long
@pytest.mark.parametrize("node_count", [pytest.param(1, marks=pytest.mark.soak), 3])
def test_a_purge_at_the_first_alarm_frees_a_transactional_flood(cluster):
    with Tally(cluster.url, service="shop", timeout_s=60) as tally:
        admin = tally.admin

        def disk_problems():
            findings = admin.cluster_health().findings
            return [each.message for each in findings if "nearly full" in each.message]

        for topic in ("orders", "junk"):
            admin.create_topic(topic, queues=1)
        in_doubt = tally.prepare("orders", b"order")
        first = tally.prepare("junk", b"first")
        first.commit()
        body = os.urandom(MIB)
        while shutil.disk_usage(cluster.nodes[0].data).free > 170 * MIB:
            tally.prepare("junk", body).commit()
        wait_for("every node's alarm", lambda: len(disk_problems()) == len(cluster.nodes), pause_s=0.5)
        wait_for("the size of the state", lambda: "Its state takes" in disk_problems()[0], pause_s=0.5)
        assert "Its largest topics: junk, " in disk_problems()[0]

        admin.purge_topic("junk")
        wait_for("the space", lambda: all(node.gauge("tallymq_log_bytes") < 80 * MIB for node in cluster.nodes), 120)
        wait_for("the end of the alarm", lambda: not disk_problems(), pause_s=0.5)
        assert admin.describe_transaction(first.id).transaction.state == "committed"
        in_doubt.commit()
        assert [each.body for each in admin.browse_messages("orders", 0)] == [b"order"]
