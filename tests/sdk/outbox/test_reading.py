"""A relay reads only as many rows as it ships, however many others are waiting or held back."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pymysql
import pytest

from tallymq._base.records import outgoing
from tallymq._db.adapter import drive
from tallymq._db.drivers.pymysql import PyMySqlAdapter
from tallymq._db.drivers.sqlite import SqliteAdapter
from tallymq._outbox import leases, reading
from tallymq._outbox import rows as outbox
from tallymq._outbox.leases import Round
from tallymq.databases.schema import statements
from tests.support.sdk.banks import Bank
from tests.support.servers import MariaDb

FEW, MANY = 2_000, 10_000
STEPS = 10
"""The number of SQLite virtual machine instructions per counted step."""


@pytest.fixture
def connection(bank: Bank) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(bank("lilei"), isolation_level=None)) as made:
        yield made


def put(connection: sqlite3.Connection, topic: str, count: int) -> None:
    connection.execute("BEGIN")
    drive(SqliteAdapter(), connection, outbox.defer("bank", [outgoing(topic, b"")] * count))
    connection.execute("COMMIT")


def acquire(connection: sqlite3.Connection, *held_back: str) -> tuple[Round, int]:
    """Acquire and release the lease. Return the acquisition's result and the work that it took."""
    work = [0]

    def count() -> None:
        work[0] += 1

    connection.set_progress_handler(count, STEPS)
    lease = drive(SqliteAdapter(), connection, leases.acquire("sqlite", "bank", "a", held_back))
    connection.set_progress_handler(None, 0)
    assert lease is not None
    # An acquisition that inherits a locked lease reads the whole backlog.
    drive(SqliteAdapter(), connection, leases.release("sqlite", lease, leases.Published(), has_doubt=False))
    return lease, work[0]


@pytest.mark.parametrize("held_back", [(), ("other",)])
def test_the_oldest_rows_of_a_backlog_are_shipped_first(connection, monkeypatch, held_back) -> None:
    monkeypatch.setattr(reading, "ROWS_MAX", 4)
    put(connection, "led", 9)
    lease, _ = acquire(connection, *held_back)
    assert [row.number for row in lease.rows] == [1, 2, 3, 4]


@pytest.mark.long
def test_a_relay_pass_costs_the_same_however_many_rows_wait(connection: sqlite3.Connection) -> None:
    works = []
    for count in (FEW, MANY):
        put(connection, "led", count)
        lease, work = acquire(connection)
        assert len(lease.rows) == reading.ROWS_MAX
        works.append(work)
    assert works[1] < 2 * works[0]


def test_what_is_held_back_is_not_read(connection: sqlite3.Connection) -> None:
    works = []
    for count in (FEW, MANY):
        put(connection, "not-led", count)
        put(connection, "led", 1)
        lease, work = acquire(connection, "not-led")
        assert {row.outgoing.topic for row in lease.rows} == {"led"}
        works.append(work)
    assert works[1] < 2 * works[0]


def test_rejected_rows_are_not_rescanned_in_each_pass(connection: sqlite3.Connection) -> None:
    """All of a topic's rejected rows may stay in the table until an operator looks at them."""
    works = []
    for count in (FEW, MANY):
        put(connection, "gone", count)
        drive(SqliteAdapter(), connection, outbox.set_topic_aside("sqlite", "bank", "gone", "UNKNOWN_TOPIC"))
        put(connection, "led", 1)
        lease, work = acquire(connection)
        assert {row.outgoing.topic for row in lease.rows} == {"led"}
        works.append(work)
    assert works[1] < 2 * works[0]


@pytest.mark.needs_mariadb
def test_rejected_rows_are_not_rescanned_on_mysql(mariadb: MariaDb) -> None:
    """MySQL has no partial indexes, and reports how many rows a statement read."""
    settings = {"host": "127.0.0.1", "port": mariadb.port, "user": "root", "database": "bank"}
    own_adapter = PyMySqlAdapter()
    with pymysql.connect(**settings, autocommit=True) as made, made.cursor() as cursor:
        for sql in statements("mysql"):
            cursor.execute(sql)
        drive(own_adapter, made, outbox.defer("bank", [outgoing("gone", b"")] * FEW))
        drive(own_adapter, made, outbox.set_topic_aside("mysql", "bank", "gone", "UNKNOWN_TOPIC"))
        cursor.execute("ANALYZE TABLE tallymq_outbox")
        for waiting in ([], ["led"]):
            drive(own_adapter, made, outbox.defer("bank", [outgoing(topic, b"") for topic in waiting]))
            cursor.execute("FLUSH STATUS")
            lease = drive(own_adapter, made, leases.acquire("mysql", "bank", "a"))
            cursor.execute("SHOW SESSION STATUS LIKE 'Handler_read%'")
            assert sum(int(count) for _name, count in cursor.fetchall()) < FEW / 10
            assert [row.outgoing.topic for row in (lease.rows if lease else ())] == waiting


def test_of_thousands_of_topics_no_more_is_kept_than_is_shipped(
    connection: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While some topics are held back, each of the others is examined."""
    monkeypatch.setattr(reading, "ROWS_MAX", 10)
    for number in range(20):
        put(connection, f"led-{number:02}", 10)
    read: list[int] = []
    steps = leases.acquire("sqlite", "bank", "a", ["not-led"])

    def noting() -> Iterator[object]:
        rows = None
        while True:
            try:
                rows = yield steps.send(rows)
            except StopIteration as stop:
                return stop.value
            read.append(len(rows.rows))

    lease = drive(SqliteAdapter(), connection, noting())
    assert [row.outgoing.topic for row in lease.rows] == ["led-00"] * 10
    # The first topic's page. The other queries return single rows.
    assert [count for count in read if count > 1] == [10]


def test_an_empty_outbox_causes_no_writes(connection: sqlite3.Connection) -> None:
    """Every client polls for as long as it runs."""
    assert drive(SqliteAdapter(), connection, leases.acquire("sqlite", "bank", "a")) is None
    assert connection.total_changes == 0
