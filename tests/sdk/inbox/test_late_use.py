"""What a handler's leftover task or thread writes through `db` raises, and never commits."""

import asyncio

import pytest
from sqlalchemy.ext.asyncio import async_scoped_session

from tallymq import Postpone, Retry
from tests.support.sdk.adapter_clients import Running, books, client, consume, end, only
from tests.support.sdk.adapters import ADD, done
from tests.support.waiting import WAIT_S


async def error_of_write(kit, db):
    """Write and commit, twice, as a loop that ignores errors would. Return the last error."""
    error = None
    for _again in range(2):
        try:
            await done(kit.run(db, ADD + "100"))
            await end(db, "commit")
        except Exception as raised:  # noqa: BLE001 - any driver's
            error = raised
    return error


async def test_a_write_after_a_failed_attempt_raises(kit, memory_broker):
    kept = []

    async def fail(db, _credit):
        kept.append(db)
        raise TimeoutError

    await consume(kit, memory_broker, fail)
    assert await error_of_write(kit, kept[0]) is not None
    assert kit.bank.balance() == 1_000


@only("aiosqlite", "psycopg", "psycopg2", "asyncpg", "pymysql", "sqlalchemy-session-pysqlite")
@pytest.mark.usefixtures("unlogged_call_sites")
async def test_a_write_between_two_messages_raises(kit, memory_broker, caplog):
    kept = []

    async def handle(_message, db):
        kept.append(db)
        await done(kit.run(db, ADD + "1"))

    tally = client(kit, memory_broker)
    tally.consumer("in", group="bank", concurrency=1)(kit.as_handler(handle))
    async with Running(tally, kit):
        await done(tally.publish("in", 1))
        await books(kit, memory_broker)
        assert "handler that has ended" in str(await error_of_write(kit, kept[0]))
        assert "handler that has ended" in caplog.text
        await done(tally.publish("in", 2))
        assert await books(kit, memory_broker) == (2, 0)


async def leave_a_task_behind(kit, place, tally, *, fails):
    """Let the first call start a task that writes during the second. Return the task's error."""
    tasks = []
    is_next_running = asyncio.Event()

    async def write_late(db):
        await is_next_running.wait()
        return await error_of_write(kit, db)

    @tally.consumer("in", group="bank", concurrency=1, retry=Retry(1))
    async def handle(_message, db):
        if not tasks:
            tasks.append(asyncio.create_task(write_late(db)))
            if fails:
                raise TimeoutError
            return
        is_next_running.set()
        await tasks[0]
        # A task of the running handler may write.
        await asyncio.create_task(kit.run(db, ADD + "1"))

    for number in range(2):
        await tally.publish("in", number)
    async with Running(tally, kit):
        await place.until_idle(WAIT_S)
    return tasks[0].result()


@only("aiosqlite", "psycopg-async", "asyncpg", "aiomysql", "sqlalchemy-asyncsession-aiosqlite")
async def test_a_leftover_task_cannot_write_in_the_next_messages_transaction(kit, memory_broker):
    error = await leave_a_task_behind(kit, memory_broker, client(kit, memory_broker), fails=False)
    assert "handler that has ended" in str(error)
    assert kit.bank.balance() == 1_001


@only("sqlalchemy-asyncsession-aiosqlite")
@pytest.mark.parametrize("scope", [asyncio.current_task, lambda: None], ids=["task", "none"])
async def test_a_task_of_a_failed_handler_cannot_use_its_scoped_session(kit, memory_broker, scope):
    tally = kit.client(memory_broker.url, inbox=async_scoped_session(kit.sessions, scope))
    error = await leave_a_task_behind(kit, memory_broker, tally, fails=True)
    assert "handler that has ended" in str(error)
    assert kit.bank.balance() == 1_001


@only("aiosqlite", "psycopg-async-pool")
async def test_a_failed_gather_commits_nothing_while_its_transaction_is_rolled_back(kit, memory_broker):
    tasks = []

    async def handle(db, _credit):
        async def write_on():
            while True:
                await kit.run(db, ADD + "1")
                await db.commit()

        async def fail():
            await kit.run(db, "SELECT 1")
            raise TimeoutError

        tasks.append(asyncio.create_task(write_on()))
        await asyncio.gather(tasks[0], fail())

    await consume(kit, memory_broker, handle)
    await asyncio.wait(tasks, timeout=WAIT_S)
    assert tasks[0].exception() is not None
    assert kit.bank.balance() == 1_000


async def postpone_once(kit, place, before=lambda _db: None):
    """Postpone one message, and apply another. Return the first call's `db`, and the second call's."""
    used = []

    async def handle(_message, db):
        used.append(db)
        await done(kit.run(db, ADD + "1"))
        if len(used) == 1:
            before(db)
            raise Postpone(3_600)

    tally = client(kit, place)
    tally.consumer("in", group="bank", concurrency=1)(kit.as_handler(handle))
    async with Running(tally, kit):
        for number in range(2):
            await done(tally.publish("in", number))
            await place.until_idle(WAIT_S)
    assert kit.bank.balance() == 1_001
    return used


@only("sqlite3", "aiosqlite", "psycopg")
async def test_a_postponing_handler_keeps_its_own_connection(kit, memory_broker):
    first, second = await postpone_once(kit, memory_broker)
    assert first is second


@only("psycopg-async-pool")
async def test_a_postponing_handler_leaves_its_connection_in_the_pool(kit, memory_broker):
    first, _second = await postpone_once(kit, memory_broker)
    assert not first.closed


@only("psycopg-async-pool")
async def test_a_postponing_handler_that_leaves_a_task_behind_loses_its_connection(kit, memory_broker):
    tasks = []
    has_ended = asyncio.Event()
    first, _second = await postpone_once(
        kit, memory_broker, lambda _db: tasks.append(asyncio.create_task(has_ended.wait()))
    )
    has_ended.set()
    await tasks[0]
    assert first.closed
