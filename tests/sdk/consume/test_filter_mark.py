"""An inbox tells a restored cluster of an operator's filter that is newer than the backup."""

import contextlib
import sqlite3
import threading

import grpc
import pytest

from tallymq import Tally
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.forks import run_cli
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.restores import restore
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.long
MARKS = "SELECT message_id FROM tallymq_inbox WHERE consumer_group = '' ORDER BY message_id"


@pytest.fixture
def cluster(tmp_path):
    """A cluster whose backup has the topic, and no group."""
    with Cluster.create(tmp_path / "cluster", node_count=1) as made:
        made.start()
        made.create_topic("orders", 1)
        with Tally(made.url) as tally:
            tally.admin.create_backup(tmp_path / "backups")
        yield made


def set_filter(cluster, tags):
    done = run_cli("--server", cluster.addresses, "group", "create", "billing", "--topic", "orders", "--tags", tags)
    assert done.returncode == 0, done.stderr


def publish(cluster, *tags):
    with Tally(cluster.url) as tally:
        for tag in tags:
            tally.publish("orders", tag, tag=tag)


def marks(path):
    with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db:
        return [name[8:] for (name,) in db.execute(MARKS)]


class Billing(contextlib.AbstractContextManager):
    def __init__(self, url, inbox, **options):
        self.seen = []
        self.tally = Tally(url, inbox=inbox)
        consumer = self.tally.consumer("orders", group="billing", concurrency=1, **options)
        consumer(lambda message, db: self.seen.append(message.text()))
        self.tally.start()

    def __exit__(self, *_):
        self.tally.close()

    def wait_until_it_waits(self):
        wait_for("the wait", lambda: "filter" in " ".join(self.tally.health().problems), WAIT_S)

    def handled(self):
        wait_for("the paid order", lambda: "paid" in self.seen, WAIT_S)
        return self.seen


def lose_filter(cluster, path, backups):
    """Give the group the filter `paid`, and restore the backup."""
    set_filter(cluster, "paid")
    with Billing(cluster.url, f"sqlite:///{path}"):
        wait_for("the mark", lambda: marks(path), WAIT_S)
    restore(cluster, backups)
    publish(cluster, "cancelled", "paid")


@every_dialect
def test_a_consumer_waits_although_the_restore_has_lost_the_whole_group(cluster, db, tmp_path):
    set_filter(cluster, "paid")
    with Billing(cluster.url, db.url):
        wait_for("the mark", lambda: db.ask(MARKS), WAIT_S)
    restore(cluster, tmp_path / "backups")
    publish(cluster, "cancelled", "paid")

    with Billing(cluster.url, db.url) as billing:
        billing.wait_until_it_waits()
        set_filter(cluster, "paid")

        assert billing.handled() == ["paid"]


def test_the_health_of_the_cluster_names_the_wait_until_an_operator_confirms_the_old_filter(cluster, path, tmp_path):
    def health():
        return " ".join(run_cli("--server", cluster.addresses, "cluster", "health").stdout.split())

    lose_filter(cluster, path, tmp_path / "backups")
    with Billing(cluster.url, f"sqlite:///{path}") as billing:
        billing.wait_until_it_waits()
        assert "tallymq group create billing --topic orders" in health()

        set_filter(cluster, "*")

        assert billing.handled() == ["cancelled", "paid"]
        assert "filter" not in health()


def test_a_consumer_that_states_its_filter_does_not_wait(cluster, path, tmp_path):
    lose_filter(cluster, path, tmp_path / "backups")

    with Billing(cluster.url, f"sqlite:///{path}", tags="paid") as billing:
        assert billing.handled() == ["paid"]


def test_what_an_earlier_filter_in_the_code_has_excluded_sets_no_key_back(cluster, path, tmp_path):
    inbox = f"sqlite:///{path}"
    with Tally(cluster.url) as tally:
        tally.admin.delete_topic("orders")
        cluster.create_topic("orders", 1, order="key")
        for tag in ("ordered", "paid"):
            tally.publish("orders", tag, tag=tag, key="order")
        tally.admin.create_backup(tmp_path / "backups")
    with Billing(cluster.url, inbox, tags="paid") as billing:
        billing.handled()
    with Billing(cluster.url, inbox):
        wait_for("the second mark", lambda: len(marks(path)) == 2, WAIT_S)
    restore(cluster, tmp_path / "backups")

    with Billing(cluster.url, inbox) as billing:
        billing.tally.publish("orders", "shipped", key="order")
        wait_for("the key's next message", lambda: "shipped" in billing.seen, WAIT_S)

        assert billing.seen == ["shipped"]


def test_a_second_restore_does_not_end_the_wait(cluster, path, tmp_path):
    lose_filter(cluster, path, tmp_path / "backups")
    with Tally(cluster.url) as tally:
        tally.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")

    with Billing(cluster.url, f"sqlite:///{path}") as billing:
        billing.wait_until_it_waits()
        set_filter(cluster, "paid")

        assert billing.handled() == ["paid"]


def test_a_group_that_was_deleted_with_its_filter_does_not_wait(cluster, path, tmp_path):
    restore(cluster, tmp_path / "backups")
    set_filter(cluster, "cancelled")
    with Billing(cluster.url, f"sqlite:///{path}"):
        wait_for("the mark", lambda: marks(path), WAIT_S)
    with Tally(cluster.url) as tally:
        tally.admin.delete_group("billing")
    publish(cluster, "paid")

    with Billing(cluster.url, f"sqlite:///{path}") as billing:
        assert billing.handled() == ["paid"]


def test_nothing_is_leased_while_an_outage_of_the_database_hides_the_mark(cluster, path, tmp_path, caplog):
    is_up = threading.Event()

    def connect():
        if not is_up.is_set():
            raise sqlite3.OperationalError("disk I/O error")
        return sqlite3.connect(path, timeout=WAIT_S, check_same_thread=False)

    lose_filter(cluster, path, tmp_path / "backups")
    caplog.set_level("INFO", "tallymq")
    with Billing(cluster.url, connect) as billing:
        wait_for("the refusal", lambda: "must first read from its inbox" in caplog.text, WAIT_S)
        is_up.set()
        billing.wait_until_it_waits()
        set_filter(cluster, "paid")

        assert billing.handled() == ["paid"]


def test_a_stream_to_a_gateway_that_outlasts_the_restore_gets_nothing(cluster, path, tmp_path):
    inbox = f"sqlite:///{path}"
    with running_gateways(cluster) as (gateway,), Billing(f"tally://{gateway.client_address}", inbox) as billing:
        set_filter(cluster, "paid")
        wait_for("the mark", lambda: marks(path), WAIT_S)
        restore(cluster, tmp_path / "backups")
        publish(cluster, "cancelled", "paid")
        billing.wait_until_it_waits()
        set_filter(cluster, "paid")

        assert billing.handled() == ["paid"]


def test_a_receive_with_a_lost_or_a_malformed_mark_is_refused(cluster, path, tmp_path):
    def refusal(mark):
        request = broker_pb2.ReceiveRequest(topic="orders", consumer_group="billing", filter_mark=mark)
        with cluster.nodes[0].channel() as channel, pytest.raises(grpc.RpcError) as raised:
            broker_pb2_grpc.BrokerStub(channel).Receive(request, timeout=WAIT_S)
        return raised.value.details()

    lose_filter(cluster, path, tmp_path / "backups")

    assert "FILTER_CHANGED" in refusal(marks(path)[-1])
    assert "filter_mark is not one" in refusal("yesterday")
