"""No message is sent for work that the database rolled back, even if the application caught the error."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pymysql
import pytest
from django.db import Error, connections, transaction
from pymysql.constants import ER
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, Tally
from tallymq._db.guard.undone import has_undone
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, Bank, Kit, bank_of
from tests.support.sdk.django import DjangoBank
from tests.support.sdk.driver_params import (
    MARIADB,
    MYSQL_ADAPTERS,
    POSTGRES,
    SQLITE_ADAPTERS,
    adapter_params,
)
from tests.support.sdk.statements import AFTER, TAKE, UNDOES
from tests.support.servers import Postgres

pytestmark = pytest.mark.usefixtures("django_project")

DEADLOCKS = "INSERT INTO account VALUES ('other', 0)"
CONNECTION = "sqlalchemy-connection-"
"""The prefix of adapters that use a SQLAlchemy connection instead of a session."""
NAMES = adapter_params(
    *SQLITE_ADAPTERS, CONNECTION + "pysqlite", "sqlalchemy-async-aiosqlite", *MYSQL_ADAPTERS, CONNECTION + "pymysql"
)
Undo = Callable[[], str]


@pytest.fixture(params=NAMES)
async def kit(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Kit]:
    made = await adapters.make(request.param, bank_of(request, tmp_path, request.param))
    yield replace(made, sessions=None) if request.param.startswith(CONNECTION) else made
    await made.close()


@contextlib.contextmanager
def undoing(bank: Bank) -> Iterator[Undo]:
    """Yield a function that, after the account was changed, returns a statement that makes the database roll back."""
    if bank.dialect == "sqlite":
        yield lambda: UNDOES
        return
    with contextlib.closing(bank.connect()) as other:
        # This transaction changes more rows, so the application's becomes the deadlock victim.
        adapters.on_cursor(other, "INSERT INTO account SELECT seq, 0 FROM seq_1_to_100")
        adapters.on_cursor(other, DEADLOCKS)
        waiting = threading.Thread(target=adapters.on_cursor, args=(other, ADD + "0 WHERE id = 'it'"))

        def undo() -> str:
            waiting.start()
            bank.wait_for_blocked_transaction()
            return DEADLOCKS

        try:
            yield undo
        finally:
            waiting.join()
            other.rollback()


def go_on(kit: Kit, tally: Any, undo: Undo) -> None:
    """Debit 100, catch the error that rolls the debit back, and publish anyway."""

    def work(db: Any) -> None:
        kit.run(db, TAKE)
        with pytest.raises(Exception, match=r"(?i)deadlock|unique"):
            kit.run(db, undo())
        kit.run(db, AFTER)

    if kit.sessions is not None:
        with kit.sessions.begin() as session:
            work(session)
            tally.publish(session, "transfers", 100)
        return
    with contextlib.closing(kit.connect()) as connection, tally.transaction(connection) as tx:
        work(connection)
        tx.publish("transfers", 100)


async def go_on_async(kit: Kit, tally: Any, undo: Undo) -> None:
    async def work(db: Any) -> None:
        await kit.run(db, TAKE)
        sql = await asyncio.to_thread(undo)
        with pytest.raises(Exception, match=r"(?i)deadlock|unique"):
            await kit.run(db, sql)
        await kit.run(db, AFTER)

    if kit.sessions is not None:
        async with kit.sessions.begin() as session:
            await work(session)
            await tally.publish(session, "transfers", 100)
        return
    async with kit.connect() as connection, tally.transaction(connection) as tx:
        await work(connection)
        tx.publish("transfers", 100)


@pytest.mark.sample(3)
async def test_work_that_the_database_rolled_back_sends_nothing(kit: Kit, memory_broker: Broker) -> None:
    async with Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where), kit) as tally:
        with undoing(kit.bank) as undo, pytest.raises(ConfigurationError, match="the database undid it"):
            await (go_on_async(kit, tally, undo) if kit.is_async else asyncio.to_thread(go_on, kit, tally, undo))
        assert (kit.bank.balance(), memory_broker.transactions()) == (1_000, [])
        # The failure leaves no trace in the client or the connection pool.
        await kit.transfer(tally)
    assert (kit.bank.balance(), len(memory_broker.messages("transfers"))) == (900, 1)


def test_a_session_that_joins_a_rolled_back_transaction_sends_nothing(tmp_path: Path, memory_broker: Broker) -> None:
    bank = adapters.sqlite_bank(tmp_path / "bank.db")
    bank.prepare()
    engine, sessions = create_engine(bank.url("pysqlite")), sessionmaker()

    def work() -> None:
        with engine.begin() as connection:
            connection.execute(text(TAKE))
            with pytest.raises(IntegrityError):
                connection.execute(text(UNDOES))
            with sessions(bind=connection) as session, session.begin():
                session.execute(text(AFTER))
                tally.publish(session, "transfers", 100)

    with Tally(memory_broker.url, group="bank-a", checker=bank.url()) as tally:
        tally.bind(sessions)
        with pytest.raises(ConfigurationError, match="the database undid it"):
            work()
    assert (bank.ask("SELECT * FROM account"), memory_broker.transactions()) == ([("it", 1_000)], [])
    engine.dispose()


async def test_an_async_session_sends_nothing_for_rolled_back_work(tmp_path: Path, memory_broker: Broker) -> None:
    bank = adapters.sqlite_bank(tmp_path / "bank.db")
    bank.prepare()
    engine, sessions = create_async_engine(bank.url("aiosqlite")), async_sessionmaker()

    async def work() -> None:
        async with engine.begin() as connection:
            await connection.execute(text(TAKE))
            with pytest.raises(IntegrityError):
                await connection.execute(text(UNDOES))
            async with sessions(bind=connection) as session, session.begin():
                await session.execute(text(AFTER))
                await tally.publish(session, "transfers", 100)

    async with AsyncTally(memory_broker.url, group="bank-a", checker=bank.url()) as tally:
        tally.bind(sessions)
        with pytest.raises(ConfigurationError, match="the database undid it"):
            await work()
    assert (bank.ask("SELECT * FROM account"), memory_broker.transactions()) == ([("it", 1_000)], [])
    await engine.dispose()


@pytest.mark.needs_postgres
async def test_nothing_is_sent_on_asyncpg_if_a_listener_catches_an_error_after_the_markers(postgres, memory_broker):
    """Its dialect handles errors in a method of its own."""

    def audit(session):
        with pytest.raises(IntegrityError):
            session.execute(text(adapters.DUPLICATE))

    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    engine = create_async_engine(bank.url("asyncpg"))
    sessions = async_sessionmaker(engine)
    async with AsyncTally(memory_broker.url, group="bank-a", checker=engine) as tally:
        tally.bind(sessions)
        async with sessions() as session:
            await session.execute(text(TAKE))
            await tally.publish(session, "transfers", 100)
            event.listen(session.sync_session, "before_commit", audit)
            with pytest.raises(DBAPIError, match="aborted"):
                await session.commit()
        assert (bank.balance(), memory_broker.messages("transfers")) == (1_000, [])
    await engine.dispose()


@pytest.mark.needs_postgres
def test_nothing_is_sent_if_a_listener_catches_a_postgresql_error_after_the_markers(
    postgres: Postgres, memory_broker: Broker
) -> None:
    """COMMIT then rolls back silently."""
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    engine = create_engine(bank.url("psycopg"), pool_size=1, max_overflow=0)
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, group="bank-a", checker=engine) as tally:
        tally.bind(sessions)

        def audit(session: Session) -> None:
            with pytest.raises(IntegrityError):
                session.execute(text(adapters.DUPLICATE))

        with sessions() as session:
            session.execute(text(TAKE))
            tally.publish(session, "transfers", 100)
            event.listen(session, "before_commit", audit)
            with pytest.raises(DBAPIError, match="aborted"):
                session.commit()
        with engine.connect() as next_one:
            # The pool's only connection has no transaction left open.
            assert next_one.scalar(text("SELECT balance FROM account")) == 1_000
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle()
        assert (bank.balance(), memory_broker.messages("transfers")) == (1_000, [])
    engine.dispose()


def test_a_deadlock_is_known_by_its_number_wherever_a_driver_has_it() -> None:
    """MariaDB's own connector, which needs a system library, puts the number in `errno` and the text in `args`."""
    told = pymysql.OperationalError("Deadlock found when trying to get lock")
    told.errno = ER.LOCK_DEADLOCK  # type: ignore[attr-defined]
    for error in (told, pymysql.OperationalError(ER.LOCK_DEADLOCK, "Deadlock found")):
        assert has_undone("mysql", error, lambda: True, lambda _sql: 0)


def bank_of_world(django_bank: DjangoBank, request: pytest.FixtureRequest) -> Bank:
    if django_bank.alias == "mysql":
        return adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    return adapters.sqlite_bank(Path())


@pytest.mark.parametrize("is_ours", [True, False])
@pytest.mark.parametrize("is_before", [True, False])
def test_django_sends_nothing_for_rolled_back_work(
    django_bank: DjangoBank, request: pytest.FixtureRequest, is_ours: bool, is_before: bool
) -> None:
    """PostgreSQL rejects further statements by itself, but accepts COMMIT."""
    from tallymq.django import atomic, publish

    def work(undo: Undo) -> None:
        django_bank.ask(TAKE)
        if is_before:
            publish("transfers", "undone")
        with pytest.raises(Error):
            django_bank.ask(undo())
        if is_before:
            django_bank.ask(AFTER)
        else:
            publish("transfers", "undone")

    block = atomic() if is_ours else transaction.atomic(using=django_bank.alias)
    with undoing(bank_of_world(django_bank, request)) as undo, pytest.raises((ConfigurationError, Error)), block:
        work(undo)
    django_bank.place.advance(6.1)
    assert (django_bank.balance(), django_bank.bodies()) == (1_000, [])


def test_nothing_is_sent_if_an_execute_wrapper_hides_the_error(
    django_bank: DjangoBank, request: pytest.FixtureRequest
) -> None:
    from tallymq.django import atomic, publish

    def hide(execute: Any, *others: Any) -> Any:
        with contextlib.suppress(Error):
            return execute(*others)

    def work(undo: Undo) -> None:
        django_bank.ask(TAKE)
        django_bank.ask(undo())
        django_bank.ask(AFTER)
        publish("transfers", "undone")

    wrapper = connections[django_bank.alias].execute_wrapper(hide)
    with (
        undoing(bank_of_world(django_bank, request)) as undo,
        pytest.raises((ConfigurationError, Error)),
        atomic(),
        wrapper,
    ):
        work(undo)
    assert (django_bank.balance(), django_bank.bodies()) == (1_000, [])


@pytest.mark.parametrize("django_bank", [POSTGRES], indirect=True)
def test_nothing_is_sent_if_postgresql_answers_commit_with_a_rollback(django_bank: DjangoBank) -> None:
    """PostgreSQL raises no error, so Django assumes that the transaction committed."""
    from tallymq.django import publish

    with transaction.atomic(using=django_bank.alias):
        django_bank.ask(TAKE)
        publish("transfers", "undone")
        with pytest.raises(Error):
            django_bank.ask(adapters.DUPLICATE)
    assert (django_bank.balance(), django_bank.bodies()) == (1_000, [])
    django_bank.place.advance(6.1)
    assert (django_bank.settled(), django_bank.bodies()) == ([("rolled back", "check")], [])


@pytest.mark.parametrize("django_bank", [POSTGRES, MARIADB], indirect=True)
def test_a_commit_is_seen_at_once_past_a_proxy_that_reads_from_a_replica(django_bank: DjangoBank) -> None:
    """The replica lags and does not have the marker yet."""
    from tallymq.django import publish

    def ask_replica(execute: Callable[..., Any], sql: str, *others: Any) -> Any:
        if sql.startswith("SELECT") and not sql.endswith("FOR UPDATE"):
            sql = sql.replace("FROM tallymq_txn WHERE", "FROM tallymq_txn WHERE 1 = 0 AND")
        return execute(sql, *others)

    with connections[django_bank.alias].execute_wrapper(ask_replica), transaction.atomic(using=django_bank.alias):
        django_bank.ask(TAKE)
        publish("transfers", "told")
    assert (django_bank.balance(), django_bank.bodies()) == (900, ["told"])


def test_nothing_is_sent_after_a_manual_savepoint_rollback(django_bank: DjangoBank) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=django_bank.alias):
        savepoint = transaction.savepoint(using=django_bank.alias)
        django_bank.ask(TAKE)
        publish("transfers", "undone")
        transaction.savepoint_rollback(savepoint, using=django_bank.alias)
    django_bank.place.advance(6.1)
    assert (django_bank.balance(), django_bank.settled(), django_bank.bodies()) == (
        1_000,
        [("rolled back", "call")],
        [],
    )


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_in_a_block_of_another_database_alone_nothing_is_published(django_bank: DjangoBank) -> None:
    """The message would be visible at once, even if the block were rolled back."""
    from tallymq.django import publish, tally

    with pytest.raises(ConfigurationError, match="open on the database 'other'"), transaction.atomic(using="other"):
        publish("transfers", "too early")
    assert django_bank.bodies() == []
    with transaction.atomic(using="other"):
        tally().publish("transfers", "on purpose", immediate=True)
    around = transaction.atomic(using="other")
    around._from_testcase = True
    with around:
        publish("transfers", "in a test")
    assert django_bank.bodies() == ["in a test", "on purpose"]
