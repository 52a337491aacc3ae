"""A gRPC server that accepts many calls per loop iteration. Only this module uses grpcio's internals.

Stock `grpc.aio` requests one call from gRPC's core, and the next only after that one has passed through the polling
thread and several loop iterations. The busier the loop, the fewer calls start per second: a few hundred on a
CPU-contended machine, while the rest wait in a queue that no metric shows.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Any, Self

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined]  # noqa: TID251

CALLS_AHEAD = 32
"""Calls that are requested, or have arrived but not started. Their messages are read only when they start."""


def make_server(options: Sequence[tuple[str, int]]) -> grpc.aio.Server:
    """Return an unstarted `grpc.aio` server with these channel options that requests `CALLS_AHEAD` calls at a time.

    It accepts generic handlers only.
    """
    # grpcio has no parameter for the server class, and looks it up only during this call.
    stock, cygrpc.AioServer = cygrpc.AioServer, _Server
    try:
        return grpc.aio.server(options=options)
    finally:
        cygrpc.AioServer = stock


class NextCall(asyncio.Future[Any]):
    """A future that costs no loop iteration if it is already done, so all arrived calls start in the same one."""

    def add_done_callback(self, callback: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        """Call back at once if the future is done, otherwise as usual."""
        if self.done():
            callback(self)
        else:
            super().add_done_callback(callback, context=context)


class _Server(cygrpc.AioServer):  # type: ignore[misc]
    """Feeds grpcio's main loop, which takes one call at a time, from many outstanding requests."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)
        self._asked: set[asyncio.Future[Any]] = set()
        self._arrived: deque[asyncio.Future[Any]] = deque()
        self._next: asyncio.Future[Any] | None = None

    async def _server_main_loop(self, *arguments: object) -> None:
        try:
            await super()._server_main_loop(*arguments)
        finally:
            # A call held here would keep the server from stopping, and an unretrieved failure would be logged.
            for request in self._asked:
                request.cancel()
            await asyncio.gather(*self._asked, *self._arrived, return_exceptions=True)
            # gather does not yield if all are done, but callbacks may still be about to queue some.
            await asyncio.sleep(0)
            self._arrived.clear()

    def _make_request_call_future(self, method: bytes | None) -> asyncio.Future[Any]:
        """Return whichever call arrives first; gRPC guarantees no order."""
        assert method is None, "all handlers are generic ones, no method is registered"
        for _ in range(CALLS_AHEAD - len(self._asked) - len(self._arrived)):
            request = super()._make_request_call_future(None)
            request.add_done_callback(self._note_arrival)
            self._asked.add(request)
        self._next = call = NextCall()
        if self._arrived:
            self._maybe_start_call(self._arrived.popleft())
        return call

    def _note_arrival(self, request: asyncio.Future[Any]) -> None:
        self._asked.remove(request)
        self._maybe_start_call(request)

    def _maybe_start_call(self, request: asyncio.Future[Any]) -> None:
        call, self._next = self._next, None
        if call is None or call.done() or request.cancelled():
            self._arrived.append(request)
        elif error := request.exception():
            call.set_exception(error)
        else:
            call.set_result(request.result())
