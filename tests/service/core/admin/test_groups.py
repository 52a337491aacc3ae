"""Consumer group administration. A deleted group leaves no state, and a stale replica cannot bring it back."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

import grpc
import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.groups import GroupSettings
from tallymq.raftlog.errors import DiskFull
from tallymq.service.core import leaderless
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.cluster import nodes as admin_nodes
from tallymq.service.core.admin.groups import readers
from tallymq.service.core.consume import consumers
from tallymq.service.core.queries import replica_queries
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Command, CommitOffset, DropGroup, EnsureQueue, PutGroup
from tallymq.txn.model.outcomes import Result
from tallymq.txn.queries import lookup
from tests.support.operations import admin_of
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info
from tests.support.waiting import until

A, M = admin_pb2, messaging_pb2
TOPIC, GROUP, QUEUES = "transfers", "bank-b", 4
Propose = Callable[[Command, Sequence[bytes]], "asyncio.Future[Result]"]
SETTINGS = PutGroup(GROUP, 16, 30_000, 1_000, 300_000)


@pytest.fixture(autouse=True)
def pollers_leave_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(readers, "CLOSING_S", 0)
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)


async def publish_and_fail(node: Running) -> None:
    """Leave the group with a message on every queue that waits for its retry, and without leases."""
    for given in await publish_and_fetch(node):
        place = {"topic": TOPIC, "queue": given.queue, "lease": given.lease, "count": 1}
        request = M.NegativeAcknowledgeRequest(consumer_group=GROUP, ranges=[place], delay_ms=3_600_000)
        await node.messaging.NegativeAcknowledge(request, timeout=SECONDS)


async def publish_and_fetch(node: Running) -> list[messaging_pb2.Delivery]:
    """Publish a message to every queue, and lease each to the group without acknowledging it."""
    for queue in range(QUEUES):
        await node.messaging.Publish(M.PublishRequest(batches=[batch(TOPIC, bodies("a"), queue, QUEUES)]))
    return await fetch_all(node)


async def fetch_all(node: Running) -> list[messaging_pb2.Delivery]:
    """Fetch for the group until it has a message from every queue."""
    found: list[messaging_pb2.Delivery] = []
    while len(found) < QUEUES:
        request = M.FetchRequest(consumer_group=GROUP, topic=TOPIC, consumer=1, wait_ms=1_000)
        found += (await node.messaging.Fetch(request, timeout=SECONDS)).deliveries
    return found


async def delete(node: Running) -> admin_pb2.DeleteGroupReply:
    return await node.admin.DeleteGroup(A.DeleteGroupRequest(name=GROUP), timeout=SECONDS)


async def refused(node: Running) -> str:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await delete(node)
    return error_info(caught.value).reason


def held(node: Running) -> list[int]:
    """Return, for each queue, how many messages some group has not finished."""
    infos = [(shard.view, info) for shard in node.host.shards.values() for info in lookup.queues(shard.view, "", 0, 9)]
    watermarks = [lookup.group_watermarks(view, TOPIC, info.queue).values() for view, info in infos]
    return [
        info.next_offset - min(found, default=info.next_offset)
        for (_, info), found in zip(infos, watermarks, strict=True)
    ]


async def test_a_deleted_group_leaves_no_state(node: Running) -> None:
    await node.create_topic(TOPIC, QUEUES)
    await publish_and_fail(node)
    assert held(node) == [1] * QUEUES
    await delete(node)
    assert held(node) == [0] * QUEUES
    assert not (await node.admin.ListGroups(A.ListGroupsRequest())).groups
    assert await refused(node) == "UNKNOWN_GROUP"
    again = await fetch_all(node)
    assert [delivery.attempt for delivery in again] == [1] * QUEUES, "a new group of the name begins anew"


async def test_unstarted_queues_count_as_lag(node: Running) -> None:
    for topic in (TOPIC, "read-by-nobody"):
        await node.create_topic(topic, QUEUES)
        for queue in range(QUEUES):
            await node.messaging.Publish(M.PublishRequest(batches=[batch(topic, bodies("a", "b"), queue, QUEUES)]))
    request = M.FetchRequest(consumer_group=GROUP, topic=TOPIC, consumer=1, records_max=1, wait_ms=1_000)
    (delivery,) = (await node.messaging.Fetch(request, timeout=SECONDS)).deliveries
    shown = (await node.admin.GetGroup(A.GetGroupRequest(name=GROUP), timeout=SECONDS)).group.queues
    assert sorted((each.topic, each.queue, each.floor_offset, each.end_offset) for each in shown) == [
        (TOPIC, queue, 0, 2) for queue in range(QUEUES)
    ]
    assert {each.queue: each.next_offset for each in shown if each.next_offset} == {delivery.queue: 1}


async def test_a_node_counts_dead_letters_of_its_led_shards_on_request(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await instant.create_topic(TOPIC, QUEUES)
    for given in await publish_and_fetch(instant):
        place = {"topic": TOPIC, "queue": given.queue, "lease": given.lease, "count": 1}
        request = M.NegativeAcknowledgeRequest(consumer_group=GROUP, ranges=[place], dead_letter=True)
        await instant.messaging.NegativeAcknowledge(request, timeout=SECONDS)
    away = topic.queue_shards[0]
    instant.host.lead(away, "node-2")
    counted = (await instant.admin.GetNode(A.GetNodeRequest(counts_dead_letters=True), timeout=SECONDS)).report
    led = [shard for shard in topic.queue_shards if shard != away]
    assert [(each.group, each.messages) for each in counted.dead_letters.groups] == [(GROUP, len(led))]
    assert counted.dead_letters.groups[0].topic == TOPIC
    assert not (await instant.admin.GetNode(A.GetNodeRequest(), timeout=SECONDS)).report.HasField("dead_letters")
    monkeypatch.setattr(admin_nodes, "GROUPS_COUNTED_MAX", 0)
    await instant.admin.GetNode(A.GetNodeRequest(counts_dead_letters=True), timeout=SECONDS)
    assert not instant.node.parts.admin.nodes._dead_letters, "what is not told is not remembered"


async def test_concurrent_callers_share_one_dead_letter_count_that_yields(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fetch(instant)
    request, nodes, starts = (
        A.GetNodeRequest(counts_dead_letters=True),
        Admin(instant.node.parts.core, instant.node.parts.broker.call),
        list[bytes](),
    )
    views = [shard.view for shard in instant.host.shards.values()]
    for view in views:
        whole = view.range
        monkeypatch.setattr(view, "range", lambda *args, whole=whole: starts.append(args[0]) or whole(*args))

    async def turns(turn_s: float, callers: int) -> int:
        """Return how many loop iterations pass until each shard is read once and all callers have their answer."""
        monkeypatch.setattr(replica_queries, "SLICE_S", turn_s)
        starts.clear()
        counting, turns = asyncio.gather(*(nodes.get_node(request, Principal()) for _ in range(callers))), 0
        while not counting.done():
            await asyncio.sleep(0)
            turns += 1
        assert starts.count(keys.DEAD_LETTERS) == len(views)
        return turns

    assert await turns(0, 1) == await turns(SECONDS, 1) + len(views), "by the time that it takes, not for each queue"
    await turns(0, 10)


async def consumer() -> AsyncIterator[messaging_pb2.SubscribeRequest]:
    """Grant credit, and stay open until cancelled."""
    yield M.SubscribeRequest(start=M.SubscribeStart(consumer_group=GROUP, topic=TOPIC, consumer=1))
    yield M.SubscribeRequest(credit=M.Credit(records=100, record_bytes=1 << 20))
    await asyncio.Event().wait()


async def test_a_group_with_consumers_is_not_deleted(instant: Running) -> None:
    await instant.create_topic(TOPIC, QUEUES)

    subscription = instant.messaging.Subscribe(consumer())
    await until(lambda: instant.node.parts.data.consumers.count(GROUP) == 1)
    assert await refused(instant) == "GROUP_IN_USE"
    subscription.cancel()
    await until(lambda: instant.node.parts.data.consumers.count(GROUP) == 0)
    await delete(instant)


async def test_a_group_is_not_deleted_between_two_polls(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fail(instant)
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 3_600)
    assert await refused(instant) == "GROUP_IN_USE"
    await instant.admin.DeleteTopic(A.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)
    await delete(instant)


async def test_a_group_is_not_deleted_until_its_leases_have_run_out(instant: Running) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fetch(instant)
    assert await refused(instant) == "GROUP_IN_USE"
    # No timer fires, as on a full disk.
    later_ms = instant.host.now_ms() + 60_000
    instant.host.now_ms = lambda: later_ms
    await delete(instant)


async def test_a_group_that_consumes_by_offsets_is_not_deleted(instant: Running) -> None:
    route = await instant.create_topic(TOPIC, QUEUES)
    await instant.admin.PutGroup(A.PutGroupRequest(name=GROUP), timeout=SECONDS)
    topic_id = instant.node.parts.cluster.topic(TOPIC).topic_id
    await instant.host.shards[route.queue_shards[0]].propose(CommitOffset(GROUP, TOPIC, topic_id, 0, 0))
    assert await refused(instant) == "GROUP_IN_USE"


async def test_a_leaderless_shard_only_delays_a_deletion(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaderless, "ELECTION_WAIT_MS", 0)
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fail(instant)
    instant.host.lead(2, "")
    deleting = [asyncio.ensure_future(delete(instant)) for _ in range(5)]
    await until(lambda: sum(held(instant)) == 1)
    deleting.append(asyncio.ensure_future(delete(instant)))
    await until(lambda: instant.node.parts.data.draining.in_flight == len(deleting))
    assert not any(each.done() for each in deleting)
    instant.host.lead(2, "node-1")
    await asyncio.gather(*deleting)
    assert held(instant) == [0] * QUEUES


async def test_a_group_recreated_during_its_deletion_gets_all_messages(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No later publish is needed to wake the consumer."""
    monkeypatch.setattr(leaderless, "ELECTION_WAIT_MS", 0)
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fail(instant)
    instant.host.lead(2, "")
    deleting = asyncio.ensure_future(delete(instant))
    await until(lambda: sum(held(instant)) == 1)
    subscription = instant.messaging.Subscribe(consumer(), timeout=SECONDS)
    given = [(await subscription.read()).delivery.queue for _ in range(QUEUES - 1)]
    assert not deleting.done(), "there is another group of the name, and still something of the deleted one"
    instant.host.lead(2, "node-1")
    await deleting
    given.append((await subscription.read()).delivery.queue)
    assert sorted(given) == list(range(QUEUES))
    subscription.cancel()


async def test_a_full_disk_does_not_block_a_deletion(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await publish_and_fail(instant)
    for shard in instant.host.shards.values():
        monkeypatch.setattr(shard, "propose", partial(propose_on_full_disk, shard.propose))
    asking = asyncio.ensure_future(instant.admin.CreateTopic(A.CreateTopicRequest(name="pending"), timeout=SECONDS))
    await delete(instant)
    assert held(instant) == [0] * QUEUES
    asking.cancel()


def propose_on_full_disk(plain: Propose, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
    if isinstance(command, EnsureQueue | PutGroup):
        raise DiskFull
    return plain(command, bodies)


def on_shard(node: Running, shard: int, name: str = GROUP) -> bool:
    return lookup.group(node.host.shards[shard].view, name) is not None


async def compared(node: Running, name: str = "another") -> None:
    """Wait for another reconciliation of all led shards, shown by a new group reaching each of them."""
    await node.admin.PutGroup(A.PutGroupRequest(name=name))
    led = [number for number, shard in node.host.shards.items() if shard.is_leader]
    await until(lambda: all(on_shard(node, number, name) for number in led))


async def test_reverted_settings_reach_every_shard_at_once(instant: Running) -> None:
    # A full reconciliation runs only occasionally.
    instant.node.parts.shards.reconcile._alarm.stop()
    shards = instant.host.shards
    for lease_ms in (30_000, 5_000, 30_000):
        await shards[0].propose(replace(SETTINGS, lease_ms=lease_ms))
        await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)
    # Change and revert the settings again, while the last shard rejects writes.
    shards[2].fail_next = [DiskFull()] * 1_000
    await shards[0].propose(replace(SETTINGS, lease_ms=5_000))
    await until(lambda: lookup.group(shards[1].view, GROUP) == lookup.group(shards[0].view, GROUP))
    await shards[0].propose(SETTINGS)
    shards[2].fail_next.clear()
    await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)


async def settled_at_once(_shard: object) -> None:
    """Only the leader of the metadata shard looks for groups to adopt."""


async def test_settings_reverted_during_a_sweep_reach_every_shard(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    reconcile, shards = instant.node.parts.shards.reconcile, instant.host.shards
    compare = reconcile._compare
    other = replace(SETTINGS, lease_ms=5_000)
    reconcile._alarm.stop()
    monkeypatch.setattr(reconcile, "_try_to_adopt", settled_at_once)

    async def compare_while_they_change(settled: object, alarm: object) -> bool:
        is_done = await compare(settled, alarm)  # type: ignore[arg-type]
        if alarm is reconcile._alarm and lookup.group(shards[0].view, GROUP) == lookup.group(shards[1].view, GROUP):
            await shards[0].propose(other)
            await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)
            # The full reconciliation ends in this same loop iteration.
            shards[0]._apply(SETTINGS, ())
        return is_done

    await shards[0].propose(SETTINGS)
    await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)
    with monkeypatch.context() as patched:
        patched.setattr(reconcile, "_compare", compare_while_they_change)
        await reconcile._compare_all()
    await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)


@pytest.mark.parametrize("topic", ["", TOPIC])
async def test_settings_are_on_all_shards_when_the_call_returns(instant, topic):
    await admin_of(instant.node.parts.broker).groups.put_group(Principal(), GROUP, GroupSettings(attempts_max=2), topic)
    (info,) = {lookup.group(shard.view, GROUP) for shard in instant.host.shards.values()}
    assert (info.policies[0] if topic else info).attempts_max == 2


@pytest.mark.long
async def test_a_stale_node_does_not_recreate_a_deleted_group(instant: Running) -> None:
    instant.host.lead(2, "node-2")
    await instant.admin.PutGroup(A.PutGroupRequest(name=GROUP))
    await until(lambda: on_shard(instant, 1))
    await delete(instant)
    instant.host.shards[2]._apply(SETTINGS, ())
    await compared(instant, "a-third")
    assert [shard for shard in instant.host.shards if on_shard(instant, shard)] == [2]
    instant.host.lead(2, "node-1")
    await until(lambda: not on_shard(instant, 2))
    await compared(instant)
    assert not any(on_shard(instant, shard) for shard in instant.host.shards)


async def test_a_stale_leader_does_not_undo_a_deletion_on_its_shard(instant: Running) -> None:
    await instant.admin.PutGroup(A.PutGroupRequest(name=GROUP))
    await until(lambda: on_shard(instant, 2))
    instant.host.shards[2].propose(DropGroup(GROUP, 1 << 40, 100))
    assert not on_shard(instant, 2)
    await compared(instant)
    assert not on_shard(instant, 2)
