"""A cluster is backed up while two banks transfer money, is destroyed, and is restored on other nodes."""

import shutil
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import count

import pytest

from tallymq import Retry, Tally
from tallymq.databases.schema import statements
from tests.service.features.backups.runbook import SMALL, restore
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for
from tests.workloads.bank_books import move

pytestmark = pytest.mark.long
ACCOUNTS = 10
PARTIAL = {"replication_factor": 3}


class Bank:
    """A database with the numbers of transfers. They are not unique, so that a double credit shows."""

    def __init__(self, path):
        self.url, self._path = f"sqlite:///{path}", path
        with self.connect() as db:
            for sql in ("PRAGMA journal_mode=WAL", *statements("sqlite"), "CREATE TABLE transfer (number integer)"):
                db.execute(sql)

    def connect(self):
        return closing(sqlite3.connect(self._path, timeout=120, isolation_level=None))

    def numbers(self):
        with self.connect() as db:
            return [number for (number,) in db.execute("SELECT number FROM transfer ORDER BY rowid")]


@contextmanager
def clients(cluster, sender, receiver):
    with Tally(cluster.url, group="tellers", checker=sender.url, inbox=receiver.url, timeout_s=120) as tally:

        @tally.consumer("credits", group="clerks", ordered="key", lease_s=5, retry=Retry(1000, "100ms..1s"))
        def credit(message, db):
            db.execute("INSERT INTO transfer VALUES (?)", (message.json(),))

        tally.start()
        yield tally


@contextmanager
def teller(tally, sender, numbers):
    """Keep making transfers of two messages each, which are mostly on different shards."""
    stopped = threading.Event()

    def work():
        with sender.connect() as db:
            while not stopped.is_set():
                wanted = move(number := next(numbers))
                with suppress(InterruptedError), tally.transaction(db) as tx:
                    db.execute("INSERT INTO transfer VALUES (?)", (number,))
                    tx.publish("credits", str(number), key=str(wanted.payee % ACCOUNTS))
                    tx.publish("debits", str(number), key=str(wanted.payer % ACCOUNTS))
                    if wanted.is_regretted:
                        raise InterruptedError

    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            stopped.set()
            working.result()


def wait_for_transfers(sender):
    """Wait until every account has had another transfer."""
    wanted = len(sender.numbers()) + 2 * ACCOUNTS
    wait_for("more transfers", lambda: len(sender.numbers()) >= wanted)


def stored(tally, topic):
    limit = tally.admin.describe_topic(topic).messages
    found = {}
    with tally.receive(topic, group="auditors", idle_timeout_s=120) as messages:
        for message in messages:
            found[message.id] = message.json()
            message.ack()
            if len(found) == limit:
                break
    return sorted(found.values())


@pytest.mark.parametrize(
    ("old", "new", "forwarding"),
    [
        ((3, SMALL), (3, SMALL), "auto"),
        pytest.param((3, SMALL), (5, SMALL | PARTIAL), "always", marks=pytest.mark.soak),
        pytest.param((5, SMALL | PARTIAL), (1, SMALL), "auto", marks=pytest.mark.soak),
    ],
)
def test_a_restore_has_every_transfer_up_to_the_backup_and_applies_new_ones(bare_cli, tmp_path, old, new, forwarding):
    sender, receiver, numbers, url = Bank(tmp_path / "a.db"), Bank(tmp_path / "b.db"), count(), tmp_path / "backups"

    def cli(*words):
        return bare_cli(
            "--server", cluster.addresses, "--timeout", "60s", "--forwarding", forwarding, "-o", "json", *words
        )

    def wait_for_credits():
        wait_for("each transfer to be credited once", lambda: sorted(receiver.numbers()) == sorted(sender.numbers()))

    def is_settled():
        # A check cannot commit a transaction whose marker row is gone. Here, every prepared one had committed.
        listed = cli("transaction", "list", "--earlier-epoch")
        for each in [] if listed.code else listed.data:
            cli("transaction", "commit", each["transaction_id"], "--reason", "it is in the books", "--yes")
        shown = [cli("topic", "show", topic) for topic in ("credits", "debits")]
        queues = [queue for each in shown if not each.code for queue in each.data["queues"]]
        return [(queue["in_doubt"], queue["held"]) for queue in queues] == [(0, 0)] * 8

    with Cluster.create(tmp_path / "old", *old) as cluster:
        cluster.start()
        cluster.create_topic("credits", order="key")
        cluster.create_topic("debits")
        with clients(cluster, sender, receiver) as tally:
            with teller(tally, sender, numbers):
                wait_for_transfers(sender)
                before = len(sender.numbers())
                done = cli("backup", "create", str(url))
                assert done.code == 0, done.err
                wait_for_transfers(sender)
            wait_for_credits()
    shutil.rmtree(tmp_path / "old")

    with Cluster.create(tmp_path / "new", *new) as cluster:
        restore(cluster, url)
        cluster.start()
        with clients(cluster, sender, receiver) as tally:
            wait_for("the end of all doubt", is_settled)
            kept = stored(tally, "credits")
            # There is one teller, so the transfers of one instant are a prefix of all.
            assert kept == stored(tally, "debits") == sorted(sender.numbers()[: len(kept)])
            assert before <= len(kept) < len(sender.numbers())
            with teller(tally, sender, numbers):
                wait_for_transfers(sender)
            wait_for_credits()


@pytest.mark.soak
def test_a_backup_starts_again_when_the_node_that_it_reads_is_killed(bare_cli, tmp_path):
    url = tmp_path / "backups"
    with Cluster.create(tmp_path, 3, SMALL) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        cluster.create_topic("files", 1)
        with Tally(cluster.url, timeout_s=60) as tally:
            for _ in range(40):
                tally.publish("files", bytes(500_000))
        (queue,) = bare_cli("--server", cluster.addresses, "topic", "show", "files", "-o", "json").data["queues"]
        words = "--server", cluster.addresses, "backup", "create", str(url), "--max-rate", "2MB/s", "-o", "json"
        backup = pool.submit(bare_cli, *words)
        wait_for("the first chunk", (url / "chunks").exists)
        cluster.node(cluster.leaders()[queue["shard"]]).kill()
        done = backup.result()
    assert ("Starting again" in done.err, done.data["size_bytes"] // 500_000) == (True, 40)
    assert bare_cli("backup", "verify", str(url)).code == 0
