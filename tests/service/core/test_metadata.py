"""Reads and writes of topics and groups are linearizable, and go through the leader."""

import asyncio
from collections.abc import Awaitable, Callable

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.raftlog import errors
from tallymq.txn.model.commands import CreateTopic, PutGroup
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, error_info
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

A = admin_pb2
TOPIC, GROUP = "transfers", "bank-b"
SETTINGS = PutGroup(GROUP, 16, 30_000, 1_000, 300_000)

READS: dict[str, Callable[[Running], Awaitable[object]]] = {
    "GetTopic": lambda node: node.admin.GetTopic(A.GetTopicRequest(name=TOPIC), timeout=SECONDS),
    "ListTopics": lambda node: node.admin.ListTopics(A.ListTopicsRequest(), timeout=SECONDS),
    "GetGroup": lambda node: node.admin.GetGroup(A.GetGroupRequest(name=GROUP), timeout=SECONDS),
    "ListGroups": lambda node: node.admin.ListGroups(A.ListGroupsRequest(), timeout=SECONDS),
}


async def refused(call: Awaitable[object]) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


@pytest.mark.parametrize("read", READS)
async def test_a_possibly_stale_replica_is_not_read(instant: Running, read: str) -> None:
    await instant.create_topic(TOPIC)
    await instant.host.shards[0].propose(SETTINGS)
    await READS[read](instant)
    instant.host.lead(0, "node-2")
    assert await refused(READS[read](instant)) == "NOT_LEADER"


@pytest.mark.parametrize("read", READS)
async def test_a_leader_confirms_its_leadership_before_a_read(
    instant: Running, monkeypatch: pytest.MonkeyPatch, read: str
) -> None:
    await instant.create_topic(TOPIC)
    await instant.host.shards[0].propose(SETTINGS)

    def deposed() -> asyncio.Future[None]:
        asked: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        asked.set_exception(errors.NotLeader("node-2"))
        return asked

    monkeypatch.setattr(instant.host.shards[0], "read_barrier", deposed)
    assert await refused(READS[read](instant)) == "NOT_LEADER"


async def test_a_read_sees_writes_acknowledged_by_other_nodes(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = instant.host.shards[0]
    await instant.create_topic(TOPIC)
    plain = metadata.read_barrier

    def behind() -> asyncio.Future[None]:
        """The replica only now applies what the previous leader had acknowledged."""
        metadata._apply(CreateTopic("made-before", (1,), 1_000, 0), ())
        metadata._apply(PutGroup("seen-before", 16, 30_000, 1_000, 300_000), ())
        return plain()

    monkeypatch.setattr(metadata, "read_barrier", behind)
    assert len((await instant.admin.GetTopic(A.GetTopicRequest(name="made-before"))).topic.queue_shards) == 1
    assert (await instant.admin.GetGroup(A.GetGroupRequest(name="seen-before"))).group.name == "seen-before"


@pytest.mark.parametrize("read", READS)
async def test_reading_stores_nothing(instant: Running, read: str) -> None:
    await instant.create_topic(TOPIC)
    await instant.host.shards[0].propose(SETTINGS)
    before = instant.host.shards[0].applied_index
    await READS[read](instant)
    assert instant.host.shards[0].applied_index == before


async def test_a_group_once_shown_exists_under_any_leader(instant: Running) -> None:
    """The leader of another shard sees the group first. The metadata shard stores it before any client is told."""
    await instant.host.shards[2].propose(SETTINGS)
    assert lookup.group(instant.host.shards[0].view, GROUP) is None
    shown = await instant.admin.GetGroup(A.GetGroupRequest(name=GROUP), timeout=SECONDS)
    assert shown.group.settings.attempts_max == 16
    assert lookup.group(instant.host.shards[0].view, GROUP) is not None


async def delete(node: Running) -> object:
    return await node.admin.DeleteTopic(A.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)


async def test_concurrent_deletions_of_a_topic_get_the_same_reply(instant: Running) -> None:
    await instant.create_topic(TOPIC)
    view = instant.host.shards[0].view
    instant.host.lead(2, "")
    first = asyncio.ensure_future(delete(instant))
    await until(lambda: lookup.topic(view, TOPIC).deleting)
    second = asyncio.ensure_future(delete(instant))
    create = A.CreateTopicRequest(name=TOPIC, queue_count=4)
    assert await refused(instant.admin.CreateTopic(create, timeout=SECONDS)) == "TOPIC_DELETING"
    assert (await instant.admin.GetTopic(A.GetTopicRequest(name=TOPIC))).topic.state == A.TOPIC_STATE_DELETING
    assert not first.done()
    instant.host.lead(2, "node-1")
    await asyncio.gather(first, second)
    assert lookup.topic(view, TOPIC) is None
    assert await refused(delete(instant)) == "UNKNOWN_TOPIC"


async def test_creating_a_topic_that_is_deleted_meanwhile_is_answered(instant: Running) -> None:
    """The topic was created. Waiting for queues that will never be created would end in an unknown outcome."""
    instant.host.lead(1, "node-2")
    create = A.CreateTopicRequest(name=TOPIC, queue_count=4)
    making = asyncio.ensure_future(instant.admin.CreateTopic(create, timeout=SECONDS))
    view = instant.host.shards[0].view
    await until(lambda: lookup.topic(view, TOPIC) is not None)
    deleting = asyncio.ensure_future(delete(instant))
    made = await making
    assert (made.topic.name, len(made.topic.queue_shards)) == (TOPIC, 4)
    instant.host.lead(1, "node-1")
    await deleting
    assert lookup.topic(view, TOPIC) is None
