"""Rows that a sender's restored database ships again do not bring back a message that the group has skipped."""

import contextlib
import sqlite3

import pytest

from tallymq import Retry, Tally
from tallymq._base.records import Outgoing, numbered
from tallymq._db.steps import now_ms
from tallymq._outbox import lost_commits, rows
from tallymq.proto.headers import SKIPPED_BEFORE
from tallymq.proto.messaging_pb2 import Record
from tests.support.nodes import Cluster
from tests.support.sdk.keeping import send
from tests.support.sdk.relay import GROUP, INSERT, every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.long
AGE_MS = 2 * lost_commits.YOUNG_MS


@pytest.fixture
def cluster(tmp_path):
    with Cluster.create(tmp_path / "cluster", node_count=1) as made:
        made.start()
        made.create_topic("orders", 1, order="key")
        yield made


@pytest.fixture
def tally(cluster):
    with Tally(cluster.url) as made:
        made.admin.create_group("shop", topic="orders")
        yield made


def ship(cluster, db, text):
    """Run a sender until it has shipped the waiting rows, and a new one of another key."""
    with Tally(cluster.url, group=GROUP, database=db.url, mode="outbox") as sender:
        send(sender, db, [text], "orders", key=text)


def write_old_row(db, text):
    record = Record(key=b"order", body=text.encode(), born_time_ms=now_ms() - AGE_MS)
    db.run(rows.defer(GROUP, [numbered(Outgoing("orders", record.key, record.SerializeToString()))]))


def skip_all_and_publish_shipped(tally):
    tally.admin.reset_group("shop", "orders", to="latest")
    tally.publish("orders", "shipped", key="order")


def outcome(tally, cluster, path):
    """Consume all messages. Return those that were applied, and the start of each dead letter's reason."""
    applied = []
    with Tally(cluster.url, inbox=f"sqlite:///{path}") as shop:
        shop.consumer("orders", group="shop", retry=Retry(1))(lambda message, db: applied.append(message.text()))
        shop.start()
        wait_for("the group", lambda: not tally.admin.describe_group("shop").lag, WAIT_S)
    letters = tally.admin.list_dead_letters("shop", "orders")
    return sorted(applied), {each.message.text(): each.reason.partition(":")[0] for each in letters}


@every_dialect
def test_a_database_that_is_restored_elsewhere(cluster, tally, db, copies, path):
    ship(cluster, db, "first")
    write_old_row(db, "paid")
    backup = copies.dump(db)
    ship(cluster, db, "second")
    ship(cluster, db, "third")
    skip_all_and_publish_shipped(tally)

    ship(cluster, copies.restore(backup), "new")

    assert outcome(tally, cluster, path) == (["new", "shipped"], {"paid": SKIPPED_BEFORE})


@pytest.mark.parametrize("later_shipments", [[], ["third"]])
def test_a_database_that_is_restored_in_place(cluster, tally, db, path, later_shipments):
    ship(cluster, db, "first")
    write_old_row(db, "paid")
    with contextlib.closing(sqlite3.connect(":memory:")) as backup, contextlib.closing(db.connect()) as live:
        live.backup(backup)
        ship(cluster, db, "second")
        for text in later_shipments:
            ship(cluster, db, text)
        skip_all_and_publish_shipped(tally)
        backup.backup(live)

    ship(cluster, db, "new")

    applied, letters = outcome(tally, cluster, path)
    assert applied == ["new", "shipped"]
    # The shard remembers the rows of the last shipment, which are not sent again.
    assert letters == ({"paid": SKIPPED_BEFORE} if later_shipments else {})


def test_a_backup_from_before_a_move_of_the_database(cluster, tally, db, copies, path):
    ship(cluster, db, "first")
    write_old_row(db, "paid")
    backup = copies.dump(db)
    ship(cluster, copies.restore(backup), "second")
    skip_all_and_publish_shipped(tally)

    ship(cluster, copies.restore(backup), "new")

    assert outcome(tally, cluster, path) == (["new", "shipped"], {"paid": SKIPPED_BEFORE})


@pytest.mark.parametrize("history", ["is new", "has shipped", "has moved"])
def test_a_row_that_has_only_waited_during_a_skip_is_applied(cluster, tally, db, copies, path, history):
    if history != "is new":
        ship(cluster, db, "first")
    write_old_row(db, "paid")
    if history == "has moved":
        db = copies.restore(copies.dump(db))
    tally.publish("orders", "unwanted", key="other")
    tally.admin.reset_group("shop", "orders", to="latest")

    ship(cluster, db, "new")

    assert outcome(tally, cluster, path) == (["new", "paid"], {})


@pytest.mark.sample(1, rest="long")
@every_dialect
def test_a_relays_table(cluster, tally, db, copies, path, start):
    def relay(database, text):
        database.do(INSERT + f"('orders', '{text}', '{text}')")
        process = start(cluster.addresses, "--group", GROUP, url=database.url)
        wait_for("the relay", lambda: not database.count("tallymq_messages") + database.count("tallymq_outbox"), WAIT_S)
        process.terminate()
        process.wait(WAIT_S)

    relay(db, "first")
    db.do(INSERT + "('orders', 'order', 'paid')", "UPDATE tallymq_messages SET created_at = '2026-01-01 10:00:00'")
    backup = copies.dump(db)
    relay(db, "second")
    skip_all_and_publish_shipped(tally)

    relay(copies.restore(backup), "new")

    assert outcome(tally, cluster, path) == (["new", "shipped"], {"paid": SKIPPED_BEFORE})


def test_a_relay_that_runs_through_the_restore(cluster, tally, db, path, start):
    def wait_for_relay():
        wait_for("the relay", lambda: not db.count("tallymq_messages") + db.count("tallymq_outbox"), WAIT_S)

    start(cluster.addresses, "--group", GROUP)
    db.do(INSERT + "('orders', 'first', 'first')")
    wait_for_relay()
    with contextlib.closing(sqlite3.connect(":memory:")) as backup, contextlib.closing(db.connect()) as live:
        live.backup(backup)
        for each in (backup, live):
            with each:
                each.execute(INSERT + "('orders', 'order', 'paid')")
                each.execute("UPDATE tallymq_messages SET created_at = '2026-01-01 10:00:00'")
        wait_for_relay()
        skip_all_and_publish_shipped(tally)
        backup.backup(live)
    wait_for_relay()

    assert outcome(tally, cluster, path) == (["shipped"], {"paid": SKIPPED_BEFORE})
