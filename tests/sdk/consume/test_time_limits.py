"""A call that outlasts `handler_timeout_s` loses its transaction once the worker abandons it."""

import asyncio
import contextlib
import contextvars
import threading

import psycopg
import pytest

from tallymq import AsyncTally, Retry, Tally
from tallymq._consume import time_limit
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.sources import source_of
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.session import Session
from tallymq._inbox.termination import termination_of
from tests.support.sdk.adapter_clients import Running, client, end, only
from tests.support.sdk.adapters import ADD, delivered, done
from tests.support.sdk.driver_params import MYSQL_ADAPTERS, POSTGRESQL_ADAPTERS
from tests.support.waiting import DEADLINE_S, until, wait_for

OPTIONS = {"group": "bank", "concurrency": 1, "handler_timeout_s": 0.2, "retry": Retry(100, "1ms")}


@pytest.mark.sample(4)
@only(*POSTGRESQL_ADAPTERS, *MYSQL_ADAPTERS, "mysqlclient")
async def test_a_hung_call_loses_its_locks_and_its_late_writes(kit, memory_broker):
    freed = threading.Event()
    hung = []

    async def handle(_message, db):
        await done(kit.run(db, ADD + "1"))
        if hung:
            return
        hung.append(asyncio.current_task() if kit.is_async else threading.current_thread())
        while kit.is_async and not freed.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await until(freed.is_set)
        freed.wait()
        with contextlib.suppress(Exception):
            await end(db, "rollback")
        await done(kit.run(db, ADD + "100"))
        await end(db, "commit")

    tally = client(kit, memory_broker)
    tally.consumer("in", abandon_after_s=0.01, **OPTIONS)(kit.as_handler(handle))
    async with Running(tally, kit):
        await done(tally.publish("in", 1))
        try:
            await asyncio.to_thread(wait_for, "the next attempt", lambda: kit.bank.balance() == 1_001)
        finally:
            freed.set()
        await (hung[0] if kit.is_async else asyncio.to_thread(hung[0].join))
    assert kit.bank.balance() == 1_001


@pytest.mark.needs_postgres
@pytest.mark.parametrize("django_bank", ["postgresql"], indirect=True)
def test_a_hung_handler_of_django_loses_its_locks(django_bank):
    from tallymq.django import consumer

    freed = threading.Event()

    @consumer("in", **OPTIONS)
    def debit(message, db):
        django_bank.take()
        if message.attempt == 1:
            freed.wait(2 * DEADLINE_S)

    django_bank.tally.publish("in", 1)
    django_bank.tally.start()
    assert wait_for("the next attempt", lambda: django_bank.balance() == 900)
    freed.set()


@only("psycopg", "pymysql")
@pytest.mark.parametrize("ending", ["commit", "rollback"])
async def test_a_connection_that_has_begun_another_transaction_is_left_alone(kit, ending):
    session = Session(kit.bank.dialect, needs_id=True)
    rows = InboxRows("g", session)
    message = delivered(1, token=0)
    async with kit.open() as db:
        drive(adapter_of(db), db, rows.insert(kit.bank.dialect, [(message.id, message)]))
        drive(adapter_of(db), db, session.read())
        terminate = termination_of(kit.bank.dialect, session.id, rows, message.id)
        await end(db, ending)
        kit.run(db, ADD + "1")
        assert not await time_limit.end_transaction(source_of(kit.where), terminate)
        db.commit()


@pytest.mark.parametrize("abandon_after_s", [None, DEADLINE_S])
async def test_a_handler_may_catch_its_cancellation_and_finish(memory_broker, abandon_after_s):
    calls = contextvars.ContextVar("calls", default=0)
    counts = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer(
            "in", group="g", concurrency=1, handler_timeout_s=0.01, abandon_after_s=abandon_after_s, retry=Retry(1)
        )
        async def swallow(_message):
            calls.set(calls.get() + 1)
            counts.append(calls.get())
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

        await tally.publish("in", 1)
        await tally.publish("in", 2)
        await tally.start()
        await memory_broker.until_idle(DEADLINE_S)
    assert not memory_broker.dead_letters("in", "g")
    # A worker's calls still share their context.
    assert counts == [1, 2]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@only("pymysql", "aiomysql", "mysqlclient")
async def test_a_hung_call_cannot_reconnect_and_write(kit, memory_broker):
    freed = threading.Event()
    hung = []

    async def handle(_message, db):
        if not hung:
            hung.append(asyncio.current_task() if kit.is_async else threading.current_thread())
            while kit.is_async and not freed.is_set():
                with contextlib.suppress(asyncio.CancelledError):
                    await until(freed.is_set)
            freed.wait()
        # The first ping of some drivers only notices the loss.
        with contextlib.suppress(Exception):
            await done(db.ping(True))
        await done(db.ping(True))
        await done(kit.run(db, ADD + "1"))

    def connect():
        db = kit.connect()
        db.autocommit(True)
        return db

    async def connect_async():
        db = await kit.where()
        await db.autocommit(True)
        return db

    tally = kit.client(memory_broker.url, inbox=connect_async if kit.is_async else connect)
    tally.consumer("in", abandon_after_s=0.01, **OPTIONS)(kit.as_handler(handle))
    async with Running(tally, kit):
        await done(tally.publish("in", 1))
        try:
            await asyncio.to_thread(wait_for, "the next attempt", lambda: kit.bank.balance() == 1_001)
        finally:
            freed.set()
        await (hung[0] if kit.is_async else asyncio.to_thread(hung[0].join))
    assert kit.bank.balance() == 1_001


@only("psycopg")
def test_a_hung_call_loses_its_locks_under_set_role(kit, memory_broker, unique_name):
    owner = f'"{unique_name}-owner"'
    with psycopg.connect(kit.bank.url()) as admin:
        admin.execute(f'CREATE ROLE {owner}; CREATE ROLE "{unique_name}" LOGIN IN ROLE {owner}')
        admin.execute(f'ALTER ROLE "{unique_name}" SET role = {owner}')
        admin.execute(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {owner}")
    freed = threading.Event()
    with Tally(memory_broker.url, inbox=kit.bank.url().replace("bank@", f"{unique_name}@")) as tally:

        @tally.consumer("in", **OPTIONS)
        def credit(message, db):
            db.execute(ADD + "1")
            if message.attempt == 1:
                freed.wait(2 * DEADLINE_S)

        tally.publish("in", 1)
        tally.start()
        try:
            assert wait_for("the next attempt", lambda: kit.bank.balance() == 1_001)
        finally:
            freed.set()
