"""A trace during an upgrade from 0.2.0, and of the state that it has stored."""

import pytest

from tallymq import Tally
from tests.compatibility.releases import export
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak


def test_a_trace_claims_nothing_that_an_older_node_cannot_tell(tmp_path):
    released = export("bcb76b45", tmp_path / "released")
    with Cluster.create(tmp_path / "cluster") as cluster:
        for node in cluster.nodes:
            node.environment = released
        cluster.start()
        with Tally(cluster.url) as tally:
            tally.admin.create_topic("t", queues=1)
            tally.publish("t", 1, key="k")
            with tally.receive("t", group="failing") as messages:
                next(messages).nack(delay="1h", reason="not stored")
            assert not list(tally.receive("t", group="late", start_at="latest", idle_timeout_s=1))
            found = tally.admin.trace_message("k")
            assert (found.messages, found.is_complete) == ((), False)
            assert "does not support" in found.unchecked[0]
            for node in cluster.nodes:
                assert node.stop() == 0
                node.environment = {}
                node.start()
                node.wait_ready()
                found = tally.admin.trace_message("k")
                assert found.messages or not found.is_complete
            (message,) = wait_for("the message", lambda: tally.admin.trace_message("k").messages)
            assert [(each.state, each.error) for each in message.groups] == [("retrying", None), ("passed", None)]
