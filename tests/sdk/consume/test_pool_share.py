"""Handlers leave a connection of a small pool free. The conformance suite covers the pools of psycopg and aiomysql."""

import asyncio

import asyncpg
import pytest
from psycopg2.pool import ThreadedConnectionPool
from sqlalchemy import create_engine, text
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import Retry, Tally
from tallymq._consume.handlers import ConsumerSpec, Worker
from tallymq._consume.inbox_outage import HandlingCancelled, InboxOutage
from tallymq._consume.pool_share import PoolShare
from tallymq._db.sources import source_of
from tallymq._db.sources.source import Pool
from tallymq.memory import Broker
from tests.support.waiting import wait_for


def test_the_consumers_of_one_pool_leave_a_connection_for_their_reads(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/bank.db", pool_size=1, max_overflow=1)
    lent = []

    def read_through_pool(message, db):
        lent.append(engine.pool.checkedout())
        with engine.connect() as other:
            other.execute(text("SELECT 1"))

    with Broker() as broker, Tally(broker.url) as tally:
        for topic, inbox in (("a", engine), ("b", sessionmaker(engine))):
            tally.admin.create_topic(topic)
            tally.consumer(topic, group="bank", inbox=inbox, concurrency=2, retry=Retry(1))(read_through_pool)
        tally.migrate()
        tally.start()
        for topic in "ab" * 10:
            tally.publish(topic, b"")
        wait_for("all calls", lambda: len(lent) == 20)
    engine.dispose()
    assert set(lent) == {1}


async def test_a_call_that_outlasts_its_lease_does_not_stop_the_other_handlers():
    share = PoolShare(Pool(1, lambda: 2))
    finished = []

    async def call(number):
        async with share.permit(lease_s=3600):
            finished.append(number)

    async with asyncio.timeout(30), share.permit(lease_s=0.01):
        await asyncio.gather(*map(call, range(3)))
    assert finished == [0, 1, 2]


async def test_a_handler_that_waits_for_the_pool_does_not_begin_after_close():
    spec = ConsumerSpec(
        "a", "bank", print, None, concurrency=3, ordered=None, lease_ms=30_000, from_start=True, source=None
    )
    share = PoolShare(Pool(1, lambda: 2))
    share.workers = spec.concurrency
    outage = InboxOutage(spec, share)
    worker = Worker(spec, 0)
    async with share.permit(lease_s=3600):
        waiting = asyncio.create_task(outage.handle(worker, [], lambda: False, None))
        outage.close()
    with pytest.raises(HandlingCancelled):
        await waiting
    await worker.close(wait=True)
    assert not worker.reached_handler


@pytest.mark.parametrize(("size", "is_limited"), [(0, False), (1, False), (2, True), (7, True), (8, False)])
def test_only_a_pool_that_cannot_serve_all_workers_is_limited(size, is_limited):
    share = PoolShare(Pool(1, lambda: size))
    share.workers = 8
    assert share.is_limited == is_limited


async def test_the_size_of_each_kind_of_pool_is_known(tmp_path):
    url = f"sqlite:///{tmp_path}/bank.db"
    pools = [
        asyncpg.create_pool(min_size=0, max_size=3),
        ThreadedConnectionPool(0, 4),
        scoped_session(sessionmaker(create_engine(url, pool_size=2, max_overflow=3))),
        create_engine(url, max_overflow=-1),
    ]
    assert [source_of(pool).pool.size() for pool in pools] == [3, 4, 5, 0]
