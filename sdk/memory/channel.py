"""The client's channel interface, implemented by calls to an in-process broker."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager

from google.protobuf.message import Message as Protobuf

from tallymq._transport.channel import CLAIM_GROUP, MESSAGING, Channels, NodeChannel, OpenStream
from tallymq.exceptions import SimulatedCrash, Unavailable
from tallymq.memory.core import Core
from tallymq.memory.streams import ReplyQueue, StreamHandler

QUIET_MS_MAX = 3_600_000
ANSWER_S_MAX = 2.0
"""A loop that does not answer in this time is taken to be blocked by the program, outside the client's code."""


class MemoryStream[Reply: Protobuf](OpenStream[Reply]):
    """A stream without a connection."""

    def __init__(self, core: Core, handler: StreamHandler, replies: ReplyQueue, reply_type: type[Reply]) -> None:
        self._core = core
        self._party = handler
        self._replies = replies
        self._reply_type = reply_type

    async def write(self, message: bytes | Protobuf) -> None:
        """Pass one message to the broker. Its replies are queued when this returns."""
        self._core.received(self._party, message if isinstance(message, bytes) else message.SerializeToString())

    async def end(self) -> None:
        """Close the stream. Replies that are already queued can still be read."""
        self._core.leave(self._party)
        self._replies.end()

    async def read(self) -> Reply | None:
        """Return the next message, None at the end. Raises TallyError, or one of BROKEN."""
        raw = await self._replies.next()
        return None if raw is None else self._reply_type.FromString(raw)


class MemoryChannel(NodeChannel):
    """The broker, as one node."""

    def __init__(self, core: Core) -> None:
        self.address = core.address
        self.handlers: set[StreamHandler] = set()
        """The open streams."""
        self._core = core

    async def unary[Reply: Protobuf](
        self, path: str, request: Protobuf, reply_type: type[Reply], timeout_s: float
    ) -> Reply:
        """Make one call. Raises TallyError."""
        if path in (MESSAGING + "Read", CLAIM_GROUP):
            return await self._long_poll(path, request, reply_type)
        reply = self._core.answer(path, request.SerializeToString())
        return reply_type.FromString(reply.SerializeToString())

    async def _long_poll[Reply: Protobuf](self, path: str, request: Protobuf, reply_type: type[Reply]) -> Reply:
        try:
            async with self.stream(path, reply_type) as stream:
                await stream.write(request)
                reply = await stream.read()
        except ConnectionError as error:
            raise Unavailable("The broker in memory is out of reach, as the test asked.") from error
        assert reply is not None, "the stream ends with a reply or an error"
        return reply

    @asynccontextmanager
    async def stream[Reply: Protobuf](self, path: str, reply_type: type[Reply]) -> AsyncIterator[OpenStream[Reply]]:
        """Open a stream for the duration of the block. Raises one of BROKEN."""
        replies = ReplyQueue()
        handler = self._core.join(path, replies)
        self.handlers.add(handler)
        try:
            yield MemoryStream(self._core, handler, replies, reply_type)
        finally:
            self.handlers.discard(handler)
            self._core.leave(handler)


class MemoryChannels(Channels):
    """One client's channels, which all lead to the broker. The client's loop also runs the broker's timers."""

    sends_secrets = True

    def __init__(self, core: Core) -> None:
        self._core = core
        self._channel = MemoryChannel(core)
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._is_settled: Callable[[int], bool] = lambda _streams: True
        core.attach(self)

    def of(self, address: str) -> NodeChannel:
        """Return the only channel."""
        return self._channel

    def watch(self, is_settled: Callable[[int], bool]) -> None:
        """Register the client's idleness probe."""
        self._is_settled = is_settled

    def is_settled(self) -> bool:
        """Return whether the client has no work in progress. Thread-safe."""
        if self._loop.is_closed():
            # The client was never closed, but can no longer run.
            return True
        if not self._looks_settled():
            return False
        if self._loop.is_running() and not self.is_current_loop:
            # This thread may have caught the loop halfway through a step, so let the loop confirm between two steps.
            answer: Future[bool] = Future()
            with contextlib.suppress(RuntimeError, TimeoutError):
                self._loop.call_soon_threadsafe(lambda: answer.set_result(self._looks_settled()))
                return answer.result(ANSWER_S_MAX)
        return True

    def _looks_settled(self) -> bool:
        try:
            return self._is_settled(sum(self._core.is_listening(handler) for handler in list(self._channel.handlers)))
        except RuntimeError:
            # A collection changed during iteration, so the client is busy.
            return False

    def passed(self, step: str) -> None:
        """Raise SimulatedCrash if a test armed a crash after this step."""
        if self._core.crashes_after(step):
            raise SimulatedCrash(f"The program crashed here: {step}.")

    @property
    def is_current_loop(self) -> bool:
        """Whether the caller runs on this client's event loop, which must not block."""
        return threading.get_ident() == self._thread and not self._loop.is_closed()

    def wake_in(self, delay_ms: int) -> None:
        """Run the broker's timers after a delay. Thread-safe."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._set, min(delay_ms, QUIET_MS_MAX))

    def _set(self, delay_ms: int) -> None:
        self._cancel()
        if not self._is_closed:
            self._timer = self._loop.call_later(delay_ms / 1_000, self._core.run_timers)

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        """Detach from the broker."""
        self._is_closed = True
        self._cancel()
        self._core.detach(self)

    def abandon(self) -> None:
        """Do nothing: the broker belongs to the parent process."""
