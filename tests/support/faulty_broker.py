"""An in-memory broker with a proxy in front of it, for faults that concern one frame or one call.

`memory://` has no socket for a `TcpProxy`, so this proxy takes the place of the client's channel. The client above the
channel and the broker below it run unchanged.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from tallymq._transport.channel import MESSAGING, OpenStream
from tallymq.memory import Broker
from tallymq.memory.channel import MemoryChannel, MemoryChannels, MemoryStream
from tallymq.memory.core import Core
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic import errors
from tallymq.proto.broker_logic.encoding import to_message


class Frame:
    """A produce request on its way to the broker. A hook may change `request` before it delivers the frame."""

    def __init__(self, stream: _ProduceStream, raw: bytes) -> None:
        self._stream = stream
        self.request = frames_pb2.ProduceRequest.FromString(raw)

    @property
    def topics(self) -> set[str]:
        """The topics of the frame's messages. A frame of decisions has none."""
        return {batch.header.topic for batch in (*self.request.publish.batches, *self.request.prepare.batches)}

    async def deliver(self) -> None:
        """Pass the frame to the broker, which replies as usual."""
        await self._stream.to_broker.write(self.request)

    async def deliver_and_drop_reply(self) -> None:
        """Pass the frame to the broker, and drop the reply. The stream stays open."""
        self._stream.dropped.add(self.request.correlation)
        await self.deliver()

    def refuse(self, error_name: str) -> None:
        """Reply with this error in place of the broker. A test may keep the frame and call this later."""
        refusal = to_message(errors.Refused(errors.Error[error_name]))
        reply = messaging_pb2.ProduceReply(correlation=self.request.correlation, refusal=refusal)
        self._stream.to_broker._replies.send(reply)


class FaultyBroker(Broker):
    """A `Broker` that behaves as usual until a test sets one of its two hooks. The hooks run on the client's loop."""

    on_frame: Callable[[Frame], Awaitable[None]] | None = None
    """Gets each produce frame instead of the broker. An exception that it raises breaks the stream."""
    on_call: Callable[[str], Awaitable[None]] | None = None
    """Runs before each unary call, with the method's name, such as "Route". It may raise the call's error, or wait."""

    def channels(self) -> MemoryChannels:
        return _Channels(self._core, self)


class _Channels(MemoryChannels):
    def __init__(self, core: Core, broker: FaultyBroker) -> None:
        super().__init__(core)
        self._channel = _Channel(core, broker)


class _Channel(MemoryChannel):
    def __init__(self, core: Core, broker: FaultyBroker) -> None:
        super().__init__(core)
        self._broker = broker

    async def unary(self, path: str, request: Any, reply_type: Any, timeout_s: float) -> Any:
        if hook := self._broker.on_call:
            await hook(path.rpartition("/")[2])
        return await super().unary(path, request, reply_type, timeout_s)

    @asynccontextmanager
    async def stream(self, path: str, reply_type: Any) -> AsyncIterator[OpenStream[Any]]:
        async with super().stream(path, reply_type) as stream:
            yield _ProduceStream(stream, self._broker) if path == MESSAGING + "Produce" else stream


class _ProduceStream(OpenStream[messaging_pb2.ProduceReply]):
    def __init__(self, to_broker: MemoryStream[messaging_pb2.ProduceReply], broker: FaultyBroker) -> None:
        self.to_broker = to_broker
        self._broker = broker
        self.dropped: set[int] = set()
        """The correlations of the frames whose next reply is dropped."""

    async def write(self, message: bytes) -> None:
        hook = self._broker.on_frame
        await (hook(Frame(self, message)) if hook else self.to_broker.write(message))

    async def read(self) -> messaging_pb2.ProduceReply | None:
        while (reply := await self.to_broker.read()) is not None and reply.correlation in self.dropped:
            self.dropped.remove(reply.correlation)
        return reply
