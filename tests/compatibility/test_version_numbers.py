"""Releases work with nodes whose version sorts before their own as text, as 0.10.0 does before 0.9.0."""

import json

import pytest

from tallymq.service.version import VERSION
from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_9, export, run_python
from tests.support.nodes import Cluster
from tests.support.releases import RELEASES
from tests.support.upgrades import SETTINGS

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


@pytest.fixture(scope="module")
def mixed(tmp_path_factory):
    """A cluster whose first node runs the current code, and whose second runs 0.9.0."""
    folder = tmp_path_factory.mktemp("mixed")
    with Cluster.create(folder, 2, SETTINGS | {"shards": 1}) as cluster:
        cluster.nodes[1].environment = export(VERSION_0_9, folder / "release")
        cluster.start()
        yield cluster


def test_health_names_the_older_version_first(mixed):
    def on_versions(_code, health):
        return [each["message"] for each in health.get("findings", ()) if "different versions" in each["message"]]

    result = Cli(mixed.addresses).repeat("cluster health", until=on_versions)
    assert on_versions(*result) == [f"The nodes run different versions: 0.9.0, {VERSION}."]


@pytest.mark.soak
@pytest.mark.parametrize("release", RELEASES)
def test_a_released_command_line_shows_both_versions(mixed, release, tmp_path):
    options = ("--server", mixed.addresses, "--timeout", "60s", "-o", "json")
    printed = run_python(export(release, tmp_path), "-m", "tallymq.cli", *options, "node", "list")
    assert [node["version"] for node in json.loads(printed)] == [VERSION, "0.9.0"]
