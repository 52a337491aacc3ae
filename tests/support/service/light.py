"""A client of the light transport that behaves like a call of `grpc.aio`, so that one test serves both transports.

It follows clients/native-protocol.md, and shares no code with the server.
"""

import asyncio
import json

import grpc
from google.rpc import error_details_pb2, status_pb2

from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tallymq.service.fronts.grpc.status import DETAILS_KEY
from tests.support.service.running import SECONDS

DATA, END, HEARTBEAT = range(3)
PATH = "/tallymq.v1.Messaging/Produce"


def message(kind, payload=b""):
    return bytes([kind]) + len(payload).to_bytes(3) + payload


async def offer_on(channel, metadata=()):
    """Return the offer in the first reply of a gRPC stream, which has ended by then. None if there is none."""
    stream = messaging_pb2_grpc.MessagingStub(channel).Produce(metadata=metadata, timeout=SECONDS)
    await stream.write(messaging_pb2.ProduceRequest())
    await stream.done_writing()
    (reply,) = [each async for each in stream]
    return reply.light if reply.HasField("light") else None


def _error(name):
    status = status_pb2.Status()
    status.details.add().Pack(error_details_pb2.ErrorInfo(reason=name))
    trailing = grpc.aio.Metadata((DETAILS_KEY, status.SerializeToString()))
    return grpc.aio.AioRpcError(grpc.StatusCode.UNKNOWN, grpc.aio.Metadata(), trailing, name)


class LightCall:
    """`read` raises AioRpcError for a refused Upgrade too, and for a lost connection with the name "lost"."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer
        self._refusal = ""

    @classmethod
    async def open(cls, offer, metadata=(), **connection):
        """`connection` has further arguments of `asyncio.open_connection`."""
        call = cls(*await asyncio.open_connection(offer.host, offer.port, **connection))
        headers = {"Host": offer.host, "Connection": "Upgrade", "Upgrade": "tallymq-light/1"}
        headers |= {"tallymq-ticket": offer.ticket, **dict(metadata)}
        lines = [f"GET {PATH} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
        call.writer.write("\r\n".join(lines).encode())
        head = await asyncio.wait_for(call.reader.readuntil(b"\r\n\r\n"), SECONDS)
        if not head.startswith(b"HTTP/1.1 101 "):
            length = int(head.partition(b"Content-Length: ")[2].partition(b"\r")[0])
            call._refusal = json.loads(await call.reader.readexactly(length))["name"]
        return call

    async def write(self, request):
        self.writer.write(message(DATA, request if isinstance(request, bytes) else request.SerializeToString()))

    async def done_writing(self):
        self.writer.write(message(END))

    async def next_message(self):
        """Return the kind and the payload of the next message, which may be a heartbeat."""
        try:
            async with asyncio.timeout(SECONDS):
                head = await self.reader.readexactly(4)
                return head[0], await self.reader.readexactly(int.from_bytes(head[1:]))
        except asyncio.IncompleteReadError, ConnectionError:
            raise _error("lost") from None

    async def read(self):
        if self._refusal:
            raise _error(self._refusal)
        kind = HEARTBEAT
        while kind == HEARTBEAT:
            kind, payload = await self.next_message()
        if kind == DATA:
            return messaging_pb2.ProduceReply.FromString(payload)
        self.cancel()
        if payload:
            raise _error(messaging_pb2.Refusal.FromString(payload).name)
        return grpc.aio.EOF

    def cancel(self):
        self.writer.transport.abort()


class Producers:
    """Opens Produce streams on one of the transports, and cancels them at `close`. A request may be bytes."""

    def __init__(self, transport):
        self.transport = transport
        self._offers = {}
        self._streams = []

    async def prepare(self, channel, metadata=()):
        """Get the channel's offer now, for a test whose later streams would be refused on gRPC already."""
        if self.transport == "light" and channel not in self._offers:
            self._offers[channel] = await offer_on(channel, metadata)

    async def open(self, channel, metadata=(), **connection):
        await self.prepare(channel, metadata)
        if self.transport == "light":
            stream = await LightCall.open(self._offers[channel], metadata, **connection)
        else:
            method = channel.stream_stream(PATH, _encoded, messaging_pb2.ProduceReply.FromString)
            stream = method(metadata=metadata, timeout=SECONDS)
        self._streams.append(stream)
        return stream

    def close(self):
        for stream in self._streams:
            stream.cancel()


def _encoded(request):
    return request if isinstance(request, bytes) else request.SerializeToString()
