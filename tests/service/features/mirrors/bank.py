"""Transfers and their ledger in SQLite. The ledger has a row for each time that a transfer was applied."""

import sqlite3
from contextlib import closing, contextmanager

from tallymq import Retry, Tally
from tallymq.databases.schema import statements
from tests.support.waiting import wait_for

TOPIC = "transfers"


class Bank:
    """One database."""

    def __init__(self, path):
        self.path, self.url = path, f"sqlite:///{path}"
        ledger = "CREATE TABLE IF NOT EXISTS ledger (account, number, origin)"
        with self.connect() as db:
            db.executescript(";".join(["PRAGMA journal_mode=WAL", *statements("sqlite"), ledger]))

    def connect(self):
        return closing(sqlite3.connect(self.path, timeout=60))

    def transfer(self, tally, numbers):
        """Commit these transfers, and after each store a half message that is rolled back."""
        with self.connect() as db:
            for number in numbers:
                with tally.transaction(db) as tx:
                    tx.publish(TOPIC, [number], key=str(number % 5))
                tally.prepare(TOPIC, [-1], key=str(number % 5)).rollback()

    @contextmanager
    def client(self, url, *, consumes, **options):
        with Tally(url, group="teller", checker=self.url, inbox=self.url, timeout_s=90, **options) as tally:
            if consumes:

                @tally.consumer(TOPIC, group="bank", ordered="key", concurrency=1, retry=Retry(100, "100ms..1s"))
                def credit(message, db):
                    (number,) = message.json()
                    db.execute("INSERT INTO ledger VALUES (?, ?, ?)", (number % 5, number, message.origin))

            tally.start()
            yield tally

    def applied(self, origin="%"):
        """Return the transfers by account, and within one in the order in which they were applied."""
        with self.connect() as db:
            rows = db.execute("SELECT number FROM ledger WHERE origin LIKE ? ORDER BY account, rowid", (origin,))
            return [number for (number,) in rows]

    def wait_for(self, count):
        wait_for(f"{count} transfers in {self.path.name}", lambda: len(set(self.applied())) >= count, 120)


def in_order(numbers):
    """Return what `Bank.applied` should."""
    return sorted(numbers, key=lambda number: number % 5)
