"""What 0.4.0 has written can be erased after an upgrade."""

import pytest

from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_4, code_of
from tests.support.mixed_topics import files_with, publish_together
from tests.support.nodes import Cluster
from tests.support.upgrades import CURRENT, SETTINGS, restart

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

SECRET = b"<secret>"


def test_the_log_of_0_4_is_erased(tmp_path):
    settings = {**SETTINGS, "shards": 1, "log_kept_bytes": 0, "flush_interval_ms": 200}
    with Cluster.create(tmp_path / "cluster", 1, settings) as cluster:
        (node,) = cluster.nodes
        node.environment = code_of(VERSION_0_4)
        cluster.start()
        cli = Cli(node.client_address)
        for topic in ("orders", "junk"):
            cli.run(f"topic create {topic} --queues 1")
        for orders in ({}, {"orders": b"order"}, {}):
            for _ in range(4):
                publish_together(node, junk=SECRET * 80_000, **orders)
        cli.run("topic delete junk --yes")
        restart(cluster, node, CURRENT)
        assert files_with(node, SECRET)
        cli.run("cluster erase --yes")
        assert not files_with(node, SECRET)
        assert [each["body"] for each in cli.run("message tail orders")] == ["order"] * 4
