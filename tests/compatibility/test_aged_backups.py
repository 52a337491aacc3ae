"""A release's backup keeps its data, however old it is when the current code restores it."""

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tallymq import Tally
from tests.compatibility import archives, features
from tests.compatibility.cli import Cli
from tests.compatibility.device import Device
from tests.compatibility.directories import PHASES
from tests.compatibility.http_client import Api
from tests.compatibility.releases import code_of, recording_id, recordings, run_python
from tests.support.clocks import clock_at
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.retention import SETTINGS, wait_for_retention

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]


def restore(node, url):
    """Restore with the current code, on the node's clock. Return the output."""
    clock = {name: value for name, value in node.environment.items() if name != "PYTHONPATH"}
    return run_python(clock, "-m", "tallymq.service", "restore", url, "--config", node.folder / "node.toml")


def next_month():
    return clock_at(datetime.now(UTC) + timedelta(days=30))


def test_a_backup_from_before_jumps_keeps_its_messages(tmp_path):
    url = shutil.copytree(Path(__file__).with_name("backups") / "format-1", tmp_path / "backups")
    with Cluster.create(tmp_path, 1, SETTINGS | {"shards": 2, "hold_upgrades": True}) as cluster:
        (node,) = cluster.nodes
        node.environment = next_month()
        assert "Versions before 0.4.0 cannot open" in restore(node, url)
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            wait_for_retention(tally)
            assert tally.admin.describe_topic("orders").messages == 3


@pytest.mark.soak
@pytest.mark.parametrize("archive", recordings("features.tar.xz"), ids=recording_id)
def test_years_later_a_backup_keeps_its_audit_log_request_ids_and_sessions(archive, tmp_path):
    cluster, notes = archives.unpack(archive, tmp_path)
    (node,) = cluster.nodes
    mqtt, _ = features.turn_on_features(node, {})
    http = f"{node.host}:{node.metrics_port}"
    shutil.rmtree(node.data)
    restore(node, tmp_path / "backup")
    with cluster:
        node.start()
        node.wait_ready()
        audited = Cli(node.client_address, notes["administrator"]).run("audit list --limit 1000")
        assert any(each["time"].startswith(str(archives.RECORDED_AT.year)) for each in audited)
        for tenant in PHASES:
            key = notes[tenant]["keys"]["app"]
            assert Api(http, key).call(f"POST topics/{tenant}/jobs/messages?tag=paid&request_id=r", "once")["duplicate"]
            with Device(mqtt, "phone", key) as phone:
                assert phone.is_resumed


@pytest.mark.soak
@pytest.mark.needs_release
def test_the_last_release_runs_on_its_restored_backup_and_keeps_the_messages(tmp_path):
    released = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, 1, SETTINGS | {"hold_upgrades": True}) as cluster:
        (node,) = cluster.nodes
        node.environment = released
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            tally.admin.create_topic("orders")
            tally.publish("orders", "kept")
            tally.admin.create_backup(tmp_path / "backups")
        assert node.stop() == 0
        shutil.rmtree(node.data)
        node.environment = released | next_month()
        assert "cannot open" not in restore(node, tmp_path / "backups")
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            wait_for_retention(tally)
            assert tally.admin.describe_topic("orders").messages == 1
