"""A group that starts at the latest message, and is newer than the backup, goes on from the restore."""

import contextlib

import pytest

from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.restores import restore
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(tmp_path):
    """A cluster whose backup has the message `old`, and no group."""
    with Cluster.create(tmp_path / "cluster", node_count=1) as made:
        made.start()
        made.create_topic("orders", 1)
        with Tally(made.url) as tally:
            tally.publish("orders", "old")
            tally.admin.create_backup(tmp_path / "backups")
        yield made


def publish(cluster, text):
    with Tally(cluster.url) as tally:
        tally.publish("orders", text)


@contextlib.contextmanager
def mailer(cluster, **inbox):
    """Run the consumer, and yield a function that returns what it has handled, up to a new message."""
    seen = []

    def handled():
        publish(cluster, "last")
        wait_for("the last message", lambda: "last" in seen, WAIT_S)
        return seen

    with Tally(cluster.url, **inbox) as tally:
        handler = (lambda message, db: seen.append(message.text())) if inbox else lambda each: seen.append(each.text())
        tally.consumer("orders", group="mailer", start_at="latest", concurrency=1)(handler)
        tally.start()
        yield handled


@every_dialect
def test_a_restarted_consumer_gets_what_has_arrived_since_the_restore(cluster, db, tmp_path):
    with mailer(cluster, inbox=db.url):
        pass
    restore(cluster, tmp_path / "backups")
    publish(cluster, "resent")

    with mailer(cluster, inbox=db.url) as handled:
        assert handled() == ["resent", "last"]


def test_a_running_consumer_gets_nothing_from_before_its_start(cluster, tmp_path):
    with mailer(cluster) as handled:
        restore(cluster, tmp_path / "backups")
        publish(cluster, "resent")

        assert handled() == ["resent", "last"]


def test_a_group_that_is_new_after_the_restore_or_deleted_starts_at_the_end(cluster, db, tmp_path):
    restore(cluster, tmp_path / "backups")
    for _ in range(2):
        publish(cluster, "unwanted")
        with mailer(cluster, inbox=db.url) as handled:
            assert handled() == ["last"]
        with Tally(cluster.url) as tally:
            tally.admin.delete_group("mailer")
