"""A cluster that is too old for a rolling upgrade says so, and gets every feature after a full stop."""

import pytest

from tallymq import Tally
from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_8, code_of
from tests.service.features.backups.runbook import restore
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS, restart
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

TRIMMING = SETTINGS | {"retention_interval_ms": 1_000}
ONE_SHARD = TRIMMING | {"shards": 1}
MESSAGES = 12


def subscribe_and_fall_behind(tally):
    """Give the group positions on two topics, with unread messages on every queue."""
    for topic in ("orders", "clicks"):
        tally.admin.create_topic(topic, queues=3, retention="1s", spread=True)
        tally.admin.create_group("shop", topic=topic)
        for number in range(MESSAGES):
            tally.publish(topic, number, key=str(number))


def assert_only_orders_are_kept(tally):
    wait_for("retention", lambda: tally.admin.describe_topic("clicks").messages == 0)
    status = tally.admin.describe_group("shop")
    assert status.topics == ("orders",)
    assert status.lag == MESSAGES


def start_all(cluster, code):
    for node in cluster.nodes:
        if node.process is not None:
            node.kill()
        node.environment = code
    cluster.start()


@pytest.mark.soak
def test_a_held_cluster_of_0_8_refuses_a_rolling_upgrade_and_comes_up_after_a_full_stop(tmp_path):
    old = code_of(VERSION_0_8)
    with Cluster.create(tmp_path, 3, TRIMMING | {"hold_upgrades": True}) as cluster:
        start_all(cluster, old)
        with Tally(cluster.url, timeout_s=60) as tally:
            subscribe_and_fall_behind(tally)

        first = cluster.nodes[0]
        assert first.stop() == 0
        first.environment = CURRENT
        first.start()
        wait_for("the reason", lambda: "'0.8.0', which is too old for a rolling upgrade" in first.log.read_text())
        assert not first.is_ready()
        # The attempt has changed no format.
        restart(cluster, first, old)

        start_all(cluster, CURRENT)
        with Tally(cluster.url, timeout_s=60) as tally:
            # This needs the minimum version, which 0.8.0 lacks.
            assert tally.admin.leave_topic("shop", "clicks").unread == MESSAGES

        # The hold has kept the formats of the last release.
        start_all(cluster, code_of(LATEST_RELEASE))
        with Tally(cluster.url, timeout_s=60) as tally:
            assert_only_orders_are_kept(tally)


@pytest.mark.soak
def test_a_group_of_the_release_leaves_and_a_backup_keeps_that(tmp_path):
    with Cluster.create(tmp_path / "production", 1, ONE_SHARD) as cluster:
        (node,) = cluster.nodes
        node.environment = code_of(VERSION_0_8)
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            subscribe_and_fall_behind(tally)
        restart(cluster, node, CURRENT)
        cli = Cli(cluster.addresses)
        assert cli.run("group leave shop clicks --yes")["unread"] == MESSAGES
        cli.run("backup create", tmp_path / "backups")
    with Cluster.create(tmp_path / "restored", 1, ONE_SHARD) as cluster:
        restore(cluster, str(tmp_path / "backups"))
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            assert_only_orders_are_kept(tally)
