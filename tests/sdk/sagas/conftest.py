"""A starter and a participant, each with an SQLite database, on an in-memory broker whose clock stands still."""

import contextlib
import sqlite3

import pytest

from tallymq import Tally
from tallymq._runtime import flows
from tallymq.sagas.progress import Progress
from tests.support.sdk.banks import ask
from tests.support.sdk.sagas import ONCE, REPLIES
from tests.support.waiting import WAIT_S


class World:
    """Handlers and callbacks write what they did to a table, so `effects` and `ends` show only what has committed."""

    def __init__(self, place, bank, stack):
        self.place, self._stack = place, stack
        self.shop_path, self.stock_path = bank("shop"), bank("stock")
        for path in (self.shop_path, self.stock_path):
            with contextlib.closing(sqlite3.connect(path)) as connection:
                connection.execute("CREATE TABLE effect (what TEXT)")
        self.shop, self.stock = self.client("shop"), self.client("stock")
        self.errors = {}
        """What the handler of a topic, or the callback "done" or "failed", raises after its change."""
        self.results = {}
        self.finished = []

    def client(self, group, **options):
        url = f"sqlite:///{self.shop_path if group == 'shop' else self.stock_path}"
        return self._stack.enter_context(Tally(self.place.url, group=group, checker=url, inbox=url, **options))

    def act(self, db, what):
        db.execute("INSERT INTO effect VALUES (?)", [what])
        if what in self.errors:
            raise self.errors[what]
        return self.results.get(what)

    def declare(self, *steps, **options):
        self.saga = self.shop.saga("order", steps, concurrency=1, **options)
        for register, what in ((self.saga.on_done, "done"), (self.saga.on_failed, "failed")):
            register(lambda saga, db, what=what: self.finished.append(saga) or self.act(db, what))
        self.shop.start()

    def serve(self, *topics, **options):
        for topic in topics:
            register = self.stock.consumer(topic, group="stock", **{"concurrency": 1, "retry": ONCE, **options})
            register(lambda message, db: self.act(db, message.topic))
        self.stock.start()
        self.settle()

    def start(self, body=1, **options):
        with contextlib.closing(sqlite3.connect(self.shop_path, timeout=30)) as db, self.shop.transaction(db) as tx:
            self.saga.start(tx, body, **options)
        self.settle()

    def settle(self, seconds=0):
        if seconds:
            self.place.advance(seconds)
        self.place.wait_until_idle(WAIT_S)

    def retry(self):
        self.shop._drive(flows.publish(self.progress.retry().to(REPLIES, {}), WAIT_S))
        self.settle()

    def redrive(self, topic):
        self.stock.admin.redrive_dead_letters("stock", topic)
        self.settle()

    @property
    def progress(self):
        ((text,),) = ask(self.shop_path, "SELECT progress FROM tallymq_saga")
        return Progress.loads(text)

    @property
    def effects(self):
        return [what for (what,) in ask(self.stock_path, "SELECT what FROM effect")]

    @property
    def ends(self):
        return [what for (what,) in ask(self.shop_path, "SELECT what FROM effect")]


@pytest.fixture
def world(memory_broker, bank):
    memory_broker.stop_clock()
    with contextlib.ExitStack() as stack:
        yield World(memory_broker, bank, stack)
