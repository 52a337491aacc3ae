"""A group leaves a topic on a node: who counts as a reader, and shards that learn of it late."""

import asyncio

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.messaging_pb2 import PublishRequest
from tallymq.raftlog.errors import DiskFull
from tallymq.raftlog.node.shard import Accepts, is_admitted
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.admin.groups import readers
from tallymq.service.core.consume import consumers
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.queries.topic_groups import groups_of
from tallymq.txn.model.commands import (
    BeginReset,
    CommitOffset,
    CountUsage,
    Lease,
    LeasedRange,
    LeaveTopic,
    NegativeAcknowledge,
)
from tallymq.txn.model.types import QueueTarget, Reset
from tallymq.txn.queries import lookup, quotas, resets
from tests.support.instant_host import InstantShard
from tests.support.operations import admin_of
from tests.support.reference_counts import wrong_usage
from tests.support.service.consuming import GROUP, LONG_MS, TOPIC, Subscriber, fetch, fetch_as_group, publish
from tests.support.service.membership import refused
from tests.support.service.running import SECONDS, batch, bodies
from tests.support.waiting import until

QUEUES = 4


@pytest.fixture(autouse=True)
def no_wait_for_closing_streams(monkeypatch):
    monkeypatch.setattr(readers, "CLOSING_S", 0)


@pytest.fixture
async def route(instant):
    """The topic has a queue on each shard, and the group holds them all."""
    made = await instant.create_topic(queue_count=QUEUES)
    await hold(instant, TOPIC)
    return made


async def hold(node, topic, group=GROUP):
    await node.admin.UpdateGroup(pb.UpdateGroupRequest(name=group, topic=topic, create=True), timeout=SECONDS)


async def leave(node, topic=TOPIC, group=GROUP, **fields):
    return await node.admin.LeaveTopic(pb.LeaveTopicRequest(group=group, topic=topic, **fields), timeout=SECONDS)


def queues_with_positions(node, route):
    views = [node.host.shards[number].view for number in route.queue_shards]
    return [queue for queue, view in enumerate(views) if lookup.group_queue(view, GROUP, TOPIC, queue)]


async def leave_without_a_shard(node, route):
    """Begin a departure while another node leads one of the topic's shards, and does nothing. Return its queue."""
    cluster = node.node.parts.cluster
    late = [*route.queue_shards].index(max(route.queue_shards))
    node.host.lead(route.queue_shards[late], "node-2")
    await cluster.require(cluster.metadata, LeaveTopic(GROUP, TOPIC))
    await until(lambda: queues_with_positions(node, route) == [late])
    return late


def take_over(node, shard):
    node.host.lead(shard, node.node.parts.cluster.node)


async def actions_in_audit_log(node):
    records = (await node.admin.ListAuditRecords(pb.ListAuditRecordsRequest())).records
    return [(each.resource, each.detail) for each in records if each.action == "leave_topic"]


async def test_every_shard_has_removed_its_positions_when_the_call_returns(instant, route):
    for queue in range(QUEUES):
        await publish(instant, "a", "b", queue=queue, queue_count=QUEUES)
    assert await leave(instant) == pb.LeaveTopicReply(unread=2 * QUEUES, was_member=True)
    assert queues_with_positions(instant, route) == []


async def test_only_a_departure_that_changes_something_is_audited(instant, route):
    before = instant.state()
    await leave(instant, dry_run=True)
    assert instant.state() == before
    await leave(instant)
    assert not (await leave(instant)).was_member
    assert await actions_in_audit_log(instant) == [(GROUP, f'topic="{TOPIC}"')]


async def test_a_subscriber_counts_on_its_own_topic_until_it_closes(instant, route):
    await instant.create_topic("other")
    await hold(instant, "other")
    subscriber = await Subscriber(instant).start()
    await until(lambda: instant.node.parts.data.consumers.count(GROUP))
    assert await refused(leave(instant, dry_run=True)) == "GROUP_IN_USE"
    assert (await leave(instant, "other")).was_member
    subscriber.stream.cancel()
    await until(lambda: not instant.node.parts.data.consumers.count(GROUP))
    assert (await leave(instant)).was_member


async def test_a_poller_counts_between_its_polls(instant, route, monkeypatch):
    await instant.messaging.Fetch(fetch(), timeout=SECONDS)
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 3_600)
    assert await refused(leave(instant)) == "GROUP_IN_USE"
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    assert (await leave(instant)).was_member


async def test_a_long_poll_counts_while_it_waits(instant, route, monkeypatch):
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    waiting = instant.messaging.Fetch(fetch(wait_ms=30_000))
    await until(lambda: instant.node.parts.data.consumers.is_reading(GROUP, TOPIC))
    assert await refused(leave(instant)) == "GROUP_IN_USE"
    waiting.cancel()


async def test_a_forwarded_stream_without_credit_counts(instant, route):
    await instant.node.parts.core.forwarding.call(Messaging.check_consumer, SYSTEM, GROUP, TOPIC)
    assert await refused(leave(instant)) == "GROUP_IN_USE"


async def test_a_poller_that_is_still_busy_with_a_message_counts(instant, route, monkeypatch):
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    await publish(instant, "a", queue_count=QUEUES)
    await instant.messaging.Fetch(fetch(wait_ms=30_000, lease_ms=LONG_MS), timeout=SECONDS)
    assert await refused(leave(instant)) == "GROUP_IN_USE"


async def test_a_consumer_by_offsets_counts(instant, route):
    topic_id = instant.node.parts.cluster.topic(TOPIC).topic_id
    await instant.host.shards[route.queue_shards[0]].propose(CommitOffset(GROUP, TOPIC, topic_id, 0, 0))
    assert await refused(leave(instant)) == "GROUP_IN_USE"


async def test_it_works_on_a_full_disk(instant, route, monkeypatch):
    propose = InstantShard.propose

    def propose_on_full_disk(shard, command, bodies=()):
        if not is_admitted(command, Accepts.FREEING):
            raise DiskFull("no space")
        return propose(shard, command, bodies)

    monkeypatch.setattr(InstantShard, "propose", propose_on_full_disk)
    await leave(instant)
    assert queues_with_positions(instant, route) == []


async def test_a_tenant_at_its_quota_leaves_and_its_usage_stays_right(instant):
    tenants = admin_of(instant.node.parts.broker).tenants
    await tenants.create_tenant(SYSTEM, "acme", {})
    shard = instant.host.shards[(await instant.create_topic("acme/t", 1)).queue_shards[0]]
    await shard.propose(CountUsage(1_000))
    await instant.messaging.Publish(PublishRequest(batches=[batch("acme/t", bodies("a"), 0, 1)]), timeout=SECONDS)
    await hold(instant, "acme/t", "acme/g")
    (span,) = (await shard.propose(Lease("acme/g", "acme/t", 0, 1, 1, 1_000, LONG_MS, False))).spans
    await shard.propose(NegativeAcknowledge("acme/g", (LeasedRange("acme/t", 0, span.lease, 0, 1),), 0, "no", True))
    await tenants.update_tenant(SYSTEM, "acme", {"stored_bytes": 1, "groups": 1})

    assert (await leave(instant, "acme/t", "acme/g")).dead_letters == 1

    assert quotas.is_counted(shard.view)
    assert not wrong_usage(shard.view)


async def test_nothing_changes_while_a_shard_cannot_be_counted(instant, route):
    instant.host.lead(max(route.queue_shards), "")
    assert await refused(leave(instant))
    assert queues_with_positions(instant, route) == [*range(QUEUES)]


async def test_a_shards_next_leader_finishes_the_departure(instant, route):
    late = await leave_without_a_shard(instant, route)
    take_over(instant, route.queue_shards[late])
    await until(lambda: queues_with_positions(instant, route) == [])


async def test_new_leaders_leave_a_group_alone_that_has_returned(instant, route):
    late = await leave_without_a_shard(instant, route)
    early = (late + 1) % QUEUES
    await publish(instant, "a", queue=early, queue_count=QUEUES)
    await fetch_as_group(instant, GROUP, 1)
    for shard in route.queue_shards:
        instant.host.lead(shard, "node-2")
        take_over(instant, shard)
    await until(lambda: late not in queues_with_positions(instant, route))
    view = instant.host.shards[route.queue_shards[early]].view
    assert lookup.group_queue(view, GROUP, TOPIC, early).floor_offset == 1


async def test_a_shard_that_is_behind_does_not_put_the_group_on_added_queues(instant, route):
    await instant.messaging.Fetch(fetch(), timeout=SECONDS)
    cluster = instant.node.parts.cluster
    assert await groups_of(cluster, cluster.topic(TOPIC)) == [GROUP]
    await leave_without_a_shard(instant, route)
    assert await groups_of(cluster, cluster.topic(TOPIC)) == []


def begin_reset(node):
    targets = tuple(QueueTarget(queue, 0) for queue in range(QUEUES))
    topic_id = node.node.parts.cluster.topic(TOPIC).topic_id
    return node.host.shards[0].propose(BeginReset(GROUP, topic_id, Reset(TOPIC, "", "", "id", False, 0, 0), targets))


async def until_no_reset_is_pending(node):
    await until(lambda: not resets.pending(node.host.shards[0].view, None, 1))


async def test_a_departure_ends_a_pending_reset(instant, route):
    cluster = instant.node.parts.cluster
    await asyncio.gather(begin_reset(instant), cluster.metadata.propose(LeaveTopic(GROUP, TOPIC)))
    await until_no_reset_is_pending(instant)
    await until(lambda: queues_with_positions(instant, route) == [])


async def test_a_later_reset_is_not_undone_on_a_shard_that_is_behind(instant, route):
    late = await leave_without_a_shard(instant, route)
    await begin_reset(instant)
    shard = instant.host.shards[route.queue_shards[late]]
    take_over(instant, shard.number)
    await until_no_reset_is_pending(instant)
    await until(lambda: lookup.group(shard.view, GROUP) == lookup.group(instant.host.shards[0].view, GROUP))
    assert queues_with_positions(instant, route) == [*range(QUEUES)]


async def test_the_options_for_a_deleted_topic_can_be_removed(instant, route):
    await instant.admin.DeleteTopic(pb.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)
    assert await leave(instant) == pb.LeaveTopicReply(was_member=True)
    assert not (await instant.admin.GetGroup(pb.GetGroupRequest(name=GROUP))).group.held_topics
