"""What a release has purged stays gone, and what it kept is read from a log with sparse copies and gaps."""

import shutil
from datetime import timedelta

import pytest

from tests.compatibility import archives, purges
from tests.compatibility.cli import Cli
from tests.compatibility.directories import PHASES
from tests.compatibility.releases import cases, run_python
from tests.support.clocks import clock_at
from tests.support.releases import LATEST_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]


def check_topic(node, name):
    cli = Cli(node.client_address)
    assert [(each["offset"], each["body"]) for each in cli.run(f"message tail {name}")] == [(1, "kept")]
    assert cli.run(f"topic purge {name} --dry-run")["groups"] == [{"group": name, "messages": 1}]
    by_time = cli.run(f"topic purge {name} --delayed --yes --since", archives.RECORDED_AT.isoformat())
    assert (by_time["messages"], by_time["kept_delayed"]) == (1, 0)
    (check,) = purges.api_of(node).call(f"POST producer-groups/{name}/checks?wait_ms=60000")["checks"]
    assert check["database"] == purges.DATABASE


def check_group_without_topic(node, name):
    cli = Cli(node.client_address)
    cli.run(f"topic create {name}-future --queues 1")
    cli.run(f"message publish {name}-future held")
    assert cli.run(f"topic purge {name}-future --dry-run")["groups"] == [{"group": f"{name}-early", "messages": 1}]


@pytest.mark.parametrize("source", ["directory", pytest.param("backup", marks=pytest.mark.soak)])
@pytest.mark.parametrize("archive", cases("purges.tar.xz", in_ci=LATEST_RELEASE))
def test_an_hour_later_only_the_kept_messages_are_there(archive, source, tmp_path):
    cluster, notes = archives.unpack(archive, tmp_path)
    (node,) = cluster.nodes
    node.environment = clock_at(archives.RECORDED_AT + timedelta(hours=1))
    assert purges.has_gap(node)
    if source == "backup":
        shutil.rmtree(node.data)
        restore = ("restore", tmp_path / "backup", "--config", node.folder / "node.toml")
        run_python(node.environment, "-m", "tallymq.service", *restore)
    with cluster:
        archives.start(cluster)
        orders = Cli(node.client_address).run("message tail orders")
        assert [each["body"].encode() for each in orders] == purges.ORDERS
        assert all(notes["derived"])
        assert purges.derive(node) == notes["derived"]
        for phase in PHASES:
            check_topic(node, phase)
            check_group_without_topic(node, phase)
