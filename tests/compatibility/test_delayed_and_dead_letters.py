"""Request ids, cancelling and redriving fail by name against the release, and work on its data after an upgrade."""

from datetime import timedelta

import pytest

from tallymq import Tally, exceptions
from tests.compatibility.releases import VERSION_0_3, export
from tests.support.nodes import Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def test_what_the_release_stored_can_be_cancelled_and_redriven_after_the_upgrade(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster:
        (node,) = cluster.nodes
        node.environment = export(FIRST_RELEASE, tmp_path / "release")
        cluster.start()
        cluster.create_topic("orders", order="key")
        with Tally(cluster.url) as tally:
            delayed = tally.publish("orders", "later", key="k", delay=timedelta(days=30))
            dead = tally.publish("orders", "dead", key="k")
            for message in tally.receive("orders", group="billing", limit=1):
                message.reject("down")
            wait_for("the dead letter", lambda: tally.admin.describe_group("billing").dead_letters or None)
            for call in (
                lambda: tally.publish("orders", "once", key="k", request_id="r"),
                lambda: tally.cancel(delayed.id),
                lambda: tally.admin.redrive_dead_letters("billing", "orders"),
                lambda: tally.admin.create_topic("other", dedup_window="1d"),
            ):
                with pytest.raises(exceptions.UpgradeUnfinished):
                    call()

        node.stop()
        node.environment = CURRENT
        cluster.start()
        with Tally(cluster.url) as tally:
            assert tally.cancel(delayed.id)
            assert tally.admin.redrive_dead_letters("billing", "orders") == 1
            with tally.receive("orders", group="billing", limit=1) as messages:
                assert [message.id for message in messages] == [dead.id]


def test_a_node_that_cannot_tell_what_is_overtaken_refuses_to_leave_it_out(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster:
        (node,) = cluster.nodes
        node.environment = export(VERSION_0_3, tmp_path / "release")
        cluster.start()
        cluster.create_topic("orders", order="key")
        with Tally(cluster.url) as tally:
            old, _ = (tally.publish("orders", "old", key=key).id for key in "ab")
            for message in tally.receive("orders", group="billing", limit=2):
                message.reject("down")
            wait_for("the dead letters", lambda: tally.admin.describe_group("billing").dead_letters == 2 or None)
            tally.publish("orders", "new", key="a")
            with pytest.raises(exceptions.UpgradeUnfinished):
                tally.admin.redrive_dead_letters("billing", "orders", skip_overtaken=True)
            assert [each.overtaken for each in tally.admin.list_dead_letters("billing", "orders")] == ["unknown"] * 2
            assert tally.admin.redrive_dead_letters("billing", "orders", dry_run=True).maybe_overtaken == 2

        node.stop()
        node.environment = CURRENT
        cluster.start()
        with Tally(cluster.url) as tally:
            count = tally.admin.redrive_dead_letters("billing", "orders", skip_overtaken=True)
            assert (count, count.overtaken_ids) == (1, (old,))
