"""The steady load: a shop that sends half messages and starts sagas, and a store with an outbox and an inbox."""

import contextlib
import sqlite3
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

from tallymq import Decision, Decline, Reject, Retry, Step, Tally
from tallymq.databases import schema
from tests.endurance.activities import Activities, Site, persist

RETENTION = "30s"
BODY = "x" * 2_000
"""Large enough to fill a log segment in about a minute."""
TOPICS = ("orders", "reserve", "shop.order.replies", "checked", "web", "sensors")


class Undone(Exception):
    """Rolls a transaction back."""


class Load:
    """Two clients, each with its own SQLite database."""

    def __init__(self, site: Site, activities: Activities) -> None:
        self._site, self._activities = site, activities
        self.shop = self._client("shop", "half")
        self.store = self._client("store", "outbox")
        self._saga = self.shop.saga("order", [Step("reserve", group="store")], stuck_after="30s")

    def _client(self, name: str, mode: str) -> Tally:
        with self._connect(name) as db:
            db.execute("PRAGMA journal_mode = WAL")
            for statement in (*schema.statements("sqlite"), "CREATE TABLE total AS SELECT 0 AS n"):
                db.execute(statement)
        url = f"sqlite:///{Path(self._site.folder) / name}.db"
        options = {"checker": url, "inbox": url, "inbox_keep": "1m", "credential": self._site.credential}
        return Tally(self._site.url, group=name, mode=mode, **options)

    def _connect(self, name: str) -> contextlib.closing[sqlite3.Connection]:
        return contextlib.closing(sqlite3.connect(Path(self._site.folder) / f"{name}.db", timeout=60))

    @contextlib.contextmanager
    def _transaction(self, tally: Tally) -> Iterator[object]:
        with self._connect(tally.settings.group) as db, tally.transaction(db) as tx:
            db.execute("UPDATE total SET n = n + 1")
            yield tx

    def start(self) -> None:
        create, every = self.shop.admin.create_topic, self._activities.every
        for topic in TOPICS:
            persist(create, topic, queues=2, retention=RETENTION, dedup_window="1m")
        persist(create, "ledger", queues=2, order="key", retention=RETENTION)
        self._add_handlers()
        for tally in (self.shop, self.store):
            persist(tally.start)
        every(2, self.half_transactions)
        every(1.5, self.outbox_transactions)
        every(3, self.request_ids)
        every(5, self.delayed_messages)
        every(6, self.sagas)
        every(6, self.rollbacks)
        every(7, self.abandoned_halves)
        every(7, self.bad_messages)

    def _add_handlers(self) -> None:
        counter = self._activities.counter
        for topic in ("orders", "ledger", "checked", "sensors"):
            self._consume(topic)
        declined, ended, checked = counter("sagas declined"), counter("sagas done"), counter("checks answered")

        @self.store.consumer("reserve", group="store", concurrency=1)
        def reserve(message, db):
            if message.json() % 2:
                raise Decline("sold out")

        self._saga.on_failed(lambda saga, db: declined())
        self._saga.on_done(lambda saga, db: ended())

        @self.shop.check("checked")
        def check(half):
            checked()
            return Decision.COMMIT

    def _consume(self, topic: str) -> None:
        count = self._activities.counter(f"handled from {topic}")

        @self.store.consumer(topic, group="store", concurrency=1, retry=Retry(2, "1s..1s"))
        def handle(message, db):
            if message.tag == "rejected":
                raise Reject("unreadable")
            if message.tag == "failing":
                raise Undone
            db.execute("UPDATE total SET n = n + 1")
            count()

    def half_transactions(self, number: int) -> None:
        """Every third has several messages, which may go to different shards."""
        with self._transaction(self.shop) as tx:
            tx.publish("orders", BODY)
            if number % 3 == 0:
                tx.publish("ledger", BODY, key=f"shop-{number // 12}")

    def outbox_transactions(self, number: int) -> None:
        with self._transaction(self.store) as tx:
            tx.publish("ledger" if number % 2 else "orders", BODY, key=f"store-{number // 8}")

    def request_ids(self, number: int) -> None:
        """Each is sent twice."""
        self.shop.publish("orders", BODY, request_id=f"request-{number // 2}")

    def delayed_messages(self, number: int) -> None:
        receipt = self.shop.publish("orders", BODY, delay=timedelta(seconds=20))
        if number % 3 == 0:
            self.shop.cancel(receipt.id)

    def sagas(self, number: int) -> None:
        with self._transaction(self.shop) as tx:
            self._saga.start(tx, number, id=f"order-{number}")

    def rollbacks(self, _number: int) -> None:
        self.shop.prepare("orders", BODY).rollback()
        with contextlib.suppress(Undone), self._transaction(self.store) as tx:
            tx.publish("orders", BODY)
            raise Undone

    def abandoned_halves(self, number: int) -> None:
        """A check commits those of one topic. The others have no marker, so their check leaves a fence."""
        self.shop.prepare("checked" if number % 2 else "orders", BODY)

    def bad_messages(self, number: int) -> None:
        """They become dead letters, at once or after a retry."""
        self.shop.publish("orders", BODY, tag="rejected" if number % 2 else "failing")
