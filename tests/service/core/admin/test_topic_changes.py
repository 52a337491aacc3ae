"""Added queues and priorities, as clients of the native and the simple API see them."""

import asyncio
from functools import partial

import pytest

from tallymq.proto import admin_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.unsent import Unsent
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import GroupOptions
from tests.service.core.simple.calls import ack, commit, failure, keyed, message, prepare, receive, receive_all, send
from tests.support.operations import admin_of
from tests.support.service.running import SECONDS, batch, bodies, running
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path):
    async with running(tmp_path, instant=True, shards="4") as started:
        await started.create_topic("orders", 1)
        yield started


def grow(node, queue_count, name="orders", **fields):
    request = admin_pb2.UpdateTopicRequest(name=name, queue_count=queue_count, **fields)
    return node.admin.UpdateTopic(request, timeout=SECONDS)


def create(node, name, queue_count=0, **settings):
    request = admin_pb2.CreateTopicRequest(name=name, queue_count=queue_count, settings=settings)
    return node.admin.CreateTopic(request, timeout=SECONDS)


async def test_a_dry_run_changes_nothing_and_new_queues_go_to_unused_shards(node):
    planned = await grow(node, 4, dry_run=True)
    assert (len(planned.previous.queue_shards), sorted(planned.topic.queue_shards)) == (1, [0, 1, 2, 3])
    assert (await grow(node, 4)) == planned


async def test_only_a_group_that_had_a_position_starts_an_added_queue_at_its_beginning(node):
    assert await receive(node.simple, group="old", start_at_latest=True) == []
    await grow(node, 4)
    await send(node.simple, *keyed(20))
    assert {each.queue for each in await receive_all(node.simple, 20, group="old", start_at_latest=True)} == {
        0,
        1,
        2,
        3,
    }
    assert await receive(node.simple, group="new", start_at_latest=True) == []


async def test_a_waiting_poll_gets_messages_of_an_added_queue(node):
    waiting = asyncio.ensure_future(receive(node.simple, wait_ms=30_000))
    await grow(node, 2)
    await node.messaging.Publish(pb.PublishRequest(batches=[batch("orders", bodies("new"), 1, 2)]), timeout=SECONDS)
    (found,) = await waiting
    await ack(node.simple, found)
    assert found.queue == 1


async def test_retries_from_before_the_change_are_stored_once(node):
    def publish(sequence, queue_count):
        identity = pb.FrameIdentity(instance=7, sequence=sequence)
        request = pb.PublishRequest(identity=identity, batches=[batch("orders", bodies("x"), 0, queue_count)])
        return node.messaging.Publish(request, timeout=SECONDS)

    async def attempt():
        frames = [await publish(sequence, sequence % 2) for sequence in range(8)]
        sent = [await send(node.simple, *keyed(3), message(), request_id=str(number)) for number in range(4)]
        return [each.batches for each in frames], [each.message_ids for each in sent]

    first = await attempt()
    await grow(node, 8)
    assert await attempt() == first
    assert len(await receive(node.simple)) == 8 + 16
    # A new frame with the old count is accepted once its producer has been told.
    assert await failure(publish(9, 1)) == ("QUEUES_ADDED", True)
    await publish(9, 1)


async def test_a_moved_key_waits_for_its_transaction_and_its_earlier_messages(node):
    await create(node, "ledger", 1, order=admin_pb2.TOPIC_ORDER_KEY)
    await send(node.simple, *keyed(8, "ledger"))
    undecided = await prepare(node.simple, *keyed(8, "ledger"))
    await grow(node, 4, "ledger")
    after = await send(node.simple, *keyed(8, "ledger"))
    await commit(node.simple, undecided)
    rounds = []
    for _ in range(3):
        rounds.append({each.key: each for each in await receive_all(node.simple, 8, "ledger")})
        assert await receive(node.simple, "ledger") == []
        await ack(node.simple, *rounds[-1].values())
    assert len({each.queue for each in rounds[2].values()}) > 1
    for key, second, third in zip(keyed(8), undecided.message_ids, after.message_ids, strict=True):
        found = [each[key.key] for each in rounds]
        assert [each.id for each in found[1:]] == [second, third]
        assert found[0].fencing_token < found[1].fencing_token < found[2].fencing_token


async def test_single_receives_take_urgent_messages_first_and_others_in_between(node):
    await create(node, "jobs", priority=True)
    await send(node.simple, *[message("", "jobs")] * 50)
    await commit(node.simple, await prepare(node.simple, *[message("", "jobs", priority=n) for n in [9, 1] + [1] * 9]))
    found = [each.priority for _ in range(12) for each in await receive(node.simple, "jobs", max_messages=1)]
    assert found == [9] + [1] * 7 + [0] + [1] * 3
    assert len(await receive(node.simple, "jobs")) == 49
    assert await failure(send(node.simple, message("", "jobs", priority=10))) == ("ILLEGAL_RECORD", True)


async def test_invalid_priority_topics_are_rejected(node):
    assert (await failure(create(node, "jobs", priority=True, order=admin_pb2.TOPIC_ORDER_KEY)))[
        0
    ] == "MALFORMED_REQUEST"
    assert (await failure(create(node, "jobs", 103, priority=True)))[0] == "OUT_OF_RANGE"


async def test_a_consumer_that_waits_for_a_resume_gets_the_urgent_message_first(node):
    await create(node, "jobs", priority=True)
    parts, priorities = node.node.parts, []
    pause = partial(admin_of(parts.broker).groups.update_group, SYSTEM, create=True)
    await pause(UpdateGroup("workers", GroupOptions(paused=True), ("paused",)))
    await send(node.simple, *[message("", "jobs", priority=n) for n in range(10)])
    options = ConsumerOptions("workers", "jobs", 1, lease_ms=60_000, records_max=1)
    member = Member(options, Unsent(), lambda found: priorities.extend(each.queue for each in found))
    member.add_credit(1, 1 << 20)
    parts.data.delivery.join(member, parts.cluster.topic("jobs"))
    await until(lambda: not any(each.is_candidate for each in member.dispatchers))
    await pause(UpdateGroup("workers", GroupOptions(), ("paused",)))
    await until(lambda: priorities)
    assert priorities == [9]
