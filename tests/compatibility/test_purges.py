"""Purges and groups created in advance work on what 0.4.0 has stored."""

import pytest

from tallymq import Tally
from tests.compatibility.releases import VERSION_0_4, code_of
from tests.compatibility.wire import HOUR_MS, Wire
from tests.support.nodes import Cluster
from tests.support.upgrades import CURRENT, SETTINGS, restart

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def test_they_work_after_the_upgrade(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS | {"shards": 1}) as cluster:
        (old,) = cluster.nodes
        old.environment = code_of(VERSION_0_4)
        cluster.start()
        cluster.create_topic("orders", 1)
        with Wire(cluster) as wire:
            wire.publish("orders", 0, "now")
            wire.publish("orders", 0, "later", delivery_times_ms=[wire.now_ms() + HOUR_MS])

        restart(cluster, old, CURRENT)
        with Tally(cluster.url, timeout_s=60) as tally:
            admin = tally.admin
            assert admin.create_group("audit", topic="orders").held_topics == ("orders",)
            assert admin.purge_topic("orders").groups == {"audit": 1}
            by_time = admin.purge_topic("orders", delayed=True, since="1h ago")
            assert (by_time.messages, by_time.kept_undated) == (0, 1)
            assert admin.purge_topic("orders", delayed=True).messages == 1
