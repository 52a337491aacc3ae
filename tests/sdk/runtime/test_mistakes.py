"""Common usage mistakes are rejected at the call, with an error that says what to write instead."""

import asyncio
import contextlib
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

import aiosqlite
import pytest
from sqlalchemy import StaticPool, create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, ConfigurationError, Message, Retry, Tally, Tls, Unavailable
from tallymq._db.sources import by_url
from tallymq.memory import Broker
from tallymq.memory.channel import MemoryStream
from tests.support.certificates import Authority
from tests.support.nodes import Cluster
from tests.support.ports import free_port


@pytest.fixture
def tally(memory_broker: Broker, path: Path) -> Iterator[Tally]:
    with Tally(memory_broker.url, group="bank-a", checker=f"sqlite:///{path}") as made:
        yield made


def test_a_transaction_is_for_one_block_and_sends_nothing_twice(
    memory_broker: Broker, tally: Tally, path: Path
) -> None:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        tx = tally.transaction(connection)
        with tx:
            tx.publish("transfers", 1)
        with pytest.raises(ConfigurationError, match="for each block"), tx:
            pass
        assert not connection.in_transaction
    assert len(memory_broker.messages("transfers")) == 1


def test_the_in_memory_broker_has_the_commit_when_the_block_ends(memory_broker, tally, path, monkeypatch):
    inspected, write = threading.Event(), MemoryStream.write

    async def write_on_a_starved_thread(stream, message):
        inspected.wait(0.05)
        await write(stream, message)

    monkeypatch.setattr(MemoryStream, "write", write_on_a_starved_thread)
    with contextlib.closing(sqlite3.connect(path)) as connection, tally.transaction(connection) as tx:
        tx.publish("transfers", 1)
    assert len(memory_broker.messages("transfers")) == 1
    inspected.set()


async def test_an_async_transaction_is_for_one_block_too(memory_broker: Broker, path: Path) -> None:
    async with (
        AsyncTally(memory_broker.url, group="bank-a", checker=f"sqlite:///{path}") as tally,
        aiosqlite.connect(path) as connection,
    ):
        tx = tally.transaction(connection)
        async with tx:
            tx.publish("transfers", 1)
        with pytest.raises(ConfigurationError, match="for each block"):
            async with tx:
                pass
    assert len(memory_broker.messages("transfers")) == 1


MISTAKEN: list[tuple[tuple[object, ...], dict[str, object]]] = [
    ((), {"topic": "orders", "body": "hello"}),
    (("orders",), {"body": {"a": 1}}),
    (("orders", "hello"), {"body": "hello"}),
    (("orders", "hello", "pen"), {}),
    ((None, "orders", "hello"), {}),
    ((object(), "orders"), {}),
    ((object(), "orders", "hello", "pen"), {}),
]


@pytest.mark.parametrize(("arguments", "options"), MISTAKEN)
async def test_invalid_publish_arguments_show_both_call_forms(
    memory_broker: Broker, arguments: tuple[object, ...], options: dict[str, object]
) -> None:
    for client in (Tally(memory_broker.url), AsyncTally(memory_broker.url)):
        with pytest.raises(TypeError, match=r"\(topic, body\) or \(db, topic, body\)"):
            client.publish(*arguments, **options)


def test_a_single_connection_is_rejected_as_a_connection_source(path: Path) -> None:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        for options in ({"group": "bank-a", "checker": connection}, {"inbox": connection}):
            with pytest.raises(ConfigurationError, match=r"lambda: sqlite3\.connect"):
                Tally("memory://", **options)


@pytest.mark.parametrize("pool", [None, StaticPool])
async def test_an_engine_of_a_database_in_memory_cannot_be_checked(pool: type[StaticPool] | None) -> None:
    with pytest.raises(ConfigurationError, match="in memory cannot be checked"):
        Tally("memory://", group="bank-a", checker=create_engine("sqlite://", poolclass=pool)).start()
    engine = create_async_engine("sqlite+aiosqlite://", poolclass=pool)
    with pytest.raises(ConfigurationError, match="in memory cannot be checked"):
        await AsyncTally("memory://", group="bank-a", checker=engine).start()


def test_an_engine_with_a_creator_is_taken_for_what_it_opens(path: Path) -> None:
    engine = create_engine("sqlite://", creator=lambda: sqlite3.connect(path))
    with Tally("memory://", group="bank-a", checker=engine) as tally:
        tally.start()
        assert tally.publish("transfers", 1).topic == "transfers"


def test_a_transaction_requires_a_connection_or_session(tally: Tally, path: Path) -> None:
    engine = create_engine(f"sqlite:///{path}")
    with contextlib.closing(sqlite3.connect(path)) as connection:
        for wrong in (engine, sessionmaker(engine), connection.cursor()):
            with pytest.raises(ConfigurationError, match="Give a connection or a session"):
                tally.transaction(wrong)


def test_a_missing_package_is_named_in_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(by_url, "_installed", lambda _module: False)
    with pytest.raises(ConfigurationError, match=r"^None of psycopg, psycopg2 and asyncpg is installed\."):
        Tally(group="bank-a", checker="postgresql://localhost/bank")
    with pytest.raises(ConfigurationError, match=r"^Neither PyMySQL nor mysqlclient is installed\."):
        Tally(group="bank-a", checker="mysql://localhost/bank")


async def test_a_missing_inbox_is_reported_at_start_where_sessions_are_given_too(
    memory_broker: Broker, tmp_path: Path
) -> None:
    """Otherwise the error would show only as each message is dead-lettered."""

    def handle(_message: Message, _db: object) -> None:
        raise AssertionError("never delivered")

    async def handle_async(_message: Message, _db: object) -> None:
        raise AssertionError("never delivered")

    file = tmp_path / "empty.db"
    with Tally(memory_broker.url, inbox=sessionmaker(create_engine(f"sqlite:///{file}"))) as tally:
        tally.consumer("transfers", group="bank-b")(handle)
        with pytest.raises(ConfigurationError, match="no table tallymq_inbox"):
            await asyncio.to_thread(tally.start)
    engine = create_async_engine(f"sqlite+aiosqlite:///{file}")
    async with AsyncTally(memory_broker.url, inbox=async_sessionmaker(engine)) as other:
        other.consumer("transfers", group="bank-b")(handle_async)
        with pytest.raises(ConfigurationError, match="no table tallymq_inbox"):
            await other.start()
    await engine.dispose()


@pytest.mark.long
def test_a_connection_failure_names_the_addresses_and_causes(path: Path) -> None:
    address = f"localhost:{free_port()}"
    says = rf"of {address}\. Last: {address} cannot be reached: .+"
    with Tally(f"tally://{address}", group="bank-a", checker=f"sqlite:///{path}", timeout_s=2) as tally:
        with pytest.raises(Unavailable, match=says):
            tally.publish("transfers", 1)
        with pytest.raises(Unavailable, match=says):
            tally.start()


@pytest.mark.long
def test_tls_to_a_plaintext_port_is_reported(cluster: Cluster, tmp_path: Path) -> None:
    tls = Tls(Authority(tmp_path).path)
    with Tally(cluster.url, tls=tls, timeout_s=2) as tally, pytest.raises(Unavailable, match=r"SSL|reset"):
        tally.publish("transfers", 1)


async def test_consumers_that_were_never_started_are_named_once_at_the_end(
    memory_broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    def named() -> int:
        return sum("of late, later were registered and never started" in record.message for record in caplog.records)

    tally = Tally(memory_broker.url)
    other = AsyncTally(memory_broker.url)
    for client in (tally, other):
        client.consumer("early", group="bank-b")(_nothing)
    await asyncio.to_thread(tally.start)
    await other.start()
    for client in (tally, other):
        for topic in ("late", "later"):
            client.consumer(topic, group="bank-b")(_nothing)
    for _ in range(2):
        await asyncio.to_thread(tally.close)
        assert named() == 1
    for _ in range(2):
        await other.close()
        assert named() == 2


def _nothing(_message: Message) -> None:
    pass


async def test_a_value_of_another_type_is_refused_where_it_is_given(memory_broker: Broker) -> None:
    for kind in (Tally, AsyncTally):
        with pytest.raises(ConfigurationError, match=r"Write tally://"):
            kind(None)
        for name in ("timeout_s", "shutdown_timeout_s", "check_after_s", "fallback_after_s"):
            with pytest.raises(ConfigurationError, match=f"{name} is a number of seconds, not '5'"):
                kind(memory_broker.url, **{name: "5"})
        for wrong in (None, "the bank"):
            with pytest.raises(ConfigurationError, match="cluster is the name"):
                kind(memory_broker.url, cluster=wrong)
        client = kind(memory_broker.url)
        with pytest.raises(ConfigurationError, match="timeout_s is a number of seconds"):
            client.publish("transfers", 1, timeout_s="5")
        with pytest.raises(ConfigurationError, match=r"Write retry=Retry\("):
            client.consumer("transfers", group="bank-b", retry=3)
    for wrong in ((3, 5), ("3", "1s"), (None, "1s")):
        with pytest.raises(ConfigurationError, match=r"Write for example Retry\("):
            Retry(*wrong)
