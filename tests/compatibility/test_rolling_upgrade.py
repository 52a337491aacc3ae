"""Three nodes go from the last release to the current code one at a time, while clients of both versions work."""

import pytest

from tests.compatibility import traffic
from tests.compatibility.load import checked_load
from tests.compatibility.mixed_features import MixedFeatures
from tests.compatibility.releases import code_of
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


@pytest.mark.soak
def test_a_rolling_upgrade_loses_nothing_and_delivers_nothing_rolled_back(tmp_path):
    released = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster, checked_load(cluster, released, tmp_path) as switch:
        first, second, third = cluster.nodes
        # While one node still runs the release, the others can go back to it.
        for node, code in ((first, CURRENT), (second, CURRENT), (first, released), (first, CURRENT), (third, CURRENT)):
            switch(node, code)


def test_messages_and_all_features_keep_working_during_an_upgrade(tmp_path):
    released = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        features = MixedFeatures(cluster, {"released": released, "current": CURRENT})
        with checked_load(cluster, released, tmp_path) as switch, features.running(tmp_path):
            leader_of_metadata, second, third = cluster.nodes
            # Each version serves the metadata to nodes and gateways of both versions.
            for node in (second, leader_of_metadata):
                switch(node, CURRENT)
                (tmp_path / traffic.PAUSE_FILE).touch()
                features.use()
                (tmp_path / traffic.PAUSE_FILE).unlink()
            switch(third, CURRENT)
            features.suspend_everywhere()
