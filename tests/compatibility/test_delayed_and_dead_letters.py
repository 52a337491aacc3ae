"""What early releases stored can be cancelled and redriven after an upgrade."""

import pytest

from tallymq import Tally
from tests.compatibility.releases import VERSION_0_3, code_of
from tests.compatibility.wire import HOUR_MS, Wire
from tests.support.nodes import Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.upgrades import CURRENT, SETTINGS, restart

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def leave_dead_letter(wire, key):
    wire.publish("orders", 0, "dead", key)
    wire.settle("NegativeAcknowledge", "billing", wire.lease("billing", "orders"), dead_letter=True)


def test_what_the_first_release_stored_can_be_cancelled_and_redriven_after_the_upgrade(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS | {"shards": 1}) as cluster:
        (node,) = cluster.nodes
        node.environment = code_of(FIRST_RELEASE)
        cluster.start()
        cluster.create_topic("orders", 1, order="key")
        with Wire(cluster) as wire:
            wire.publish("orders", 0, "later", delivery_times_ms=[wire.now_ms() + 720 * HOUR_MS])
            leave_dead_letter(wire, "k")

        restart(cluster, node, CURRENT)
        with Tally(cluster.url, timeout_s=60) as tally:
            (delayed,) = tally.admin.list_delayed_messages("orders")
            assert tally.cancel(delayed.id)
            assert tally.admin.redrive_dead_letters("billing", "orders") == 1
            with tally.receive("orders", group="billing", limit=1) as messages:
                assert [message.body for message in messages] == [b"dead"]


def test_an_overtaken_dead_letter_of_0_3_is_left_out_after_the_upgrade(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS | {"shards": 1}) as cluster:
        (node,) = cluster.nodes
        node.environment = code_of(VERSION_0_3)
        cluster.start()
        cluster.create_topic("orders", 1, order="key")
        with Wire(cluster) as wire:
            for key in "ab":
                leave_dead_letter(wire, key)
            wire.publish("orders", 0, "new", "a")

        restart(cluster, node, CURRENT)
        with Tally(cluster.url, timeout_s=60) as tally:
            overtaken, _ = tally.admin.list_dead_letters("billing", "orders")
            count = tally.admin.redrive_dead_letters("billing", "orders")
            assert (count, count.overtaken_ids) == (1, (overtaken.message.id,))
