"""Backups of every format keep restoring. Each folder in `backups/` holds one, with three messages in `orders`."""

import json
import shutil
from pathlib import Path

import pytest

from tallymq import Tally
from tests.compatibility.releases import code_of, run_python
from tests.service.features.backups.runbook import SMALL, restore
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE


@pytest.mark.long
@pytest.mark.parametrize("name", ["format-1"])
def test_a_recorded_backup_is_restored(tmp_path, name):
    with Cluster.create(tmp_path, 1, SMALL | {"shards": 2}) as cluster:
        # A restore records its epoch in the repository.
        restore(cluster, shutil.copytree(Path(__file__).with_name("backups") / name, tmp_path / name))
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            found = list(tally.receive("orders", group="billing", limit=3, idle_timeout_s=60))
            assert [message.body for message in found] == [b"one", b"two", b"three"]


@pytest.mark.soak
@pytest.mark.needs_release
def test_the_last_release_reads_the_backup_that_the_current_client_takes_of_its_node(tmp_path):
    released = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, 1, SMALL) as cluster:
        cluster.nodes[0].environment = released
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            taken = tally.admin.create_backup(tmp_path / "backups").backup
    printed = run_python(released, "-m", "tallymq.cli", "-o", "json", "backup", "verify", tmp_path / "backups")
    assert [each["id"] for each in json.loads(printed)] == [taken.id]
