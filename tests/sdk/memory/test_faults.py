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
def tally(place: Broker, lilei: Path) -> Iterator[Tally]:
    with Tally(place.url, group="bank-a", checker=f"sqlite:///{lilei}") as made:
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
    place: Broker,
    tally: Tally,
    connection: sqlite3.Connection,
    lilei: Path,
    step: str,
    left: int,
    state: str,
    stored: list[str],
) -> None:
    place.stop_clock()
    place.crash_after(step)
    with pytest.raises(SimulatedCrash):
        transfer(tally, connection)
    place.wait_until_idle(WAIT_S)
    assert balance(lilei) == left
    assert [each.state for each in place.transactions()] == ["in doubt"]
    place.advance(5.0)
    place.wait_until_idle(WAIT_S)
    assert len(place.in_doubt()) == 1, "asked before check_after_s"
    place.advance(1.1)
    place.wait_until_idle(WAIT_S)
    assert [(each.state, each.decided_by, each.checks) for each in place.transactions()] == [(state, "check", 1)]
    assert bodies(place) == stored


def test_an_injected_fault_fires_once(place: Broker, tally: Tally, connection: sqlite3.Connection, lilei: Path) -> None:
    place.crash_after("prepared", times=2)
    for _ in range(2):
        with pytest.raises(SimulatedCrash):
            transfer(tally, connection)
    transfer(tally, connection)
    place.wait_until_idle(WAIT_S)
    assert (balance(lilei), bodies(place)) == (900, ["100"])


@pytest.mark.long
def test_one_advance_checks_more_transactions_than_a_session_takes_at_once(place, tally, connection):
    place.stop_clock()
    for _ in range(BUDGET + 2):
        place.crash_after("database_commit")
        with pytest.raises(SimulatedCrash):
            transfer(tally, connection)
    place.wait_until_idle(WAIT_S)
    place.advance(60)
    place.wait_until_idle(WAIT_S)
    assert (len(bodies(place)), place.in_doubt()) == (BUDGET + 2, [])


def test_exception_handlers_do_not_catch_an_injected_crash(
    place: Broker, tally: Tally, connection: sqlite3.Connection
) -> None:
    place.crash_after("database_commit")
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
def test_a_crash_within_a_sessions_commit(place: Broker, lilei: Path, step: str, left: int, stored: list[str]) -> None:
    engine = create_engine(f"sqlite:///{lilei}")
    maker = sessionmaker(engine, class_=type("Bound", (Session,), {}))
    with Tally(place.url, group="bank-a", checker=engine) as tally:
        tally.bind(maker)
        place.crash_after(step)

        def transfer_in_session() -> None:
            with maker.begin() as session:
                session.execute(text("UPDATE account SET balance = balance - 100"))
                tally.publish(session, "transfers", "100")

        with pytest.raises(SimulatedCrash):
            transfer_in_session()
        place.advance(6.1)
        place.wait_until_idle(WAIT_S)
    engine.dispose()
    assert (balance(lilei), bodies(place), place.in_doubt()) == (left, stored, [])


@pytest.mark.parametrize(("step", "left", "stored"), [("prepared", 1_000, []), ("database_commit", 900, ["100"])])
async def test_a_crash_within_an_async_sessions_commit(
    place: Broker, lilei: Path, step: str, left: int, stored: list[str]
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{lilei}")
    maker = async_sessionmaker(engine, class_=AsyncSession)
    async with AsyncTally(place.url, group="bank-a", checker=engine) as tally:
        tally.bind(maker)
        place.crash_after(step)

        async def transfer_in_session() -> None:
            async with maker.begin() as session:
                await session.execute(text("UPDATE account SET balance = balance - 100"))
                tally.publish(session, "transfers", "100")

        with pytest.raises(SimulatedCrash):
            await transfer_in_session()
        place.advance(6.1)
        await place.until_idle(WAIT_S)
    await engine.dispose()
    assert (balance(lilei), bodies(place), place.in_doubt()) == (left, stored, [])


def test_a_crash_after_a_manual_prepare_is_left_to_the_users_check(place: Broker) -> None:
    with Tally(place.url, group="shop") as tally:

        @tally.check("orders")
        def check(half: HalfMessage) -> Decision:
            return Decision.COMMIT

        tally.start()
        place.crash_after("prepared")
        # The exception and its references are kept on purpose: they must not keep the half open.
        with pytest.raises(SimulatedCrash) as crash:
            tally.prepare("orders", "one")
        gc.collect()
        place.advance(6.1)
        place.wait_until_idle(WAIT_S)
        assert (bodies(place, "orders"), str(crash.value) != "") == (["one"], True)


@pytest.mark.parametrize("kind", ["prepare", "commit"])
def test_a_lost_reply_within_a_transaction_changes_nothing(
    place: Broker, tally: Tally, connection: sqlite3.Connection, lilei: Path, kind: str
) -> None:
    place.lose_reply(kind)
    transfer(tally, connection)
    place.wait_until_idle(WAIT_S)
    assert (balance(lilei), bodies(place)) == (900, ["100"])
    assert [(each.state, each.decided_by) for each in place.transactions()] == [("committed", "call")]


def test_a_lost_reply_to_a_publish_is_asked_for_again_and_stored_once(place: Broker, tally: Tally) -> None:
    place.lose_reply("publish")
    receipt = tally.publish("transfers", "100")
    assert [message.id for message in place.messages("transfers")] == [receipt.id]


def test_replies_lost_forever_leave_the_outcome_unknown(place: Broker, tally: Tally) -> None:
    place.lose_reply("publish", times=1_000)
    with pytest.raises(OutcomeUnknown):
        tally.publish("transfers", "100", timeout_s=0.5)
    assert bodies(place) == ["100"]


def test_a_lost_reply_to_a_rollback_manually(place: Broker) -> None:
    with Tally(place.url, group="shop") as tally:
        half = tally.prepare("orders", "one")
        place.lose_reply("rollback")
        half.rollback()
    assert [(each.state, each.decided_by) for each in place.transactions()] == [("rolled back", "call")]


def test_delivered_twice_and_done_once_with_an_inbox(place: Broker, bank: Bank) -> None:
    path = bank("hanmeimei")
    plain: list[int] = []
    with Tally(place.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("transfers", group="plain")
        def note(message: Message) -> None:
            plain.append(message.attempt)

        tally.start()
        place.deliver_twice()
        tally.publish("transfers", 100)
        place.wait_until_idle(WAIT_S)
        assert plain == [1, 2]

        @tally.consumer("transfers", group="bank-b")
        def credit(message: Message, db: sqlite3.Connection) -> None:
            db.execute("UPDATE account SET balance = balance + ?", [message.json()])

        place.deliver_twice()
        tally.start()
        place.wait_until_idle(WAIT_S)
    assert balance(path) == 1_100
    assert ask(path, "SELECT count(*) FROM tallymq_inbox") == [(1,)]
