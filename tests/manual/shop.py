"""The shop of docs/guides/changing.md: three services on PostgreSQL, a steady stream of orders, and their books."""

import secrets
import threading
from collections import Counter
from dataclasses import dataclass

import psycopg

from tallymq import Decline, Message, Retry, Step, Tally
from tests.support.waiting import wait_for

TOPICS = ("orders", "postage", "charge", "refund", "reserve")
TABLES = {"checkout": "placed", "stock": "sale", "billing": "ledger"}
STEPS = [Step("charge", group="billing", compensate="refund"), Step("reserve", group="stock")]
ORDER_INTERVAL_S = 0.2
PRICE = 100
SETTLE_S = 180


@dataclass
class Order:
    id: int
    price: int


@dataclass
class NewOrder:
    """The schema of a later release, which has renamed `price`."""

    id: int
    price: int | None = None
    cents: int | None = None


def is_sold_out(order_id):
    return order_id % 3 == 0


def ask(url, statement, *values):
    with psycopg.connect(url, autocommit=True) as db:
        cursor = db.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []


def note(db, table, order_id, entry):
    # No table has a unique key, so a doubled effect shows as a second row.
    db.execute(f"INSERT INTO {table} (id, entry) VALUES (%s, %s)", [order_id, entry])


def decide(db, order_id, outcome):
    db.execute("UPDATE placed SET entry = entry || ', ' || %s WHERE id = %s", [outcome, order_id])


class Shop:
    """`databases` has the URL of each service's database, and `homes` the service that has each table."""

    def __init__(self, cluster, postgres):
        self.cluster = cluster
        self.postgres = postgres
        self.databases = {service: self.new_database(service) for service in TABLES}
        self.homes = {table: service for service, table in TABLES.items()}
        self.price_field = "price"
        self.clients = []
        self.saga = None
        self.till = threading.Lock()
        """Held while an order is placed. A test holds it to suspend the orders."""
        self._closing = threading.Event()
        self._producer = threading.Thread(target=self._take_orders)
        self._placed = 0

    def __enter__(self):
        for topic in TOPICS:
            self.cluster.create_topic(topic)
        for service, table in TABLES.items():
            columns = "id int, entry text, created_at timestamptz DEFAULT now()"
            ask(self.databases[service], f"CREATE TABLE {table} ({columns})")
        self.billing = self.start("billing", self.bill)
        self.stock = self.start("stock", self.sell, self.reserve)
        self.checkout = self.start("checkout", self.check_out)
        self._producer.start()
        self.wait_for_rows("ledger")
        return self

    def __exit__(self, *_):
        self.stop_orders()
        for client in self.clients:
            client.close()

    def new_database(self, prefix):
        name = f"{prefix}_{secrets.token_hex(4)}"
        ask(self.postgres.url, f"CREATE DATABASE {name}")
        return f"postgresql://bank@127.0.0.1:{self.postgres.port}/{name}"

    def start(self, service, *parts, database=None, **options):
        """Start a process of a service. Each part registers some of its handlers."""
        tally = Tally(self.cluster.url, service=service, database=database or self.databases[service], **options)
        self.clients.append(tally)
        tally.migrate()
        for part in parts:
            part(tally)
        tally.start()
        return tally

    def check_out(self, tally):
        self.saga = tally.saga("order", STEPS)
        self.saga.on_done(lambda saga, db: decide(db, saga.json()["id"], "paid"))
        self.saga.on_failed(lambda saga, db: decide(db, saga.json()["id"], "cancelled"))

    def sell(self, tally, model=Order, error=0):
        @tally.consumer("orders", retry=Retry(2, "1s"))
        def sell(message: Message, db):
            order = message.as_(model)
            price = order.price or order.cents
            note(db, "sale", order.id, f"sold for {price + error}")
            tally.publish(db, "postage", {"id": order.id}, key=str(order.id))

    def reserve(self, tally):
        @tally.consumer("reserve")
        def reserve(message, _db):
            if is_sold_out(message.json()["id"]):
                raise Decline("sold out")

    def bill(self, tally, **options):
        def book(message, db):
            note(db, "ledger", message.json()["id"], message.topic)

        for topic in ("postage", "charge", "refund"):
            tally.consumer(topic, **options)(book)

    def _take_orders(self):
        while not self._closing.wait(ORDER_INTERVAL_S):
            with self.till, psycopg.connect(self.url_of("placed")) as db, self.checkout.transaction(db) as tx:
                self._placed += 1
                note(db, "placed", self._placed, "placed")
                tx.publish("orders", {"id": self._placed, self.price_field: PRICE}, key=str(self._placed))
                self.saga.start(tx, {"id": self._placed}, id=f"order-{self._placed}")

    def stop_orders(self):
        self._closing.set()
        if self._producer.is_alive():
            self._producer.join()

    def url_of(self, table):
        return self.databases[self.homes[table]]

    def rows(self, table):
        return ask(self.url_of(table), f"SELECT id, entry FROM {table}")

    def wait_for_rows(self, table, count=6):
        """Wait until a table has grown."""
        before = len(self.rows(table))
        wait_for(f"more rows in {table}", lambda: len(self.rows(table)) >= before + count, pause_s=0.2)

    def wait_for_orders(self, count=6):
        before = self._placed
        wait_for("more orders", lambda: self._placed >= before + count)

    def expected_books(self):
        books = Counter()
        for order_id in range(1, self._placed + 1):
            outcome = ("placed, cancelled", "refund") if is_sold_out(order_id) else ("placed, paid",)
            books.update((order_id, entry) for entry in (f"sold for {PRICE}", "postage", "charge", *outcome))
        return books

    def books(self):
        return Counter(row for table in self.homes for row in self.rows(table))
