"""A plain redrive keeps the order of a key although the queue's leader runs the last release."""

import pytest

from tallymq import Tally
from tests.compatibility.releases import code_of
from tests.support.gateways import create_gateway
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.sdk.consuming import take, wait_dead
from tests.support.upgrades import SETTINGS

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def redrive_after_a_later_message(tally, topic, order):
    tally.admin.create_topic(topic, queues=1, order=order)
    for key in ("overtaken", "last"):
        tally.publish(topic, "on hold", key=key)
    take(tally, topic, topic, 2, lambda _: "down")
    wait_dead(tally, topic, topic, 2)
    tally.publish(topic, "shipped", key="overtaken")
    count = tally.admin.redrive_dead_letters(topic, topic)
    return count, count.skipped


def test_a_new_server_leaves_the_overtaken_letters_of_an_old_leader(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS | {"shards": 1}) as cluster:
        cluster.nodes[0].environment = code_of(LATEST_RELEASE)
        cluster.start()
        gateway = create_gateway(cluster)
        with Cluster([gateway]):
            gateway.start()
            gateway.wait_ready()
            with Tally(f"tally://{gateway.client_address}") as tally:
                assert redrive_after_a_later_message(tally, "orders", "key") == (1, 1)
                assert redrive_after_a_later_message(tally, "mails", None) == (2, 0)
