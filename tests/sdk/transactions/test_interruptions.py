"""Wherever Ctrl-C, a timeout or a cancellation interrupts a commit, its half messages are decided as the rows are."""

import asyncio
import itertools
import sqlite3
import traceback
from contextlib import closing

import aiosqlite
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Tally
from tests.support.interruptions import UNAWAITED, interruptions
from tests.support.sdk.banks import balance
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.long, UNAWAITED]

DEBIT = "UPDATE account SET balance = balance - 1"


def assert_decided(place, path, messages_per_debit=1):
    place.wait_until_idle(DEADLINE_S)
    place.advance(60)
    place.wait_until_idle(DEADLINE_S)
    assert place.in_doubt() == []
    assert len(place.messages("transfers")) == (1_000 - balance(path)) * messages_per_debit


@pytest.fixture
def tally(memory_broker, path):
    with Tally(memory_broker.url, service="bank", database=f"sqlite:///{path}") as made:
        made.declare_topic("transfers")
        made.start()
        yield made


@pytest.mark.parametrize("count", [1, 2])
def test_an_interrupted_block_leaves_nothing_open(tally, memory_broker, path, count):
    for interruption in interruptions("finish"):
        with closing(sqlite3.connect(path, timeout=DEADLINE_S)) as db:
            with interruption, tally.transaction(db) as tx:
                db.execute(DEBIT)
                for _ in range(count):
                    tx.publish("transfers", 1)
            assert not db.in_transaction
        assert_decided(memory_broker, path, count)


@pytest.mark.parametrize("is_session", [False, True], ids=["connection", "session"])
def test_an_interrupted_guard_leaves_no_hook_and_no_debit(tally, memory_broker, path, is_session):
    engine = create_engine(f"sqlite:///{path}")
    debit = text(DEBIT) if is_session else DEBIT
    with closing(sessionmaker(engine)() if is_session else sqlite3.connect(path, timeout=DEADLINE_S)) as db:
        for earlier_debits, interruption in enumerate(interruptions("stop")):
            with interruption, tally.transaction(db) as tx:
                db.execute(debit)
                tx.publish("transfers", 1)
            if all(each.name != "stop" for each in traceback.extract_tb(interruption.error.__traceback__)):
                break
            # A hook that stayed would swallow this commit, and an open transaction would add the block's debit.
            db.execute(debit)
            db.commit()
            assert balance(path) == 999 - earlier_debits
    engine.dispose()
    assert earlier_debits > 0
    assert memory_broker.messages("transfers") == []


def test_an_interrupted_session_leaves_nothing_open(tally, memory_broker, path):
    engine = create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    tally.bind(sessions)
    for interruption in interruptions("store"):
        with sessions() as session, interruption:
            session.execute(text(DEBIT))
            tally.publish(session, "transfers", 1)
            session.commit()
        assert_decided(memory_broker, path)
    engine.dispose()


@pytest.mark.parametrize("is_session", [False, True], ids=["block", "session"])
async def test_a_cancelled_commit_leaves_nothing_open(memory_broker, path, is_session):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    sessions = async_sessionmaker(engine)

    async def send(db):
        if is_session:
            await db.execute(text(DEBIT))
            await tally.publish(db, "transfers", 1)
            await db.commit()
        else:
            async with tally.transaction(db) as tx:
                await db.execute(DEBIT)
                tx.publish("transfers", 1)

    async with AsyncTally(memory_broker.url, service="bank", database=f"sqlite:///{path}") as tally:
        tally.bind(sessions)
        await tally.start()
        for turns in itertools.count():
            async with sessions() if is_session else aiosqlite.connect(path) as db:
                stored = len(memory_broker.transactions())
                sending = asyncio.create_task(send(db))
                while len(memory_broker.transactions()) == stored and not sending.done():  # noqa: ASYNC110 - counts turns
                    await asyncio.sleep(0)
                for _ in range(turns if turns < 20 else 2 ** (turns - 15)):
                    await asyncio.sleep(0)
                sending.cancel()
                await asyncio.wait([sending])
            await asyncio.to_thread(assert_decided, memory_broker, path)
            if not sending.cancelled():
                break
        await sending
        assert turns > 0
    await engine.dispose()
