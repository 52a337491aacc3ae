"""A refused message neither repeats nor holds up a device's others, and operators learn its name."""

import time

import pytest
from structlog.testing import capture_logs

from tallymq._shared.cluster.refused_names import refused_name_notices
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.clients.refused_names import REMEMBERED_MAX, SHOWN_MS, RefusedName, RefusedNames
from tallymq.service.features.mqtt import publisher
from tallymq.service.features.mqtt.front import requests, wire
from tallymq.service.features.mqtt.front.packets import Kind, packet
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.fronts.admin.handlers import Admin
from tests.service.features.mqtt.raw import SECONDS, Raw, publish_packet
from tests.service.gateway.linked import linked
from tests.support.ports import free_port
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def short_grace(monkeypatch):
    monkeypatch.setattr(requests, "GRACE_S", 0.01)


async def old_device(world, key=()):
    """Connect with MQTT 3.1.1."""
    client = await world.open()
    head = wire.text("MQTT") + bytes((4, 0xC2 if key else 0x02, 0, 0))
    client.send(packet(Kind.CONNECT, head + b"".join(map(wire.text, ("meter-1", *key)))))
    assert await client.expect(Kind.CONNACK) == b"\0\0"
    return client


def old_publish(name, packet_id, qos=1):
    return packet(Kind.PUBLISH | qos << 1, wire.text(name) + (packet_id.to_bytes(2) if qos else b"") + b"m")


async def acknowledged(client):
    """Return the packet IDs that the server acknowledges until it closes."""
    found = []
    while True:
        try:
            kind, body = await client.read()
        except EOFError:
            return found
        if kind in (Kind.PUBACK, Kind.PUBREC):
            found.append(int.from_bytes(body[:2]))


async def publish_until_stored(client, name):
    """Repeat a message until the client's server has heard of its new topic, and return the last reason code."""
    deadline_s = time.monotonic() + SECONDS
    while (reason := await client.publish(name)) != Reason.SUCCESS and time.monotonic() < deadline_s:
        continue
    return reason


async def notices(world):
    await until(world.core.clients.refused_names.recent)
    reply = await Admin(world.core, world.core.forwarding.call).get_node(admin_pb2.GetNodeRequest(), SYSTEM)
    return list(refused_name_notices(Survey("bank", [Answer("node-1", "", report=reply.report)], [], {})))


@pytest.mark.parametrize(("stray_qos", "qos"), [(1, 1), (2, 2), (0, 1), (1, 2), (2, 1)])
async def test_the_messages_around_a_stray_name_are_acknowledged_before_the_connection_closes(world, stray_qos, qos):
    device = await old_device(world)
    device.send(old_publish("t/a", 1, qos) + old_publish("status/a", 2, stray_qos) + old_publish("t/a", 3, qos))
    assert await acknowledged(device) == [1, 3]


async def test_the_messages_around_a_denied_name_are_acknowledged_and_health_names_it(world):
    key = await world.user("fleet", "publish topic t")
    await world.enforce()
    device = await old_device(world, key)
    device.send(old_publish("t/a", 1) + old_publish("secret/a", 2) + old_publish("t/a", 3))
    assert await acknowledged(device) == [1, 3]
    [(_, _, message, action)] = await notices(world)
    assert "client 'meter-1' of fleet published to 'secret/a', and got PERMISSION_DENIED" in message
    assert "tallymq acl grant" in action


async def test_the_messages_before_a_malformed_packet_are_acknowledged(world):
    device = await old_device(world)
    device.send(old_publish("t/a", 1) + old_publish("t/a", 2, qos=3))
    assert await acknowledged(device) == [1]


async def test_the_messages_before_one_for_a_paused_topic_are_acknowledged(world, monkeypatch):
    monkeypatch.setattr(publisher, "THROTTLED_S_MAX", 0)
    await world.admin.topics.create_topic(SYSTEM, "paused", 1)
    await world.admin.topics.update_topic(SYSTEM, "paused", TopicChanges(paused=True))
    device = await world.connect()
    device.send(publish_packet("t/a") + publish_packet("paused/a", packet_id=2) + publish_packet("t/a", packet_id=3))
    assert await acknowledged(device) == [1]


async def test_other_names_go_on_after_a_refusal_but_its_own_name_keeps_its_order(world, monkeypatch):
    monkeypatch.setattr(requests, "GRACE_S", SECONDS)
    device = await old_device(world)
    device.send(old_publish("status/a", 1))
    await until(world.core.clients.refused_names.recent)
    await world.admin.topics.create_topic(SYSTEM, "status", 1)
    other = await world.connect()
    await publish_until_stored(other, "status/b")
    device.send(old_publish("status/a", 2) + old_publish("t/a", 3))
    assert await device.expect(Kind.PUBACK) == (3).to_bytes(2)


async def test_a_client_that_was_told_of_a_refusal_may_publish_once_the_topic_exists(world):
    device = await world.connect()
    assert await device.publish("status/a") == Reason.TOPIC_NAME_INVALID
    await world.admin.topics.create_topic(SYSTEM, "status", 1)
    assert await publish_until_stored(device, "status/a") == Reason.SUCCESS


async def test_the_log_and_health_name_one_example_of_what_a_gateway_refuses(world):
    port = free_port()
    async with linked(world.node.address, listen_mqtt=f"127.0.0.1:{port}"):
        device = await (await Raw.open(port)).connect("meter-1")
        with capture_logs() as lines:
            for name in ("status/1", "status/1", "status/2"):
                await device.publish(name)
        [(_, subject, _, action)] = await notices(world)
        device.close()
    assert [line["name"] for line in lines if line["event"] == "refused an MQTT message"] == ["status/1"]
    assert subject == "status/1"
    assert "tallymq topic create" in action


async def test_health_names_a_refused_will(world):
    await world.connect("meter-1", will="status/gone")
    assert [subject for _, subject, *_ in await notices(world)] == ["status/gone"]


def refusal(name, age_ms=0):
    return RefusedName(name, "", "meter-1", "UNKNOWN_TOPIC", time.time_ns() // 1_000_000 - age_ms)


def test_a_name_is_forgotten_unless_it_is_refused_again():
    names = RefusedNames()
    for each in (refusal("again", SHOWN_MS), refusal("once", SHOWN_MS), refusal("again")):
        names.renew(each)
    assert [each.name for each in names.recent()] == ["again"]


def test_a_flood_of_names_is_bounded():
    names = RefusedNames()
    assert sum(names.add(refusal(str(number))) for number in range(2 * REMEMBERED_MAX)) == REMEMBERED_MAX
