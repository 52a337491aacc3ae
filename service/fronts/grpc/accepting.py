"""A gRPC server that asks for many calls at a time: the one place that knows grpcio from inside (decision 0051).

As it comes, `grpc.aio` asks its core for one call, and for the next only when that one has come through the polling
thread and several turns of the loop. The busier the loop, the fewer calls begin a second: a few hundred on a crowded
machine, and the others wait where nobody sees them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Any, Self

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined]

CALLS_AHEAD = 32
"""How many are asked for, or have come and not begun. Their messages are read only when they begin."""


def make_server(options: Sequence[tuple[str, int]]) -> grpc.aio.Server:
    """Return a server of `grpc.aio` with these channel options, not started, that asks for `CALLS_AHEAD` calls.

    It takes generic handlers only.
    """
    # There is no argument for it, and the class is looked up only here.
    stock, cygrpc.AioServer = cygrpc.AioServer, _Server
    try:
        return grpc.aio.server(options=options)
    finally:
        cygrpc.AioServer = stock


class NextCall(asyncio.Future[Any]):
    """Who waits for one that is there already loses no turn of the loop: so all that have come begin in the same."""

    def add_done_callback(self, callback: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        """Call back as any future does, but at once where it is done."""
        if self.done():
            callback(self)
        else:
            super().add_done_callback(callback, context=context)


class _Server(cygrpc.AioServer):  # type: ignore[misc]
    """Feeds grpcio's own loop, which takes one call after the other, from many requests."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)
        self._asked: set[asyncio.Future[Any]] = set()
        self._arrived: deque[asyncio.Future[Any]] = deque()
        self._next: asyncio.Future[Any] | None = None

    async def _server_main_loop(self, *arguments: object) -> None:
        try:
            await super()._server_main_loop(*arguments)
        finally:
            # A call that is held here would keep the server from stopping; a failed request would be logged.
            for request in self._asked:
                request.cancel()
            await asyncio.gather(*self._asked, *self._arrived, return_exceptions=True)
            # Since Python 3.12 that takes no turn where all are done, and some may still be on their way to the queue.
            await asyncio.sleep(0)
            self._arrived.clear()

    def _make_request_call_future(self, method: bytes | None) -> asyncio.Future[Any]:
        """Return the next call: whichever arrives first, for gRPC promises no order."""
        assert method is None, "all handlers are generic ones, no method is registered"
        for _ in range(CALLS_AHEAD - len(self._asked) - len(self._arrived)):
            request = super()._make_request_call_future(None)
            request.add_done_callback(self._note_arrival)
            self._asked.add(request)
        self._next = call = NextCall()
        if self._arrived:
            self._maybe_hand_over(self._arrived.popleft())
        return call

    def _note_arrival(self, request: asyncio.Future[Any]) -> None:
        self._asked.remove(request)
        self._maybe_hand_over(request)

    def _maybe_hand_over(self, request: asyncio.Future[Any]) -> None:
        call, self._next = self._next, None
        if call is None or call.done() or request.cancelled():
            self._arrived.append(request)
        elif error := request.exception():
            call.set_exception(error)
        else:
            call.set_result(request.result())
