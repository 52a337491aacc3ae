"""A workload of ordered payments on PostgreSQL accounts: its producers, its consumer and its checks."""

import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg

from tallymq import DeliveryPath, Message, Tally
from tallymq.databases.schema import statements
from tests.support.nodes import Cluster
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

TOPIC = "payments"
WORKERS = 8
KEYS_EACH = 3
RATE = 200.0
"""The target transactions per second of all workers together."""
DEADLINE_S = 300.0
"""Ten times the guaranteed time to drain the outbox after an outage."""
END = 0
"""The payment number that marks an account's last message."""


class ChangedItsMindError(Exception):
    """Raised to roll back a transaction on purpose."""


class Business:
    """Workers that update their own rows at a steady rate and publish each update.

    With `conflicting`, all workers update the same rows as fast as they can, and roll back one transaction in seven.
    """

    def __init__(self, cluster: Cluster, database: str, *, conflicting: bool = False) -> None:
        self.ways: Counter[DeliveryPath | None] = Counter()
        self.changed = 0
        """Transactions that were rolled back."""
        self.failures: list[BaseException] = []
        self._database = database
        self._conflicting = conflicting
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._tally = Tally(cluster.url, group="bank", checker=database, fallback="outbox", timeout_s=DEADLINE_S)
        self._threads = [threading.Thread(target=self._work, args=(number,)) for number in range(WORKERS)]

    def __enter__(self) -> Business:
        self._tally.start()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
        self._tally.close()

    def end(self) -> None:
        """Stop starting transactions and wait for those in progress."""
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def _work(self, number: int) -> None:
        next_s = time.monotonic()
        turn = 0
        with psycopg.connect(self._database, autocommit=True) as bank:
            while not self._ended.is_set():
                turn += 1
                try:
                    self._transact(bank, number, turn)
                except BaseException as error:  # noqa: BLE001 - whatever it is, a business failed
                    self.failures.append(error)
                    return
                if not self._conflicting:
                    next_s = max(next_s + WORKERS / RATE, time.monotonic() - 1)
                    self._ended.wait(max(0.0, next_s - time.monotonic()))

    def _transact(self, bank: psycopg.Connection[Any], number: int, turn: int) -> None:
        account = f"account-{0 if self._conflicting else number}-{turn % KEYS_EACH}"
        try:
            with self._tally.transaction(bank) as tx:
                found = bank.execute(
                    "UPDATE account SET payments = payments + 1 WHERE id = %s RETURNING payments", (account,)
                ).fetchone()
                assert found is not None
                tx.publish(TOPIC, [account, found[0]], key=account)
                if self._conflicting and (number + turn) % 7 == 0:
                    raise ChangedItsMindError
        except ChangedItsMindError:
            with self._lock:
                self.changed += 1
            return
        with self._lock:
            self.ways[tx.delivery_path] += 1


class Arrived:
    """A consumer that records each account's payment numbers by queue and offset."""

    def __init__(self, cluster: Cluster) -> None:
        self._places: dict[str, dict[tuple[int, int], int]] = {}
        self._ended: set[str] = set()
        self._lock = threading.Lock()
        self._tally = Tally(cluster.url, timeout_s=DEADLINE_S)
        self._tally.consumer(TOPIC, group="ledger", ordered="key", concurrency=64)(self._note)

    def _note(self, message: Message) -> None:
        account, number = message.json()
        with self._lock:
            self._places.setdefault(account, {})[message.queue, message.offset] = number
            if number == END:
                self._ended.add(account)

    def wait_for_the_end(self, accounts: Iterable[str]) -> None:
        """Wait until every stored message has arrived. Raises TimeoutError.

        This publishes an end marker per account, because counting would miss a duplicate at the very end.
        """
        for account in accounts:
            self._tally.publish(TOPIC, [account, END], key=account)
        wait_for("the last message of each account", lambda: self._ended >= set(accounts), DEADLINE_S)

    def wrong(self, paid: dict[str, int]) -> list[str]:
        """Return a line for each account whose `paid` payments are not all stored once and in order.

        Payments are compared by offset, which reveals a message stored twice but ignores redeliveries.
        """
        lines = []
        for account, count in paid.items():
            numbers = [number for _place, number in sorted(self._places.get(account, {}).items())]
            if numbers != [*range(1, count + 1), END]:
                lines.append(f"the {count} payments of {account} are not there once and in order")
        return lines

    def __enter__(self) -> Arrived:
        self._tally.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._tally.close()


@contextmanager
def bank(folder: Path) -> Iterator[tuple[Cluster, str]]:
    """Start three nodes with the topic, and PostgreSQL with the tables. Yield the cluster and the database URL."""
    with Postgres() as postgres, Cluster.create(folder, 3, {"free_bytes_min": 0}) as cluster:
        make_tables(postgres.url)
        cluster.start()
        cluster.create_topic(TOPIC, 4, order="key")
        yield cluster, postgres.url


def say_wrong(wrong: list[str]) -> int:
    """Print any violations and return the exit code."""
    for line in wrong[:20]:
        print(f"  WRONG: {line}")
    return 1 if wrong else 0


def make_tables(database: str) -> None:
    """Create the marker tables and the accounts."""
    with psycopg.connect(database) as bank:
        for sql in statements("postgresql"):
            bank.execute(sql)
        bank.execute("CREATE TABLE account (id TEXT PRIMARY KEY, payments INTEGER NOT NULL)")
        names = [f"account-{number}-{each}" for number in range(WORKERS) for each in range(KEYS_EACH)]
        bank.cursor().executemany("INSERT INTO account VALUES (%s, 0)", [(name,) for name in names])


def read(database: str, sql: str) -> list[tuple[Any, ...]]:
    """All rows of a query."""
    with psycopg.connect(database) as bank:
        return bank.execute(sql).fetchall()


def wait_stored(database: str) -> None:
    """Wait until the outbox is empty. Raises TimeoutError."""
    wait_for("all stored", lambda: read(database, "SELECT COUNT(*) FROM tallymq_outbox") == [(0,)], DEADLINE_S)
