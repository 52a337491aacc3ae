"""The two ends of an in-memory stream: the broker's request handler and the client's reply queue."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import Protocol

from google.protobuf.message import Message as Protobuf


class Party(Protocol):
    """One open stream, from the broker's side."""

    def received(self, raw: bytes) -> None:
        """The client said something."""

    def left(self) -> None:
        """The client is gone."""

    @property
    def is_open(self) -> bool:
        """Whether it has begun."""


class Line:
    """From the broker to one stream. What waits is bounded by windows, budgets and credit, as on a wire."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._waiting: asyncio.Queue[bytes | BaseException | None] = asyncio.Queue()

    def say(self, message: Protobuf) -> None:
        """Send a message, from any thread."""
        self._put(message.SerializeToString())

    def fail(self, error: BaseException) -> None:
        """Break the stream, from any thread."""
        self._put(error)

    def end(self) -> None:
        """Say that no more comes."""
        self._put(None)

    async def next(self) -> bytes | None:
        """Return the next message, None at the end. Raises what the stream was broken with."""
        found = await self._waiting.get()
        if isinstance(found, BaseException):
            raise found
        return found

    def _put(self, what: bytes | BaseException | None) -> None:
        if threading.get_ident() == self._thread:
            self._waiting.put_nowait(what)
            return
        # A loop that was closed meanwhile has nobody who listens.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._waiting.put_nowait, what)
