"""Added queues, priorities and retention holders look the same on a node and in memory."""

import asyncio
from datetime import timedelta

import pytest

from tallymq import AsyncTally, ConfigurationError, Tally, exceptions
from tallymq.proto.broker_logic.priorities import STARVATION_LIMIT, PriorityScheduler
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long


def test_retention_changes_and_the_groups_that_hold_it_back_are_named(url, unique_name):
    with Tally(url) as tally:
        tally.admin.create_topic(unique_name, queues=1, retention="1d")
        for text in "abc":
            tally.publish(unique_name, text)
        for group, limit in (("slow", 1), ("quick", 3)):
            for message in tally.receive(unique_name, group=group, limit=limit):
                message.ack()
        assert tally.admin.describe_topic(unique_name).retention_holders == ()
        topic = tally.admin.update_topic(unique_name, retention_bytes=1)
        assert (topic.retention, topic.retention_bytes) == (timedelta(days=1), 1)

        def holders():
            return [(each.group, each.messages) for each in tally.admin.describe_topic(unique_name).retention_holders]

        wait_for("the acknowledgements", lambda: holders() == [("slow", 2)])
        assert tally.admin.update_topic(unique_name, retention_bytes=0).retention_bytes is None
        assert holders() == []


@pytest.mark.parametrize("order", [None, "key"])
async def test_running_clients_use_added_queues_and_keys_stay_in_order(url, unique_name, order):
    seen, keys = [], [f"key-{number}" for number in range(16)]
    async with AsyncTally(url) as operator, AsyncTally(url) as producer, AsyncTally(url) as worker:
        await operator.admin.create_topic(unique_name, queues=1, order=order)
        worker.consumer(unique_name, group=unique_name, start_at="latest", **({"ordered": order} if order else {}))(
            seen.append
        )
        await worker.start()
        first = [
            await producer.publish(unique_name, "once", key=key, request_id=f"{unique_name}-{key}") for key in keys[:4]
        ]
        for step in range(6):
            await asyncio.gather(*(producer.publish(unique_name, step, key=key) for key in keys))
            if step in (0, 2):
                await operator.admin.update_topic(unique_name, queues=2 + step)
        again = [
            await operator.publish(unique_name, "once", key=key, request_id=f"{unique_name}-{key}") for key in keys[:4]
        ]
        assert [each.id for each in again] == [each.id for each in first]
        await until(lambda: len(seen) >= 100)
        status = await operator.admin.describe_topic(unique_name)
        assert (status.messages, {message.queue for message in seen}) == (100, {0, 1, 2, 3})
        for key in keys:
            steps = [message.json() for message in seen if message.key == key and message.body != b"once"]
            assert (steps if order else sorted(steps)) == list(range(6))
        with pytest.raises(exceptions.Refused, match="multiple of 4" if order else "cannot be removed"):
            await operator.admin.update_topic(unique_name, queues=6 if order else 3)
        assert (await operator.admin.create_topic(unique_name, queues=1, order=order)).queue_count == 4


@pytest.mark.parametrize("queues", [None, 4])
async def test_urgent_messages_overtake_a_backlog_that_is_not_starved(url, unique_name, queues):
    async with AsyncTally(url) as tally:
        topic = await tally.admin.create_topic(unique_name, queues=queues, priority=True)
        assert (topic.priority, topic.queue_count) == (True, queues or 1)
        priorities = [0] * 200 + [1, 9] * 5 + [1] * 20
        await asyncio.gather(
            *(tally.publish(unique_name, "", key=str(n), priority=each) for n, each in enumerate(priorities))
        )
        seen = []
        async for message in tally.receive(unique_name, group=unique_name, limit=30, prefetch=1):
            seen.append(message.priority)
            await message.ack()
        assert seen[:5] == [9] * 5
        assert 2 <= seen.count(0) <= 4


def test_priorities_exclude_key_order(url, unique_name):
    with Tally(url) as tally:
        with pytest.raises(ConfigurationError):
            tally.admin.create_topic(unique_name, order="key", priority=True)
        tally.admin.create_topic(unique_name, queues=10)
        with pytest.raises(exceptions.TopicExists):
            tally.admin.create_topic(unique_name, priority=True)


@pytest.mark.parametrize("lease_size", [1, 1_000])
def test_the_share_of_a_low_priority_does_not_depend_on_the_size_of_leases(lease_size):
    scheduler, counts = PriorityScheduler(), {0: 0, 9: 0}
    while counts[9] < 9_000:
        priority, records_max = scheduler.choose(counts)
        scheduler.served(priority, min(records_max, lease_size), counts)
        counts[priority] += min(records_max, lease_size)
    assert counts[0] == pytest.approx(9_000 / (9 * STARVATION_LIMIT), rel=0.2)


def test_a_broadcast_reads_the_keys_of_a_grown_topic_in_order(url, unique_name):
    with Tally(url) as tally:
        tally.admin.create_topic(unique_name, queues=1, order="key")
        for step, queues in enumerate((2, 4, 4)):
            for key in "abcdefgh":
                tally.publish(unique_name, step, key=key)
            tally.admin.update_topic(unique_name, queues=queues)
        seen = []
        tally.consumer(unique_name, broadcast=True, start_at="earliest", ordered="key", prefetch=2)(seen.append)
        tally.start()
        wait_for("all messages", lambda: len(seen) == 24)
        assert {tuple(each.json() for each in seen if each.key == key) for key in "abcdefgh"} == {(0, 1, 2)}
