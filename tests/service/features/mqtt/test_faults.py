"""The gateway and the leader are killed under load, and the devices move to another gateway."""

import asyncio
from contextlib import closing, suppress
from itertools import cycle

import pytest

from tallymq.service.features.mqtt.front.packets import Kind
from tests.service.features.mqtt.raw import Raw, message_of, publish_packet, subscribe_packet
from tests.support.gateways import create_gateway
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.waiting import until

SETTINGS = {"shards": 2, "segment_bytes": 8 << 20, "ballast_bytes": 0, "free_bytes_min": 0}
PACKET_IDS = range(1, 6)
"""Few, so that each is reused often."""


class Device:
    """Keeps the client's half of a persistent session, and sends numbered messages to itself."""

    def __init__(self, name, qos):
        self.name, self.qos = f"t/{name}", qos
        self.sent, self.received, self.goal = 0, [], float("inf")
        self._open = {}
        """The number of each unfinished message by packet ID, or None after its PUBREC."""
        self._unreleased = set()

    async def run(self, ports):
        for port in cycle(ports):
            with suppress(EOFError, ConnectionError), closing(await Raw.open(port)) as client:
                if (await client.connect(self.name, expiry_s=3_600)).reason == 0:
                    await self._serve(client)
                    return
            await asyncio.sleep(0.1)

    async def _serve(self, client):
        assert client.is_resumed or not self.sent
        if not self.sent:
            client.send(subscribe_packet(self.name, self.qos))
        for packet_id in self._open:
            self._send(client, packet_id)
        while self._open or self.goal - 1 not in self.received:
            first, body = await client.read()
            if first == Kind.DISCONNECT:
                raise EOFError
            self._handle(client, first, body)
            for packet_id in PACKET_IDS:
                if packet_id not in self._open and self.sent < self.goal:
                    self._open[packet_id], self.sent = self.sent, self.sent + 1
                    self._send(client, packet_id)

    def _send(self, client, packet_id):
        if (number := self._open[packet_id]) is None:
            client.ack(Kind.PUBREL, packet_id)
        else:
            client.send(publish_packet(self.name, b"%d" % number, self.qos, packet_id))

    def _handle(self, client, first, body):
        packet_id = int.from_bytes(body[:2])
        if first in (Kind.PUBACK, Kind.PUBCOMP):
            del self._open[packet_id]
        elif first == Kind.PUBREC:
            self._open[packet_id] = None
            self._send(client, packet_id)
        elif first == Kind.PUBREL:
            self._unreleased.discard(packet_id)
            client.ack(Kind.PUBCOMP, packet_id)
        elif first != Kind.SUBACK:
            message = message_of(first, body)
            if message.packet_id not in self._unreleased:
                self.received.append(int(message.payload))
            if self.qos == 2:
                self._unreleased.add(message.packet_id)
            client.ack(Kind.PUBREC if self.qos == 2 else Kind.PUBACK, message.packet_id)


@pytest.fixture
def servers(tmp_path):
    ports = free_port(), free_port()
    with Cluster.create(tmp_path, settings=SETTINGS, tls=False) as cluster:
        gateways = [create_gateway(cluster, f"g{port}", {"listen_mqtt": f"127.0.0.1:{port}"}) for port in ports]
        cluster.start()
        cluster.create_topic("t")
        with Cluster(gateways):
            for gateway in gateways:
                gateway.start()
            for gateway in gateways:
                gateway.wait_ready()
            yield cluster, gateways[0], ports


@pytest.mark.long
async def test_4_3_kills_lose_no_qos_1_message_and_duplicate_no_qos_2_message(servers):
    cluster, gateway, ports = servers
    devices = [Device(number, 1 + number % 2) for number in range(12)]
    async with asyncio.timeout(300), asyncio.TaskGroup() as tasks:
        for each in devices:
            tasks.create_task(each.run(ports))
        leader = cluster.node((await asyncio.to_thread(cluster.wait_leaders))[0])
        await until(lambda: all(len(each.received) > 20 for each in devices), timeout_s=150)
        gateway.kill()
        leader.kill()
        for each in devices:
            each.goal = each.sent + 30
    for each in devices:
        assert (each.received if each.qos == 2 else sorted(set(each.received))) == list(range(each.goal))


@pytest.mark.soak
async def test_3_1_2_8_the_wills_of_a_killed_gateway_are_published_by_the_next_leader(servers):
    cluster, gateway, ports = servers
    with closing(await Raw.open(ports[0])) as device, closing(await Raw.open(ports[1])) as listener:
        await device.connect("device", will="t/gone")
        await (await listener.connect()).subscribe("t/gone")
        gateway.kill()
        cluster.node(cluster.wait_leaders()[0]).kill()
        assert await listener.payloads(1) == [b"device"]
