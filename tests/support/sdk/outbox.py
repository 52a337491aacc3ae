"""Clients that use the outbox, rows for it, and a record of what it has shipped."""

import contextlib
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import aiosqlite

from tallymq import AsyncTally, DeliveryPath, Message, Tally
from tallymq._db.adapter import drive
from tallymq._db.drivers.sqlite import SqliteAdapter
from tallymq._outbox import rows as outbox
from tallymq._runtime.runtime import Runtime
from tests.support.nodes import Cluster
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import WAIT_S, wait_for

ROWS = "SELECT COUNT(*) FROM tallymq_outbox"
FOR_EVER_S = 120.0


def client(cluster: Cluster | TcpProxy, path: Path, group: str = "bank", **options: Any) -> Tally:
    told = {"checker": f"sqlite:///{path}", "fallback": "outbox", "timeout_s": FOR_EVER_S, **options}
    return Tally(cluster.url, group=group, **told)


def spend(tally: Tally, path: Path, topic: str, body: object, key: str = "") -> DeliveryPath | None:
    """Run one business transaction and return its message's delivery path."""
    connection = sqlite3.connect(path, timeout=FOR_EVER_S, isolation_level=None)
    with contextlib.closing(connection):
        with tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 1")
            tx.publish(topic, body, key=key)
        return tx.delivery_path


def put(path: Path, group: str, *messages: tuple[str, object, str]) -> None:
    """Insert outbox rows, as left by a program that has exited."""
    from tallymq._base.records import outgoing

    sent = [outgoing(topic, body, key=key) for topic, body, key in messages]
    with contextlib.closing(sqlite3.connect(path, timeout=FOR_EVER_S, isolation_level=None)) as connection:
        drive(SqliteAdapter(), connection, outbox.defer(group, sent))


class Seen:
    """Consumes a topic and records what arrives."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.bodies: list[Any] = []
        self._lock = threading.Lock()
        self._tally = Tally(cluster.url, timeout_s=FOR_EVER_S)
        self._topic = topic

    def _note(self, message: Message) -> None:
        with self._lock:
            self.bodies.append(message.json())

    def __enter__(self) -> Seen:
        topic = self._topic
        order = self._tally.admin.describe_topic(topic).topic.order
        # Without key order, only a single worker sees the messages in the order of their queue.
        self._tally.consumer(topic, group=f"g-{topic}", ordered=order, concurrency=16 if order else 1)(self._note)
        self._tally.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._tally.close()

    def wait(self, count: int) -> list[Any]:
        wait_for(f"{count} messages", lambda: len(self.bodies) >= count, FOR_EVER_S)
        return self.bodies


def numbers_of(bodies: list[Any]) -> dict[str, list[int]]:
    """Return each key's numbers in order of arrival."""
    found: dict[str, list[int]] = {}
    for key, number in bodies:
        found.setdefault(key, []).append(number)
    return found


def outbox_client(broker, path, **options):
    return Tally(broker.url, group="bank", checker=f"sqlite:///{path}", **{"mode": "outbox", **options})


def shipped_bodies(place):
    place.wait_until_idle(WAIT_S)
    return [message.json() for message in place.messages("transfers")]


def give_the_relay_lock_to_another(path: Path) -> None:
    """Give the relay lease to another client for good, so that this one cannot detect recovery by shipping."""
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("INSERT INTO tallymq_relay VALUES ('bank', 'another', 1, 0)")
        connection.execute("CREATE TRIGGER kept BEFORE UPDATE ON tallymq_relay BEGIN SELECT RAISE(IGNORE); END")


async def timed_spend(tally: AsyncTally, path: Path, topic: str = "t") -> DeliveryPath | None:
    async with aiosqlite.connect(path) as connection, tally.transaction(connection) as tx:
        tx.publish(topic, b"")
    return tx.delivery_path


def runtime_of(tally: AsyncTally) -> Runtime:
    assert tally._runtime is not None
    return tally._runtime
