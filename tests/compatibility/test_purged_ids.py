"""State machine 16 changes what a delayed purge stores, but only once no node of 0.5.0 is left."""

import os
from datetime import timedelta

import pytest

from tallymq import Tally
from tests.compatibility import purge_program
from tests.compatibility.releases import ROOT, VERSION_0_5, export, run_python
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_release


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return export(VERSION_0_5, tmp_path_factory.mktemp("release"))


@pytest.mark.long
def test_both_releases_store_the_same_bytes_under_version_15(release):
    with_helpers = release | {"PYTHONPATH": f"{release['PYTHONPATH']}{os.pathsep}{ROOT}"}
    released = run_python(with_helpers, purge_program.__file__)
    assert "repeated=True" in released
    assert released.splitlines() == purge_program.history(15)


@pytest.mark.soak
def test_messages_that_are_purged_during_and_after_the_upgrade_stay_cancelled(release, tmp_path):
    with Cluster.create(tmp_path, 3) as cluster:
        old = cluster.nodes[0]
        old.environment = release
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            admin = tally.admin
            admin.create_topic("orders", queues=1)
            ids = [tally.publish("orders", "first", delay=timedelta(hours=1)).id]
            assert admin.purge_topic("orders", delayed=True).messages == 1
            ids.append(tally.publish("orders", "second", delay=timedelta(hours=1)).id)
            wait_for("health with mixed versions", lambda: admin.cluster_health().healthy, 60, pause_s=0.5)

            old.stop()
            old.environment = {}
            old.start()
            wait_for("health after the upgrade", lambda: admin.cluster_health().healthy, 60, pause_s=0.5)
            assert admin.purge_topic("orders", delayed=True).messages == 1
            for node in cluster.nodes:
                node.kill()
            cluster.start()
            assert [admin.trace_message(each).messages[0].state for each in ids] == ["cancelled"] * 2
