"""Follows docs/runbooks/wider-topic.md under load, between a growth to five nodes and the return to three."""

import json
import re
import runpy
import shlex
import subprocess
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle

import psycopg
import pymysql
import pytest

from tallymq import Tally
from tests.deployment.files import runbook
from tests.support.operating import END_S, operating
from tests.support.paths import ROOT
from tests.support.sdk.adapters import mariadb_bank, postgres_bank
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak

PAGE = (ROOT / "docs/runbooks/wider-topic.md").read_text("utf-8")
WAYS = ("half", "outbox", "relay")
CUSTOMERS = {way: [f"{way}-{number}" for number in range(3)] for way in WAYS}
"""Two senders share the customers of each way. A key that was sent in two ways would not keep its order anyway."""
ORDER_INTERVAL_S = 0.5
BALANCE_MS = 1_000
BACKLOG = 18
"""Two orders for each customer."""


def blocks(step, language):
    section = PAGE.split(f"\n## {step}. ")[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)]


def commands(step):
    return [shlex.split(line)[1:] for block in blocks(step, "sh") for line in block.splitlines()]


def statements(step, bank):
    postgresql, mysql = blocks(step, "sql")
    return (mysql if bank.dialect == "mysql" else postgresql).splitlines()


def load_program(path):
    """Save the page's receiver and sender as the functions of a program, and return its names."""
    receiver, sender = (textwrap.indent(blocks(step, "python")[0], "    ") for step in (2, 3))
    path.write_text(
        f"def receive(tally, record_sale):\n{receiver}\ndef send(tally, db, place_order):\n{sender}", "utf-8"
    )
    return runpy.run_path(str(path))


def run(operated, *lines):
    for words in lines:
        ran = operated.tallymq("--timeout", "60s", *words)
        assert ran.returncode == 0, (words, ran.stderr)


def place_order(db, customer):
    (number,) = db.execute(
        "UPDATE customer SET orders = orders + 1 WHERE name = %s RETURNING orders", [customer]
    ).fetchone()
    return {"customer": customer, "number": number}


def record_sale(message, db):
    order = message.json()
    db.execute("INSERT INTO sale VALUES (DEFAULT, %s, %s, %s)", [message.topic, order["customer"], order["number"]])


class Shop:
    """Runs the page's sender on two connections for each way of sending, and its receiver."""

    def __init__(self, program, url, bank, stack):
        self.program = program
        self.url = url
        self.bank = bank
        self.stack = stack
        self.stopping = threading.Event()
        self.senders = []

    def client(self, service, **options):
        tally = Tally(self.url, service=service, database=self.bank.url(), timeout_s=END_S, **options)
        return self.stack.enter_context(tally)

    def start_receiver(self):
        tally = self.client("stock")
        self.program["receive"](tally, record_sale)
        tally.start()

    def start_senders(self):
        words = [sys.executable, "-P", "-m", "tallymq.cli", "--server", self.url, "relay", self.bank.url()]
        relay = self.stack.enter_context(subprocess.Popen(words))
        self.stack.callback(relay.terminate)
        clients = {"half": self.client("half"), "outbox": self.client("outbox", mode="outbox")}
        pool = self.stack.enter_context(ThreadPoolExecutor(2 * len(WAYS)))
        self.stack.callback(self.stopping.set)
        self.senders = [pool.submit(self.send, way, clients.get(way)) for way in 2 * WAYS]

    def send(self, way, tally):
        with self.bank.connect() as db:
            for customer in cycle(CUSTOMERS[way]):
                if self.stopping.wait(ORDER_INTERVAL_S):
                    return
                if way == "relay":
                    insert_order(db, customer)
                else:
                    self.program["send"](tally, db, partial(place_order, customer=customer))

    def stop_senders(self):
        self.stopping.set()
        for sender in self.senders:
            sender.result(END_S)

    def wait_for_sales(self, topic):
        """Wait until each customer has a further sale from this topic."""
        (after,) = self.bank.ask("SELECT coalesce(max(id), 0) FROM sale")[0]
        query = f"SELECT DISTINCT customer FROM sale WHERE topic = '{topic}' AND id > {after}"

        def has_all():
            for sender in self.senders:
                assert not sender.done(), sender.exception()
            return len(self.bank.ask(query)) == sum(map(len, CUSTOMERS.values()))

        wait_for(f"sales from {topic}", has_all, END_S, pause_s=2)


def insert_order(db, customer):
    with db.transaction():
        (topic,) = db.execute("SELECT name FROM orders_topic").fetchone()
        body = psycopg.types.json.Json(place_order(db, customer))
        db.execute(
            "INSERT INTO tallymq_messages (topic, message_key, body) VALUES (%s, %s, %s)", [topic, customer, body]
        )


def add_node(operated, name):
    operation, joining = operated.begin("add", name)
    node = operated.machine(name, joining)
    node.arguments += ["--set", f"balance_interval_ms={BALANCE_MS}"]
    operated.cluster.nodes.append(node)
    node.start()
    operated.wait(operation)


def finish_old_topic(operated, bank):
    close, show_topic, show_group, dead_letters = commands(5)

    def is_all_visible():
        topic = operated.ask(*show_topic)
        waiting = [queue[count] for queue in topic["queues"] for count in ("in_doubt", "held", "delayed")]
        return not topic["missing_shards"] and not any(waiting)

    def is_consumed():
        group = operated.ask(*show_group)
        return not group["missing_shards"] and not any(q["lag"] for q in group["queues"] if q["topic"] == "orders")

    wait_for("the outboxes", lambda: bank.ask(blocks(5, "sql")[0]) == [(0,)], END_S)
    run(operated, close)
    wait_for("the decisions", is_all_visible, END_S, pause_s=2)
    wait_for("the group", is_consumed, END_S, pause_s=2)
    assert json.loads(operated.tallymq(*dead_letters).stdout) == []


@pytest.mark.needs_postgres
def test_each_order_arrives_once_and_in_order_through_the_move_and_back_to_three_nodes(tmp_path, postgres):
    bank = postgres_bank(postgres)
    bank.prepare()
    bank.do(
        "CREATE TABLE customer (name text PRIMARY KEY, orders int DEFAULT 0)",
        "CREATE TABLE sale (id serial, topic text, customer text, number int)",
        *(f"INSERT INTO customer VALUES ('{name}')" for names in CUSTOMERS.values() for name in names),
    )
    with operating(tmp_path, replication_factor=3, balance_interval_ms=BALANCE_MS) as operated, ExitStack() as stack:
        operated.cluster.create_topic("orders", 6, order="key")
        add_node(operated, "node-4")
        add_node(operated, "node-5")
        shop = Shop(load_program(tmp_path / "shop.py"), operated.cluster.url, bank, stack)

        def queues(topic):
            return operated.ask("topic", "show", topic)["queues"]

        run(operated, *commands(1), *commands(2))
        shop.start_receiver()
        bank.do(*statements(3, bank))
        shop.start_senders()
        shop.wait_for_sales("orders")

        # The receiver falls behind, so the new topic would overtake the old one if the page allowed it.
        run(operated, ["group", "pause", "stock", "--topic", "orders"])
        stored = sum(queue["next_offset"] for queue in queues("orders"))
        wait_for(
            "a backlog", lambda: sum(q["next_offset"] for q in queues("orders")) > stored + BACKLOG, END_S, pause_s=2
        )
        bank.do(*statements(4, bank))
        wait_for("new messages", lambda: sum(q["next_offset"] for q in queues("orders-2")) > BACKLOG, END_S, pause_s=2)
        run(operated, ["group", "resume", "stock", "--topic", "orders"])

        finish_old_topic(operated, bank)
        run(operated, *commands(6))
        shop.wait_for_sales("orders-2")
        wait_for("five leaders", lambda: len({q["leader"] for q in queues("orders-2")}) == 5, END_S, pause_s=2)

        run(operated, *(shlex.split(line)[1:] for line in runbook("growth", "Scale down after a peak")))
        shop.wait_for_sales("orders-2")
        shop.stop_senders()
        placed = dict(bank.ask("SELECT name, orders FROM customer"))
        wait_for("all sales", lambda: len(bank.ask("SELECT id FROM sale")) >= sum(placed.values()), END_S)
        stack.close()
        run(operated, *commands(7))

        sold = dict(bank.ask("SELECT customer, array_agg(number ORDER BY id) FROM sale GROUP BY customer"))
        assert sold == {customer: list(range(1, count + 1)) for customer, count in placed.items()}
        assert len(operated.ask("node", "list")) == 3
        assert len(operated.ask("shard", "list")) == 6


@pytest.fixture(
    params=[
        pytest.param("postgres", marks=pytest.mark.needs_postgres),
        pytest.param("mariadb", marks=pytest.mark.needs_mariadb),
    ]
)
def named(request):
    """A database that has the topic's name, as after step 3."""
    bank = {"postgres": postgres_bank, "mariadb": mariadb_bank}[request.param](request.getfixturevalue(request.param))
    bank.prepare()
    bank.do(f"DROP {'TABLE' if bank.dialect == 'mysql' else 'VIEW'} IF EXISTS orders_topic", *statements(3, bank))
    return bank


def read_name(bank, cursor):
    postgresql = re.search(r'"(SELECT name .*?)"', PAGE)[1]
    mysql = re.search(r"`(SELECT name .*?)`", PAGE)[1]
    cursor.execute(mysql if bank.dialect == "mysql" else postgresql)
    return cursor.fetchone()[0]


def test_the_switch_waits_for_a_transaction_that_has_read_the_old_name(named):
    limit, switch = statements(4, named)
    with closing(named.connect()) as sender, closing(named.connect()) as operator:
        read_name(named, sender.cursor())
        operator.cursor().execute(limit)
        with pytest.raises((psycopg.errors.LockNotAvailable, pymysql.OperationalError), match="timeout"):
            operator.cursor().execute(switch)


def test_a_snapshot_from_before_the_switch_reads_the_new_name(named):
    with closing(named.connect()) as sender:
        cursor = sender.cursor()
        cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("SELECT balance FROM account")
        named.do(*statements(4, named))
        assert read_name(named, cursor) == "orders-2"
