"""Pulls, offsets, retries, members and locks, and what operators can do with such a group."""

import asyncio
import time
from compression import zstd
from contextlib import closing

import pytest

from tallymq import AsyncTally
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.dead_letters import Selection
from tallymq.proto.broker_logic.resets import ResetRequest
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Refused
from tallymq.service.features.remoting import members, model
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.members import Members
from tallymq.service.features.remoting.operations import OPERATIONS
from tallymq.txn.model.commands import TrimQueue, UpdateGroup
from tallymq.txn.model.types import GroupOptions
from tests.service.features.remoting.raw import Raw, stored_in
from tests.support.ports import free_port
from tests.support.service.running import SECONDS, batch
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(members, "GATHER_S", 0)
    monkeypatch.setattr(model, "DELAY_LEVELS_S", (0, 3_600, 0, 3_600))


async def status(node):
    """Return the group's position on the first queue."""
    reply = await node.admin.GetGroup(admin_pb2.GetGroupRequest(name="readers"), timeout=SECONDS)
    return next(each for each in reply.group.queues if each.queue == 0)


async def set_options(admin, **options):
    await admin.groups.update_group(SYSTEM, UpdateGroup("readers", GroupOptions("", **options), tuple(options)))


async def test_a_pull_waits_for_a_message_and_passes_those_that_its_filter_rejects(node, client):
    assert (await client.pull()).code == Reply.NO_SUBSCRIPTION
    await client.beat(tags="paid ||")
    waiting = asyncio.create_task(client.pull(0, 20_000))
    await until(lambda: node.node.parts.data.consumers.count("readers"))
    await client.fill(b"other", TAGS="new")
    assert ((await waiting).code, (await waiting).fields["nextBeginOffset"]) == (Reply.PULL_AGAIN, "1")
    await client.fill(b"first", b"second", TAGS="paid", n="2")
    assert [each.body for each in await client.read(1, maxMsgNums=1)] == [b"first"]
    assert [each.offset for each in await client.read(where="n > 1")] == [1, 2]
    assert (await client.pull(where="n >")).code == Reply.ILLEGAL_FILTER


async def test_a_consumer_beyond_the_end_of_a_recreated_topic_begins_anew(client):
    await client.fill(b"a")
    await client.beat()
    moved = await client.pull(1_000)
    assert (moved.code, moved.fields["nextBeginOffset"]) == (Reply.OFFSET_MOVED, "0")


async def test_a_reply_ends_before_decompressed_bodies_overflow_the_clients_frame(node, client):
    body = zstd.compress(bytes(3 << 20))
    record = messaging_pb2.Record(body=body, compression=messaging_pb2.COMPRESSION_ZSTD, plain_bytes=3 << 20)
    await node.create_topic("packed", 1)
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("packed", [record] * 6)]), timeout=SECONDS)
    reply = await client.pull(topic="packed", where="")
    assert ([len(each.body) for each in stored_in(reply.body)], reply.fields["nextBeginOffset"]) == ([3 << 20], "1")


async def test_a_broadcast_consumer_seeks_and_leaves_no_state(node, client):
    await client.fill(b"a", b"b")
    before = node.state()
    await client.beat(model="BroadCasting")
    assert [each.body for each in await client.read(1)] == [b"b"]
    times = [{"code": Code.OFFSET_AT_TIME, "timestamp": each} for each in (0, int(time.time() + 60) * 1_000)]
    asked = [{"code": Code.FIRST_OFFSET}, {"code": Code.END_OFFSET}, *times]
    assert [await client.offset(**each) for each in asked] == [0, 2, 0, 2]
    assert node.state() == before


async def test_a_new_group_starts_at_zero_until_the_queue_is_trimmed(node, client):
    async def starts():
        found = []
        for start in ("LAST_OFFSET", "FIRST_OFFSET", "TIMESTAMP"):
            await client.beat(start=start)
            found.append(await client.offset())
        return found

    await client.fill(b"a", b"b")
    assert await starts() == [0, 0, None]
    topic = node.node.parts.cluster.topic("orders")
    await node.host.shards[topic.queue_shards[0]].propose(TrimQueue("orders", topic.topic_id, 0, 1, 9))
    assert await starts() == [None, 1, None]
    assert [each.offset for each in await client.read(0)] == [1]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("kind", "stored"), [("PASSIVELY", 2), ("ACTIVELY", 1)])
async def test_a_commit_is_the_groups_position_and_only_a_pull_consumer_can_lower_it(node, client, kind, stored):
    await client.fill(b"a", b"b", b"c")
    await client.beat(kind=kind)
    for offset in (2, 1):
        client.writer.write(
            client.frame(Code.COMMIT_OFFSET, consumerGroup="readers", topic="orders", queueId=0, commitOffset=offset)
        )
        await client.offset()
    assert (await client.offset(), (await status(node)).floor_offset) == (stored, stored)


async def test_a_message_is_retried_becomes_a_dead_letter_and_is_redriven(node, admin, client):
    await client.fill(b"fails", b"waits", UNIQ_KEY="A")
    await client.beat()
    failing, waiting = await client.read()
    assert [(await client.send_back(*each)).code for each in ((waiting, 2), (failing, 0))] == [Reply.OK] * 2
    (again,) = await client.read(2)
    assert (again.body, again.retries, again.properties["UNIQ_KEY"]) == (b"fails", 1, "A")
    await client.send_back(again, retries=1)
    await client.commit(3)
    assert ((await status(node)).waiting, (await status(node)).dead_letters) == (1, 1)
    assert [each.offset for each in await client.read(group="others", where="")] == [0, 1]
    await admin.dead_letters.remove(SYSTEM, Selection("readers", "orders"), redrive=True, dry_run=False)
    (redriven,) = await client.read(3)
    assert (redriven.body, redriven.retries) == (b"fails", 0)
    copy = redriven.properties | {"RETRY_TOPIC": "orders", "DELAY": "1"}
    await client.fill(b"fails", topic="%RETRY%readers", **copy)
    (again,) = await client.read(4)
    await client.send_back(again, level=-1)
    assert (again.retries, (await status(node)).dead_letters) == (1, 1)


async def test_a_paused_group_gets_nothing_until_it_is_resumed(node, admin, client):
    await client.beat()
    await client.pull()
    await set_options(admin, paused=True)
    await client.fill(b"a")
    assert (await client.pull()).code == Reply.NOTHING_NEW
    waiting = asyncio.create_task(client.read())
    await until(lambda: node.node.parts.data.consumers.count("readers"))
    await set_options(admin, paused=False)
    assert len(await waiting) == 1


async def test_a_groups_rate_limit_bounds_its_pulls(admin, client):
    await client.fill(*[b"a"] * 30)
    await client.beat()
    await client.pull(maxMsgNums=1)
    await set_options(admin, max_rate=4)
    assert 1 <= len(await client.read(1)) <= 4


async def test_a_reset_moves_a_waiting_consumer_whatever_it_commits_meanwhile(node, admin, client):
    await client.fill(b"a", b"b", b"c")
    await client.beat()
    waiting = asyncio.create_task(client.pull(3, 20_000))
    await until(lambda: node.node.parts.data.consumers.count("readers"))
    await client.commit(3)
    await admin.replay.reset_group(
        SYSTEM, ResetRequest("readers", "orders", admin_pb2.RESET_TO_OFFSET, offset=1, queue=0)
    )
    assert ((await waiting).code, (await waiting).fields["nextBeginOffset"]) == (Reply.OFFSET_MOVED, "1")
    await client.commit(3)
    assert await client.offset() == 1
    assert len(await client.read(1)) == 2
    await client.commit(3)
    assert await client.offset() == 3


async def test_an_added_queue_of_an_ordered_topic_waits_for_its_parent(node, client):
    await client.beat(topic="accounts")
    await client.fill(b"earlier", topic="accounts")
    await client.read(topic="accounts")
    request = admin_pb2.UpdateTopicRequest(name="accounts", queue_count=8)
    await node.admin.UpdateTopic(request, timeout=SECONDS)
    await client.fill(b"later", topic="accounts", queue=4)
    assert (await client.pull(topic="accounts", queue=4)).code == Reply.NOTHING_NEW
    waiting = asyncio.create_task(client.read(topic="accounts", queue=4))
    await client.commit(1, topic="accounts")
    assert [each.body for each in await waiting] == [b"later"]


async def test_a_group_consumes_by_offsets_or_by_leases_and_the_other_kind_is_told(node, client):
    simple = node.node.parts.core.simple
    await client.fill(b"a")
    await client.beat()
    for queue in range(2):
        await client.pull(queue=queue)
    with pytest.raises(Refused, match="consumes orders by offsets"):
        await simple.receive(SYSTEM, "orders", "readers")
    assert await simple.receive(SYSTEM, "orders", "leasing", wait_ms=20_000)
    await client.beat("leasing")
    assert "has unfinished leases" in (await client.pull(group="leasing")).remark


async def test_an_idle_subscription_of_the_sdk_keeps_its_group(node, client, caplog):
    async with AsyncTally(f"tally://{node.node.address}") as tally:
        await tally.admin.create_topic("idle", queues=1)
        async with tally.receive("idle", group="readers"):
            await until(lambda: node.node.parts.data.consumers.is_subscribed("readers", "idle"))
            await client.beat(topic="idle")
            assert "is subscribed" in (await client.pull(topic="idle")).remark
        await until(lambda: not node.node.parts.data.consumers.count())
        assert (await client.pull(topic="idle")).code == Reply.NOTHING_NEW
        async with tally.receive("idle", group="readers"):
            await until(lambda: "consumes idle by offsets" in caplog.text)


async def test_members_are_told_who_joins_and_leaves_on_any_server(node, connect, monkeypatch):
    async def expect(*wanted):
        while await first.members() != sorted(wanted):
            assert (await first.next(Code.MEMBERS_CHANGED)).fields == {"consumerGroup": "readers"}

    first, second, third = await connect(), await connect(), await connect()
    assert await first.members() is None
    for client in (first, second, third):
        await client.beat()
    await expect(first.id, second.id, third.id)
    await second.ok(Code.UNREGISTER, consumerGroup="readers")
    third.close()
    await expect(first.id)
    monkeypatch.setattr(members, "EXPIRY_S", members.HOLD_S + 0.5)
    await node.node.parts.broker.call.using(OPERATIONS)(Members.report_members, SYSTEM, "readers", 7, ["silent"], [])
    await expect(first.id, "silent")
    await expect(first.id)


async def test_a_new_leader_drops_no_member_before_the_others_have_had_time_to_report(node, monkeypatch):
    monkeypatch.setattr(members, "GATHER_S", 3_600)
    report = node.node.parts.broker.call.using(OPERATIONS).bind(Members.report_members)
    assert await report(SYSTEM, "readers", 1, ["a", "c"], ["a", "b"]) == ["a", "b", "c"]


async def test_a_queue_is_locked_for_one_client_of_a_group_on_any_connection(connect):
    first, second, moved = await connect(), await connect(), await connect()
    moved.id = first.id
    assert [await first.lock(0), await second.lock(0, 1, 2), await moved.lock(0, 1)] == [[0], [1], [0]]
    assert [await second.lock(0, group="others"), await second.lock(0, topic="%RETRY%readers")] == [[0], [0]]
    await second.lock(0, code=Code.UNLOCK)
    assert await second.lock(0) == []
    await first.lock(0, code=Code.UNLOCK)
    assert await second.lock(0) == [0]
    assert stored_in((await second.pull(topic="%RETRY%readers")).body) == []


async def test_a_consumer_that_seeks_beyond_the_end_moves_there_unless_its_topic_was_recreated(admin, client):
    await client.fill(b"a", b"b")
    await client.read(where="")
    assert (await client.pull(9, where="")).fields["nextBeginOffset"] == "2"
    await admin.topics.delete_topic(SYSTEM, "orders")
    await admin.topics.create_topic(SYSTEM, "orders", 1)
    await client.fill(b"new")
    assert (await client.pull(2, where="")).fields["nextBeginOffset"] == "0"


async def test_every_group_that_reads_a_dead_letter_topic_gets_each_dead_letter(node, client):
    await client.ok(Code.ROUTE, topic="%DLQ%readers")
    assert (await client.pull(topic="%DLQ%readers", group="alerts", where="")).code == Reply.NOTHING_NEW
    await client.fill(b"bad", UNIQ_KEY="A", DELAY="1", region="eu")
    await client.beat()
    await client.send_back(*await client.read(), level=-1)
    for group in ("alerts", "archive"):
        await client.beat(group, "%DLQ%readers")
        (found,) = await client.read(topic="%DLQ%readers", group=group, where="region = 'eu'")
        assert (found.body, found.topic, found.retries) == (b"bad", "%DLQ%readers", 1)
        assert (found.properties["UNIQ_KEY"], found.properties["RETRY_TOPIC"]) == ("A", "orders")
    assert (await status(node)).dead_letters == 0


async def test_a_dead_letter_stays_if_its_copy_cannot_be_stored(node, client):
    await client.fill(b"full", **{f"p{number}": "v" for number in range(126)})
    await client.fill(b"usual")
    await client.beat()
    for each in await client.read():
        await client.send_back(each, level=-1)
    await client.beat("alerts", "%DLQ%readers", kind="ACTIVELY")
    assert [each.body for each in await client.read(topic="%DLQ%readers", group="alerts", where="")] == [b"usual"]
    assert (await status(node)).dead_letters == 1


@pytest.fixture
def vip_port(settings):
    settings["listen_rocketmq_vip"] = f"127.0.0.1:{(port := free_port())}"
    return port


async def test_the_vip_channel_gives_the_members_without_a_heartbeat(vip_port, client):
    await client.beat()
    with closing(await Raw.open(vip_port)) as vip:
        assert [await client.members(), await vip.members()] == [[client.id]] * 2


async def test_a_connection_that_begins_beyond_the_end_skips_nothing(client):
    await client.fill(b"a", b"b")
    assert (await client.pull(9, where="")).fields["nextBeginOffset"] == "0"
    await client.commit(1)
    assert (await client.pull(9, where="")).fields["nextBeginOffset"] == "1"


async def test_neither_a_look_nor_a_refused_pull_moves_dead_letters(node, client):
    await client.fill(b"bad")
    await client.beat()
    await client.send_back(*await client.read(), level=-1)
    await client.beat("TOOLS_CONSUMER", "%DLQ%readers", kind="ACTIVELY")
    for group in ("TOOLS_CONSUMER", "unregistered"):
        assert (await client.pull(topic="%DLQ%readers", group=group, where="")).code == Reply.NOTHING_NEW
    await client.beat("alerts", "%DLQ%readers")
    assert "OUT_OF_RANGE" in (await client.pull(1 << 62, topic="%DLQ%readers", group="alerts")).remark
    assert (await status(node)).dead_letters == 1
