"""Outbox rows enter their topic once beside released relays, during a rolling upgrade, and across a restore."""

import functools
import re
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
from tests.compatibility.releases import PROGRAM_S, VERSION_0_2, export, python_environment, soak_unless
from tests.service.features.backups.runbook import restore
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.releases import RELEASES
from tests.support.upgrades import CURRENT, POLL_S, SETTINGS, restart
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

RELAYS = [(VERSION_0_2, "mode"), (VERSION_0_2, "command"), *((each, "fallback") for each in RELEASES[:2])]
CASES = [
    pytest.param(name, *relay, marks=tables.NEEDS.get(name, []) + soak_unless((name, relay) == ("sqlite", RELAYS[0])))
    for name in ("sqlite", "postgresql", "mariadb")
    for relay in RELAYS
]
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
    def relay(self, code, kind, *more, log=None):
        url = self.engine.url
        words = ["tests.compatibility.outbox_program", kind, self.name, self.cluster.url, url, *more]
        if kind == "command":
            plain = tables.plain_url(self.engine)
            words = ["tallymq.cli", "--server", self.cli.server, "relay", plain, "--group", self.name]
        command, environment = [sys.executable, "-m", *map(str, words)], python_environment(code)
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stderr=log, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def publish_and_die(self):
        """Run a current relay that is killed before it deletes its rows, and let its lease expire."""
        with self.relay(CURRENT, "mode", PRODUCER_ENGINE) as process:
            assert process.wait(PROGRAM_S) == -signal.SIGKILL
        tables.execute(self.engine, [f"UPDATE tallymq_relay SET until_ms = 1 WHERE producer_group = '{self.name}'"])

    def drain(self):
        with Tally(self.cluster.url, group=self.name, checker=self.engine, mode="outbox") as tally:
            tally.start()
            self.wait_until_shipped()


@pytest.fixture(scope="module")
def code_of(tmp_path_factory):
    return functools.cache(lambda release: export(release, tmp_path_factory.mktemp(release)))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("node"), 1, SETTINGS) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def engine(request, code_of, tmp_path):
    """A database with the tables of 0.2.0."""
    name = getattr(request, "param", "sqlite")
    with tables.empty_database(name, tmp_path) as engine:
        tables.migrate(code_of(VERSION_0_2), name, engine)
        yield engine


@pytest.mark.parametrize(("engine", "release", "kind"), CASES, indirect=["engine"])
def test_a_released_relay_waits_until_a_dead_relays_shipment_is_deleted(node, engine, code_of, release, kind, tmp_path):
    outbox, log = Outbox(node, engine, f"{engine.name}-{release}-{kind}"), tmp_path / "relay.txt"
    outbox.insert(1, 2)
    outbox.publish_and_die()
    outbox.insert(3)
    with log.open("w") as output, outbox.relay(code_of(release), kind, log=output):
        wait_for("its attempt", lambda: "cannot be shipped from" in log.read_text() or not outbox.count())
        assert (outbox.published(), outbox.count()) == ({"k": [1, 2]}, 3)
        outbox.drain()
        outbox.insert(4)
        outbox.wait_until_shipped()
        # On SQLite its attempts have stored half messages, which checks must roll back.
        outbox.cli.run(f"transaction list --in-doubt --group {outbox.name}", until=lambda found: not found)
    assert outbox.published() == {"k": [1, 2, 3, 4]}


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_relays_of_both_versions_share_a_table_during_a_rolling_upgrade(engine, code_of, tmp_path):
    released, sent = code_of(VERSION_0_2), defaultdict(list)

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

    def has_source():
        return bool(tables.column(engine, "SELECT 1 FROM tallymq_relay WHERE producer_group LIKE 'source %'"))

    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        for node in cluster.nodes:
            node.environment = released
        cluster.start()
        outbox = Outbox(cluster, engine, "bank", queues=3)
        with outbox.relay(released, "mode") as old, outbox.relay(CURRENT, "mode") as new:
            for node in cluster.nodes:
                deliver(old, new)
                deliver(new)
                assert not has_source()
                send(old, new)
                restart(cluster, node, CURRENT)
            # The pause lets the released relay give up the lease. The current one asks the cluster once a minute.
            wait_for("the first shipment", lambda: deliver(new) or has_source(), PROGRAM_S, pause_s=3)
            deliver(old, new)
            new.communicate(timeout=PROGRAM_S)
            deliver(old)
        assert node.stop() == 0
        node.environment = released
        node.start()
        assert node.process.wait(PROGRAM_S) != 0
        assert "this version of TallyMQ reads 10" in node.tail()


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


@pytest.mark.soak
def test_an_outbox_is_unlocked_as_the_manual_says_after_the_nodes_went_back(engine, code_of, tmp_path):
    page, log = (ROOT / "docs/upgrading-older.md").read_text(encoding="utf-8"), tmp_path / "relay.txt"
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster:
        cluster.start()
        (node,), outbox = cluster.nodes, Outbox(cluster, engine, "bank")
        outbox.insert(1, 2)
        outbox.publish_and_die()
        node.kill()
        shutil.rmtree(node.data)
        node.environment = code_of(VERSION_0_2)
        cluster.start()
        outbox = Outbox(cluster, engine, "bank")
        with log.open("w") as output, outbox.relay(CURRENT, "mode", log=output):
            wait_for("its attempt", lambda: "does not support FenceSource" in log.read_text())
            tables.execute(engine, re.findall(r"UPDATE tallymq_relay .*;", page))
            outbox.wait_until_shipped()
        assert outbox.published() == {"k": [1, 2]}
