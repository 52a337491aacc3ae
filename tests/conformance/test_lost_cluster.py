"""Orders pass through all four libraries while the cluster is lost. Only the restore or the failover is commanded."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from tallymq import Tally
from tests.conformance.broker import Broker
from tests.conformance.database import POSTGRESQL, Database
from tests.conformance.faults import Link
from tests.conformance.libraries import command_of
from tests.conformance.program import Program
from tests.conformance.rig import Rig
from tests.support.nodes import Cluster
from tests.support.restores import restore
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import WAIT_S, wait_for

pytestmark = [
    pytest.mark.soak,
    pytest.mark.needs_postgres,
    pytest.mark.needs_java,
    pytest.mark.needs_go,
    pytest.mark.needs_npm,
]

RELAYED = ("Go", "Java", "Node.js")
"""The services between the shop and the archive, which are in Python."""
KEYS = 5
ORDERS_PER_STAGE = 20
BACKLOG_MAX = 3 * ORDERS_PER_STAGE
"""The shop stays this far ahead of the archive, so that every hop has orders in flight."""


def key_of(order):
    return f"customer-{int(order) % KEYS}"


class Chain:
    """Each service has its own database, consumes what the one before it publishes, and keeps its sent rows."""

    def __init__(self, stack, folder):
        server = stack.enter_context(POSTGRESQL.server())
        names = ("shop", *(f"service{number}" for number in range(len(RELAYED))), "archive")
        self.databases = [stack.enter_context(Database(POSTGRESQL, server, name)) for name in names]
        self.topics = [f"{name}-out" for name in names[:-1]]
        self.placed = 0
        self._folder = folder
        self._running = stack.enter_context(ExitStack())
        self._lock = threading.Lock()
        """Keeps `work` away from services that are being replaced."""
        self._rigs = []
        self._shop = None

    def deploy(self, cluster):
        """End the services that run, and start all of them against a cluster."""
        with self._lock:
            self._running.close()
            enter = self._running.enter_context
            shop, *middle, archive = self.databases
            operator = enter(Tally(cluster.url))
            self._rigs = [
                self._start(cluster, library, database, Broker(operator, None, database.name, incoming))
                for library, database, incoming in zip(RELAYED, middle, self.topics, strict=False)
            ]
            options = {"mode": "outbox", "keep_sent": "2d", "shutdown_timeout_s": 0}
            self._shop = enter(Tally(cluster.url, service="shop", database=shop.url, **options))
            self._connection = enter(psycopg.connect(shop.url))
            last = enter(Tally(cluster.url, service="archive", database=archive.url, shutdown_timeout_s=0))

            @last.consumer(self.topics[-1])
            def record(message, db):
                db.execute("INSERT INTO effect (label) VALUES (%s)", [message.json()["label"]])

            last.start()

    def _start(self, cluster, library, database, broker):
        enter = self._running.enter_context
        log = self._folder / f"{library}.log"
        words = ["--server", cluster.addresses, "relay", database.url, "--group", database.name, "--keep-sent", "2d"]
        relay = enter(
            subprocess.Popen([sys.executable, "-P", "-m", "tallymq.cli", *words], stderr=enter(log.open("ab")))
        )
        self._running.callback(relay.kill)
        program = Program(command_of(library), log)
        self._running.callback(program.kill)
        links = [Link(enter(TcpProxy(target))) for target in (cluster.addresses, f"127.0.0.1:{database.server.port}")]
        rig = Rig(program, broker, database, *links, is_relayed=True)
        rig.start(node=cluster.addresses, lease_ms=10_000)
        return rig

    def work(self, *, places_orders):
        """Place an order, and run the handlers that have been called."""
        with self._lock:
            if places_orders and self.placed < self.archived() + BACKLOG_MAX:
                with self._shop.transaction(self._connection) as tx:
                    self._connection.execute("INSERT INTO effect (label) VALUES (%s)", [str(self.placed)])
                    tx.publish(self.topics[0], {"label": str(self.placed)}, key=key_of(self.placed))
                self.placed += 1
            for rig in self._rigs:
                if handler := rig.program.take_handler():
                    handler.apply(rig.broker.outgoing, key=key_of(handler.label))

    def archived(self):
        return len(self.databases[-1].effects())

    def let_orders_pass(self):
        wanted = self.archived() + ORDERS_PER_STAGE
        wait_for("more orders", lambda: self.archived() >= wanted, 3 * WAIT_S)

    def run_under_load(self, disaster):
        with ThreadPoolExecutor(1) as operator:
            done = operator.submit(disaster)
            wait_for("the end of the disaster", lambda: self.work(places_orders=True) or done.done(), 10 * WAIT_S)
            done.result()
        wait_for("the last order", lambda: self.work(places_orders=False) or self.archived() >= self.placed, 3 * WAIT_S)

    def assert_each_order_arrived_once_and_in_order(self):
        orders = [str(each) for each in range(self.placed)]
        for database in self.databases:
            # A stable sort keeps each key's order.
            assert sorted(database.effects(), key=key_of) == sorted(orders, key=key_of), database.name


@pytest.fixture
def stack(tmp_path):
    """Closes before `tmp_path` is removed, because the programs write their logs there."""
    with ExitStack() as made:
        yield made


def site(stack, folder, name):
    cluster = stack.enter_context(Cluster.create(folder / name, node_count=1, settings={"cluster": name}))
    cluster.start()
    return cluster


def test_after_the_restore_of_an_old_backup_every_order_arrives_once_and_in_order(stack, tmp_path):
    cluster = site(stack, tmp_path, "paris")
    chain = Chain(stack, tmp_path)
    chain.deploy(cluster)

    def disaster():
        chain.let_orders_pass()
        with Tally(cluster.url) as operator:
            operator.admin.create_backup(tmp_path / "backups")
        for _ in range(4):
            chain.let_orders_pass()
        restore(cluster, tmp_path / "backups")
        chain.let_orders_pass()

    chain.run_under_load(disaster)
    chain.assert_each_order_arrived_once_and_in_order()


def test_after_a_failover_to_a_site_that_lags_every_order_arrives_once_and_in_order(stack, tmp_path):
    paris, tokyo = (site(stack, tmp_path, name) for name in ("paris", "tokyo"))
    chain = Chain(stack, tmp_path)
    chain.deploy(paris)
    with Tally(tokyo.url) as operator:
        groups = [each.name for each in chain.databases[1:]]
        operator.admin.create_mirror("from-paris", servers=paris.addresses, topics=chain.topics, groups=groups)

    def disaster():
        chain.let_orders_pass()
        tokyo.nodes[0].kill()
        for _ in range(4):
            chain.let_orders_pass()
        paris.nodes[0].kill()
        tokyo.start()
        chain.deploy(tokyo)
        chain.let_orders_pass()

    chain.run_under_load(disaster)
    chain.assert_each_order_arrived_once_and_in_order()
