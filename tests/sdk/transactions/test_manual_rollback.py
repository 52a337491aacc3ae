"""With every adapter, no message is sent for work that the application rolled back inside the block."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partialmethod
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tallymq import ConfigurationError, Tally
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import Kit, bank_of
from tests.support.sdk.driver_params import POSTGRESQL_ADAPTERS, SQLITE_ADAPTERS
from tests.support.sdk.statements import AFTER, TAKE
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.sample(1, rest="long")

CONNECTION = "sqlalchemy-connection-"
AUTOCOMMIT = "psycopg-autocommit"
NAMES = [
    *SQLITE_ADAPTERS,
    CONNECTION + "pysqlite",
    *(pytest.param(name, marks=pytest.mark.needs_postgres) for name in (*POSTGRESQL_ADAPTERS, AUTOCOMMIT)),
    *(pytest.param(name, marks=pytest.mark.needs_mariadb) for name in ("pymysql", "aiomysql")),
]


@pytest.fixture(params=NAMES)
async def kit(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Kit]:
    """A kit whose sessions are passed to transaction() like connections."""
    if request.param == AUTOCOMMIT:
        bank = bank_of(request, tmp_path, "psycopg")
        yield Kit(bank, bank.url(), lambda: psycopg.connect(bank.url(), autocommit=True), adapters.on_cursor)
        return
    name = "sqlalchemy-session-pysqlite" if request.param.startswith(CONNECTION) else request.param
    made = await adapters.make(name, bank_of(request, tmp_path, name))
    is_session = made.sessions is not None and name == request.param
    yield replace(made, connect=made.sessions if is_session else made.connect, sessions=None)
    await made.close()


def blocking(kit: Kit, tally: Any, goes_on: bool) -> None:
    with contextlib.closing(kit.connect()) as connection, tally.transaction(connection) as tx:
        kit.run(connection, TAKE)
        adapters.roll_back(connection)
        if goes_on:
            kit.run(connection, AFTER)
        tx.publish("transfers", 100)


async def awaiting(kit: Kit, tally: Any, goes_on: bool) -> None:
    async with kit.connect() as connection, tally.transaction(connection) as tx:
        await kit.run(connection, TAKE)
        await adapters.roll_back(connection)
        if goes_on:
            await kit.run(connection, AFTER)
        tx.publish("transfers", 100)


@pytest.mark.parametrize("goes_on", [True, False])
async def test_a_manual_rollback_sends_nothing(kit: Kit, memory_broker: Broker, goes_on: bool) -> None:
    async with Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where), kit) as tally:
        with pytest.raises(ConfigurationError, match=r"ended before its block|rollback\(\).* was not run"):
            await (awaiting(kit, tally, goes_on) if kit.is_async else asyncio.to_thread(blocking, kit, tally, goes_on))
        assert kit.bank.ask("SELECT balance FROM account WHERE id = 'it'") == [(1_000,)]
        assert kit.bank.ask("SELECT * FROM tallymq_txn") == []
        # With psycopg, the insert of the marker reveals the rollback, after the half message was stored.
        await asyncio.to_thread(memory_broker.wait_until_idle, WAIT_S)
        assert [each.state for each in memory_broker.transactions()] in ([], ["rolled back"])
        await kit.transfer(tally)
    assert len(memory_broker.messages("transfers")) == 1


@pytest.mark.parametrize("kit", ["sqlalchemy-session-pysqlite"], indirect=True)
@pytest.mark.parametrize("guard", [True, False])
async def test_an_invalidated_session_sends_nothing(kit, memory_broker, monkeypatch, guard):
    """It drops its connection without a rollback."""
    monkeypatch.setattr(Kit, "client", partialmethod(Kit.client, guard=guard))
    monkeypatch.setattr(adapters, "roll_back", lambda session: session.invalidate())
    await test_a_manual_rollback_sends_nothing(kit, memory_broker, goes_on=True)


@pytest.mark.needs_postgres
@pytest.mark.parametrize("autocommit", [True, False])
def test_the_isolation_can_still_be_chosen_in_the_block(
    request: pytest.FixtureRequest, tmp_path: Path, memory_broker: Broker, autocommit: bool
) -> None:
    bank = bank_of(request, tmp_path, "psycopg")
    with Tally(memory_broker.url, group="bank-a", checker=bank.url()) as tally:
        for is_pipelined in (False, True):
            with psycopg.connect(bank.url(), autocommit=autocommit) as connection:
                pipeline = connection.pipeline() if is_pipelined else contextlib.nullcontext()
                with pipeline, tally.transaction(connection) as tx:
                    connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
                    connection.execute(adapters.SUBTRACT)
                    tx.publish("transfers", 100)
    assert (bank.balance(), len(memory_broker.messages("transfers"))) == (800, 2)


@pytest.mark.needs_postgres
def test_a_manual_rollback_writes_nothing_to_the_outbox(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    bank = bank_of(request, tmp_path, "psycopg")
    kit = Kit(bank, bank.url(), lambda: psycopg.connect(bank.url()), adapters.on_cursor)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        url = f"tally://127.0.0.1:{silent.getsockname()[1]}"
        with Tally(url, group="bank-a", checker=bank.url(), fallback="outbox", fallback_after_s=0.1) as tally:
            with pytest.raises(ConfigurationError, match="ended before its block"):
                blocking(kit, tally, goes_on=True)
            assert bank.ask("SELECT * FROM tallymq_outbox") == []
