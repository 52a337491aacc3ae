"""In a handler, the application's scoped session is the inbox's transaction, whatever its scope function."""

import asyncio
import threading
from contextvars import ContextVar

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import AsyncTally, Retry, Tally
from tests.sdk.conftest import balance
from tests.support.waiting import DEADLINE_S, until, wait_for

pytestmark = pytest.mark.usefixtures("unlogged_call_sites")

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
def test_a_failed_attempt_leaves_nothing(place, path, engine, scope):
    scoped = scoped_session(sessionmaker(engine), scope)
    place.create_topic("receipts")
    with Tally(place.url, service="bank", database=scoped) as tally:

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
        wait_for("the receipts", lambda: len(place.messages("receipts")) == 6)
    assert balance(path) == 1_006


@pytest.mark.parametrize("scope", [asyncio.current_task, *BY_REQUEST])
async def test_a_failed_async_attempt_leaves_nothing(place, path, scope):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}", connect_args={"timeout": DEADLINE_S})
    scoped = async_scoped_session(async_sessionmaker(engine), scope)
    place.create_topic("receipts")
    async with AsyncTally(place.url, service="bank", database=scoped) as tally:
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
        await until(lambda: len(place.messages("receipts")) == 6)
    await engine.dispose()
    assert balance(path) == 1_006


@pytest.mark.parametrize("is_database", [False, True], ids=["only bound", "another scope"])
def test_a_commit_outside_the_handlers_transaction_is_reported(place, engine, caplog, is_database):
    scoped = scoped_session(sessionmaker(engine), lambda: REQUEST.get(None))
    with Tally(place.url, service="bank", database=scoped if is_database else engine) as tally:
        tally.bind(scoped)

        @tally.consumer("transfers")
        def credit(_message, _db):
            REQUEST.set("other")
            scoped.commit()

        tally.start()
        tally.publish("transfers", 1)
        place.wait_until_idle(DEADLINE_S)
    assert sum("commits outside the handler's" in each and __file__ in each for each in caplog.messages) == 1


def test_a_block_takes_a_scoped_session(place, path, engine):
    scoped = scoped_session(sessionmaker(engine))
    with Tally(place.url, service="bank", database=scoped) as tally, tally.transaction(scoped):
        scoped.execute(CREDIT)
        tally.publish(scoped, "receipts", 1)
    assert balance(path) == 1_001
    assert len(place.messages("receipts")) == 1
