"""Fault injection in the in-memory broker, and how an application behaves under each fault."""

import gc
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import (
    AsyncTally,
    Decision,
    HalfMessage,
    Message,
    OutcomeUnknown,
    Tally,
)
from tallymq.memory import Broker, SimulatedCrash
from tallymq.memory.checks import BUDGET
from tests.support.sdk.banks import Bank, ask, balance

WAIT_S = 60.0


@pytest.fixture
def tally(memory_broker: Broker, lilei: Path) -> Iterator[Tally]:
    with Tally(memory_broker.url, group="bank-a", checker=f"sqlite:///{lilei}") as made:
        yield made


def transfer(tally: Tally, connection: sqlite3.Connection, body: str = "100") -> None:
    with tally.transaction(connection) as tx:
        connection.execute("UPDATE account SET balance = balance - 100")
        tx.publish("transfers", body, key="it")


def bodies(place: Broker, topic: str = "transfers") -> list[str]:
    return [message.text() for message in place.messages(topic)]


@pytest.mark.parametrize(
    ("step", "left", "state", "stored"),
    [("prepared", 1_000, "rolled back", []), ("database_commit", 900, "committed", ["100"])],
)
def test_a_crash_is_settled_by_the_check_and_by_nothing_else(
    memory_broker: Broker,
    tally: Tally,
    connection: sqlite3.Connection,
    lilei: Path,
    step: str,
    left: int,
    state: str,
    stored: list[str],
) -> None:
    memory_broker.stop_clock()
    memory_broker.crash_after(step)
    with pytest.raises(SimulatedCrash):
        transfer(tally, connection)
    memory_broker.wait_until_idle(WAIT_S)
    assert balance(lilei) == left
    assert [each.state for each in memory_broker.transactions()] == ["in doubt"]
    memory_broker.advance(5.0)
    memory_broker.wait_until_idle(WAIT_S)
    assert len(memory_broker.in_doubt()) == 1, "asked before check_after_s"
    memory_broker.advance(1.1)
    memory_broker.wait_until_idle(WAIT_S)
    assert [(each.state, each.decided_by, each.checks) for each in memory_broker.transactions()] == [
        (state, "check", 1)
    ]
    assert bodies(memory_broker) == stored


def test_an_injected_fault_fires_once(
    memory_broker: Broker, tally: Tally, connection: sqlite3.Connection, lilei: Path
) -> None:
    memory_broker.crash_after("prepared", times=2)
    for _ in range(2):
        with pytest.raises(SimulatedCrash):
            transfer(tally, connection)
    transfer(tally, connection)
    memory_broker.wait_until_idle(WAIT_S)
    assert (balance(lilei), bodies(memory_broker)) == (900, ["100"])


@pytest.mark.long
def test_one_advance_checks_more_transactions_than_a_session_takes_at_once(memory_broker, tally, connection):
    memory_broker.stop_clock()
    for _ in range(BUDGET + 2):
        memory_broker.crash_after("database_commit")
        with pytest.raises(SimulatedCrash):
            transfer(tally, connection)
    memory_broker.wait_until_idle(WAIT_S)
    memory_broker.advance(60)
    memory_broker.wait_until_idle(WAIT_S)
    assert (len(bodies(memory_broker)), memory_broker.in_doubt()) == (BUDGET + 2, [])


def test_exception_handlers_do_not_catch_an_injected_crash(
    memory_broker: Broker, tally: Tally, connection: sqlite3.Connection
) -> None:
    memory_broker.crash_after("database_commit")
    seen: list[Exception] = []

    def careful() -> None:
        try:
            transfer(tally, connection)
        except Exception as error:  # noqa: BLE001 - what a program would see
            seen.append(error)

    with pytest.raises(SimulatedCrash):
        careful()
    assert seen == []


@pytest.mark.parametrize(("step", "left", "stored"), [("prepared", 1_000, []), ("database_commit", 900, ["100"])])
def test_a_crash_within_a_sessions_commit(
    memory_broker: Broker, lilei: Path, step: str, left: int, stored: list[str]
) -> None:
    engine = create_engine(f"sqlite:///{lilei}")
    maker = sessionmaker(engine, class_=type("Bound", (Session,), {}))
    with Tally(memory_broker.url, group="bank-a", checker=engine) as tally:
        tally.bind(maker)
        memory_broker.crash_after(step)

        def transfer_in_session() -> None:
            with maker.begin() as session:
                session.execute(text("UPDATE account SET balance = balance - 100"))
                tally.publish(session, "transfers", "100")

        with pytest.raises(SimulatedCrash):
            transfer_in_session()
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle(WAIT_S)
    engine.dispose()
    assert (balance(lilei), bodies(memory_broker), memory_broker.in_doubt()) == (left, stored, [])


@pytest.mark.parametrize(("step", "left", "stored"), [("prepared", 1_000, []), ("database_commit", 900, ["100"])])
async def test_a_crash_within_an_async_sessions_commit(
    memory_broker: Broker, lilei: Path, step: str, left: int, stored: list[str]
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{lilei}")
    maker = async_sessionmaker(engine, class_=AsyncSession)
    async with AsyncTally(memory_broker.url, group="bank-a", checker=engine) as tally:
        tally.bind(maker)
        memory_broker.crash_after(step)

        async def transfer_in_session() -> None:
            async with maker.begin() as session:
                await session.execute(text("UPDATE account SET balance = balance - 100"))
                tally.publish(session, "transfers", "100")

        with pytest.raises(SimulatedCrash):
            await transfer_in_session()
        memory_broker.advance(6.1)
        await memory_broker.until_idle(WAIT_S)
    await engine.dispose()
    assert (balance(lilei), bodies(memory_broker), memory_broker.in_doubt()) == (left, stored, [])


def test_a_crash_after_a_manual_prepare_is_left_to_the_users_check(memory_broker: Broker) -> None:
    with Tally(memory_broker.url, group="shop") as tally:

        @tally.check("orders")
        def check(half: HalfMessage) -> Decision:
            return Decision.COMMIT

        tally.start()
        memory_broker.crash_after("prepared")
        # The exception and its references are kept on purpose: they must not keep the half open.
        with pytest.raises(SimulatedCrash) as crash:
            tally.prepare("orders", "one")
        gc.collect()
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle(WAIT_S)
        assert (bodies(memory_broker, "orders"), str(crash.value) != "") == (["one"], True)


@pytest.mark.parametrize("kind", ["prepare", "commit"])
def test_a_lost_reply_within_a_transaction_changes_nothing(
    memory_broker: Broker, tally: Tally, connection: sqlite3.Connection, lilei: Path, kind: str
) -> None:
    memory_broker.lose_reply(kind)
    transfer(tally, connection)
    memory_broker.wait_until_idle(WAIT_S)
    assert (balance(lilei), bodies(memory_broker)) == (900, ["100"])
    assert [(each.state, each.decided_by) for each in memory_broker.transactions()] == [("committed", "call")]


def test_a_lost_reply_to_a_publish_is_asked_for_again_and_stored_once(memory_broker: Broker, tally: Tally) -> None:
    memory_broker.lose_reply("publish")
    receipt = tally.publish("transfers", "100")
    assert [message.id for message in memory_broker.messages("transfers")] == [receipt.id]


def test_replies_lost_forever_leave_the_outcome_unknown(memory_broker: Broker, tally: Tally) -> None:
    memory_broker.lose_reply("publish", times=1_000)
    with pytest.raises(OutcomeUnknown):
        tally.publish("transfers", "100", timeout_s=0.5)
    assert bodies(memory_broker) == ["100"]


def test_a_lost_reply_to_a_rollback_manually(memory_broker: Broker) -> None:
    with Tally(memory_broker.url, group="shop") as tally:
        half = tally.prepare("orders", "one")
        memory_broker.lose_reply("rollback")
        half.rollback()
    assert [(each.state, each.decided_by) for each in memory_broker.transactions()] == [("rolled back", "call")]


def test_delivered_twice_and_done_once_with_an_inbox(memory_broker: Broker, bank: Bank) -> None:
    path = bank("hanmeimei")
    plain: list[int] = []
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("transfers", group="plain", inbox=False)
        def note(message: Message) -> None:
            plain.append(message.attempt)

        tally.start()
        memory_broker.deliver_twice()
        tally.publish("transfers", 100)
        memory_broker.wait_until_idle(WAIT_S)
        assert plain == [1, 2]

        @tally.consumer("transfers", group="bank-b")
        def credit(message: Message, db: sqlite3.Connection) -> None:
            db.execute("UPDATE account SET balance = balance + ?", [message.json()])

        memory_broker.deliver_twice()
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
    assert balance(path) == 1_100
    assert ask(path, "SELECT count(*) FROM tallymq_inbox") == [(1,)]
