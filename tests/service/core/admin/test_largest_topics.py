"""A node's report of its largest topics counts the bytes of a dead letter once, with its message or without."""

import pytest

from tallymq import AsyncTally
from tallymq.proto import broker_pb2
from tallymq.service.core.admin.cluster.largest_topics import LargestTopics
from tallymq.txn.model.commands import CountUsage
from tallymq.txn.queries.quotas import SAMPLE
from tests.support.service.retention import SECONDS, TOPIC, made, publish

COUNT = SAMPLE + 8
BODY = "x" * 1_000
SIZE = pytest.approx(COUNT * len(BODY), rel=0.05)


@pytest.fixture(params=[False, True], ids=["estimated", "counted for tenants"])
async def node(instant, request):
    """A node whose only messages are dead letters of the group "billing", each in a batch of its own."""
    cluster = instant.node.parts.cluster
    for shard in cluster.led() if request.param else ():
        await cluster.require(shard, CountUsage(1_000))
    await made(instant)
    for _ in range(COUNT):
        await publish(instant, BODY)
    receive = broker_pb2.ReceiveRequest(topic=TOPIC, consumer_group="billing", max_messages=COUNT, wait_ms=10_000)
    receipts = [each.receipt for each in (await instant.simple.Receive(receive, timeout=SECONDS)).messages]
    await instant.simple.Nack(broker_pb2.NackRequest(receipts=receipts, dead_letter=True), timeout=SECONDS)
    return instant


async def test_dead_letters_share_the_space_of_their_messages(node):
    (space,) = await LargestTopics(node.node.parts.cluster).find()
    assert (space.dead_letter_group, space.dead_letters) == ("billing", COUNT)
    assert (space.size_bytes, space.dead_letter_bytes, space.outside_queues_bytes) == (SIZE, SIZE, 0)


async def test_after_a_purge_the_dead_letters_keep_the_space(node):
    async with AsyncTally(f"tally://{node.node.address}", timeout_s=SECONDS) as tally:
        await tally.admin.purge_topic(TOPIC)
    (space,) = await LargestTopics(node.node.parts.cluster).find()
    assert (space.size_bytes, space.dead_letter_bytes, space.outside_queues_bytes) == (SIZE, SIZE, SIZE)
