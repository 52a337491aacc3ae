"""A message is not acknowledged if its effect was rolled back or never committed. See also test_adapters.py."""

import asyncio
import contextlib
import os
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pymysql
import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, ConfigurationError, Message, Retry, Tally
from tallymq._consume.handlers import Worker
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.adapter import drive
from tallymq._db.drivers.sqlite import SqliteAdapter
from tallymq._db.sources import source_of
from tallymq._inbox.rows import InboxRows, RolledBack
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapters import Bank, Kit, delivered
from tests.support.servers import MariaDb, Postgres
from tests.support.waiting import WAIT_S

AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}
DJANGO = """
import asyncio, sys
import django
from django.conf import settings

server = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "bank"}
databases = {"default": {**server, "NAME": "postgres"}, "by hand": {**server, "NAME": "postgres", "AUTOCOMMIT": False}}
settings.configure(DATABASES=databases, INSTALLED_APPS=["tallymq.django"], TALLYMQ={})
django.setup()

from tallymq._consume.handlers import Worker
from tallymq._consume.spec import ConsumerSpec
from tallymq.django.sources import source_of_alias
from tests.support.sdk.adapters import DUPLICATE, Kit, delivered


def run(connection, sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


async def handle(alias, number, *after):
    handler = Kit(None, None, None, run).careless(*after)
    spec = ConsumerSpec("transfers", "bank-b", handler, None, 1, None, 30_000, True, source_of_alias(alias))
    worker = Worker(spec, 0)
    try:
        print(await worker.handle([delivered(number, token=0)]))
    except Exception as error:
        print(type(error).__name__)
    await worker.close(wait=True)


asyncio.run(handle("default", 1))
asyncio.run(handle("default", 2, lambda db: run(db, DUPLICATE)))
asyncio.run(handle("default", 4, lambda db: run(db, "ROLLBACK")))
asyncio.run(handle("by hand", 8))
"""
"""A separate program, because a process can configure Django only once. Argument: PostgreSQL's port."""
OF_ONE_ENGINE = {"execution_options": AUTOCOMMIT}
BY_DRIVER = {"connect_args": {"autocommit": True}}
"""Autocommit set on the driver, where SQLAlchemy does not see it."""


@pytest.fixture
def sqlite(tmp_path: Path) -> Bank:
    made = adapters.sqlite_bank(tmp_path / "bank.db")
    made.prepare()
    return made


def worker_of(kit: Kit, attempts: list[int]) -> Worker:
    """Return a worker whose handler credits a message's amount, and fails on its first call."""

    def seen(_messages: list[Message]) -> None:
        attempts.append(len(attempts) + 1)
        if attempts == [1]:
            raise ConnectionError("the effect goes with the error")

    handler = kit.handler(seen, batch=False)
    return Worker(ConsumerSpec("transfers", "bank-b", handler, None, 1, None, 30_000, True, source_of(kit.where)), 0)


@pytest.mark.needs_mariadb
async def test_a_handler_that_catches_a_deadlock_is_not_acknowledged(mariadb: MariaDb) -> None:
    """MariaDB rolls back all of the handler's work, and the next statement begins a new transaction."""
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    in_handler = threading.Event()

    def handler(_message: Message, db: pymysql.Connection) -> None:
        adapters.on_cursor(db, adapters.ADD + "100 WHERE id = 'it'")
        in_handler.set()
        bank.wait_for_blocked_transaction()
        with pytest.raises(pymysql.OperationalError, match="Deadlock"):
            adapters.on_cursor(db, "INSERT INTO account VALUES ('other', 0)")

    spec = ConsumerSpec("transfers", "bank-b", handler, None, 1, None, 30_000, True, source_of(bank.connect))
    worker = Worker(spec, 0)
    with contextlib.closing(bank.connect()) as other:
        # This transaction changes more rows, so the handler's becomes the deadlock victim.
        adapters.on_cursor(other, "INSERT INTO account SELECT seq, 0 FROM seq_1_to_100")
        adapters.on_cursor(other, "INSERT INTO account VALUES ('other', 0)")
        running = asyncio.create_task(worker.handle([delivered(100, token=0)]))
        assert await asyncio.to_thread(in_handler.wait, WAIT_S)
        await asyncio.to_thread(adapters.on_cursor, other, adapters.ADD + "1 WHERE id = 'it'")
        with pytest.raises(RolledBack):
            await running
        other.rollback()
    assert (bank.balance(), bank.ask("SELECT count(*) FROM tallymq_inbox")) == (1_000, [(0,)])
    await worker.close(wait=True)


@pytest.mark.parametrize(
    ("driver", "options"),
    [
        ("pysqlite", AUTOCOMMIT),
        ("pysqlite", OF_ONE_ENGINE),
        ("aiosqlite", AUTOCOMMIT),
        pytest.param("psycopg", AUTOCOMMIT, marks=pytest.mark.needs_postgres),
        pytest.param("psycopg", BY_DRIVER, marks=pytest.mark.needs_postgres),
        pytest.param("asyncpg", AUTOCOMMIT, marks=pytest.mark.needs_postgres),
        pytest.param("pymysql", AUTOCOMMIT, marks=pytest.mark.needs_mariadb),
        pytest.param("pymysql", BY_DRIVER, marks=pytest.mark.needs_mariadb),
        pytest.param("aiomysql", AUTOCOMMIT, marks=pytest.mark.needs_mariadb),
    ],
)
@pytest.mark.parametrize("with_sessions", [False, True])
@pytest.mark.sample(5)
async def test_an_inbox_that_cannot_roll_back_is_refused_before_anything_is_recorded(
    request: pytest.FixtureRequest, driver: str, options: dict[str, object], with_sessions: bool
) -> None:
    if driver.endswith("sqlite"):
        bank = request.getfixturevalue("sqlite")
    elif driver.endswith("mysql"):
        bank = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    else:
        bank = adapters.postgres_bank(request.getfixturevalue("postgres"))
    bank.prepare()
    is_async = driver.startswith("a")
    engine = (create_async_engine if is_async else create_engine)(bank.url(driver), **options)
    maker = async_sessionmaker if is_async else sessionmaker
    attempts: list[int] = []
    kit = Kit(bank, maker(engine) if with_sessions else engine, engine.connect, adapters.on_session, is_async=is_async)
    worker = worker_of(kit, attempts)
    for _again in range(2):
        with pytest.raises(ConfigurationError, match="AUTOCOMMIT"):
            await worker.handle([delivered(100, token=0)])
    assert (attempts, bank.balance(), bank.ask("SELECT count(*) FROM tallymq_inbox")) == ([], 1_000, [(0,)])
    await worker.close(wait=True)
    closing = engine.dispose()
    if asyncio.iscoroutine(closing):
        await closing


async def test_an_engine_whose_listener_begins_is_an_inbox(sqlite: Bank) -> None:
    """This is SQLAlchemy's recipe for savepoints on SQLite: the driver never begins a transaction."""
    engine = create_engine(sqlite.url("pysqlite"))
    event.listen(engine, "connect", lambda connection, _record: setattr(connection, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    attempts: list[int] = []
    worker = worker_of(Kit(sqlite, engine, engine.connect, adapters.on_session), attempts)
    with pytest.raises(ConnectionError):
        await worker.handle([delivered(100, token=0)])
    assert sqlite.balance() == 1_000
    assert await worker.handle([delivered(100, token=0)])
    assert (attempts, sqlite.balance()) == ([1, 2], 1_100)
    await worker.close(wait=True)
    engine.dispose()


async def test_another_consumers_row_does_not_stand_for_one_that_was_rolled_back(sqlite: Bank) -> None:
    def handler(message: Message, db: sqlite3.Connection) -> None:
        db.rollback()
        # Simulate a lease that was lost meanwhile.
        with contextlib.closing(sqlite.connect()) as other, other:
            rows = InboxRows("bank-b")
            rows.time_ms += 1_000
            drive(SqliteAdapter(), other, rows.insert("sqlite", [(message.id, message)]))
        db.cursor().execute("BEGIN")

    # Without the guard, the detection is left to the inbox row.
    with Broker() as place, Tally(place.url, inbox=sqlite.url(), guard=False) as tally:
        tally.consumer("transfers", group="bank-b", retry=Retry(1))(handler)
        tally.publish("transfers", 100)
        tally.start()
        await place.until_idle(WAIT_S)
        assert "RolledBack" in place.dead_letters("transfers", "bank-b")[0].reason


def test_a_connection_that_cannot_roll_back_is_refused_for_sending_too(sqlite: Bank) -> None:
    engine = create_engine(sqlite.url("pysqlite"), **AUTOCOMMIT)
    with Broker() as place, Tally(place.url, group="bank-a", checker=sqlite.url()) as tally, engine.connect() as used:
        with pytest.raises(ConfigurationError, match="AUTOCOMMIT"), tally.transaction(used):
            pass
        assert not used.in_transaction()
    engine.dispose()


@pytest.mark.parametrize("is_first", [True, False])
async def test_a_bound_session_that_cannot_roll_back_is_refused_before_it_changes_anything(
    sqlite: Bank, is_first: bool
) -> None:
    """If the message comes first, the first statement is rejected. Otherwise the message is."""
    blocking, awaiting = (
        create_engine(sqlite.url("pysqlite"), **AUTOCOMMIT),
        create_async_engine(sqlite.url("aiosqlite"), **AUTOCOMMIT),
    )
    sessions, async_sessions = sessionmaker(blocking), async_sessionmaker(awaiting)
    read = text("SELECT balance FROM account")
    with Broker() as place:

        def send() -> None:
            with Tally(place.url, group="bank-a", checker=sqlite.url()) as tally:
                tally.bind(sessions)
                with pytest.raises(ConfigurationError, match="AUTOCOMMIT"), sessions.begin() as session:  # noqa: PT012
                    if not is_first:
                        session.execute(read)
                    tally.publish(session, "transfers", 100)
                    session.execute(text(adapters.SUBTRACT))
                # A read-only session is allowed.
                with sessions.begin() as session:
                    assert session.scalar(read) == 1_000

        await asyncio.to_thread(send)
        async with AsyncTally(place.url, group="bank-a", checker=sqlite.url()) as tally:
            tally.bind(async_sessions)
            with pytest.raises(ConfigurationError, match="AUTOCOMMIT"):  # noqa: PT012
                async with async_sessions.begin() as session:
                    if not is_first:
                        await session.execute(read)
                    await tally.publish(session, "transfers", 100)
                    await session.execute(text(adapters.SUBTRACT))
        assert (sqlite.balance(), place.transactions()) == (1_000, [])
    blocking.dispose()
    await awaiting.dispose()


def test_a_non_transactional_inbox_with_key_locks_is_rejected_at_start(sqlite: Bank) -> None:
    engine = create_engine(sqlite.url("pysqlite"), **AUTOCOMMIT)
    with Broker() as place, Tally(place.url, inbox=sessionmaker(engine)) as tally:
        place.create_topic("transfers", order="key")
        tally.consumer("transfers", group="bank-b")(lambda _message, _db: None)
        with pytest.raises(ConfigurationError, match="AUTOCOMMIT"):
            tally.start()
    engine.dispose()


@pytest.mark.needs_postgres
def test_django_acknowledges_nothing_that_was_rolled_back_or_not_committed(postgres: Postgres) -> None:
    """Django notices an error from its own blocks or from a model, but not one raised by a cursor."""
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    command = [sys.executable, "-c", DJANGO, str(postgres.port)]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[3])}
    ran = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False, env=environment)
    assert ran.stdout.split() == ["True", "RolledBack", "RolledBack", "ConfigurationError"], ran.stderr
    assert (bank.balance(), bank.ask("SELECT count(*) FROM tallymq_inbox")) == (1_001, [(1,)])
