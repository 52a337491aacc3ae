"""A busy consumer collects acknowledgements, unless something waits for them."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import pytest

from tallymq import AsyncTally, Message
from tallymq._consume import leases
from tallymq._consume.buffer import Buffer
from tallymq._consume.leases import Leased, Nack, OutcomeBatcher
from tests.support.nodes import Cluster
from tests.support.waiting import until

WAIT_S = 60


class Calls:
    """Records the offsets of each acknowledging call."""

    def __init__(self) -> None:
        self.acknowledged: asyncio.Queue[list[int]] = asyncio.Queue()
        self.may_linger = False
        self.batcher = OutcomeBatcher(0, self)

    async def acknowledge(self, _shard: int, leased: Sequence[Leased], *, may_linger: bool) -> None:
        self.may_linger = may_linger
        self.acknowledged.put_nowait([each.offset for each in leased])

    async def nack(self, *_arguments: object) -> None:
        pass

    async def handled(self, *offsets: int) -> None:
        for offset in offsets:
            self.batcher.acknowledge(Leased(0, 1, offset), may_linger=True)
            for _ in range(5):
                await asyncio.sleep(0)

    async def next(self) -> list[int]:
        return await asyncio.wait_for(self.acknowledged.get(), WAIT_S)


@pytest.fixture
async def calls() -> AsyncIterator[Calls]:
    made = Calls()
    yield made
    await made.batcher.close()


@pytest.mark.parametrize("reason", ["flush", "urgent", "nack", "full"])
async def test_the_first_acknowledgement_goes_at_once_and_later_ones_together(
    calls: Calls, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 1e6)
    monkeypatch.setattr(leases, "ACKS_MAX", 3 if reason == "full" else 100)
    await calls.handled(0)
    assert await calls.next() == [0]
    await calls.handled(1, 2)
    calls.batcher.acknowledge(Leased(0, 1, 3), may_linger=reason != "urgent")
    if reason == "flush":
        await asyncio.wait_for(calls.batcher.flush(), WAIT_S)
    elif reason == "nack":
        calls.batcher.nack(Leased(0, 1, 4), Nack())
    assert await calls.next() == [1, 2, 3]
    assert not calls.may_linger


@pytest.mark.parametrize("count", [1, 2])
async def test_only_collected_acknowledgements_may_linger_on_the_leader(calls: Calls, count: int) -> None:
    for offset in range(count):
        calls.batcher.acknowledge(Leased(0, 1, offset), may_linger=True)
    await calls.next()
    assert calls.may_linger == (count > 1)


async def test_a_collected_acknowledgement_goes_after_the_interval(calls: Calls) -> None:
    await calls.handled(0)
    assert await calls.next() == [0]
    await calls.handled(1)
    assert await calls.next() == [1]


async def test_a_key_does_not_wait_for_the_interval(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 1e6)
    cluster.create_topic("by-key", queue_count=1, order="key")
    handled: asyncio.Queue[int] = asyncio.Queue()
    async with AsyncTally(cluster.url) as tally:

        @tally.consumer("by-key", group="bank-b", lease_s=600)
        async def handle(message: Message) -> None:
            handled.put_nowait(message.json())

        await tally.start()
        for number in range(4):
            await tally.publish("by-key", number, key="same")
            assert await asyncio.wait_for(handled.get(), WAIT_S) == number


async def test_a_run_is_acknowledged_together_and_the_next_is_longer(
    cluster: Cluster, path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 1e6)
    monkeypatch.setattr("tallymq._consume.credit.RUN_S", 1e6)
    monkeypatch.setattr("tallymq._consume.buffer.BUFFERED_S_MAX", 1e6)
    cluster.create_topic("runs", queue_count=1, order="key")
    leased: list[int] = []
    async with AsyncTally(cluster.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("runs", group="runs", ordered="key", lease_s=600, prefetch=256)
        async def handle(_message: Message, db) -> None:
            leased.append((await tally.admin.describe_group("runs")).queues[0].leased)

        await asyncio.gather(*(tally.publish("runs", number, key="same") for number in range(16 + 24)))
        await tally.start()
        await until(lambda: len(leased) == 16 + 24)
    assert leased[16:] == [24] * 24


@pytest.mark.long
async def test_a_run_without_an_inbox_stays_short_and_is_acknowledged_at_once(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 1e6)
    monkeypatch.setattr("tallymq._consume.credit.RUN_S", 1e6)
    cluster.create_topic("short", queue_count=1, order="key")
    count = 16 + 24
    leased: list[int] = []
    async with AsyncTally(cluster.url) as tally:

        @tally.consumer("short", group="short", ordered="key", lease_s=600, prefetch=256)
        async def handle(message: Message) -> None:
            while True:
                (queue,) = (await tally.admin.describe_group("short")).queues
                if queue.lag == count - message.offset:
                    leased.append(queue.leased)
                    return

        await asyncio.gather(*(tally.publish("short", number, key="same") for number in range(count)))
        await tally.start()
        await until(lambda: len(leased) == count)
    assert max(leased) == 16


async def test_an_acknowledgement_does_not_wait_if_a_crash_would_cost_an_attempt(
    cluster: Cluster, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 1e6)
    monkeypatch.setattr("tallymq._consume.buffer.BUFFERED_S_MAX", 1e6)
    receive, acknowledge = Buffer.receive, leases.LeaseCalls.acknowledge
    acknowledged = asyncio.Semaphore(0)

    def receive_changed(buffer: Buffer, delivery: object, *arguments: object) -> None:
        delivery.suspect = True
        receive(buffer, delivery, *arguments)

    async def count(*arguments: object, **options: bool) -> None:
        await acknowledge(*arguments, **options)
        acknowledged.release()

    monkeypatch.setattr(Buffer, "receive", receive_changed)
    monkeypatch.setattr(leases.LeaseCalls, "acknowledge", count)
    async with AsyncTally(cluster.url) as tally:
        for number in range(3):
            await tally.publish(topic, number, key="same")
        async for message in tally.receive(topic, group="bank-b", lease_s=600, limit=3):
            await message.ack()
            await asyncio.wait_for(acknowledged.acquire(), WAIT_S)
