"""Cancelling a task while it opens a transaction leaves none open, however the driver handles cancellation."""

import asyncio
import inspect
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import aiosqlite
import pytest

from tallymq import AsyncTally
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapters import Kit
from tests.support.sdk.banks import Bank, balance

NAMES = [
    *(pytest.param(name, marks=pytest.mark.needs_postgres) for name in ("psycopg-async", "asyncpg", "asyncpg-pool")),
    pytest.param("sqlalchemy-async-psycopg", marks=pytest.mark.needs_postgres),
    *(pytest.param(name, marks=pytest.mark.needs_mariadb) for name in ("aiomysql", "aiomysql-pool")),
]
TURNS = 8
"""Within this many event loop iterations, every driver has sent BEGIN and is waiting for the reply."""


@pytest.fixture(params=NAMES)
async def kit(request: pytest.FixtureRequest) -> AsyncIterator[Kit]:
    if "mysql" in request.param:
        bank = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    else:
        bank = adapters.postgres_bank(request.getfixturevalue("postgres"))
    bank.prepare()
    made = await adapters.make(request.param, bank)
    yield made
    await made.close()


async def open_for_ever(tally: Any, connection: Any) -> None:
    async with tally.transaction(connection):
        await asyncio.get_running_loop().create_future()


async def transfer(kit: Kit, tally: Any, connection: Any) -> None:
    async with tally.transaction(connection) as tx:
        await kit.run(connection, adapters.SUBTRACT)
        tx.publish("transfers", 100)


async def test_a_connection_is_as_good_as_before_when_its_opener_was_cancelled(kit: Kit) -> None:
    with Broker() as broker:
        async with kit.client(broker.url, group="bank-a", checker=kit.where) as tally, kit.connect() as connection:
            for turns in range(TURNS):
                opening = asyncio.create_task(open_for_ever(tally, connection))
                for _ in range(turns):
                    await asyncio.sleep(0)
                opening.cancel()
                await asyncio.wait([opening])
                assert opening.cancelled()
                await transfer(kit, tally, connection)
        assert len(broker.messages("transfers")) == TURNS
    assert kit.bank.balance() == 1_000 - 100 * TURNS


async def test_a_connection_that_closed_within_a_transaction_is_not_said_to_be_in_one(kit: Kit) -> None:
    """aiomysql closes the connection when a statement is cancelled."""
    async with kit.client("memory://", group="bank-a", checker=kit.where) as tally, kit.connect() as connection:
        with pytest.raises(KeyError):  # noqa: PT012
            async with tally.transaction(connection):
                await kit.run(connection, adapters.SUBTRACT)
                done = connection.close()
                if inspect.isawaitable(done):
                    await done
                raise KeyError
        with pytest.raises(Exception, match=r"(?i)closed|not connected|released"):
            await transfer(kit, tally, connection)


async def test_a_cancelled_wait_for_sqlites_lock_does_not_end_with_the_lock(bank: Bank) -> None:
    path: Path = bank("lilei")
    waiting = asyncio.Event()
    loop = asyncio.get_running_loop()

    async with (
        AsyncTally("memory://", group="bank-a", checker=f"sqlite:///{path}") as tally,
        aiosqlite.connect(path, timeout=60) as connection,
    ):
        with closing(sqlite3.connect(path, isolation_level=None, timeout=60)) as other:
            other.execute("BEGIN IMMEDIATE")
            await connection.set_trace_callback(lambda _sql: loop.call_soon_threadsafe(waiting.set))
            opening = asyncio.create_task(open_for_ever(tally, connection))
            async with asyncio.timeout(60):
                await waiting.wait()
            opening.cancel()
            await asyncio.sleep(0)
            other.execute("COMMIT")
            await asyncio.wait([opening])
            assert opening.cancelled()
            other.execute("UPDATE account SET balance = 900")
        async with tally.transaction(connection):
            await connection.execute("UPDATE account SET balance = balance - 100")
    assert balance(path) == 800


async def test_cancellation_at_any_point_from_commit_on_leaves_no_transaction_open(bank: Bank) -> None:
    """Web frameworks cancel abandoned requests this way, through anyio. No check would decide an open transaction."""
    path = bank("lilei")
    committing, cancelled = asyncio.Event(), threading.Event()
    loop = asyncio.get_running_loop()

    def hold_commit(sql: str) -> None:
        if sql == "COMMIT":
            loop.call_soon_threadsafe(committing.set)
            cancelled.wait(60)

    async def send() -> None:
        async with tally.transaction(connection) as tx:
            await connection.execute("UPDATE account SET balance = balance - 100")
            tx.publish("transfers", 100)

    async with (
        AsyncTally("memory://", group="bank-a", checker=f"sqlite:///{path}") as tally,
        aiosqlite.connect(path, timeout=60) as connection,
    ):
        await connection.set_trace_callback(hold_commit)
        sending = asyncio.create_task(send())
        async with asyncio.timeout(60):
            await committing.wait()
        while not sending.done():
            sending.cancel()
            await asyncio.sleep(0)
            cancelled.set()
        assert sending.cancelled()
        assert tally._runtime is not None
        assert not tally._runtime.engine.ownerships.has_brief
    assert balance(path) == 900
