"""A released node cannot pause, reset, filter, broadcast or start at a time, and the client says so."""

import pytest

from tallymq import Tally
from tallymq.exceptions import UpgradeUnfinished
from tests.compatibility.releases import export
from tests.support.nodes import Cluster
from tests.support.releases import FIRST_RELEASE
from tests.support.upgrades import SETTINGS

pytestmark = [pytest.mark.long, pytest.mark.needs_release]


def test_the_client_fails_against_a_released_node(tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster:
        cluster.nodes[0].environment = export(FIRST_RELEASE, tmp_path / "release")
        cluster.start()
        cluster.create_topic("orders", queue_count=1)
        with Tally(cluster.url) as tally:
            tally.admin.create_group("billing")
            tally.consumer("orders", group="billing", start_at="1h ago")(lambda message: None)
            for call in (
                lambda: tally.admin.update_group("billing", paused=True),
                lambda: tally.admin.reset_group("billing", "orders", to="earliest"),
                lambda: tally.admin.update_group("billing", topic="orders", tags="paid"),
                lambda: tally.receive("orders", group="billing", tags="paid"),
                lambda: tally.receive("orders", group="billing", where="amount > 5"),
                lambda: tally.receive("orders", broadcast=True),
                tally.start,
            ):
                with pytest.raises(UpgradeUnfinished):
                    call()
            assert not tally.admin.describe_group("billing").queues
