"""Queue dispatchers do not starve the event loop when many wake at once or their leases are rejected."""

import asyncio
from collections import Counter

import pytest

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.raftlog.errors import Overloaded
from tallymq.service.core.consume import delivery
from tallymq.service.core.consume.delivery import RETRY_S, RETRY_S_MAX, Delivery, Dispatcher
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.unsent import Unsent
from tests.support.service.consuming import Subscriber
from tests.support.service.running import SECONDS, Running, batch, bodies
from tests.support.waiting import until

TOPIC = "transfers"
GROUPS = 50


async def publish(node: Running, text: str) -> None:
    made = batch(TOPIC, bodies(text), 0, 1)
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[made]), timeout=SECONDS)


def joined(node: Running, group: str, given: list[str]) -> Delivery:
    """Add a consumer that waits for every message of the topic, and record its group for each one that it gets."""
    parts = node.node.parts
    assert parts is not None

    def take(deliveries: list[Delivered]) -> None:
        given.extend([group] * sum(one.count for one in deliveries))

    member = Member(ConsumerOptions(group, TOPIC, 1, lease_ms=60_000, records_max=10), Unsent(), take)
    member.add_credit(1_000, 1 << 20)
    parts.data.delivery.join(member, parts.cluster.topic(TOPIC))
    return parts.data.delivery


def dispatchers_of(found: Delivery) -> list[Dispatcher]:
    return list(found._dispatchers[TOPIC, 0].values())


async def test_a_limited_number_of_dispatchers_wake_per_loop_iteration(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delivery, "DISPATCHERS_AT_ONCE", 7)
    await instant.create_topic(queue_count=1)
    given: list[str] = []
    for number in range(GROUPS):
        found = joined(instant, f"g{number}", given)
    dispatchers = dispatchers_of(found)
    await publish(instant, "first")
    await until(
        lambda: (
            len(given) == GROUPS
            and not found._is_waking
            and all(dispatcher._task is None for dispatcher in dispatchers)
        )
    )
    looked: list[int] = []
    news = Dispatcher.notify

    def counted(dispatcher: Dispatcher) -> None:
        looked[-1] += 1
        news(dispatcher)

    monkeypatch.setattr(Dispatcher, "notify", counted)
    looked.append(0)
    found.wake_shard(dispatchers[0].shard.number)
    while found._is_waking:
        looked.append(0)
        await asyncio.sleep(0)
    assert (max(looked), sum(looked)) == (7, GROUPS)
    await publish(instant, "second")
    await until(lambda: len(given) == 2 * GROUPS)
    assert len(set(given)) == GROUPS


@pytest.mark.long
async def test_a_queue_with_a_long_backlog_does_not_keep_a_consumer_from_the_others(instant: Running) -> None:
    await instant.create_topic(queue_count=4)
    for queue in range(4):
        for _ in range(10):
            made = batch(TOPIC, bodies(*"abcde"), queue, 4)
            await instant.messaging.Publish(messaging_pb2.PublishRequest(batches=[made]), timeout=SECONDS)
    subscriber = await Subscriber(instant).start(records=5)
    queues: list[int] = []
    while len(queues) < 20:
        delivery = (await subscriber.read()).delivery
        queues.append(delivery.queue)
        await subscriber.credit(delivery.count)
    assert Counter(queues) == dict.fromkeys(range(4), 5)


async def test_rejected_leases_back_off_until_one_succeeds(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    assert instant.node.parts is not None
    cluster = instant.node.parts.cluster
    shard = instant.host.shards[cluster.shard_of_queue(cluster.topic(TOPIC), 0).number]
    shard.fail_next = [Overloaded("too much waits")] * 8
    (dispatcher,) = dispatchers_of(joined(instant, "g", []))
    pauses: list[float] = []
    while shard.fail_next:
        await until(lambda: dispatcher._retry is not None)
        assert dispatcher._retry is not None
        dispatcher._retry.cancel()
        pauses.append(dispatcher._pause_s)
        dispatcher._retry_now()
        await until(lambda: dispatcher._task is None)
    assert pauses == [min(RETRY_S * 2**tries, RETRY_S_MAX) for tries in range(1, 8)]
    dispatcher._retry.cancel()
    dispatcher._retry = None
    dispatcher.notify()
    await until(lambda: dispatcher._task is None and dispatcher._pause_s == RETRY_S)
