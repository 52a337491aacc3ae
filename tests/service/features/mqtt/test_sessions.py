"""Exact packet sequences against a node in this process, with a second MQTT front that stands for another server."""

import asyncio
import socket
import time
from functools import partial
from types import SimpleNamespace

import aiohttp
import pytest

from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.proto.refusals import Error
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.groups import readers
from tallymq.service.core.consume import consumers
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Message
from tallymq.service.features.mqtt import feeds, hub, keeper, leftovers, outbox, publisher, store
from tallymq.service.features.mqtt.front import connection, front
from tallymq.service.features.mqtt.front.packets import Kind
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.features.mqtt.front.streams import Stream
from tallymq.service.features.mqtt.front.wire import Property
from tallymq.service.features.mqtt.model import Publication
from tallymq.service.features.mqtt.store import StoredWill, Will, shared_group
from tallymq.txn.consumption.group_options import expires_after_ms
from tallymq.txn.model.access import Grant
from tallymq.txn.model.commands import CloseMqttSession, DropMqttServer, SaveMqttSession, UpdateGroup
from tallymq.txn.model.draft import decode
from tallymq.txn.model.keys import GROUPS, MQTT
from tallymq.txn.model.types import GroupOptions
from tallymq.txn.mqtt import layout
from tallymq.txn.queries import lookup
from tests.service.features.mqtt.raw import SECONDS, connect_packet, publish_packet, subscribe_packet
from tests.support.waiting import until

pytestmark = pytest.mark.long


async def test_4_3_3_10_a_repeated_qos_2_publish_is_stored_once_on_any_server(world):
    listener, first = await world.subscriber("t/a"), await world.connect("device", expiry_s=600)
    assert await first.publish("t/a", b"same", 2) == 0
    second = await world.connect("device", 1, expiry_s=600)
    assert await first.ending() == Reason.SESSION_TAKEN_OVER
    assert await second.publish("t/a", b"same", 2) == 0
    await world.send("t/a", b"between")
    second.ack(Kind.PUBREL, 1)
    assert await second.expect(Kind.PUBCOMP) == b"\0\1"
    assert await (await world.connect("device", expiry_s=600)).publish("t/a", b"same", 2) == 0
    assert await listener.payloads(3) == [b"same", b"between", b"same"]


async def test_4_4_0_1_another_server_repeats_publish_and_pubrel_with_their_packet_ids(world):
    first = await world.subscriber("t/a", "device", 2, expiry_s=600)
    await world.send("t/a", b"one")
    sent = await first.message()
    second = await world.connect("device", 1, expiry_s=600)
    assert await second.message() == sent._replace(is_repeat=True)
    second.ack(Kind.PUBREC, sent.packet_id)
    release = await second.expect(Kind.PUBREL)
    third = await world.connect("device", expiry_s=600)
    assert await third.expect(Kind.PUBREL) == release
    await world.send("t/a", b"two")
    assert (await third.message()).payload == b"two"


async def test_3_3_4_9_a_slow_client_gets_its_receive_maximum_loses_nothing_and_delays_no_other(world, monkeypatch):
    monkeypatch.setattr(outbox, "QUEUED_MAX", 8)
    slow = await world.subscriber("t/#", "slow", expiry_s=600, properties=[(Property.RECEIVE_MAXIMUM, 1)])
    quick, payloads = await world.subscriber("t/#"), [b"%d" % each for each in range(100)]
    await world.send("t/a", *payloads)
    assert await quick.payloads(100) == payloads
    assert await slow.payloads(20) == payloads[:20]
    await slow.message()
    slow.send(b"\xc0\0")
    await slow.expect(Kind.PINGRESP)
    assert await (await world.connect("slow", expiry_s=600)).payloads(80) == payloads[20:]


async def test_many_returning_sessions_each_get_what_they_missed(world):
    payloads = [b"%d" % each for each in range(30)]
    for each in payloads:
        await (await world.subscriber("t/a", each.decode(), expiry_s=600)).leave()
        await world.send("t/a", each)
    clients = await asyncio.gather(*[world.connect(each.decode(), expiry_s=600) for each in payloads])
    await world.send("t/a", b"last")
    for at, client in enumerate(clients):
        assert await client.payloads(31 - at) == [*payloads[at:], b"last"]


async def test_3_3_2_5_messages_retained_messages_and_sessions_expire(world):
    await (await world.subscriber("t/a", "device", expiry_s=600)).leave()
    sender = await world.connect("sender", expiry_s=1)
    await sender.publish("t/a", b"short", retain=True, properties=[(Property.MESSAGE_EXPIRY, 1)])
    await sender.publish("t/a", b"long", properties=[(Property.MESSAGE_EXPIRY, 600)])
    await sender.leave()
    await until(lambda: len(world.stored(layout.SESSIONS)) == 1 and not world.stored(layout.RETAINED))
    message = await (await world.connect("device", expiry_s=600)).message()
    assert message.payload == b"long"
    assert message.properties[Property.MESSAGE_EXPIRY] < 600


async def test_3_1_2_25_a_message_above_the_clients_maximum_is_skipped(world):
    limits = [(Property.MAXIMUM_PACKET_SIZE, 100), (Property.RECEIVE_MAXIMUM, 1)]
    client = await world.subscriber("t/a", properties=limits)
    await world.send("t/a", bytes(100), b"small")
    assert await client.payloads(1) == [b"small"]


async def test_3_1_2_22_a_silent_client_is_disconnected_and_its_will_published(world):
    listener, silent = await world.subscriber("t/a"), await world.connect("silent", keep_alive_s=1, will="t/a")
    assert await silent.ending() == Reason.KEEP_ALIVE_TIMEOUT
    assert await listener.payloads(1) == [b"silent"]


@pytest.mark.parametrize(("keep_alive_s", "silent_s_max"), [(0, 120), (600, None)])
async def test_the_kernel_probes_only_a_client_without_a_keep_alive(world, monkeypatch, keep_alive_s, silent_s_max):
    sockets = []

    def stream(transport, raw):
        sockets.append(raw.get_extra_info("socket"))
        return Stream(transport, raw)

    monkeypatch.setattr(front, "Stream", stream)
    await world.connect(keep_alive_s=keep_alive_s)
    (accepted,) = sockets
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    idle_s, interval_s, count = (accepted.getsockopt(socket.IPPROTO_TCP, each) for each in options)
    is_probed = accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert (idle_s + count * interval_s if is_probed else None) == silent_s_max


async def test_a_server_that_was_declared_dead_ends_its_connections(world):
    client = await world.connect()
    ((key, _),) = world.stored(layout.SERVERS)
    await world.metadata.propose(DropMqttServer(layout.last_number(key), 8))
    assert await client.ending() == Reason.SERVER_BUSY


async def test_a_new_epoch_ends_the_connections_of_a_server_that_kept_running(world, monkeypatch):
    client = await world.connect()
    monkeypatch.setattr(world.core.forwarding.directory, "epoch", lambda: 1)
    assert await client.ending() == Reason.SERVER_BUSY


async def test_a_server_that_cannot_reach_the_leader_ends_its_connections(world, monkeypatch):
    def news(_server):
        raise Refused(Error.OVERLOADED)

    client = await world.connect()
    monkeypatch.setattr(hub, "CUT_OFF_S", 0)
    monkeypatch.setattr(world.store, "_news", news)
    assert await client.ending() == Reason.SERVER_BUSY


async def test_a_paused_topic_retains_nothing_and_blocks_no_other_wills(world, monkeypatch):
    await world.admin.topics.create_topic(SYSTEM, "other")
    monkeypatch.setattr(keeper, "WILLS_IN_FLIGHT_MAX", 1)
    monkeypatch.setattr(publisher, "THROTTLED_S_MAX", 0)
    await world.admin.topics.update_topic(SYSTEM, "t", TopicChanges(paused=True))
    listener, blocked = await world.subscriber("+/will"), await world.connect("blocked", will="t/will")
    blocked.send(publish_packet("t/a", b"rejected", retain=True))
    assert await blocked.ending() == Reason.SERVER_BUSY
    assert world.stored(layout.RETAINED) == []
    await until(lambda: world.stored(layout.WILLS))
    (await world.connect("other", will="other/will")).close()
    assert await listener.payloads(1) == [b"other"]
    await world.admin.topics.update_topic(SYSTEM, "t", TopicChanges(paused=False))
    assert await listener.payloads(1) == [b"blocked"]


async def test_devices_on_different_hosts_share_frames(world, monkeypatch):
    frames, publish = [], world.core.forwarding.publish

    async def recording(principal, frame):
        frames.append(frame)
        return await publish(principal, frame)

    monkeypatch.setattr(world.core.forwarding, "publish", recording)
    sender, message = publisher.Publisher(world.core), Publication("t/a", b"", {})
    devices = [Principal(source=f"127.0.0.{number}") for number in range(1, 51)]
    await asyncio.gather(*[sender.publish(each, "t", 0, [message]) for each in devices])
    await asyncio.gather(*[sender.publish_once(each, "t", message, each.source) for each in devices])
    assert 0 < len(frames) < len(devices)


async def test_a_shared_group_expires_after_its_longest_session_unless_an_operator_keeps_it(world):
    name = shared_group(Principal(), "g", "t/a")

    async def lifetime_s(expiry_s):
        await (await world.subscriber("$share/g/t/a", expiry_s=expiry_s)).leave()
        return expires_after_ms(lookup.group(world.metadata.view, name)) // 1_000

    assert [await lifetime_s(each) for each in (0, 7_200, 0)] == [3_600, 7_200, 7_200]
    await world.admin.groups.update_group(SYSTEM, UpdateGroup(name, GroupOptions(), ("expires_after_ms",)))
    assert await lifetime_s(0) == 0


async def test_in_a_new_epoch_a_session_reads_reused_offsets_as_new_messages(world, monkeypatch):
    first, directory = await world.subscriber("t/a", "device", expiry_s=600), world.core.forwarding.directory
    epoch = directory.clock_ms()
    await world.send("t/a", b"acknowledged", b"in flight")
    await first.payloads(1)
    await first.message()
    await first.leave()
    monkeypatch.setattr(directory, "epoch", lambda: epoch)
    second = await world.connect("device", expiry_s=600)
    await world.send("t/a", b"last")
    assert await second.payloads(3) == [b"acknowledged", b"in flight", b"last"]


async def test_calls_without_a_known_server_number_change_nothing(world):
    await world.connect("device", expiry_s=600)
    store, before = world.store, world.stored(MQTT)
    with pytest.raises(Refused, match="SESSION_TAKEN_OVER"):
        await store.save_session(SaveMqttSession(7, 1, 9, b"forged"))
    await store.close_session(CloseMqttSession(7, 1, 0, True, b""))
    await store.poll(7, 0)
    assert world.stored(MQTT) == before
    assert 7 not in store.seen_s


async def test_4_8_2_a_leaving_member_gives_its_messages_to_another(world):
    first = await world.subscriber("$share/g/t/a")
    await world.send("t/b", b"other")
    await world.send("t/a", b"job")
    await first.message()
    second = await world.subscriber("$share/g/t/a", at=1)
    await first.leave()
    assert await second.payloads(1) == [b"job"]


async def test_subscriptions_follow_topics_that_are_created_and_deleted(world):
    listeners = [await world.subscriber("new/a"), await world.subscriber("#"), await world.subscriber("new/#", at=1)]
    # There is no catch-all.
    for at in (0, 1):
        assert await (await world.connect(at=at)).publish("new/a") == Reason.TOPIC_NAME_INVALID
    for payload in (b"first", b"second"):
        await world.admin.topics.create_topic(SYSTEM, "new")
        await world.send("new/a", payload)
        assert [await each.payloads(1) for each in listeners] == [[payload]] * 3
        await world.admin.topics.delete_topic(SYSTEM, "new")


async def test_retained_messages_are_read_in_pages_and_deleted_with_their_topic(world):
    sender, payloads = await world.connect(), [b"%02d" % each for each in range(70)]
    for each in payloads:
        await sender.publish(f"t/{each.decode()}", each, retain=True)
    assert await sender.publish("t/large", bytes(200_000), retain=True) == Reason.QUOTA_EXCEEDED
    assert await (await world.subscriber("t/+")).payloads(70) == payloads
    await world.admin.topics.delete_topic(SYSTEM, "t")
    await until(lambda: not world.stored(layout.RETAINED))


async def test_an_idle_device_saves_nothing_and_has_no_group(world):
    await world.subscriber("t/idle", "idle", expiry_s=600, will="t/will")
    active, seen_s = await world.subscriber("t/a"), world.store.seen_s
    # Every save would raise the stored sequence number.
    before = world.stored(MQTT)
    await world.send("t/a", b"for another")
    await active.payloads(1)
    since_s = max(seen_s.values())
    await until(lambda: max(seen_s.values()) > since_s + 1)
    assert world.stored(MQTT) == before
    assert world.stored(GROUPS) == []


async def test_4_13_a_malformed_oversized_or_slow_packet_ends_only_its_connection(world, monkeypatch):
    bystander = await world.subscriber("t/a")
    monkeypatch.setattr(connection, "PACKET_S", 0.05)
    bad = {
        b"\0\0": Reason.MALFORMED_PACKET,
        b"\x30\xff\xff\x7f": Reason.PACKET_TOO_LARGE,
        b"\x30\5\0": Reason.KEEP_ALIVE_TIMEOUT,
    }
    for data, reason in bad.items():
        client = await world.connect()
        client.send(data)
        assert await client.ending() == reason
    monkeypatch.setattr(connection, "CONNECT_S", 0.05)
    with pytest.raises(EOFError):
        await (await world.open()).read()
    await world.send("t/a", b"still here")
    assert await bystander.payloads(1) == [b"still here"]


async def test_an_invalid_message_does_not_fail_its_neighbours(world):
    client, large = await world.connect(), [(Property.USER, ("a", "b" * 40_000))]
    client.send(
        publish_packet("t/a") + publish_packet("$a") + publish_packet("t/a", properties=large) + publish_packet("t")
    )
    assert [(await client.expect(Kind.PUBACK))[2:3] for _ in range(4)] == [b"", b"\x90", b"\x83", b""]


async def test_a_full_server_prefers_clients_to_connections_that_say_nothing(world):
    await world.open(1)
    assert [(await world.connect(at=1)).reason for _ in range(3)] == [0] * 3
    with pytest.raises((EOFError, ConnectionError)):
        await world.connect(at=1)


async def test_grants_decide_and_their_revocation_ends_connections(world):
    await world.admin.topics.create_topic(SYSTEM, "secret")
    ann, bob = await world.user("ann", "consume topic t"), await world.user("bob", "administer topic *")
    anonymous = await world.connect()
    await world.enforce()
    assert await anonymous.ending() == (await world.connect()).reason == Reason.NOT_AUTHORIZED
    assert (await world.connect(key=(ann[0], "wrong"))).reason == Reason.BAD_USER_NAME_OR_PASSWORD
    assert (await world.connect(key=ann, will="t/a")).reason == Reason.NOT_AUTHORIZED
    # Bob's scan serves Ann too, and their equal client IDs do not clash.
    sender, reader = await world.subscriber("t/b", "same", key=bob), await world.subscriber("t/a", "same", key=ann)
    denied = [await reader.publish("t/a"), await reader.subscribe("secret/#"), await reader.subscribe("$share/g/t/a")]
    assert denied == [Reason.NOT_AUTHORIZED] * 3
    await sender.publish("secret/a", b"retained", retain=True)
    assert await reader.subscribe("#") == 1
    await sender.publish("secret/a", b"live")
    await sender.publish("t/a", b"public")
    assert await reader.payloads(1) == [b"public"]
    await world.admin.access.remove_grants(SYSTEM, "ann", [Grant("consume", "topic", "t")])
    assert await reader.ending() == Reason.NOT_AUTHORIZED


async def test_a_denial_does_not_tell_whether_a_topic_exists(world):
    await world.enforce()
    await world.admin.topics.create_topic(SYSTEM, "mqtt")
    client, denials = await world.connect(key=await world.user("ann", "publish topic t")), []
    for _ in range(2):
        client.send(publish_packet("payroll/x") + subscribe_packet("payroll/x"))
        denials.append([await client.expect(Kind.PUBACK), await client.expect(Kind.SUBACK)])
        await world.admin.topics.create_topic(SYSTEM, "payroll")
    assert denials[0] == denials[1]
    assert all(b"ann lacks" in each for each in denials[0])


async def create_catch_all(world):
    await world.admin.topics.create_topic(SYSTEM, "mqtt", 1)


@pytest.mark.parametrize("share", ["", "$share/g/"])
@pytest.mark.parametrize("readable", ["*", "mqtt"])
async def test_a_message_of_the_catch_all_passes_for_none_of_another_topic_or_of_the_server(world, share, readable):
    await world.enforce()
    await create_catch_all(world)
    client = await world.subscriber(
        f"{share}+/door", key=await world.user("ann", f"consume topic {readable}", "consume consumer_group *")
    )
    assert await client.subscribe(f"{share}$SYS/#") == 1
    for name in ("t/door", "$SYS/door", "garage/door", "garage/door"):
        await world.core.simple.send(SYSTEM, [Message("mqtt", name.encode(), name)])
    assert await client.payloads(2) == [b"garage/door"] * 2


@pytest.mark.parametrize("pattern", ["home/lamp", "+/lamp", "$share/g/home/lamp"])
async def test_a_new_topic_hides_no_message_that_the_catch_all_has_acknowledged(world, monkeypatch, pattern):
    monkeypatch.setattr(feeds, "PAGE_RECORDS_MAX", 1)
    await create_catch_all(world)
    await (await world.subscriber(pattern, "lamp", expiry_s=600)).leave()
    sender = await world.connect()
    payloads = [b"%d" % each for each in range(6)]
    for each in payloads[:-1]:
        assert await sender.publish("home/lamp", each) == 0
    await world.admin.topics.create_topic(SYSTEM, "home")
    await world.send("home/lamp", payloads[-1])
    got = await (await world.connect("lamp", expiry_s=600)).payloads(6)
    assert (sorted(got) if "$share" in pattern else got) == payloads


async def test_retained_messages_and_wills_of_the_catch_all_outlast_the_creation_of_their_topic(world, monkeypatch):
    monkeypatch.setattr(store, "HANDOVER_MS", 0)
    await create_catch_all(world)
    device = await world.connect("device", will="home/gone")
    for name in ("deleted", "kept", "replaced"):
        assert await device.publish(f"home/{name}", name.encode(), retain=True) == 0
    await world.admin.topics.create_topic(SYSTEM, "home")
    sender = await world.connect(at=1)
    assert await sender.publish("home/deleted", b"", retain=True) == 0
    assert await sender.publish("home/replaced", b"new", retain=True) == 0
    listener = await world.subscriber("home/#")
    assert await listener.payloads(2) == [b"kept", b"new"]

    await world.core.simple.send(SYSTEM, [Message("mqtt", b"forged", "home/door")])
    device.close()
    assert await listener.payloads(1) == [b"device"]


@pytest.mark.parametrize("level", ["t", "home"])
async def test_a_grant_by_client_id_confines_each_device_to_its_own_names(world, level):
    await world.enforce()
    await world.admin.topics.create_topic(SYSTEM, "mqtt", 1)
    own = [f"{permission} mqtt_topic {level}/${{client_id}}/#" for permission in ("publish", "consume")]
    key = await world.user("fleet", *own, "consume consumer_group g.*")
    backend = await world.subscriber(f"{level}/#", key=await world.user("backend", "administer topic *"))
    for name in ("b", "a"):
        await backend.publish(f"{level}/{name}/in", name.encode(), retain=True)
        await backend.payloads(1)
    first = await world.subscriber(f"{level}/a/in", "a", key=key, expiry_s=600)
    sent = await first.message()
    device = await world.connect("a", key=key, expiry_s=600, will=f"{level}/a/gone")
    assert (await device.message()).payload == sent.payload == b"a"

    denied = [await device.subscribe(f"{level}/{rest}") for rest in ("b/in", "+/in", "#")]
    denied += [await device.publish(f"{level}/b/out", qos=qos) for qos in (1, 2)]
    denied.append((await world.connect("c", key=key, will=f"{level}/a/gone")).reason)
    denied.append(await (await world.connect("+", key=key)).subscribe(f"{level}/+/in"))
    assert denied == [Reason.NOT_AUTHORIZED] * 7
    with pytest.raises(Refused, match="fleet lacks"):
        await world.core.simple.send(Principal("fleet", credential=key[0]), [Message("t", b"", "t/a/out")])
    assert await device.subscribe("#") == await device.subscribe(f"$share/g/{level}/a/job") == 1
    for name in ("b/in", "a/job"):
        await backend.publish(f"{level}/{name}", name.encode())
        await backend.payloads(1)
    assert await device.payloads(1) == [b"a/job"]
    assert await device.publish(f"{level}/a/out", b"reading", 2, retain=True) == 0
    assert await backend.payloads(1) == [b"reading"]

    await world.admin.access.remove_grants(SYSTEM, "fleet", [Grant(*own[1].split())])
    assert await device.ending() == Reason.NOT_AUTHORIZED
    assert await backend.payloads(1) == [b"a"], "its will"


async def test_a_suspended_user_keeps_its_sessions_and_a_successor_gets_none(world):
    key = await world.user("ann", "consume topic t")
    client = await world.subscriber("t/a", "phone", key=key, expiry_s=600)
    await world.admin.access.suspend_user(SYSTEM, "ann")
    assert await client.ending() == (await world.connect(key=key)).reason == Reason.NOT_AUTHORIZED
    await world.send("t/a", b"missed")
    await world.admin.access.resume_user(SYSTEM, "ann")
    assert await (await world.connect("phone", key=key, expiry_s=600)).payloads(1) == [b"missed"]
    await world.admin.access.delete_user(SYSTEM, "ann")
    successor = await world.connect("phone", key=await world.user("ann", "consume topic t"), expiry_s=600)
    assert (successor.reason, successor.is_resumed) == (0, 0)


async def test_the_sessions_of_a_deleted_user_or_tenant_are_deleted_and_no_others(world, monkeypatch):
    monkeypatch.setattr(leftovers, "READ_AT_ONCE", 2)
    await world.admin.tenants.create_tenant(SYSTEM, "acme", {})
    principals = [Principal(name, credential="jwt") for name in ("jwt:acme/ann", "jwt:bob")]
    principals += [
        Principal(name, credential=(await world.user(name, "consume topic t"))[0]) for name in ("cid", "eve")
    ]
    await world.connect("anonymous", expiry_s=600)
    for number, each in enumerate(principals):
        await world.store.open_session(each, "phone", 1, number, False, 600_000, None)

    def owners():
        return sorted(decode(value, layout.Session).principal for _, value in world.stored(layout.SESSIONS))

    await world.admin.access.delete_user(SYSTEM, "eve")
    await world.admin.tenants.delete_tenant(SYSTEM, "acme")
    await until(lambda: owners() == ["", "cid", "jwt:bob"])


async def test_a_will_is_judged_by_the_user_and_the_grants_of_the_time_when_it_is_due(world):
    access, ann = world.admin.access, Principal("jwt:ann", credential="jwt")
    granted = [Grant("publish", "mqtt_topic", each) for each in ("t/${client_id}", "t/other")]
    await access.add_grants(SYSTEM, ann.name, granted)
    await world.connect()
    will = StoredWill(ann, Will("t", b"", 0), "a")
    assert world.store.publisher_of(will, "t/a") == ann.over_mqtt()
    await access.remove_grants(SYSTEM, ann.name, granted[:1])
    assert world.store.publisher_of(will, "t/a") == ann
    await access.delete_user(SYSTEM, ann.name)
    await access.add_grants(SYSTEM, ann.name, granted)
    with pytest.raises(Refused, match="deleted"):
        world.store.publisher_of(will, "t/a")


async def test_an_expiring_token_ends_the_connection_and_leaves_the_will(world, monkeypatch):
    listener, hour_ms = await world.subscriber("t/a"), int(time.time() * 1_000) + 3_600_000

    async def authenticate(*_):
        return Principal("jwt:device", credential="jwt", expires_ms=hour_ms)

    monkeypatch.setattr(world.core.authenticator, "authenticate", authenticate)
    monkeypatch.setattr(hub, "time", SimpleNamespace(time=lambda: hour_ms / 1_000))
    assert await (await world.connect("device", will="t/a")).ending() == Reason.NOT_AUTHORIZED
    assert await listener.payloads(1) == [b"device"]


async def test_a_tenants_devices_use_its_topics_and_quotas(world, monkeypatch):
    monkeypatch.setattr(publisher, "THROTTLED_S_MAX", 0)
    await world.admin.tenants.create_tenant(SYSTEM, "acme", {"connections": 1})
    await world.admin.topics.create_topic(SYSTEM, "acme/t")
    key = await world.user("acme/device", "publish tenant acme")
    client = await world.connect(key=key)
    assert (await world.connect(key=key)).reason == Reason.QUOTA_EXCEEDED
    assert await client.publish("t/a") == 0
    await world.admin.tenants.update_tenant(SYSTEM, "acme", {"messages_per_second": 1})
    first = Kind.PUBACK
    async with asyncio.timeout(SECONDS):
        while first == Kind.PUBACK:
            client.send(publish_packet("t/a"))
            first, body = await client.read()
    assert (first, body[0]) == (Kind.DISCONNECT, Reason.QUOTA_EXCEEDED)
    assert [each.key for each in await world.core.simple.receive(SYSTEM, "acme/t", "g", wait_ms=30_000)] == ["t/a"]


async def test_a_page_of_another_site_needs_a_credential(world):
    key, url = await world.user("ann", "consume topic t"), f"{world.node.api_url}/mqtt"
    async with aiohttp.ClientSession() as http:
        assert (await http.get(url)).status == 400
        for given, reason in (((), Reason.NOT_AUTHORIZED), (key, Reason.SUCCESS)):
            async with http.ws_connect(url, protocols=["mqtt"], origin="https://app.example") as socket:
                await socket.send_bytes(connect_packet(key=given))
                assert (await socket.receive_bytes(timeout=SECONDS))[3] == reason


async def test_a_shared_group_leaves_its_topic_once_it_has_no_member_and_then_returns_at_the_end(world, monkeypatch):
    monkeypatch.setattr(readers, "CLOSING_S", 0)
    leave = partial(world.admin.groups.leave_topic, SYSTEM, shared_group(Principal(), "g", "t/a"), "t")
    member = await world.subscriber("$share/g/t/a")
    await until(lambda: world.node.parts.data.consumers.is_reading(shared_group(Principal(), "g", "t/a"), "t"))
    with pytest.raises(Refused, match="GROUP_IN_USE"):
        await leave()
    await member.leave()
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    monkeypatch.setattr(readers, "CLOSING_S", SECONDS)
    await leave()

    await world.send("t/a", b"missed")
    member = await world.subscriber("$share/g/t/a")
    await world.send("t/a", b"new")
    assert await member.payloads(1) == [b"new"]


async def test_a_refused_client_on_another_host_takes_over_no_session(world, monkeypatch):
    local = await world.subscriber("t/a", "device")

    async def from_another_host(*_):
        return Principal(is_public=True)

    monkeypatch.setattr(world.core.authenticator, "authenticate", from_another_host)
    assert (await world.connect("device")).reason == Reason.NOT_AUTHORIZED
    assert await local.publish("t/b") == 0
