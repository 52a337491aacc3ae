"""A group starts like another on a node: a start that is half done, and its limit."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import starts
from tallymq.service.controllers.resets import Resets
from tallymq.service.core.admin.groups import readers
from tallymq.txn.model.commands import Lease, LeasedRange, NegativeAcknowledge
from tallymq.txn.queries import resets
from tests.support.service.consuming import GROUP, TOPIC, fetch, publish, texts_of
from tests.support.service.membership import refused
from tests.support.service.running import SECONDS
from tests.support.waiting import until

QUEUES = 4
NEW = "reports"


@pytest.fixture
async def route(instant, monkeypatch):
    """The topic has a queue on each shard. The old group has passed one message on each, and has another to read."""
    monkeypatch.setattr(readers, "CLOSING_S", 0)
    made = await instant.create_topic(queue_count=QUEUES)
    await instant.admin.UpdateGroup(pb.UpdateGroupRequest(name=GROUP, topic=TOPIC, create=True), timeout=SECONDS)
    for queue in range(QUEUES):
        await publish(instant, "old", queue=queue, queue_count=QUEUES)
    await instant.admin.ResetGroup(pb.ResetGroupRequest(group=GROUP, topic=TOPIC, to=pb.RESET_TO_LATEST))
    for queue in range(QUEUES):
        await publish(instant, "unread", queue=queue, queue_count=QUEUES)
    return made


def start(node):
    return node.admin.StartGroup(pb.StartGroupRequest(group=NEW, topic=TOPIC, like=GROUP), timeout=SECONDS)


async def read(node, **fields):
    return texts_of((await node.messaging.Fetch(fetch(consumer_group=NEW, **fields), timeout=SECONDS)).deliveries)


@pytest.mark.usefixtures("route")
async def test_a_start_outlives_its_caller_and_until_then_neither_group_can_spoil_it(instant, monkeypatch):
    async def do_nothing(*_):
        """As if every leader had died before its part."""

    with monkeypatch.context() as patch:
        patch.setattr(Resets, "_advance", do_nothing)
        call = start(instant)
        await until(lambda: resets.pending_start(instant.host.shards[0].view, NEW, TOPIC))
        call.cancel()

        leave = instant.admin.LeaveTopic(pb.LeaveTopicRequest(group=GROUP, topic=TOPIC))
        assert await refused(leave) == "RESET_IN_PROGRESS"
        assert await refused(instant.admin.DeleteGroup(pb.DeleteGroupRequest(name=GROUP))) == "RESET_IN_PROGRESS"
        assert await read(instant, wait_ms=50) == []

    assert (await start(instant)).is_repeat
    texts = []
    while len(texts) < QUEUES:
        texts += await read(instant, wait_ms=30_000)
    assert texts == ["unread"] * QUEUES


async def test_it_is_refused_while_a_lease_runs_or_a_queue_has_too_much_to_copy(instant, route, monkeypatch):
    shard = instant.host.shards[route.queue_shards[0]]
    (span,) = (await shard.propose(Lease(GROUP, TOPIC, 0, 1, 1, 1_000, 60_000, False))).spans
    assert await refused(start(instant)) == "GROUP_IN_USE"
    await shard.propose(NegativeAcknowledge(GROUP, (LeasedRange(TOPIC, 0, span.lease, 1, 1),), 60_000, "later", False))

    monkeypatch.setattr(starts, "COPIED_MAX", 0)
    assert await refused(start(instant)) == "OUT_OF_RANGE"
    monkeypatch.setattr(starts, "COPIED_MAX", 1)
    assert (await start(instant)).unread == QUEUES
