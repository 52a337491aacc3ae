"""With `hold_upgrades`, all nodes go from the last release to the current code and back, until the upgrade is over."""

import shutil

import pytest

from tallymq import Tally, TallyError
from tests.compatibility.cli import Cli
from tests.compatibility.load import checked_load
from tests.compatibility.releases import PROGRAM_S, code_of, run_python
from tests.compatibility.surface_observed import read
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS, restart
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

HELD = {"TALLYMQ_HOLD_UPGRADES": "true"}
ONE_SHARD = SETTINGS | {"shards": 1}
RELEASED_FORMAT = 18


@pytest.fixture(scope="module")
def released():
    return code_of(LATEST_RELEASE)


def is_held(health):
    return any("An upgrade is held" in finding["message"] for finding in health["findings"])


def has_logged_a_new_format(node):
    return f"the state format rises from {RELEASED_FORMAT}" in node.log.read_text()


def finish(cluster, released):
    """Finish the upgrade, and check that there is no way back."""
    cli = Cli(cluster.addresses)
    assert not any(map(has_logged_a_new_format, cluster.nodes))
    assert cli.run("cluster finish-upgrade --yes")["features"]
    wait_for("the log lines", lambda: all(map(has_logged_a_new_format, cluster.nodes)))
    cli.run("cluster health", until=lambda health: not is_held(health))
    node = cluster.nodes[0]
    assert node.stop() == 0
    node.environment = released
    node.start()
    assert node.process.wait(PROGRAM_S) != 0
    assert "start the version that wrote it" in node.tail()


def test_one_node_goes_forth_and_back_under_load(released, tmp_path):
    with Cluster.create(tmp_path, 1, ONE_SHARD) as cluster:
        (node,) = cluster.nodes
        with checked_load(cluster, released, tmp_path) as switch:
            switch(node, HELD)
            switch(node, released)
        restart(cluster, node, HELD)
        assert is_held(Cli(cluster.addresses).run("cluster health"))
        for page in ("/console/", "/console/cluster"):
            assert "An upgrade is held" in read(node.metrics_port, page)
        finish(cluster, released)


@pytest.mark.soak
def test_three_nodes_go_forth_and_back_under_load(released, tmp_path):
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster, checked_load(cluster, released, tmp_path) as switch:
        for code in (HELD, released):
            for node in cluster.nodes:
                switch(node, code)
        assert not any(map(has_logged_a_new_format, cluster.nodes))


@pytest.mark.soak
def test_the_last_node_gets_a_warning_and_its_hold_is_enough(released, tmp_path):
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        third = cluster.nodes[-1]
        third.environment = released
        cluster.start()
        cli = Cli(cluster.addresses)
        (warning,) = cli.run("node ok-to-stop", third.name)["warnings"]
        assert warning["subject"] == third.name
        with Tally(cluster.url) as tally, pytest.raises(TallyError) as caught:
            tally.admin.finish_upgrade()
        assert caught.value.name == "UPGRADE_UNFINISHED"
        # It does not even lead the metadata shard.
        restart(cluster, third, HELD)
        assert is_held(cli.run("cluster health"))
        finish(cluster, released)


@pytest.mark.soak
@pytest.mark.parametrize("restoring", ["released", "current"])
def test_the_release_runs_on_a_restored_backup_of_a_held_upgrade(released, tmp_path, restoring):
    with Cluster.create(tmp_path, 1, ONE_SHARD) as cluster:
        (node,) = cluster.nodes
        node.environment = released
        cluster.start()
        cli = Cli(cluster.addresses)
        cli.run("topic create orders --queues 1")
        cli.run("message publish orders before")
        restart(cluster, node, HELD)
        cli.run("message publish orders meanwhile")
        cli.run("backup create", tmp_path / "backups")
        assert node.stop() == 0

        shutil.rmtree(node.data)
        code = released if restoring == "released" else CURRENT
        run_python(
            code, "-m", "tallymq.service", "restore", tmp_path / "backups", "--config", node.folder / "node.toml"
        )
        node.environment = released
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            found = list(tally.receive("orders", group="billing", limit=2, idle_timeout_s=60))
        assert [message.body for message in found] == [b"before", b"meanwhile"]
