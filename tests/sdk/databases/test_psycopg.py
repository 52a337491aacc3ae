"""The SDK's statements do not depend on how the application configures its psycopg connections."""

import contextlib
import re
from collections.abc import Iterator
from dataclasses import replace

import psycopg
import pytest

from tallymq import AsyncTally, Message, Tally
from tallymq._db import sources
from tallymq._db.sources import by_url
from tallymq.memory import Broker, SimulatedCrash
from tests.support.sdk import adapters
from tests.support.servers import Postgres
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.needs_postgres
RETURNING = " RETURNING balance"
PREPARED = "SELECT count(*) FROM pg_prepared_statements"


@pytest.fixture
def bank(postgres: Postgres) -> adapters.Bank:
    made = adapters.postgres_bank(postgres)
    made.prepare()
    return made


def test_a_raw_cursor_of_the_users_is_not_used_for_our_statements(bank: adapters.Bank, memory_broker: Broker) -> None:
    def connect() -> psycopg.Connection:
        return psycopg.connect(bank.url(), cursor_factory=psycopg.RawCursor)

    with Tally(memory_broker.url, group="bank-a", checker=connect, inbox=connect) as tally:

        @tally.consumer("transfers", group="bank-b")
        def credit(message: Message, db: psycopg.Connection) -> None:
            db.execute("UPDATE account SET balance = balance + $1", (message.json(),))

        tally.start()
        with contextlib.closing(connect()) as connection, tally.transaction(connection) as tx:
            connection.execute(adapters.SUBTRACT)
            tx.publish("transfers", 1)
        memory_broker.wait_until_idle(WAIT_S)
    assert bank.balance() == 901


async def test_an_async_raw_cursor_is_not_used_for_our_statements(bank: adapters.Bank, memory_broker: Broker) -> None:
    async def connect() -> psycopg.AsyncConnection:
        return await psycopg.AsyncConnection.connect(bank.url(), cursor_factory=psycopg.AsyncRawCursor)

    async with AsyncTally(memory_broker.url, group="bank-a", checker=connect, inbox=connect) as tally:

        @tally.consumer("transfers", group="bank-b")
        async def credit(message: Message, db: psycopg.AsyncConnection) -> None:
            await db.execute("UPDATE account SET balance = balance + $1", (message.json(),))

        await tally.start()
        async with await connect() as connection, tally.transaction(connection) as tx:
            await connection.execute(adapters.SUBTRACT)
            tx.publish("transfers", 1)
        await memory_broker.until_idle(WAIT_S)
    assert bank.balance() == 901


@pytest.mark.parametrize("autocommit", [True, False])
def test_a_pipeline_commits_with_and_without_messages(
    bank: adapters.Bank, memory_broker: Broker, autocommit: bool
) -> None:
    with (
        Tally(memory_broker.url, group="bank-a", checker=bank.url()) as tally,
        psycopg.connect(bank.url(), autocommit=autocommit) as connection,
        connection.pipeline(),
    ):
        with tally.transaction(connection) as tx:
            assert connection.execute(adapters.SUBTRACT + RETURNING).fetchone() == (900,)
            tx.publish("transfers", 100)
        assert bank.balance() == 900
        with tally.transaction(connection):
            assert connection.execute(adapters.SUBTRACT + RETURNING).fetchone() == (800,)
        assert bank.balance() == 800
    assert len(memory_broker.messages("transfers")) == 1


@pytest.mark.parametrize("autocommit", [True, False])
async def test_an_async_pipeline_commits_with_and_without_messages(
    bank: adapters.Bank, memory_broker: Broker, autocommit: bool
) -> None:
    async def connect() -> psycopg.AsyncConnection:
        return await psycopg.AsyncConnection.connect(bank.url(), autocommit=autocommit)

    async with (
        AsyncTally(memory_broker.url, group="bank-a", checker=connect) as tally,
        await connect() as connection,
        connection.pipeline(),
    ):
        async with tally.transaction(connection) as tx:
            assert await (await connection.execute(adapters.SUBTRACT + RETURNING)).fetchone() == (900,)
            tx.publish("transfers", 100)
        assert bank.balance() == 900
        async with tally.transaction(connection):
            assert await (await connection.execute(adapters.SUBTRACT + RETURNING)).fetchone() == (800,)
        assert bank.balance() == 800
    assert len(memory_broker.messages("transfers")) == 1


@pytest.fixture
def behind_pgbouncer(bank: adapters.Bank) -> Iterator[adapters.Bank]:
    """The bank behind a proxy that reports a made-up backend process ID, which is how the client detects PgBouncer."""

    def change_process_id(reply: bytes) -> bytes:
        # BackendKeyData is 12 bytes long and starts with the process ID.
        return re.sub(rb"K\0\0\0\x0c.{4}", b"K\0\0\0\x0c\x7f\xff\xff\xff", reply, flags=re.DOTALL)

    with TcpProxy(f"127.0.0.1:{bank.port}", rewrite_reply=change_process_id) as proxy:
        yield replace(bank, port=proxy.port)


@pytest.mark.parametrize("place_of_bank", ["bank", "behind_pgbouncer"])
async def test_handler_connections_use_named_statements_except_behind_pgbouncer(
    request: pytest.FixtureRequest, place_of_bank: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Behind an older PgBouncer, a statement name may refer to another program's statement."""
    url = request.getfixturevalue(place_of_bank).url()
    prepares = place_of_bank == "bank"
    source = sources.source_of(url)
    for connect, expected in ((source.open, prepares), (source.open_own, False)):
        with contextlib.closing(connect()) as connection:
            # psycopg prepares a statement automatically from its sixth execution on.
            assert [connection.execute(PREPARED).fetchone() for _again in range(8)][-1] == (expected,)
    assert source.open_for_async is not None
    async with await source.open_for_async() as connection:
        assert [await (await connection.execute(PREPARED)).fetchone() for _again in range(8)][-1] == (prepares,)
    monkeypatch.setattr(by_url, "_installed", lambda module: module == "asyncpg")
    source = sources.source_of(url)
    for connect, expected in ((source.open, prepares), (source.open_own, False)):
        connection = await connect()
        assert await connection.fetchval(PREPARED) == expected
        await connection.close()


@pytest.mark.parametrize("by_url", [True, False])
def test_a_database_without_an_encoding_is_read_like_any_other(
    postgres: Postgres, memory_broker: Broker, by_url: bool
) -> None:
    """SQL_ASCII is the default of a server initialized under LANG=C. psycopg returns its text as bytes."""
    name = f"plain_{by_url}".lower()
    with contextlib.closing(postgres.connect()) as server:
        server.execute(f"CREATE DATABASE {name} ENCODING 'SQL_ASCII' TEMPLATE template0")
    url = f"postgresql://bank@127.0.0.1:{postgres.port}/{name}"
    bank = adapters.Bank("postgresql", lambda: psycopg.connect(url), port=postgres.port)
    bank.prepare()
    with Tally(memory_broker.url, group="bank-a", checker=url if by_url else bank.connect) as tally:
        memory_broker.crash_after("database_commit")
        with contextlib.closing(bank.connect()) as connection:
            assert connection.execute("SELECT 'text'").fetchone() == (b"text",)
            connection.rollback()
            with pytest.raises(SimulatedCrash), tally.transaction(connection) as tx:  # noqa: PT012
                connection.execute(adapters.SUBTRACT)
                tx.publish("transfers", 1)
        # Only the marker records the commit.
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle(WAIT_S)
        assert (bank.balance(), [message.json() for message in memory_broker.messages("transfers")]) == (900, [1])
