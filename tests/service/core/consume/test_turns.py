"""No queue and no key waits for the end of another's backlog."""

from tests.service.core.simple.calls import ack, create_topic, message, receive_all, send
from tests.support.service.consuming import fetched, publish


async def test_groups_that_fetch_alternately_each_reach_every_queue(instant):
    await instant.create_topic(queue_count=4)
    for queue in range(4):
        await publish(instant, *"abcdefgh", queue=queue, queue_count=4)
    queues = {"first": set(), "second": set()}
    for _ in range(4):
        for group, seen in queues.items():
            seen.update(each.queue for each in await fetched(instant, consumer_group=group, records_max=1))
    assert queues == {"first": {0, 1, 2, 3}, "second": {0, 1, 2, 3}}


async def test_a_quiet_key_passes_a_busy_one_in_a_group_with_a_filter(instant):
    await create_topic(instant.admin, queue_count=1, ordered=True)
    for _ in range(2):
        await send(instant.simple, *[message(key="busy", tag="wanted")] * 1_000)
    await send(instant.simple, message(key="quiet", tag="wanted"))
    keys = []
    for _ in range(4):
        received = await receive_all(instant.simple, 1, max_messages=4, max_per_key=4, tags="wanted")
        keys += [each.key for each in received]
        await ack(instant.simple, *received)
    assert "quiet" in keys
