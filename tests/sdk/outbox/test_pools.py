"""The application and the client can share a pool without deadlock, however many connections are in use.

The client looks a key up in the outbox while the transaction holds its connection and locks. If that lookup used the
same pool, transactions that held all its connections would wait for each other.
"""

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiomysql
import aiosqlite
import asyncpg
import psycopg_pool
import pytest
from sqlalchemy import QueuePool, create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine

from tallymq import AsyncTally, DeliveryPath
from tallymq._db import steps, txn_table
from tallymq._db.adapter import Adapter, adapter_of
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.sources import Source, source_of
from tallymq.memory import Broker
from tests.support.ports import free_port
from tests.support.sdk import adapters
from tests.support.sdk.banks import Bank
from tests.support.servers import Postgres

CONNECTIONS = 2
WAIT_S = 60.0


@dataclass
class Pool:
    """A pool of two connections."""

    where: Any
    connect: Callable[[], AbstractAsyncContextManager[Any]]
    close: Callable[[], Any]


async def opened(name: str, bank: adapters.Bank) -> Pool:
    if name == "asyncpg":
        pool = await asyncpg.create_pool(bank.url(), min_size=1, max_size=CONNECTIONS)
        return Pool(pool, pool.acquire, pool.close)
    if name == "psycopg":
        other = psycopg_pool.AsyncConnectionPool(bank.url(), min_size=1, max_size=CONNECTIONS, open=False)
        await other.open()
        return Pool(other, other.connection, other.close)
    if name == "aiomysql":
        server = {"host": "127.0.0.1", "port": bank.port, "user": "root", "db": "bank"}
        mysql = await aiomysql.create_pool(minsize=1, maxsize=CONNECTIONS, **server)

        async def close() -> None:
            mysql.close()
            await mysql.wait_closed()

        return Pool(mysql, mysql.acquire, close)
    engine = create_async_engine(bank.url("aiosqlite"), pool_size=CONNECTIONS, max_overflow=0)
    return Pool(engine, engine.connect, engine.dispose)


@pytest.fixture(
    params=[
        "sqlalchemy",
        pytest.param("asyncpg", marks=pytest.mark.needs_postgres),
        pytest.param("psycopg", marks=pytest.mark.needs_postgres),
        pytest.param("aiomysql", marks=pytest.mark.needs_mariadb),
    ]
)
async def pool(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Pool]:
    if request.param == "sqlalchemy":
        bank = adapters.sqlite_bank(tmp_path / "bank.db")
    elif request.param == "aiomysql":
        bank = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    else:
        bank = adapters.postgres_bank(request.getfixturevalue("postgres"))
    bank.prepare()
    made = await opened(request.param, bank)
    yield made
    await made.close()


async def leave_together(tally: AsyncTally, pool: Pool) -> list[DeliveryPath | None]:
    """Finish one transaction per pool connection at the same time, and return their delivery paths."""
    all_hold_theirs = asyncio.Barrier(CONNECTIONS)

    async def transact(number: int) -> DeliveryPath | None:
        async with pool.connect() as connection:
            await all_hold_theirs.wait()
            async with tally.transaction(connection) as tx:
                tx.publish("transfers", number, key=f"key-{number}")
                await all_hold_theirs.wait()
        return tx.delivery_path

    async with asyncio.timeout(WAIT_S):
        return await asyncio.gather(*(transact(number) for number in range(CONNECTIONS)))


async def test_transactions_that_hold_a_whole_pool_do_not_wait_for_each_other(pool: Pool) -> None:
    with Broker() as place:
        options: dict[str, Any] = {"group": "bank", "checker": pool.where, "fallback": "outbox"}
        async with AsyncTally(place.url, **options, fallback_after_s=WAIT_S) as tally:
            assert await leave_together(tally, pool) == [DeliveryPath.SERVICE] * CONNECTIONS


async def test_each_driver_writes_into_the_outbox_while_the_service_is_away(pool: Pool) -> None:
    options: dict[str, Any] = {"group": "bank", "checker": pool.where, "fallback": "outbox"}
    async with AsyncTally(f"tally://127.0.0.1:{free_port()}", **options, fallback_after_s=0.5) as tally:
        assert await leave_together(tally, pool) == [DeliveryPath.OUTBOX] * CONNECTIONS


async def test_a_lost_connection_is_replaced_while_the_pool_has_none_left(pool: Pool) -> None:
    with ThreadPoolExecutor(1) as executor:
        reader = BackgroundSql(source_of(pool.where).unpooled, executor, keeps_connection=True)
        async with asyncio.timeout(WAIT_S), AsyncExitStack() as held:
            for _ in range(CONNECTIONS):
                await held.enter_async_context(pool.connect())
            for _ in range(2):
                await reader.run(lambda _dialect: txn_table.probe())
                lost = reader._kept.connection
                await adapter_of(lost).close(lost)
            await reader.run(lambda _dialect: txn_table.probe())
            assert reader._kept.connection is not lost
        await reader.close()


@pytest.mark.needs_postgres
async def test_a_side_connection_never_enters_a_blocking_pool(postgres: Postgres) -> None:
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    with (
        psycopg_pool.ConnectionPool(bank.url(), min_size=1, max_size=1, close_returns=True) as blocking,
        blocking.connection(),
        ThreadPoolExecutor(1) as executor,
    ):
        reader = BackgroundSql(source_of(blocking).unpooled, executor, keeps_connection=True)
        await reader.run(lambda _dialect: txn_table.probe())
        kept = reader._kept.connection
        await reader.close()
        assert kept.closed


async def test_an_abandoned_query_leaks_no_connection(bank: Bank) -> None:
    path = bank("lilei")
    first_waits, go_on = threading.Event(), threading.Event()
    opened: list[sqlite3.Connection] = []

    def connect() -> sqlite3.Connection:
        if not opened:
            first_waits.set()
            assert go_on.wait(WAIT_S)
        opened.append(sqlite3.connect(path, isolation_level=None, check_same_thread=False))
        return opened[-1]

    with ThreadPoolExecutor(1) as executor:
        reader = BackgroundSql(source_of(connect), executor, keeps_connection=True)
        first = asyncio.create_task(reader.run(lambda _dialect: txn_table.probe()))
        await asyncio.to_thread(first_waits.wait, WAIT_S)
        first.cancel()
        await asyncio.wait({first})
        second = asyncio.create_task(reader.run(lambda _dialect: txn_table.probe()))
        asyncio.get_running_loop().call_soon(go_on.set)
        await second
        await reader.close()
    for connection in opened:
        with pytest.raises(sqlite3.ProgrammingError, match="closed"):
            connection.execute("SELECT 1")


async def test_a_hung_connection_is_replaced_once_abandoned(bank: Bank) -> None:
    path = bank("lilei")
    hangs, moves = threading.Event(), threading.Event()

    def hang(_dialect: str) -> steps.Plain:
        hangs.set()
        moves.wait(WAIT_S)
        yield from txn_table.probe()

    with ThreadPoolExecutor(1) as executor:
        reader = BackgroundSql(source_of(f"sqlite:///{path}"), executor, keeps_connection=True)
        await reader.run(lambda _dialect: txn_table.probe())
        hanging = asyncio.create_task(reader.run(hang))
        await asyncio.to_thread(hangs.wait, WAIT_S)
        hanging.cancel()
        await asyncio.wait({hanging})
        try:
            async with asyncio.timeout(WAIT_S):
                await reader.run(lambda _dialect: txn_table.probe())
            assert not moves.is_set()
        finally:
            moves.set()
        await reader.close()


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_connection_beside_an_engine_is_kept_and_has_the_listeners_of_the_moment(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, is_known: bool
) -> None:
    if not is_known:
        monkeypatch.setattr("tallymq._sqlalchemy.sources.DRIVERS", set())
    engine = create_engine(f"sqlite:///{bank('lilei')}", pool_size=1, max_overflow=0, poolclass=QueuePool)
    source = source_of(engine)
    connected: list[object] = []
    event.listen(engine, "connect", lambda connection, _record: connected.append(connection))
    with engine.connect(), ThreadPoolExecutor(1) as executor:
        reader = BackgroundSql(source.unpooled, executor, keeps_connection=True)
        for _ in range(2):
            await reader.run(lambda _dialect: txn_table.probe())
        assert len(connected) == 2
        await reader.close()
    engine.dispose()


async def test_a_connection_beside_an_async_engine_over_any_driver(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallymq._sqlalchemy.sources.DRIVERS", set())
    engine = create_async_engine(f"sqlite+aiosqlite:///{bank('lilei')}", pool_size=1, max_overflow=0)
    async with engine.connect():
        with ThreadPoolExecutor(1) as executor:
            reader = BackgroundSql(source_of(engine).unpooled, executor, keeps_connection=True)
            for _ in range(2):
                await reader.run(lambda _dialect: txn_table.probe())
            await reader.close()
    await engine.dispose()


def cancelled_run(background_sql: BackgroundSql) -> asyncio.Task[None]:
    """Return a task that was cancelled by its caller while it held a connection."""

    def cancel(_dialect: str) -> steps.Plain:
        working.cancel()
        yield steps.Statement("SELECT 1")

    working = asyncio.create_task(background_sql.run(cancel))
    return working


async def test_a_cancelled_caller_gets_the_cancellation_and_no_connection_error(bank: Bank) -> None:
    path = bank("lilei")

    async def refuse(_stack: Adapter, connection: aiosqlite.Connection) -> None:
        await connection.close()
        raise ConnectionError("It cannot be put in order.")

    with ThreadPoolExecutor(1) as executor:
        background_sql = BackgroundSql(Source(lambda: aiosqlite.connect(path), refuse), executor)
        with pytest.raises(asyncio.CancelledError):
            await cancelled_run(background_sql)
        await background_sql.close()


async def test_a_cancelled_caller_does_not_wait_for_a_silent_database(bank: Bank) -> None:
    path = bank("lilei")
    answers, given_back = asyncio.Event(), asyncio.Event()

    async def give_back(_stack: Adapter, connection: aiosqlite.Connection) -> None:
        await answers.wait()
        await connection.close()
        given_back.set()

    with ThreadPoolExecutor(1) as executor:
        background_sql = BackgroundSql(Source(lambda: aiosqlite.connect(path), give_back, pooled=True), executor)
        working = cancelled_run(background_sql)
        ended, _ = await asyncio.wait({working}, timeout=WAIT_S)
        answers.set()
        assert ended
        assert working.cancelled()
        await background_sql.close()
        assert given_back.is_set()


async def test_a_client_may_be_used_first_while_its_pool_has_no_connection_left(pool: Pool) -> None:
    with Broker() as place:
        tally = AsyncTally(place.url, group="bank", checker=pool.where)
        assert await leave_together(tally, pool) == [DeliveryPath.SERVICE] * CONNECTIONS
        await tally.close()
