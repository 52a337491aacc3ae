"""What 0.4.0 has written can be erased, but only once no node can go back to that release."""

import pytest

from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_4, export
from tests.support.mixed_topics import files_with, publish_together
from tests.support.nodes import Cluster
from tests.support.upgrades import CURRENT, SETTINGS
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

SECRET = b"<secret>"


def switch(node, code):
    assert node.stop() == 0
    node.environment = code
    node.start()
    node.wait_ready()


def test_a_node_that_has_compacted_can_go_back_until_all_are_upgraded_and_then_erases(tmp_path):
    released = export(VERSION_0_4, tmp_path / "release")
    settings = {**SETTINGS, "shards": 1, "log_kept_bytes": 0, "flush_interval_ms": 200}
    with Cluster.create(tmp_path / "cluster", 3, settings) as cluster:
        first, *others = cluster.nodes
        for node in others:
            node.environment = released
        cluster.start()
        cli = Cli(first.client_address)
        for topic in ("orders", "junk"):
            cli.run(f"topic create {topic} --queues 1")
        for orders in ({}, {"orders": b"order"}, {}):
            for _ in range(4):
                publish_together(first, junk=SECRET * 80_000, **orders)
        cli.run("topic delete junk --yes")
        wait_for("a compaction", lambda: first.gauge("tallymq_log_reclaimed_bytes_total"))
        cli.run(f"shard transfer 0 {first.name} --yes")
        cli.repeat("--timeout 2s cluster erase --yes", until=lambda _, printed: "UPGRADE_UNFINISHED" in str(printed))
        switch(first, released)
        for node in cluster.nodes:
            switch(node, CURRENT)
        assert all(files_with(node, SECRET) for node in cluster.nodes)
        cli.run("cluster erase --yes")
        assert not any(files_with(node, SECRET) for node in cluster.nodes)
        assert [each["body"] for each in cli.run("message tail orders")] == ["order"] * 4
