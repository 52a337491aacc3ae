"""Outbox rows enter their topic once beside the last release's relay, in a rolling upgrade, and across a restore."""

import shutil
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager

import pytest
from sqlalchemy import text

from tallymq import Tally
from tallymq.proto.messaging_pb2 import Record
from tests.compatibility import tables
from tests.compatibility.cli import Cli
from tests.compatibility.internals import PRODUCER_ENGINE
from tests.compatibility.releases import PROGRAM_S, code_of, python_environment
from tests.service.features.backups.runbook import restore
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.upgrades import CURRENT, POLL_S, SETTINGS, restart
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

INSERT = text(
    "INSERT INTO tallymq_outbox (producer_group, topic, key_hash, txn_id, message_key, record, delivery_time_ms, "
    "created_ms) VALUES (:name, :name, 1, '', :key, :record, 0, 0)"
)


class Outbox:
    """The rows of one producer group, and the topic of the same name."""

    def __init__(self, cluster, engine, name, queues=1):
        self.cluster, self.engine, self.name = cluster, engine, name
        self.cli = Cli(cluster.addresses)
        cluster.create_topic(name, queues, order="key")

    def insert(self, *numbers):
        """Add rows without a client, whose relay would ship them."""
        records = [Record(key=b"k", body=b"%d" % each).SerializeToString() for each in numbers]
        with self.engine.begin() as connection:
            connection.execute(INSERT, [{"name": self.name, "key": b"k", "record": each} for each in records])

    def count(self):
        return len(tables.column(self.engine, f"SELECT 1 FROM tallymq_outbox WHERE producer_group = '{self.name}'"))

    def wait_until_shipped(self):
        wait_for("an empty outbox", lambda: not self.count(), pause_s=POLL_S)
        locks = f"SELECT 1 FROM tallymq_relay WHERE token >= {2**63 - 1}"
        wait_for("an unlocked lease", lambda: not tables.column(self.engine, locks), pause_s=POLL_S)

    def published(self):
        """Return the numbers of each key, in the topic's order."""
        found = defaultdict(list)
        for each in sorted(self.cli.run(f"message tail {self.name} -n 100000"), key=lambda each: each["offset"]):
            found[each["key"]].append(int(each["body"]))
        return found

    @contextmanager
    def relay(self, code, *more):
        words = ["tests.compatibility.outbox_program", self.name, self.cluster.url, self.engine.url, *more]
        command, environment = [sys.executable, "-m", *map(str, words)], python_environment(code)
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def publish_and_die(self):
        """Run a current relay that is killed before it deletes its rows, and let its lease expire."""
        with self.relay(CURRENT, PRODUCER_ENGINE) as process:
            assert process.wait(PROGRAM_S) == -signal.SIGKILL
        tables.execute(self.engine, [f"UPDATE tallymq_relay SET until_ms = 1 WHERE producer_group = '{self.name}'"])

    def drain(self):
        with Tally(self.cluster.url, group=self.name, checker=self.engine, mode="outbox") as tally:
            tally.start()
            self.wait_until_shipped()


@pytest.fixture(scope="module")
def released():
    return code_of(LATEST_RELEASE)


@pytest.fixture
def engine(request, released, tmp_path):
    """A database with the tables of the last release."""
    name = getattr(request, "param", "sqlite")
    with tables.empty_database(name, tmp_path) as engine:
        tables.migrate(released, name, engine)
        yield engine


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_relays_of_both_versions_share_a_table_during_a_rolling_upgrade(engine, released, tmp_path):
    sent = defaultdict(list)

    def send(*clients):
        for client in clients:
            for key in [f"{client.pid}-{number % 5}" for number in range(30)]:
                sent[key].append(len(sent[key]))
                print(key, sent[key][-1], file=client.stdin, flush=True)

    def deliver(*clients):
        send(*clients)
        total = sum(map(len, sent.values()))
        wait_for("the messages", lambda: sum(map(len, outbox.published().values())) >= total, pause_s=POLL_S)
        outbox.wait_until_shipped()
        assert outbox.published() == sent

    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        for node in cluster.nodes:
            node.environment = released
        cluster.start()
        outbox = Outbox(cluster, engine, "bank", queues=3)
        with outbox.relay(released) as old, outbox.relay(CURRENT) as new:
            for node in cluster.nodes:
                deliver(old, new)
                deliver(new)
                send(old, new)
                restart(cluster, node, CURRENT)
            deliver(old, new)
            new.communicate(timeout=PROGRAM_S)
            deliver(old)


@pytest.mark.soak
@pytest.mark.parametrize("is_in_backup", [True, False])
def test_a_shipment_that_was_not_deleted_is_in_a_restored_topic_once(engine, is_in_backup, tmp_path):
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster:
        cluster.start()
        (node,), outbox = cluster.nodes, Outbox(cluster, engine, "bank")
        outbox.insert(1)
        outbox.drain()
        outbox.insert(2, 3)
        steps = [outbox.publish_and_die, lambda: outbox.cli.run("backup create", tmp_path / "backups")]
        for step in steps if is_in_backup else reversed(steps):
            step()
        node.kill()
        shutil.rmtree(node.data)
        restore(cluster, tmp_path / "backups")
        cluster.start()
        assert (outbox.published(), outbox.count()) == ({"k": [1, 2, 3] if is_in_backup else [1]}, 2)
        outbox.insert(4)
        outbox.drain()
        assert outbox.published() == {"k": [1, 2, 3, 4]}
