"""What MQTT clients store needs a grant, counts against the quota, and can be listed and deleted."""

import asyncio
import json
import sys

import pytest

from tallymq import AsyncTally
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.controllers import quotas as exchange
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.mqtt import publisher, reservations
from tallymq.service.features.mqtt.admin import MqttAdmin
from tallymq.service.features.mqtt.front.packets import Kind
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.features.mqtt.operations import OPERATIONS
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.txn.model.commands import RetainMqttMessage
from tallymq.txn.mqtt import layout, retained
from tests.service.features.mqtt.raw import SECONDS, publish_packet
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
async def key(world, monkeypatch):
    """Of a device of the tenant acme, which has the topic acme/t."""
    monkeypatch.setattr(exchange, "INTERVAL_MS", 10)
    monkeypatch.setattr(publisher, "THROTTLED_S_MAX", 0)
    await world.admin.tenants.create_tenant(SYSTEM, "acme", {})
    await world.admin.topics.create_topic(SYSTEM, "acme/t")
    return await world.user("acme/lamp", "publish tenant acme", "consume tenant acme")


async def measured(world, low, high):
    parts = world.node.parts
    accounts, enforcer = parts.admin.tenants.accounts, parts.quotas._enforcer
    await until(lambda: not enforcer.added_bytes and low <= accounts.of(["acme/"])[0].usage.stored_bytes <= high)


@pytest.mark.parametrize("quota", ["stored_bytes", "bytes_per_second"])
async def test_a_refused_publish_leaves_the_retained_message(world, key, quota):
    lamp = await world.connect(key=key)
    await world.admin.tenants.update_tenant(SYSTEM, "acme", {quota: 1 if quota == "bytes_per_second" else 0})
    assert await lamp.publish("t/a", b"earlier", retain=True) == 0
    await world.admin.tenants.update_tenant(SYSTEM, "acme", {quota: 1})
    lamp.send(publish_packet("t/a", b"new", retain=True))
    assert await lamp.ending() == Reason.QUOTA_EXCEEDED
    assert not world.store._reservations.reserved_bytes
    assert await (await world.subscriber("t/a", key=key)).payloads(1) == [b"earlier"]


async def test_a_message_that_cannot_be_retained_is_not_published(world, monkeypatch):
    monkeypatch.setattr(retained, "TOPIC_BYTES_MAX", 500)
    listener, sender = await world.subscriber("t/#"), await world.connect()
    assert await sender.publish("t/a", bytes(600), retain=True) == Reason.QUOTA_EXCEEDED
    assert await sender.publish("t/a", b"fits", retain=True) == 0
    assert await listener.payloads(1) == [b"fits"]


async def publish_at_once(client, *messages, retain=True):
    """Publish pairs of a name and a payload in one write, and return their reason codes."""
    packets = [publish_packet(*each, packet_id=number, retain=retain) for number, each in enumerate(messages, 1)]
    client.send(b"".join(packets))
    return [(await client.expect(Kind.PUBACK) + b"\0")[2] for _ in messages]


async def test_retained_messages_of_one_connection_share_their_log_entries(world):
    sender = await world.connect()
    before = world.metadata.applied_index
    assert await publish_at_once(sender, *[(f"t/{number % 2}", b"%d" % number) for number in range(40)]) == [0] * 40
    assert world.metadata.applied_index - before < 20
    assert not world.store._reservations.reserved_bytes
    assert await (await world.subscriber("t/#")).payloads(2) == [b"38", b"39"]


async def test_retained_messages_that_arrive_together_keep_their_order_and_their_own_outcomes(world, monkeypatch):
    monkeypatch.setattr(retained, "TOPIC_BYTES_MAX", 500)
    listener, sender = await world.subscriber("t/a"), await world.connect()
    sent = [("t/b", b"1"), ("t/a", b"2"), ("t/a", bytes(600)), ("t/a", b"3"), ("t/b", b""), ("t/c", b"4")]
    assert await publish_at_once(sender, *sent) == [0, 0, Reason.QUOTA_EXCEEDED, 0, 0, 0]
    assert not world.store._reservations.reserved_bytes
    assert await listener.payloads(2) == [b"2", b"3"]
    assert await (await world.subscriber("t/#")).payloads(2) == [b"3", b"4"]


@pytest.mark.parametrize("retain", [False, True])
async def test_a_batch_waits_for_an_overloaded_shard_and_is_stored_once(world, monkeypatch, retain):
    listener, sender = await world.subscriber("t/#"), await world.connect()
    assert await sender.publish("t/first", b"first") == 0
    publish, frames = world.core.forwarding.publish, []

    async def refuse_the_second_frame(principal, frame):
        frames.append(frame)
        if len(frames) == 2:
            raise Refused(Error.OVERLOADED)
        return await publish(principal, frame)

    monkeypatch.setattr(world.core.forwarding, "publish", refuse_the_second_frame)
    sent = [(f"t/{number}", b"%02d" % number) for number in range(12)]
    assert await publish_at_once(sender, *sent, retain=retain) == [0] * 12
    assert len(frames) > 2
    payloads = [payload for _, payload in sent]
    assert sorted(await listener.payloads(13)) == [*payloads, b"first"]
    assert len(world.stored(layout.RETAINED)) == 12 * retain


async def test_a_subscriber_between_the_publish_and_its_retained_copy_gets_the_copy(world, monkeypatch):
    sender, is_published, goes_on = await world.connect(), asyncio.Event(), asyncio.Event()
    await sender.publish("t/a", b"earlier", retain=True)
    on_store, wait = publisher.on_store, world.store._reservations.wait

    async def held(core, operation, *arguments):
        if operation is MqttStore.confirm_retained:
            is_published.set()
            await goes_on.wait()
        return await on_store(core, operation, *arguments)

    async def read(*arguments):
        asyncio.get_running_loop().call_later(0.05, goes_on.set)
        await wait(*arguments)

    monkeypatch.setattr(publisher, "on_store", held)
    monkeypatch.setattr(world.store._reservations, "wait", read)
    sender.send(publish_packet("t/a", b"new", retain=True))
    await is_published.wait()
    assert await (await world.subscriber("t/a")).payloads(1) == [b"new"]


@pytest.mark.parametrize("was_loaded", [True, False])
async def test_a_new_leader_holds_reads_for_the_publishes_that_its_predecessor_knew_of(world, monkeypatch, was_loaded):
    monkeypatch.setattr(reservations, "TAKEOVER_S", 0.5)
    host, store, voters = world.node.parts.cluster.host, world.store, world.metadata.voters
    await (await world.connect()).publish("t/a", b"earlier", retain=True)
    world.metadata.voters = (*voters, "other")
    if was_loaded:
        host.lead(0, "other")
        host.lead(0, host.node)
    else:
        store = MqttStore(store._cluster, store._authorizer, store._draining, "", store._refused_names)
    world.metadata.voters = voters
    read = asyncio.create_task(store.read_retained(SYSTEM, "t", "", "", 1))
    assert not (await asyncio.wait([read], timeout=0.01))[0]
    await store.confirm_retained(SYSTEM, RetainMqttMessage("t", "t/a", b"new", 0), 1)
    assert [each.message for _, each in await read] == [b"new"]


async def test_a_full_tenant_stores_no_more_but_still_consumes_and_deletes(world, key):
    lamp = await world.subscriber("t/orders", "lamp", key=key, expiry_s=600)
    assert await lamp.publish("t/state", bytes(10_000), retain=True) == 0
    await measured(world, 21_024, 22_000)
    await lamp.leave()
    await world.admin.tenants.update_tenant(SYSTEM, "acme", {"stored_bytes": 1_000})
    assert (await world.connect("new", key=key, expiry_s=600)).reason == Reason.QUOTA_EXCEEDED
    await world.subscriber("t/other", "passing", key=key)
    lamp = await world.connect("lamp", key=key, expiry_s=600)
    assert lamp.is_resumed
    assert [await lamp.subscribe(each) for each in ("t/orders", "t/more")] == [1, Reason.QUOTA_EXCEEDED]
    assert await lamp.publish("t/state", b"", retain=True) == 0
    assert world.stored(layout.RETAINED) == []
    await measured(world, 12_048, 13_000)


async def test_a_persistent_session_needs_a_grant(world):
    nobody, reader = await world.user("nobody", "describe topic t"), await world.user("reader", "consume topic t")
    await world.enforce()
    assert (await world.connect("a", key=nobody, expiry_s=600)).reason == Reason.NOT_AUTHORIZED
    assert world.stored(layout.SESSIONS) == []
    assert (await world.connect("a", key=reader, expiry_s=600)).reason == Reason.SUCCESS


async def test_a_tenant_lists_and_deletes_only_its_own_sessions(world, key):
    await world.connect("lamp", key=key)
    await world.connect("stranger")
    admin = world.core.forwarding.call.using(OPERATIONS)
    everyone = await admin(MqttAdmin.list_mqtt_sessions, SYSTEM, "", b"", 0)
    own = await admin(MqttAdmin.list_mqtt_sessions, Principal("acme/admin"), "", b"", 0)
    assert ([each.client_id for each in own], len(everyone)) == (["lamp"], 2)
    (other,) = {*everyone} - {*own}
    assert not await admin(MqttAdmin.delete_mqtt_session, Principal("acme/admin"), "", other.session_id)


async def test_an_operator_lists_and_deletes_sessions_and_retained_messages(world, key):
    async def cli(*words):
        command = "-m", "tallymq.cli", "mqtt", *words, "--server", str(world.node.address), "-o", "json"
        process = await asyncio.create_subprocess_exec(sys.executable, *command, stdout=asyncio.subprocess.PIPE)
        return json.loads((await process.communicate())[0])

    lamp = await world.connect("lamp", key=key, expiry_s=600, will="t/gone")
    await (await world.connect("offline", key=key, expiry_s=600)).leave()
    for name in ("t/a", "t/b/1", "t/b/2"):
        await lamp.publish(name, b"on", retain=True)
    await world.admin.topics.update_topic(SYSTEM, "acme/t", TopicChanges(paused=True))
    async with AsyncTally(f"tally://{world.node.address}", timeout_s=SECONDS) as tally:
        first = await tally.admin.list_retained_messages("acme/t", prefix="t/b/", limit=1)
        rest = await tally.admin.list_retained_messages("acme/t", prefix="t/b/", after=first.next)
        assert ([each.name for each in (*first, *rest)], rest.next) == (["t/b/1", "t/b/2"], None)
        assert await cli("delete-retained", "acme/t", "t/a", "--yes") == [{"name": "t/a", "deleted": True}]
        assert not await tally.admin.delete_retained_message("acme/t", "t/a")
        first = await tally.admin.list_mqtt_sessions(limit=1)
        sessions = [*first, *await tally.admin.list_mqtt_sessions(after=first.next)]
        shown = {(each["user"], each["client_id"], each["connected"]) for each in await cli("sessions")}
        assert shown == {("acme/lamp", "lamp", True), ("acme/lamp", "offline", False)}
        assert [await tally.admin.delete_mqtt_session(each.session_id) for each in sessions] == [True, True]
    assert await lamp.ending() == Reason.SESSION_TAKEN_OVER
    assert world.stored(layout.SESSIONS) == world.stored(layout.WILLS) == []
