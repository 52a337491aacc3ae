"""A consumer with little credit is served from all queues of a shard at once."""

import pytest

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.unsent import Unsent
from tests.support.service.running import SECONDS, batch, bodies, running
from tests.support.waiting import until

TOPIC = "transfers"
CREDIT = 12


@pytest.fixture
async def node(tmp_path):
    async with running(tmp_path, instant=True, shards="1") as started:
        await started.create_topic(TOPIC, 4)
        yield started


async def publish(node, counts):
    batches = [batch(TOPIC, bodies(*"x" * count), queue, 4) for queue, count in enumerate(counts) if count]
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=batches), timeout=SECONDS)


async def idle_member(node, given):
    """Return a consumer that has a position on each queue, and its credit unused."""
    parts = node.node.parts
    member = Member(ConsumerOptions("bank-b", TOPIC, 1, lease_ms=600_000), Unsent(), given.extend)
    member.add_credit(CREDIT, 16 << 20)
    parts.data.delivery.join(member, parts.cluster.topic(TOPIC))
    await until(lambda: not any(each.is_candidate or each._task for each in member.dispatchers))
    return member


async def test_stored_messages_of_all_queues_are_leased_together(node):
    given = []
    member = await idle_member(node, given)
    member.is_paused = True
    await publish(node, [1, 3, 2, 3])
    member.is_paused = False
    member.wake()
    assert member.in_flight == 4
    await until(lambda: sum(each.count for each in given) == 9)


async def test_leases_of_all_queues_are_piggybacked(node):
    member = await idle_member(node, [])
    for queue in range(4):
        node.node.parts.data.delivery.expect(TOPIC, queue, 2)
    assert member.in_flight == 4
    await until(lambda: member.in_flight == 0 and member.credit_records == CREDIT)


@pytest.mark.parametrize("is_stored", [True, False])
async def test_one_busy_queue_gets_all_the_credit_in_one_lease(node, is_stored):
    given = []
    member = await idle_member(node, given)
    member.is_paused = is_stored
    await publish(node, [0, 0, CREDIT + 5, 0])
    member.is_paused = False
    member.wake()
    await until(lambda: given)
    assert [each.count for each in given] == [CREDIT]
