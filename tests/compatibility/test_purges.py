"""Purges and groups created in advance wait for the last node of 0.4.0, and then work on what it has stored."""

from datetime import timedelta

import pytest

from tallymq import Tally
from tallymq.exceptions import UpgradeUnfinished
from tests.compatibility.releases import VERSION_0_4, export
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def test_both_begin_once_the_last_node_is_upgraded(tmp_path, caplog):
    with Cluster.create(tmp_path, 3) as cluster:
        old = cluster.nodes[0]
        old.environment = export(VERSION_0_4, tmp_path / "release")
        cluster.start()
        with Tally(cluster.url, timeout_s=60) as tally:
            admin = tally.admin
            admin.create_topic("orders", queues=1)
            tally.publish("orders", "now")
            tally.publish("orders", "later", delay=timedelta(hours=1))
            assert admin.create_group("billing", topic="orders").held_topics == ()
            assert "holds no messages of orders" in caplog.text
            assert [each.name for each in admin.list_topics(sizes=True)] == ["orders"]
            with pytest.raises(UpgradeUnfinished):
                admin.purge_topic("orders")

            old.stop()
            old.environment = {}
            old.start()
            old.wait_ready()
            wait_for("version 15", lambda: admin.create_group("audit", topic="orders").held_topics, timeout_s=60)
            assert admin.purge_topic("orders").groups == {"audit": 1}
            by_time = admin.purge_topic("orders", delayed=True, since="1h ago")
            assert (by_time.messages, by_time.kept_undated) == (0, 1)
            assert admin.purge_topic("orders", delayed=True).messages == 1
