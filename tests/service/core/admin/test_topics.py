"""Topic deletion: a transaction in doubt aborts it, no data goes before it is confirmed, and no offset is reused."""

import asyncio
from collections.abc import Sequence

import google_crc32c
import grpc
import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.controllers import reconcile
from tallymq.service.core.queries import watching
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.answers import QueueInfo, TopicInfo
from tallymq.txn.model.commands import (
    Command,
    ConfirmDelete,
    Decide,
    Decision,
    DeleteTopic,
    DropQueue,
    Prepare,
    PutGroup,
    UndeleteTopic,
)
from tallymq.txn.model.outcomes import Decided, DecisionOutcome, Prepared, Result
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info
from tests.support.view import SortedView
from tests.support.waiting import until

TOPIC, QUEUES = "transfers", 4
M, A = messaging_pb2, admin_pb2


async def publish(node: Running, sequence: int) -> list[int]:
    """Publish one message into each queue; return their offsets."""
    offsets = []
    for queue in range(QUEUES):
        identity = M.FrameIdentity(instance=7, sequence=QUEUES * sequence + queue)
        request = M.PublishRequest(identity=identity, batches=[batch(TOPIC, bodies("a"), queue, QUEUES)])
        reply = await node.messaging.Publish(request, timeout=SECONDS)
        offsets.append(reply.batches[0].first_offset)
    return offsets


def topic(node: Running) -> TopicInfo | None:
    return lookup.topic(node.host.shards[0].view, TOPIC)


def queue_infos(node: Running) -> list[QueueInfo]:
    found = (lookup.queues(shard.view, "", 0, 100) for shard in node.host.shards.values())
    return [info for infos in found for info in infos]


def start_deletion(node: Running) -> asyncio.Future[admin_pb2.DeleteTopicReply]:
    return asyncio.ensure_future(delete(node))


async def delete(node: Running) -> admin_pb2.DeleteTopicReply:
    return await node.admin.DeleteTopic(A.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)


async def stop_short_of(node: Running, shard: int) -> None:
    """Wait until every queue is marked, except the one on a shard that another node leads."""
    others = [each for each in node.host.shards.values() if each.number != shard]
    await until(lambda: all(info.dropping for each in others for info in lookup.queues(each.view, "", 0, 100)))


def prepare_on(node: Running, shard: int) -> Prepared:
    """Store a half batch on the shard's queue as its leader would, ignoring this node's view of the topic."""
    (info,) = lookup.queues(node.host.shards[shard].view, "", 0, 100)
    record = messaging_pb2.RecordBatch(records=bodies("half")).SerializeToString()
    half = Batch(TOPIC, info.queue, QUEUES, 1, 0, len(record), google_crc32c.value(record))
    identity = Identity(8, 1, node.host.now_ms() + 60_000)
    return node.host.shards[shard].propose(Prepare(identity, "bank-a", "", (half,), 60_000), [record])


def removals(node: Running) -> list[DropQueue]:
    proposed = (command for shard in node.host.shards.values() for command in shard.commands)
    return [command for command in proposed if isinstance(command, DropQueue) and command.limit > 0]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("shard", [1, 3])
async def test_a_concurrent_prepare_aborts_a_deletion_and_offsets_continue(instant: Running, shard: int) -> None:
    node = instant
    await node.create_topic(TOPIC, QUEUES)
    assert await publish(node, 1) == [0] * QUEUES
    node.host.lead(shard, "node-2")
    deletion = start_deletion(node)
    await stop_short_of(node, shard)
    assert topic(node).deleting
    assert not topic(node).confirmed
    # This node leads the shard again, and stores the half before it reconciles the topics.
    node.host.lead(shard, "node-1")
    half = await prepare_on(node, shard)
    assert isinstance(half, Prepared)
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await deletion
    assert error_info(refused.value).reason == "TOPIC_IN_DOUBT"
    await until(lambda: not any(info.dropping for info in queue_infos(node)))
    assert removals(node) == []
    assert await publish(node, 2) == [1] * QUEUES
    # The call is rejected while the half is in doubt, and succeeds once it is decided.
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await delete(node)
    assert error_info(refused.value).reason == "TOPIC_IN_DOUBT"
    decision = Decision(half.batches[0].index, 0, 8, 1, 1, 0)
    decided = await node.host.shards[shard].propose(Decide("bank-a", "", "call", (decision,)))
    assert decided == Decided((DecisionOutcome(0, 0),))
    await delete(node)
    assert topic(node) is None
    assert queue_infos(node) == []


async def test_a_queue_that_cannot_be_marked_triggers_no_comparison(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The step is retried every second, possibly for days, while a deletion waits for a leaderless shard."""
    node, removal = instant, instant.node.parts.shards.reconcile.removal
    await node.create_topic(TOPIC, QUEUES)
    await prepare_on(node, 1)
    compared: list[str] = []
    monkeypatch.setattr(removal, "_on_removed", lambda changed: compared.extend(changed.topics))
    deleting = replace(topic(node), deleting=True, deletion=1)
    for shard, expected in ((1, []), (2, [TOPIC])):
        (info,) = lookup.queues(node.host.shards[shard].view, "", 0, 100)
        await removal._mark(node.host.shards[shard], deleting, info.queue, 1 << 40)
        assert compared == expected


async def test_a_deletion_waits_for_a_leaderless_shard(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    node = instant
    await node.create_topic(TOPIC, QUEUES)
    await publish(node, 1)
    node.host.lead(2, "")
    monkeypatch.setattr(watching, "WAIT_S_MAX", 0.2)
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await delete(node)
    assert error_info(refused.value).reason == "TIMED_OUT"
    await stop_short_of(node, 2)
    assert [(info.next_offset, info.record_bytes > 0) for info in queue_infos(node)] == [(1, True)] * QUEUES
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await publish(node, 2)
    assert error_info(refused.value).reason == "TOPIC_DELETING"
    node.host.lead(2, "node-1")
    await until(lambda: topic(node) is None)
    assert queue_infos(node) == []
    monkeypatch.undo()
    await node.create_topic(TOPIC, QUEUES)
    assert await publish(node, 3) == [0] * QUEUES


async def test_a_queue_is_removed_only_after_confirmation(instant: Running) -> None:
    node = instant
    await node.create_topic(TOPIC, QUEUES)
    await publish(node, 1)
    await delete(node)
    for shard in node.host.shards.values():
        limits = [command.limit for command in shard.commands if isinstance(command, DropQueue)]
        assert limits[0] == 0
        assert limits[1:]
        assert all(limits[1:])
    confirmed = [type(command).__name__ for command in node.host.shards[0].commands]
    assert confirmed.index("DeleteTopic") < confirmed.index("ConfirmDelete") < confirmed.index("RemoveTopic")


async def test_a_mark_applied_after_an_abort_is_soon_undone(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another node leads the metadata shard, and cancels the deletion while a mark is in flight to this node."""
    monkeypatch.setattr(reconcile, "SWEEP_MS", 3_600_000)
    await instant.create_topic(TOPIC, QUEUES)
    metadata, shard = instant.host.shards[0], instant.host.shards[2]
    instant.host.lead(0, "node-2")
    plain, marking, landing = shard.propose, asyncio.Event(), asyncio.get_running_loop().create_future()

    def hold_marks(command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        if not isinstance(command, DropQueue):
            return plain(command, bodies)
        marking.set()
        return landing

    monkeypatch.setattr(shard, "propose", hold_marks)
    metadata._apply(DeleteTopic(TOPIC), ())
    await marking.wait()
    deleted = topic(instant)
    metadata._apply(UndeleteTopic(TOPIC, deleted.topic_id), ())
    await until(lambda: metadata.applied_index > deleted.deletion)
    landing.set_result(shard._apply(DropQueue(TOPIC, deleted.topic_id, 2, 0, deleted.deletion), ()))
    assert any(info.dropping for info in queue_infos(instant))
    await until(lambda: not any(info.dropping for info in queue_infos(instant)))


async def test_a_queue_reopens_if_its_deletion_is_aborted_during_a_sweep(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This node becomes leader of a shard with a queue that another leader marked, and an unknown group."""
    monkeypatch.setattr(reconcile, "SWEEP_MS", 3_600_000)
    (number,) = (await instant.create_topic(TOPIC, 1)).queue_shards
    metadata, shard = instant.host.shards[0], instant.host.shards[number]
    other = next(each for each in instant.host.shards.values() if each not in (metadata, shard))
    for away in (metadata, shard):
        instant.host.lead(away.number, "node-2")
    group = default_group("bank-a")
    metadata._apply(group, ())
    await until(lambda: lookup.group(other.view, "bank-a") is not None)
    metadata._apply(DeleteTopic(TOPIC), ())
    deleted = topic(instant)
    shard._apply(DropQueue(TOPIC, deleted.topic_id, 0, 0, deleted.deletion), ())
    plain, comparing, landing = shard.propose, asyncio.Event(), asyncio.get_running_loop().create_future()

    def hold_group(command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        if not isinstance(command, PutGroup) or command.name != group.name:
            return plain(command, bodies)
        comparing.set()
        return landing

    monkeypatch.setattr(shard, "propose", hold_group)
    instant.host.lead(number, "node-1")
    await comparing.wait()
    metadata._apply(UndeleteTopic(TOPIC, deleted.topic_id), ())
    assert any(info.dropping for info in queue_infos(instant))
    # The sweep has passed the topic, and is still waiting.
    await until(lambda: not any(info.dropping for info in queue_infos(instant)))
    landing.set_result(shard._apply(group, ()))


async def test_a_lagging_replica_does_not_free_a_name_too_early(instant: Running) -> None:
    node = instant
    await node.create_topic(TOPIC, QUEUES)
    # This node's follower replica of one shard does not have the topic yet. All other queues are marked.
    behind = node.host.shards[3]
    copy, behind.view = behind.view, SortedView()
    node.host.lead(3, "node-2")
    metadata = node.host.shards[0]
    await metadata.propose(DeleteTopic(TOPIC))
    found = topic(node)
    await metadata.propose(ConfirmDelete(TOPIC, found.topic_id, found.deletion))
    await until(lambda: queue_infos(node) == [])
    # Run one more full reconciliation.
    await node.node.parts.shards.reconcile.removal._remove()
    assert topic(node).confirmed
    behind.view = copy
    node.host.lead(3, "node-1")
    await until(lambda: topic(node) is None)
    assert queue_infos(node) == []


@pytest.mark.long
async def test_a_topic_can_be_created_and_deleted_repeatedly(node: Running) -> None:
    for sequence in range(1, 4):
        await node.create_topic(TOPIC, QUEUES)
        assert await publish(node, sequence) == [0] * QUEUES
        await delete(node)
        assert queue_infos(node) == []


async def test_a_topic_may_exist_after_its_creation_timed_out(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watching, "WAIT_S_MAX", 0.2)
    instant.host.lead(1, "node-2")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await instant.admin.CreateTopic(A.CreateTopicRequest(name=TOPIC, queue_count=QUEUES), timeout=SECONDS)
    assert error_info(caught.value).reason == "TIMED_OUT"
    assert error_info(caught.value).metadata["definite"] == "false"
    assert topic(instant) is not None


async def test_growth_before_the_first_await_is_not_missed(instant: Running) -> None:
    cluster = instant.node.parts.cluster
    waiting = cluster.wait_for_growth(TOPIC, 0)
    cluster.queue_grew(TOPIC, 0)
    await asyncio.wait_for(waiting, SECONDS)


async def test_a_queue_without_waiters_keeps_no_event(instant: Running) -> None:
    """Some programs use a new topic name on every start."""
    await instant.create_topic(TOPIC, 1)
    waiting = asyncio.ensure_future(instant.admin.Browse(A.BrowseRequest(topic=TOPIC, wait_ms=60_000)))
    growth = instant.node.parts.cluster._growth
    await until(lambda: len(growth))
    waiting.cancel()
    await until(lambda: not len(growth))
