"""The two ends of an in-memory stream: the broker's request handler and the client's reply queue."""

import asyncio
import contextlib
import threading
from collections import deque
from typing import Protocol

from google.protobuf.message import Message as Protobuf


class StreamHandler(Protocol):
    """The broker's handler of one open stream."""

    def received(self, raw: bytes) -> None:
        """Handle a message from the client."""

    def left(self) -> None:
        """Clean up after the stream has ended."""

    @property
    def is_open(self) -> bool:
        """Whether the stream has completed its opening exchange."""


class ReplyQueue:
    """Carries the broker's replies to one stream's event loop. Windows and credit bound its size, as on a network."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._waiting: deque[bytes | BaseException | None] = deque()
        """Every thread appends at once, or the end of a stream could overtake another thread's delivery."""
        self._arrived = asyncio.Event()

    def send(self, message: Protobuf) -> None:
        """Send a message, from any thread."""
        self._put(message.SerializeToString())

    def fail(self, error: BaseException) -> None:
        """Break the stream, from any thread."""
        self._put(error)

    def end(self) -> None:
        """End the stream normally."""
        self._put(None)

    async def next(self) -> bytes | None:
        """Return the next message, or None at the end. Raises the error that broke the stream."""
        while not self._waiting:
            self._arrived.clear()
            await self._arrived.wait()
        found = self._waiting.popleft()
        if isinstance(found, BaseException):
            raise found
        return found

    def _put(self, what: bytes | BaseException | None) -> None:
        self._waiting.append(what)
        if threading.get_ident() == self._thread:
            self._arrived.set()
            return
        # A closed loop has no reader left.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._arrived.set)
