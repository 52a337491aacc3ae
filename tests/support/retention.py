"""Waits for retention on real nodes, so that a test can assert what it has kept."""

from tallymq import Tally
from tests.support.waiting import wait_for

SETTINGS = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "retention_interval_ms": 100}


def wait_for_retention(tally: Tally) -> None:
    """Return once retention has emptied a new topic that is spread over the shards."""
    topic = tally.admin.create_topic("short-lived", queues=4, spread=True, retention="1s")
    for _ in topic.queue_shards:
        tally.publish("short-lived", "gone")
    wait_for("retention", lambda: tally.admin.describe_topic("short-lived").messages == 0)
