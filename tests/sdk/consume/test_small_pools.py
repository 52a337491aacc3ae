"""Handlers may use every connection of a pool, and the client says so if they then wait for another one."""

import asyncio

import asyncpg
import pytest

from tallymq import AsyncTally
from tallymq.memory import Broker
from tests.support.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]


@pytest.fixture
async def pool(postgres):
    async with asyncpg.create_pool(postgres.url.partition("?")[0], min_size=0, max_size=2) as created:
        yield created


@pytest.fixture
async def tally(pool):
    with Broker() as broker:
        async with AsyncTally(broker.url, service="bank", database=pool) as client:
            await client.migrate()
            await client.admin.create_topic("orders")
            for key in "ab":
                await client.publish("orders", b"", key=key)
            yield client


async def test_handlers_use_the_whole_pool(tally):
    both_running = asyncio.Barrier(2)
    handled = []

    @tally.consumer("orders", concurrency=8, lease_s=3600)
    async def wait_for_the_other(message, db):
        await both_running.wait()
        handled.append(message.key)

    await tally.start()
    await until(lambda: len(handled) == 2)
    assert sorted(handled) == ["a", "b"]


async def test_the_warning_about_stuck_handlers_names_the_pool(tally, pool, caplog):
    both_running = asyncio.Barrier(2)
    reads = []

    @tally.consumer("orders", concurrency=8, lease_s=2)
    async def read_through_pool(message, db):
        await both_running.wait()
        reads.append(asyncio.create_task(pool.fetchval("SELECT 1")))
        await asyncio.wait(reads)

    await tally.start()
    await until(lambda: len(reads) == 2 and "longer than lease_s" in caplog.text)
    for read in reads:
        read.cancel()
    assert "handlers may hold the whole pool" in caplog.text
