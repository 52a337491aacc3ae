"""Beside a node of 0.2.0, a repair works as it did, and `skip_held` is refused, since that node would ignore it."""

import pytest

from tallymq import Tally
from tallymq.exceptions import UpgradeUnfinished
from tests.compatibility.releases import VERSION_0_2, export, soak_unless
from tests.support.nodes import Cluster
from tests.support.sdk.banks import balance
from tests.support.sdk.inbox import paying, restore
from tests.support.upgrades import SETTINGS
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_release


@pytest.mark.long
@pytest.mark.parametrize("size", [pytest.param(each, marks=soak_unless(each == 1)) for each in (1, 3)])
def test_a_repair_beside_a_released_node(tmp_path, path, size):
    url = f"sqlite:///{path}"
    with Cluster.create(tmp_path, size, SETTINGS) as cluster:
        cluster.nodes[0].environment = export(VERSION_0_2, tmp_path / "release")
        cluster.start()
        for topic in ("orders", "payouts"):
            cluster.create_topic(topic, queue_count=6)
        with Tally(cluster.url, group="b", checker=url, inbox=url) as tally:
            tally.consumer("orders", group="b", concurrency=1, batch=4)(paying(tally, "payouts"))
            tally.start()
            for key in range(20):
                tally.publish("orders", "", key=str(key))
            wait_for("the consumer", lambda: tally.admin.reconcile("b", "orders", inbox=url).checked == 20)
            restore(path)
            with pytest.raises(UpgradeUnfinished):
                tally.admin.reconcile("b", "orders", inbox=url, repair=True, skip_held=True)
            assert tally.admin.reconcile("b", "orders", inbox=url, repair=True).repaired == 20
            wait_for("the repair", lambda: balance(path) == 1_020)
