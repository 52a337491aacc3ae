"""A long redrive on a real cluster whose leader is killed halfway."""

import asyncio
from collections import Counter
from datetime import timedelta
from itertools import accumulate

import pytest

from tallymq import AsyncTally
from tests.support.nodes import Cluster

COUNT, RATE = 10_000, 1_000
PAGE = RATE // 10


@pytest.mark.soak
async def test_ten_thousand_dead_letters_are_each_requeued_once_and_within_the_rate_although_the_leader_dies(tmp_path):
    with Cluster.create(tmp_path, node_count=3, settings={"balance_interval_ms": 0}) as cluster:
        await asyncio.to_thread(cluster.start)
        async with AsyncTally(cluster.url, timeout_s=120) as tally, asyncio.timeout(300):
            await tally.admin.create_topic("jobs", queues=1, order="key")
            receipts = await asyncio.gather(*[tally.publish("jobs", b"job", key=str(n)) for n in range(COUNT)])
            async for message in tally.receive("jobs", group="workers", limit=COUNT, prefetch=1_000, lease_s=300):
                message.reject("down")
            while (await tally.admin.describe_group("workers")).dead_letters < COUNT:  # noqa: ASYNC110 - polls the service
                await asyncio.sleep(0.1)
            cancelled = await tally.publish("jobs", b"never", key="k", delay=timedelta(days=300))

            redrive = asyncio.create_task(tally.admin.redrive_dead_letters("workers", "jobs", rate=RATE))
            while (status := await tally.admin.describe_topic("jobs")).queues[0].redriven < COUNT // 2:
                await asyncio.wait([redrive], timeout=0.05)
                assert not redrive.done() or redrive.result() == COUNT
            cluster.node(status.queues[0].leader).kill()
            assert await redrive == COUNT
            assert await tally.cancel(cancelled.id)

            again = []
            async for message in tally.receive("jobs", group="workers", limit=COUNT, prefetch=1_000, lease_s=300):
                again.append((message.id, message.attempt, message.visible_time.timestamp()))
                message.ack()
            assert sorted(each[:2] for each in again) == sorted((receipt.id, 1) for receipt in receipts)
            status = await tally.admin.describe_topic("jobs")
            assert status.messages == COUNT
            assert status.queues[0].redriven == COUNT
            assert await tally.admin.list_dead_letters("workers", "jobs") == []

    # The shard's own timestamps bound every interval. A slow machine only lowers the rate. One page may start an
    # interval, and one more allows for the difference between the two leaders' clocks.
    pages = sorted(Counter(time_s for _, _, time_s in again).items())
    totals = [0, *accumulate(count for _, count in pages)]
    for first, (from_s, _) in enumerate(pages):
        for last, (until_s, _) in enumerate(pages[first:], first):
            assert totals[last + 1] - totals[first] <= RATE * (until_s - from_s) + 2 * PAGE
