"""A group that starts at the latest message, and is newer than the backup, goes on from the restore."""

import contextlib
import sqlite3
import threading

import pytest

from tallymq import Tally
from tallymq._base import failure_streak
from tallymq._runtime import lost_groups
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


def test_a_consumer_that_was_down_during_two_restores_gets_what_arrived_between_them(cluster, path, tmp_path):
    with mailer(cluster, inbox=f"sqlite:///{path}"):
        pass
    restore(cluster, tmp_path / "backups")
    publish(cluster, "between")
    with Tally(cluster.url) as tally:
        tally.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")

    with mailer(cluster, inbox=f"sqlite:///{path}") as handled:
        assert handled() == ["between", "last"]


def test_a_group_of_the_backup_that_is_deleted_after_the_restore_starts_at_the_end(cluster, path, tmp_path):
    with mailer(cluster, inbox=f"sqlite:///{path}"), Tally(cluster.url) as tally:
        tally.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")
    publish(cluster, "unwanted")
    with Tally(cluster.url) as tally:
        tally.admin.delete_group("mailer")

    with mailer(cluster, inbox=f"sqlite:///{path}") as handled:
        assert handled() == ["last"]


def start_row_count(path):
    with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db:
        return db.execute("SELECT COUNT(*) FROM tallymq_inbox WHERE queue_offset < 0").fetchone()[0]


def test_a_running_consumer_records_the_new_epoch(cluster, path, tmp_path):
    with mailer(cluster, inbox=f"sqlite:///{path}"):
        restore(cluster, tmp_path / "backups")

        assert wait_for("the row of the new epoch", lambda: start_row_count(path) == 2, WAIT_S)


def test_a_group_that_has_outlasted_a_restore_starts_at_the_end_once_it_is_deleted(
    cluster, path, tmp_path, monkeypatch
):
    monkeypatch.setattr(lost_groups, "POLL_S", 1_000)
    with mailer(cluster, inbox=f"sqlite:///{path}") as handled:
        restore(cluster, tmp_path / "backups")
        handled()
    publish(cluster, "unwanted")
    with Tally(cluster.url) as tally:
        tally.admin.delete_group("mailer")

    with mailer(cluster, inbox=f"sqlite:///{path}") as handled:
        assert handled() == ["last"]


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_start_during_an_outage_of_the_database_misses_nothing_and_is_recorded(cluster, path, is_restored, tmp_path):
    is_up = threading.Event()

    def connect():
        if not is_up.is_set():
            raise sqlite3.OperationalError("disk I/O error")
        return sqlite3.connect(path, timeout=WAIT_S, check_same_thread=False)

    if is_restored:
        restore(cluster, tmp_path / "backups")
    with mailer(cluster, inbox=connect) as handled:
        publish(cluster, "first")
        is_up.set()

        assert handled() == ["first", "last"]
        wait_for("the row", lambda: start_row_count(path), WAIT_S)


def test_the_row_does_not_make_another_service_look_renamed(cluster, path):
    url = f"sqlite:///{path}"
    with mailer(cluster, inbox=url):
        pass
    billed = []

    with Tally(cluster.url, service="billing", database=url) as tally:
        tally.consumer("orders")(lambda message, db: billed.append(message.text()))
        tally.start()

        assert wait_for("the message", lambda: billed, WAIT_S) == ["old"]


def test_health_names_a_row_that_cannot_be_stored_until_it_is(cluster, path, monkeypatch):
    monkeypatch.setattr(failure_streak, "FAILING_S", 0)
    with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db:
        db.execute("CREATE TRIGGER closed BEFORE INSERT ON tallymq_inbox BEGIN SELECT RAISE(ABORT, 'closed'); END")
        with Tally(cluster.url, inbox=f"sqlite:///{path}") as tally:
            tally.consumer("orders", group="mailer", start_at="latest")(lambda message, db: None)
            tally.start()
            assert "Recording the start of group mailer on orders keeps failing" in " ".join(tally.health().problems)

            db.execute("DROP TRIGGER closed")
            wait_for("a healthy client", lambda: not tally.health().problems, WAIT_S)
    assert start_row_count(path) == 1
