"""Real nodes with slow and hung disks: leadership, health, and whether a node may be stopped."""

import signal
from contextlib import ExitStack

import pytest

from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.sick_disks import HUNG_S, syncs_delayed, wait_for_writes
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_root, pytest.mark.needs_strace]

SETTINGS = {"shards": 3, "balance_interval_ms": 300}


def wait_until_stoppable(tally, name):
    wait_for(f"{name} to be stoppable", lambda: tally.admin.ok_to_stop([name]).ok, pause_s=0.3)


def wait_for_finding(tally, text):
    wait_for(text, lambda: text in str(tally.admin.cluster_health().findings), pause_s=0.3)


def terms(tally):
    return [each.status.term for each in tally.admin.list_shards()]


def test_a_hung_disk_in_an_idle_cluster_is_named_and_only_its_node_may_stop(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS) as cluster, Tally(cluster.url) as tally:
        cluster.start()
        cluster.wait_balanced()
        hung = cluster.node("node-2")
        with syncs_delayed(hung, HUNG_S):
            assert not tally.admin.ok_to_stop(["node-3"]).ok, "not even before the node has noticed"
            wait_for_finding(tally, "The disk of node-2 hangs")
            assert not hung.is_ready()
            assert hung.gauge("tallymq_disk_pending_sync_seconds") >= 5
            wait_for("the transfers", lambda: "node-2" not in cluster.leaders().values())
            wait_until_stoppable(tally, "node-2")
            hung.process.send_signal(signal.SIGKILL)
        hung.kill()
        wait_for_writes(cluster)


@pytest.mark.soak
def test_a_slow_disk_loses_its_leaderships_for_good(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS) as cluster, Tally(cluster.url) as tally:
        cluster.start()
        cluster.wait_balanced()
        slow = cluster.node("node-1")
        with syncs_delayed(slow, 0.3):
            wait_for_finding(tally, "The disk of node-1 is slow")
            wait_for("the transfers", lambda: set(cluster.leaders().values()) == {"node-2", "node-3"})
            uptime = tally.admin.describe_node("node-1").report.uptime
            while (tally.admin.describe_node("node-1").report.uptime - uptime).total_seconds() < 15:
                assert "node-1" not in cluster.leaders().values()
            assert slow.is_ready()


@pytest.mark.soak
def test_no_leadership_moves_if_all_disks_become_slow(tmp_path):
    with Cluster.create(tmp_path, settings=SETTINGS) as cluster, Tally(cluster.url) as tally, ExitStack() as delays:
        cluster.start()
        cluster.wait_balanced()
        wait_for_writes(cluster)
        before = terms(tally)
        for node, delay_s in zip(cluster.nodes, (0.2, 0.3, 0.4), strict=True):
            delays.enter_context(syncs_delayed(node, delay_s))
        for node in cluster.nodes:
            wait_for_finding(tally, f"The disk of {node.name} is slow")
        for _ in range(5):
            wait_for_writes(cluster)
        assert terms(tally) == before
