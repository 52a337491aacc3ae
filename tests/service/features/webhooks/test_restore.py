"""A restored cluster may be a drill, so its webhooks wait for an operator."""

import asyncio

import pytest

from tallymq import Tally
from tests.service.features.backups.runbook import SMALL, restore
from tests.support.nodes import Cluster
from tests.support.operating import Operated
from tests.support.receiver import SECRET
from tests.support.waiting import wait_for


@pytest.mark.long
async def test_a_restored_cluster_calls_no_webhook_until_they_are_resumed(tmp_path, receiver):
    settings, backups = SMALL | {"webhook_targets": receiver.address}, str(tmp_path / "backups")

    def run():
        with Cluster.create(tmp_path / "production", 1, settings) as cluster:
            cluster.start()
            with Tally(cluster.url, timeout_s=60) as tally:
                for name in ("orders", "other"):
                    tally.admin.create_topic(name, queues=1)
                tally.admin.create_webhook("billing", receiver.url, topic="orders", secret=SECRET)
                tally.admin.create_webhook("shop", receiver.url, checks=True, secret=SECRET)
            Operated(tmp_path, cluster).ask("backup", "create", backups)
        with Cluster.create(tmp_path / "drill", 1, settings) as cluster:
            restore(cluster, backups)
            cluster.start()
            with Tally(cluster.url, timeout_s=60) as tally:
                tally.publish("orders", 1)
                tally.admin.create_webhook("new", receiver.url, topic="other", secret=SECRET)
                tally.publish("other", 2)
                assert wait_for("the new webhook", lambda: receiver.data) == [2]
                assert [each.name for each in tally.admin.list_webhooks() if each.state == "held"] == [
                    "billing",
                    "shop",
                ]
            assert len(Operated(tmp_path, cluster).ask("webhook", "resume")) == 2
            wait_for("the held message", lambda: 1 in receiver.data)

    await asyncio.to_thread(run)
