"""In a handler, the application's scoped session is the inbox's transaction, whatever its scope function."""

import asyncio
import threading
from contextvars import ContextVar

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import AsyncTally, Retry, Tally
from tests.support.sdk.banks import balance
from tests.support.waiting import DEADLINE_S, until, wait_for

pytestmark = [pytest.mark.usefixtures("unlogged_call_sites"), pytest.mark.sample(1, rest="long")]

CREDIT = text("UPDATE account SET balance = balance + 1")
REQUEST = ContextVar("request")
BY_REQUEST = [pytest.param(REQUEST.get, id="raises"), pytest.param(lambda: REQUEST.get(None), id="none")]
RETRY = Retry(3, "1ms")


@pytest.fixture
def engine(path):
    made = create_engine(f"sqlite:///{path}", connect_args={"timeout": DEADLINE_S})
    yield made
    made.dispose()


@pytest.mark.parametrize("scope", [None, threading.get_ident, *BY_REQUEST])
def test_a_failed_attempt_leaves_nothing(memory_broker, path, engine, scope):
    scoped = scoped_session(sessionmaker(engine), scope)
    memory_broker.create_topic("receipts")
    with Tally(memory_broker.url, service="bank", database=scoped) as tally:

        @tally.consumer("transfers", retry=RETRY, start_at="earliest")
        def credit(message, db):
            assert scoped() is db
            for _ in range(2):
                scoped.execute(CREDIT)
                tally.publish(scoped, "receipts", 1)
                scoped.commit()
                scoped.remove()
            assert message.attempt > 1

        for number in range(3):
            tally.publish("transfers", number)
        tally.start()
        wait_for("the receipts", lambda: len(memory_broker.messages("receipts")) == 6)
    assert balance(path) == 1_006


@pytest.mark.long
@pytest.mark.parametrize("scope", [asyncio.current_task, *BY_REQUEST])
async def test_a_failed_async_attempt_leaves_nothing(memory_broker, path, scope):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}", connect_args={"timeout": DEADLINE_S})
    scoped = async_scoped_session(async_sessionmaker(engine), scope)
    memory_broker.create_topic("receipts")
    async with AsyncTally(memory_broker.url, service="bank", database=scoped) as tally:
        tally.bind(scoped)

        @tally.consumer("transfers", retry=RETRY, start_at="earliest")
        async def credit(message, db):
            assert scoped() is db
            for _ in range(2):
                await scoped.execute(CREDIT)
                await tally.publish(scoped, "receipts", 1)
                await scoped.commit()
                await scoped.remove()
            assert message.attempt > 1

        for number in range(3):
            await tally.publish("transfers", number)
        await tally.start()
        await until(lambda: len(memory_broker.messages("receipts")) == 6)
    await engine.dispose()
    assert balance(path) == 1_006


def test_a_block_takes_a_scoped_session(memory_broker, path, engine):
    scoped = scoped_session(sessionmaker(engine))
    with Tally(memory_broker.url, service="bank", database=scoped) as tally, tally.transaction(scoped):
        scoped.execute(CREDIT)
        tally.publish(scoped, "receipts", 1)
    assert balance(path) == 1_001
    assert len(memory_broker.messages("receipts")) == 1


@pytest.mark.parametrize("options", [{}, {"group_commit": 10}], ids=["single", "group"])
def test_a_listener_that_a_handler_adds_ends_with_its_attempt(memory_broker, path, engine, options):
    with Tally(memory_broker.url, service="bank", database=scoped_session(sessionmaker(engine))) as tally:

        @tally.consumer("transfers", retry=RETRY, concurrency=1, start_at="earliest", **options)
        def credit(message, db):
            event.listen(db, "before_commit", lambda session: session.execute(CREDIT))
            assert message.attempt > 1

        for number in range(3):
            tally.publish("transfers", number)
        tally.start()
        memory_broker.wait_until_idle(DEADLINE_S)
        memory_broker.advance(1)
        memory_broker.wait_until_idle(DEADLINE_S)
    assert balance(path) == 1_003


@pytest.mark.parametrize(
    ("first", "is_set_by_hand", "expected"),
    [(text("SELECT 1"), False, 1_001), (CREDIT, False, 1_000), (text("SELECT 1"), True, 1_000)],
    ids=["read", "write", "set by hand"],
)
def test_remove_neither_drops_work_nor_replaces_the_session(
    memory_broker, path, engine, first, is_set_by_hand, expected
):
    scoped = scoped_session(sessionmaker(engine))
    with Tally(
        memory_broker.url, service="bank", database=scoped.session_factory if is_set_by_hand else scoped
    ) as tally:

        @tally.consumer("transfers", retry=Retry(1))
        def credit(_message, db):
            if is_set_by_hand:
                scoped.registry.set(db)
            scoped.execute(first)
            scoped.remove()
            scoped.execute(CREDIT)
            scoped.commit()

        tally.start()
        tally.publish("transfers", 1)
        memory_broker.wait_until_idle(DEADLINE_S)
    assert balance(path) == expected


def credit_at_commit(session):
    session.execute(CREDIT)


def test_a_function_that_is_added_once_keeps_listening(memory_broker, path, engine):
    with Tally(memory_broker.url, service="bank", database=scoped_session(sessionmaker(engine))) as tally:

        @tally.consumer("transfers", concurrency=1)
        def credit(message, db):
            if message.json() == 0:
                event.listen(db, "before_commit", credit_at_commit)

        tally.start()
        for number in range(3):
            tally.publish("transfers", number)
            memory_broker.wait_until_idle(DEADLINE_S)
    assert balance(path) == 1_003


def add_listener(db):
    event.listen(db, "before_commit", lambda session: session.execute(CREDIT))


def add_info(db):
    db.info["cache"] = {}


@pytest.mark.parametrize(
    ("scope", "at_start", "in_handler", "warnings"),
    [
        (None, None, add_listener, 1),
        (None, None, add_info, 0),
        (lambda: None, add_listener, None, 1),
        (lambda: None, None, add_info, 1),
        (lambda: None, None, None, 0),
        (REQUEST.get, None, add_info, 0),
    ],
)
def test_the_loss_of_a_listener_or_of_info_is_reported(
    memory_broker, engine, caplog, scope, at_start, in_handler, warnings
):
    scoped = scoped_session(sessionmaker(engine), scope)
    if at_start:
        at_start(scoped())
    with Tally(memory_broker.url, service="bank", database=scoped) as tally:
        tally.bind(scoped)
        tally.consumer("transfers")(lambda message, db: in_handler and in_handler(db))
        tally.start()
        for number in range(2):
            tally.publish("transfers", number)
            memory_broker.wait_until_idle(DEADLINE_S)
    assert sum("gets a new session" in each for each in caplog.messages) == warnings
