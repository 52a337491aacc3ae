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
    """Return a server of `grpc.aio` with these channel options, not started, that asks for `CALLS_AHEAD` calls."""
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
    """Under a grpcio that calls these methods no more it is the server as it comes."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)
        self._asked: set[asyncio.Future[Any]] = set()
        self._come: deque[asyncio.Future[Any]] = deque()
        self._next: asyncio.Future[Any] | None = None

    async def _server_main_loop(self, *arguments: object) -> None:
        try:
            await super()._server_main_loop(*arguments)
        finally:
            # Else each request that the stop fails would be logged as an error that nobody looked at.
            for request in self._asked:
                request.cancel()
            await asyncio.gather(*self._asked, *self._come, return_exceptions=True)
            self._come.clear()

    def _make_request_call_future(self, *arguments: object) -> asyncio.Future[Any]:
        """Return the next call of a generic handler: whichever comes first, for gRPC promises no order."""
        request: asyncio.Future[Any]
        if arguments != (None,):
            request = super()._make_request_call_future(*arguments)
            return request
        for _ in range(CALLS_AHEAD - len(self._asked) - len(self._come)):
            request = super()._make_request_call_future(None)
            request.add_done_callback(self._came)
            self._asked.add(request)
        self._next = following = NextCall()
        if self._come:
            self._hand_over(self._come.popleft())
        return following

    def _came(self, request: asyncio.Future[Any]) -> None:
        self._asked.remove(request)
        self._hand_over(request)

    def _hand_over(self, request: asyncio.Future[Any]) -> None:
        waiting, self._next = self._next, None
        if waiting is None or waiting.done() or request.cancelled():
            self._come.append(request)
        elif error := request.exception():
            waiting.set_exception(error)
        else:
            waiting.set_result(request.result())
