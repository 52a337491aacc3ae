"""Each quota on a node, as clients see it."""

import asyncio
import time

import grpc
import pytest

from tallymq import AsyncTally, exceptions
from tallymq.proto import admin_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.model import EncodedBatch, HalfFrame
from tallymq.service.controllers import quotas as exchange
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.quotas import charges, storage
from tallymq.txn.model.commands import Decide, Decision, DeleteGroup, Prepare, StoreCopies
from tallymq.txn.model.mirror import Copy, Origin
from tallymq.txn.model.types import Batch, Identity, Participant
from tallymq.txn.queries import quotas as quota_queries
from tests.support.operations import admin_of
from tests.support.service.bootstrapped import MEMBERS
from tests.support.service.broker import prepare
from tests.support.service.running import SECONDS, batch, bodies, error_info, running
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

BOB = Principal("acme/bob")


@pytest.fixture
async def acme(instant, monkeypatch):
    """Sets quotas of the tenant acme, or of a user. The tenant has the topic acme/t, and there is also other/t."""
    monkeypatch.setattr(exchange, "INTERVAL_MS", 10)
    tenants = admin_of(instant.node.parts.broker).tenants
    await tenants.create_tenant(SYSTEM, "acme", {})
    for name in ("acme/t", "other/t"):
        await instant.create_topic(name, 1)

    async def set_quotas(user="", **changes):
        await (tenants.update_user_quotas if user else tenants.update_tenant)(SYSTEM, user or "acme", changes)

    return set_quotas


@pytest.fixture
async def tally(instant):
    async with AsyncTally(f"tally://{instant.node.address}", group="bank", timeout_s=SECONDS) as client:
        yield client


def usage(node, subject="acme/"):
    return node.node.parts.admin.tenants.accounts.of([subject])[0].usage


def publish(node, topic, count=1, text="x", due_ms=0, **fields):
    records = batch(topic, bodies(*[text] * count), 0, 1, (due_ms,) * count if due_ms else ())
    return node.messaging.Publish(pb.PublishRequest(batches=[records], **fields), timeout=SECONDS)


async def exceeded(call):
    """Return the text of a call's QUOTA_EXCEEDED."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    info = error_info(caught.value)
    assert (info.reason, info.metadata["definite"], info.metadata["retryable"]) == ("QUOTA_EXCEEDED", "true", "true")
    assert int(info.metadata["retry_after_ms"]) > 0
    return caught.value.details()


@pytest.mark.parametrize("quota", ["messages_per_second", "bytes_per_second"])
async def test_a_rate_stops_only_new_frames_of_its_tenant(instant, acme, quota):
    await acme(**{quota: 1})
    identity = pb.FrameIdentity(instance=7, sequence=1)
    await publish(instant, "acme/t", 500, identity=identity)
    assert "tenant acme: 1 " in await exceeded(publish(instant, "acme/t"))
    await publish(instant, "acme/t", 500, identity=identity)
    await publish(instant, "other/t")
    page = instant.node.parts.core.metrics.page().decode()
    assert f'tallymq_quota_rejections_total{{quota="{quota}",scope="tenant"}} 1.0' in page
    assert f'tallymq_tenant_quota{{quota="{quota}",tenant="acme"}} 1.0' in page
    assert 'tallymq_tenant_usage{quota="topics",tenant="acme"} 1.0' in page


async def test_the_sdk_waits_for_the_retry_time_or_raises_it(instant, acme, tally, monkeypatch):
    monkeypatch.setattr("tallymq._produce.batcher.RETRY_MARGIN_S", 20)
    await acme(messages_per_second=1_000)
    await publish(instant, "acme/t", 1_200)
    assert (await tally.publish("acme/t", "x")).offset == 1_200
    half = await tally.prepare("acme/t", "decided beyond the quota")
    await acme(messages_per_second=1)
    await publish(instant, "acme/t", 500)
    with pytest.raises(exceptions.QuotaExceeded) as caught:
        await tally.publish("acme/t", "x", timeout_s=20)
    assert (caught.value.retry_after_s, caught.value.topic) == (5, "acme/t")
    await half.commit()


@pytest.mark.parametrize("is_delayed", [False, True])
async def test_stored_bytes_count_until_their_topic_is_deleted(instant, acme, is_delayed):
    await acme(stored_bytes=10_000)
    await publish(instant, "acme/t", 20, "x" * 1_000, int(time.time() * 1_000) + 3_600_000 if is_delayed else 0)
    enforcer = instant.node.parts.quotas._enforcer
    await until(lambda: not enforcer.added_bytes and 20_000 < usage(instant).stored_bytes < 21_000)
    assert "10,000 stored bytes" in await exceeded(publish(instant, "acme/t"))
    await instant.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="acme/t"))
    await instant.create_topic("acme/t", 1)
    await until(lambda: not usage(instant).stored_bytes)
    await publish(instant, "acme/t")


async def measured(node, low, high):
    """Wait until a measurement, and not just the count of accepted bytes, shows a usage in this range."""
    enforcer = node.node.parts.quotas._enforcer
    await until(lambda: not enforcer.added_bytes and low <= usage(node).stored_bytes <= high)


async def test_half_messages_count_until_they_are_rolled_back_and_decisions_pass(instant, acme, tally):
    await acme(stored_bytes=10_000)
    kept, dropped = [await tally.prepare("acme/t", "x" * size) for size in (1_000, 20_000)]
    await measured(instant, 21_000, 21_200)
    await exceeded(publish(instant, "acme/t"))
    await kept.commit()
    await dropped.rollback()
    await measured(instant, 1_000, 1_100)
    await publish(instant, "acme/t")


async def test_a_batch_counts_whole_while_any_of_its_messages_is_kept(instant, acme):
    await acme(stored_bytes=10_000)
    cluster, records = instant.node.parts.cluster, pb.RecordBatch(records=bodies("x" * 20_000, *"x" * 99))
    encoded, shard = records.SerializeToString(), cluster.shard_of_queue(cluster.topic("acme/t"), 0)
    frame = Identity(1, 1, shard.clock_ms + 60_000), "p", "", (Batch("acme/t", 0, 1, 100, 0, len(encoded), 0),)
    await until(lambda: quota_queries.is_counted(shard.view))
    (half,) = (await cluster.propose(shard, Prepare(*frame, 60_000), [encoded])).batches
    await cluster.require(shard, Decide("p", "", "call", (Decision(half.index, 0, 1, 1, 1, (1 << 100) - 2),)))
    await measured(instant, len(encoded) - 1, len(encoded))
    await exceeded(publish(instant, "acme/t"))


async def test_rolled_back_messages_count_beyond_an_allowance(instant, acme, tally, monkeypatch):
    monkeypatch.setattr(storage, "REMEMBERED_BYTES_FREE_MIN", 0)
    await acme(stored_bytes=10_000)
    await until(lambda: all(quota_queries.is_counted(shard.view) for shard in instant.host.shards.values()))
    for usage_bytes in (0, 8_000, 17_000):
        await (await tally.prepare("acme/t", "x" * 9_000)).rollback()
        await measured(instant, usage_bytes, usage_bytes + 300)
    await exceeded(publish(instant, "acme/t"))


async def test_each_delayed_message_counts_by_its_own_size(instant, acme):
    now_ms = int(time.time() * 1_000)
    await publish(instant, "acme/t", 40, "x", now_ms + 3_600_000)
    for number in range(40):
        await publish(instant, "acme/t", 1, "x", now_ms + 3_600_000 + number)
    await publish(instant, "acme/t", 1, "x" * 50_000, now_ms + 7_200_000)
    await measured(instant, 50_000, 51_000)


async def test_dead_letters_count_and_can_be_deleted_beyond_the_quota(instant, acme, tally):
    await acme(stored_bytes=10_000)
    await publish(instant, "acme/t", text="x" * 20_000)
    async for message in tally.receive("acme/t", group="acme/g", limit=1):
        await message.reject()
    await measured(instant, 40_000, 40_100)
    await tally.admin.delete_dead_letters("acme/g", "acme/t")
    await measured(instant, 20_000, 20_100)


async def test_a_stored_request_is_answered_again_beyond_the_quota(instant, acme, tally):
    await acme(stored_bytes=100)
    first = await tally.publish("acme/t", "x" * 200, request_id="once")
    assert (await tally.publish("acme/t", "x" * 200, request_id="once", timeout_s=5)).id == first.id


async def test_a_mirror_stores_nothing_beyond_the_quota(instant, acme):
    await acme(stored_bytes=100)
    cluster = instant.node.parts.cluster
    topic = cluster.topic("acme/t")
    copy, batches = Copy(Origin("paris", 0, 1, 1), 1, 1, 0), (Batch("acme/t", 0, 1, 1, 0, 200, 0),)
    command = StoreCopies("acme/t", topic.topic_id, 0, "paris", 0, (), 0, batches, (copy,))
    await cluster.propose(cluster.shard_of_queue(topic, 0), command, [bytes(200)])
    with pytest.raises(Refused, match="100 stored bytes"):
        cluster.propose(cluster.shard_of_queue(topic, 0), command, [bytes(200)])


async def test_a_shard_counts_what_it_had_before_the_first_tenant(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "INTERVAL_MS", 10)
    monkeypatch.setattr(exchange, "COUNTED_AT_ONCE", 1)
    async with running(tmp_path, instant=True, members=MEMBERS) as node:
        node.host.connected |= {"node-2", "node-3"}
        await node.create_topic("acme/t", 1)
        for _ in range(3):
            await prepare(node, BOB, 100)
        await admin_of(node.node.parts.broker).tenants.create_tenant(SYSTEM, "acme", {})
        await measured(node, 1_500, 1_500)


@pytest.mark.parametrize("leads_metadata", [True, False])
async def test_no_way_of_creating_a_group_passes_the_quota(instant, acme, leads_metadata):
    await acme(groups=2)
    topic = await instant.create_topic("acme/wide", 4)
    queue = next(queue for queue, shard in enumerate(topic.queue_shards) if shard)
    await instant.messaging.Publish(pb.PublishRequest(batches=[batch("acme/wide", bodies("x"), queue, 4)]))
    if not leads_metadata:
        instant.host.lead(0, "node-2")

    def fetch(group):
        return instant.messaging.Fetch(pb.FetchRequest(consumer_group=group, topic="acme/wide", consumer=1))

    found = await asyncio.gather(*(fetch(f"acme/{n}") for n in range(5)), return_exceptions=True)
    created = [f"acme/{n}" for n, each in enumerate(found) if not isinstance(each, Exception)]
    assert len(created) == 2
    assert "tenant acme: 2 consumer groups" in await exceeded(fetch("acme/more"))
    await fetch(created[0])
    await fetch("other/g")
    if leads_metadata:
        assert usage(instant).groups == 2
        await exceeded(instant.admin.PutGroup(admin_pb2.PutGroupRequest(name="acme/more")))
        await exceeded(instant.admin.UpdateGroup(admin_pb2.UpdateGroupRequest(name="acme/more", create=True)))
        await exceeded(instant.messaging.JoinGroup(pb.JoinGroupRequest(consumer_group="acme/more", topic="acme/wide")))
        # The group has just polled, so an operator could not delete it yet.
        await instant.host.shards[0].propose(DeleteGroup(created[0]))
        await until(lambda: usage(instant).groups == 1)
        await fetch("acme/more")


async def test_deleted_groups_use_up_an_allowance_that_stops_only_new_names(instant, acme, tally, monkeypatch):
    monkeypatch.setattr(charges, "GROUP_NAME_BYTES_FREE_MIN", 200)
    await acme(stored_bytes=100)
    await until(lambda: quota_queries.is_counted(instant.host.shards[0].view))

    def fetch(group):
        return instant.messaging.Fetch(pb.FetchRequest(consumer_group=group, topic="acme/t", consumer=1))

    for name in ("acme/1", "acme/1", "acme/1", "acme/2", "acme/3"):
        await tally.admin.create_group(name)
        await tally.admin.delete_group(name)
    assert "tenant acme: 200 bytes of group names" in await exceeded(fetch("acme/4"))
    await exceeded(instant.admin.PutGroup(admin_pb2.PutGroupRequest(name="acme/4")))
    await publish(instant, "acme/t")
    assert (await fetch("acme/1")).deliveries
    await fetch("other/4")
    for name, stored_bytes in (("acme/4", 250), ("acme/5", 0)):
        await exceeded(fetch(name))
        await acme(stored_bytes=stored_bytes)
        await fetch(name)


async def test_accepted_bytes_count_before_the_next_measurement(instant, acme):
    await acme(stored_bytes=100)
    instant.node.parts.quotas.stop()
    await publish(instant, "acme/t", text="x" * 100)
    await exceeded(publish(instant, "acme/t"))


async def test_a_coordinator_is_admitted_while_its_participants_fill_the_quota(instant, acme):
    await acme(in_doubt=2)
    await prepare(instant, BOB, 2)
    await until(lambda: usage(instant).in_doubt == 2)
    frame = HalfFrame([EncodedBatch("acme/t", b"", [0], 0, 1)], participants=(Participant(0, 1, 0),))
    enforcer = instant.node.parts.quotas._enforcer
    enforcer.admit(BOB.name, frame)
    await acme(in_doubt=1)
    with pytest.raises(Refused, match="QUOTA_EXCEEDED"):
        enforcer.admit(BOB.name, frame)


async def test_transactions_in_doubt_stop_prepares_until_they_are_decided(instant, acme, tally):
    await acme(in_doubt=1)
    half = await tally.prepare("acme/t", "x")
    await until(lambda: usage(instant).in_doubt == 1)
    with pytest.raises(Refused, match="tenant acme: 1 transactions in doubt"):
        await prepare(instant, BOB)
    await publish(instant, "acme/t")
    await half.commit()
    await tally.prepare("acme/t", "x")


@pytest.mark.parametrize("quota", ["in_doubt", "messages_per_second", "stored_bytes"])
async def test_a_users_quota_leaves_the_other_users_alone(instant, acme, quota):
    await acme(BOB.name, **{quota: 2})
    await publish(instant, "acme/t")
    await until(lambda: usage(instant).stored_bytes)
    if quota != "stored_bytes":
        await prepare(instant, BOB, 500)
    if quota == "in_doubt":
        await until(lambda: usage(instant, BOB.name).in_doubt == 500)
    with pytest.raises(Refused, match="user acme/bob: 2 "):
        await prepare(instant, BOB)
    await prepare(instant, Principal("acme/eve"))


async def test_concurrent_creations_do_not_exceed_the_quota_on_topics(instant, acme):
    await acme(topics=3)
    await acme(BOB.name, topics=1)
    with pytest.raises(Refused, match="user acme/bob: 1 topics"):
        await admin_of(instant.node.parts.broker).topics.create_topic(BOB, "acme/bobs")
    await asyncio.gather(*(instant.create_topic(f"acme/{n}", 1) for n in range(6)), return_exceptions=True)
    assert usage(instant).topics == 3
    assert "3 topics" in await exceeded(instant.create_topic("acme/more"))
    await instant.create_topic("acme/t", 1)
    await instant.create_topic("acme-2/t", 1)


@pytest.mark.long
async def test_a_cluster_without_tenants_measures_nothing(instant, acme):
    await instant.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="acme/t"))
    await instant.admin.DeleteTenant(admin_pb2.DeleteTenantRequest(name="acme"))
    work = instant.node.parts.quotas
    await until(lambda: work._measuring._timer is None and work._reporting._timer is None)
    assert b"acme" not in instant.node.parts.core.metrics.page()


async def test_quotas_are_in_force_after_a_restart(tmp_path):
    async with running(tmp_path, instant=False) as node:
        await admin_of(node.node.parts.broker).tenants.create_tenant(SYSTEM, "acme", {"messages_per_second": 1})
        await node.create_topic("acme/t", 1)
    async with running(tmp_path, instant=False) as node:
        await publish(node, "acme/t", 500)
        assert "tenant acme: 1 " in await exceeded(publish(node, "acme/t"))
