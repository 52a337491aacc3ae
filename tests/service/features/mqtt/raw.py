"""An MQTT 5 client that sends exactly the packets it is told to. Real clients hide the steps that these tests need."""

import asyncio
from typing import NamedTuple

from tallymq.service.features.mqtt.front import wire
from tallymq.service.features.mqtt.front.packets import Kind, packet
from tallymq.service.features.mqtt.front.wire import Property

SECONDS = 60


def connect_packet(client_id="", *, expiry_s=0, keep_alive_s=0, will="", delay_s=0, key=(), properties=()):
    """A session with `expiry_s` is resumed. `will` is the topic of a QoS 1 will, whose payload is the client ID."""
    flags = (0 if expiry_s else 0x02) | (0x0C if will else 0) | (0xC0 if key else 0)
    body = wire.text("MQTT") + bytes((5, flags)) + keep_alive_s.to_bytes(2)
    body += wire.properties([(Property.SESSION_EXPIRY, expiry_s), *properties]) + wire.text(client_id)
    if will:
        body += wire.properties([(Property.WILL_DELAY, delay_s)]) + wire.text(will) + wire.text(client_id)
    return packet(Kind.CONNECT, body + b"".join(map(wire.text, key)))


def publish_packet(name, payload=b"", qos=1, packet_id=1, *, retain=False, properties=()):
    head = wire.text(name) + (packet_id.to_bytes(2) if qos else b"") + wire.properties(properties)
    return packet(Kind.PUBLISH | qos << 1 | retain, head + payload)


def subscribe_packet(pattern, options=1):
    return packet(Kind.SUBSCRIBE, b"\xff\xff\0" + wire.text(pattern) + bytes((options,)))


class Message(NamedTuple):
    name: str
    packet_id: int
    properties: dict
    payload: bytes
    qos: int
    is_repeat: bool


def message_of(first, body):
    assert first & 0xF0 == Kind.PUBLISH, (first, body)
    cursor, qos = wire.Cursor(body), first >> 1 & 3
    head = cursor.text(), cursor.integer(2) if qos else 0, cursor.properties(set(Property))
    return Message(*head, cursor.take(cursor.left), qos, bool(first & 8))


class Raw:
    def __init__(self, reader, writer):
        self.reader, self.writer, self.send = reader, writer, writer.write
        self.is_resumed = self.reason = None

    @classmethod
    async def open(cls, port, **options):
        return cls(*await asyncio.open_connection("127.0.0.1", port, **options))

    async def connect(self, client_id="", **options):
        self.send(connect_packet(client_id, **options))
        self.is_resumed, self.reason = (await self.expect(Kind.CONNACK))[:2]
        return self

    async def read(self):
        """Return the first byte and the body of the next packet. Raises EOFError or OSError."""
        async with asyncio.timeout(SECONDS):
            head = await self.reader.readexactly(2)
            while (length := wire.varint_at(head, 1)) is None:
                head += await self.reader.readexactly(1)
            return head[0], await self.reader.readexactly(length[0])

    async def expect(self, kind):
        first, body = await self.read()
        assert first == kind, (first, body)
        return body

    def ack(self, kind, packet_id):
        self.send(packet(kind, packet_id.to_bytes(2)))

    async def publish(self, name, payload=b"", qos=1, **options):
        """Return the reason code of PUBACK or PUBREC."""
        self.send(publish_packet(name, payload, qos, **options))
        return (await self.expect(Kind.PUBACK if qos == 1 else Kind.PUBREC) + b"\0")[2]

    async def subscribe(self, pattern, options=1):
        self.send(subscribe_packet(pattern, options))
        return (await self.expect(Kind.SUBACK))[-1]

    async def message(self):
        return message_of(*await self.read())

    async def payloads(self, count):
        """Receive and acknowledge so many messages of QoS 1."""
        found = []
        for _ in range(count):
            message = await self.message()
            self.ack(Kind.PUBACK, message.packet_id)
            found.append(message.payload)
        return found

    async def ending(self):
        """Return the reason code of the server's DISCONNECT."""
        return (await self.expect(Kind.DISCONNECT))[0]

    async def leave(self, reason=0):
        self.send(packet(Kind.DISCONNECT, bytes((reason,))))
        async with asyncio.timeout(SECONDS):
            await self.reader.read()
        self.close()

    def close(self):
        self.writer.transport.abort()
