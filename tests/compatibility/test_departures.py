"""A group leaves a topic only once no node of 0.8.0 is left. It then stays away, through crashes and a restore."""

import pytest

from tallymq import Tally, TallyError
from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_8, export
from tests.service.features.backups.runbook import restore
from tests.support.nodes import Cluster
from tests.support.upgrades import CURRENT, SETTINGS, restart, spread_leaders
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


@pytest.mark.parametrize(
    "old_number",
    [pytest.param(1, id="new metadata leader"), pytest.param(0, id="old metadata leader", marks=pytest.mark.soak)],
)
def test_it_is_refused_during_an_upgrade_and_survives_a_crash_after_it(tmp_path, old_number):
    with Cluster.create(tmp_path, 3, TRIMMING) as cluster:
        old = cluster.nodes[old_number]
        old.environment = export(VERSION_0_8, tmp_path / "release")
        cluster.start()
        spread_leaders(cluster)
        with (
            Tally(cluster.url, timeout_s=60) as tally,
            Tally(f"tally://{cluster.nodes[2].client_address}", forwarding="always", timeout_s=60) as forwarded,
        ):
            subscribe_and_fall_behind(tally)
            with pytest.raises(TallyError) as caught:
                forwarded.admin.leave_topic("shop", "clicks")
            assert caught.value.name == "UPGRADE_UNFINISHED"

            restart(cluster, old, CURRENT)
            assert forwarded.admin.leave_topic("shop", "clicks").unread == MESSAGES
            for node in cluster.nodes:
                node.kill()
            cluster.start()
            assert_only_orders_are_kept(tally)


@pytest.mark.soak
def test_a_group_of_the_release_leaves_and_a_backup_keeps_that(tmp_path):
    with Cluster.create(tmp_path / "production", 1, ONE_SHARD) as cluster:
        (node,) = cluster.nodes
        node.environment = export(VERSION_0_8, tmp_path / "release")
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
