"""Checks by pg_xact_status instead of markers: the answers, and the cases that must stay unanswered."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import psycopg
import pytest

from tallymq import AsyncTally, ConfigurationError, Message, Tally
from tallymq._base.threads import DaemonThreads
from tallymq._db import status
from tallymq._db.adapter import drive
from tallymq._db.drivers.psycopg import PsycopgAdapter
from tallymq._db.sources import source_of
from tallymq._db.status import StatusSql
from tallymq.memory import Broker, SimulatedCrash
from tests.support.sdk import adapters
from tests.support.sdk.adapters import Bank, Kit
from tests.support.servers import Postgres

pytestmark = pytest.mark.needs_postgres
WAIT_S = 60.0
ID = "0123456789abcdef" * 2


@pytest.fixture
def bank(postgres: Postgres) -> Bank:
    made = adapters.postgres_bank(postgres)
    made.prepare()
    with postgres.connect() as connection:
        connection.execute("DROP TABLE tallymq_txn")
    return made


@pytest.fixture(params=["psycopg", "psycopg-async", "asyncpg", "sqlalchemy-session-psycopg"])
async def kit(request: pytest.FixtureRequest, bank: Bank) -> AsyncIterator[Kit]:
    made = await adapters.make(request.param, bank)
    yield made
    await made.close()


@pytest.fixture
def background_sql(bank: Bank) -> StatusSql:
    return StatusSql(source_of(bank.url()), DaemonThreads(1, "test"))


def carried(connection: psycopg.Connection[tuple[object, ...]]) -> str:
    """Return the data that a half of the open transaction carries for checks."""
    return drive(PsycopgAdapter(), connection, status.current())


async def test_checks_are_answered_without_a_table(kit: Kit, memory_broker: Broker) -> None:
    tally = kit.client(memory_broker.url, group="bank-a", checker=kit.where, check_by="pg_xact_status")
    if kit.sessions is not None:
        tally.bind(kit.sessions)
    await start(tally)
    for step in ("prepared", "database_commit"):
        memory_broker.crash_after(step)
        with pytest.raises(SimulatedCrash):
            await kit.transfer(tally)
    await kit.transfer(tally)
    memory_broker.advance(6.1)
    await memory_broker.until_idle(WAIT_S)
    found = sorted((each.state, each.decided_by) for each in memory_broker.transactions())
    assert found == [("committed", "call"), ("committed", "check"), ("rolled back", "check")]
    assert kit.bank.balance() == 800
    # Consumers do not see the headers that only checks need.
    assert [set(message.headers) for message in memory_broker.messages("transfers")] == [{"content-type"}] * 2
    await close(tally)


async def start(tally: Tally | AsyncTally) -> None:
    if isinstance(tally, AsyncTally):
        await tally.start()
    else:
        await asyncio.to_thread(tally.start)


async def close(tally: Tally | AsyncTally) -> None:
    if isinstance(tally, AsyncTally):
        await tally.close()
    else:
        await asyncio.to_thread(tally.close)


async def test_while_it_runs_the_answer_is_not_known(bank: Bank, background_sql: StatusSql) -> None:
    with psycopg.connect(bank.url()) as connection:
        connection.execute(adapters.SUBTRACT)
        told = {ID: carried(connection)}
        assert await background_sql.outcomes_of(told) == {}
        connection.commit()
        assert await background_sql.outcomes_of(told) == {ID: True}
        connection.execute(adapters.SUBTRACT)
        told = {ID: carried(connection)}
        connection.rollback()
        assert await background_sql.outcomes_of(told) == {ID: False}


async def test_a_transaction_id_reused_after_a_crash_is_not_trusted(
    postgres: Postgres, bank: Bank, background_sql: StatusSql
) -> None:
    with postgres.connect() as connection:
        connection.execute("CHECKPOINT")
    lost = psycopg.connect(bank.url())
    lost.execute(adapters.SUBTRACT)
    told = {ID: carried(lost)}
    kill_all(postgres)
    postgres.start()
    postgres.wait_ready()
    # It never committed, but that cannot be proved yet: after the crash, its ID is in the future again.
    assert await background_sql.outcomes_of(told) == {}
    with psycopg.connect(bank.url()) as another:
        another.execute(adapters.SUBTRACT)
        assert carried(another).split("/")[3] == told[ID].split("/")[3], "the number was not given again"
    assert bank.balance() == 900
    assert await background_sql.outcomes_of(told) == {}
    lost.close()


def kill_all(server: Postgres) -> None:
    """SIGKILL the server and its children, which hold its unsynced data."""
    pid = server._process.pid
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii").split()
    for each in (pid, *map(int, children)):
        try:
            os.kill(each, 9)
        except ProcessLookupError:
            continue
    server.kill()
    server._process.wait()


async def test_another_system_another_timeline_and_nonsense_are_not_known(
    bank: Bank, background_sql: StatusSql
) -> None:
    with psycopg.connect(bank.url()) as connection:
        connection.execute(adapters.SUBTRACT)
        system, timeline, since, number = carried(connection).split("/")
    for told in (
        f"1/{timeline}/{since}/{number}",
        f"{system}/000000FF/{since}/{number}",
        f"{system}/{timeline}//x",
        "x",
    ):
        assert await background_sql.outcomes_of({ID: told}) == {}, told
    assert await background_sql.outcomes_of({ID: f"{system}/{timeline}/{since}/{number}"}) == {ID: True}


def test_clients_that_look_for_markers_are_of_another_group(memory_broker: Broker, bank: Bank) -> None:
    by_status = Tally(memory_broker.url, group="bank-a", checker=bank.url(), check_by="pg_xact_status")
    by_marker = Tally(memory_broker.url, group="bank-a", checker=bank.url())
    assert by_status.settings.group != by_marker.settings.group == "bank-a"


def test_it_is_for_postgresql_with_a_checker(memory_broker: Broker, tmp_path: Path) -> None:
    for options in ({"check_by": "xid"}, {"check_by": "pg_xact_status"}):
        with pytest.raises(ConfigurationError, match="check_by"):
            Tally(memory_broker.url, group="bank-a", **options)
    bank = adapters.sqlite_bank(tmp_path / "bank.db")
    bank.prepare()
    with (
        Tally(memory_broker.url, group="bank-a", checker=bank.url(), check_by="pg_xact_status") as tally,
        pytest.raises(ConfigurationError, match="PostgreSQL"),
    ):
        tally.start()


async def test_a_manual_half_message_is_still_decided_manually(bank: Bank, memory_broker: Broker) -> None:
    with Tally(memory_broker.url, group="bank-a", checker=bank.url(), check_by="pg_xact_status") as tally:
        half = await asyncio.to_thread(tally.prepare, "transfers", "by hand")
        memory_broker.advance(6.1)
        await memory_broker.until_idle(WAIT_S)
        assert len(memory_broker.in_doubt()) == 1
        del half
        memory_broker.advance(60)
        await memory_broker.until_idle(WAIT_S)
        seen: list[Message] = memory_broker.messages("transfers")
        assert (seen, [each.state for each in memory_broker.transactions()]) == ([], ["rolled back"])
