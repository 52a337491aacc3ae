"""Takes in a gRPC call whose caller is known: its place among the open calls, then its request, within the budgets.

Every method is registered with a stream of requests, which is the same on the wire. Otherwise gRPC would read the
request, of up to 8 MiB, before the handler could look at the credential.
"""

import asyncio
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

import grpc

from tallymq.raftlog.transport.acceptor import first_of_busiest
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.api import Core
from tallymq.service.core.clients.sockets import address_of_peer
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller

Context = grpc.aio.ServicerContext[Any, Any]
END: Any = grpc.aio.EOF
"""What a read returns once the client has half-closed the stream."""
READS_MAX = 128
"""Requests that are being read at a time; further ones wait. gRPC tells a request's size only once it has all of it."""
UNREAD_MAX = 2_048
"""Calls that are being read or wait for that. gRPC buffers up to a window for each."""
STRANGERS_MAX = 64
"""Calls without a credential that are being read or wait for that. Beyond it, the busiest host loses its oldest."""
STRANGER_READS_MAX = 4
"""Those of them that are being read, each of which can make gRPC hold a request of the largest size."""
STRANGER_WAIT_S = 0.5
"""After this wait, a call displaces one that is being read. So calls that stall delay a health check no longer."""
REQUEST_S_MAX = 60.0
UNCOUNTED_BYTES = 4 << 10
"""A request of this size is less than its call costs anyway. So decisions and acknowledgements pass a full budget."""
REPLY_BYTES = 4 << 20
"""The room that a call needs before it may lease messages, and the most that one reply counts."""


class StrangerReads:
    """Reads for the methods that need no credential."""

    def __init__(self) -> None:
        self._open: dict[asyncio.Timeout, str] = {}
        self._reading: dict[asyncio.Timeout, str] = {}
        self._read_ended = asyncio.Event()

    async def read(self, context: Context) -> Any:  # noqa: ANN401 - bytes or END
        """Return the next message or `END`. Raises Refused."""
        if len(self._open) >= STRANGERS_MAX:
            self._evict(first_of_busiest(self._open))
        try:
            async with asyncio.timeout(None) as timeout:
                self._open[timeout] = peer = context.peer()
                try:
                    if len(self._reading) >= STRANGER_READS_MAX:
                        await self._make_room()
                    self._reading[timeout] = peer
                    return await context.read()
                finally:
                    self._open.pop(timeout, None)
                    self._reading.pop(timeout, None)
                    self._read_ended.set()
        except TimeoutError:
            raise Refused(Error.TOO_MANY_STREAMS, "too many calls without a credential are waiting") from None

    async def request(self, context: Context) -> bytes:
        """Return the request of a unary call. Raises Refused."""
        return _present(await self.read(context))

    async def _make_room(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(STRANGER_WAIT_S):
                while len(self._reading) >= STRANGER_READS_MAX:
                    self._read_ended.clear()
                    await self._read_ended.wait()
        if len(self._reading) >= STRANGER_READS_MAX:
            self._evict(first_of_busiest(self._reading))

    def _evict(self, call: asyncio.Timeout) -> None:
        self._reading.pop(call, None)
        # A call that was evicted while it waited may have begun to read since.
        if self._open.pop(call, None) is not None:
            call.reschedule(0)


class Intake:
    """Serves one gRPC service. `limits` bounds the open calls of its methods, and `protocol` labels its connections."""

    def __init__(self, core: Core, service: str, limits: Mapping[str, int], protocol: str = "grpc") -> None:
        self._core = core
        self._protocol = protocol
        self._reads = core.pools.get("grpc_reads", READS_MAX, "requests that are being read", takes_memory=True)
        self._unread = core.pools.get("grpc_unread", UNREAD_MAX, "calls that wait to be read", takes_memory=True)
        self._strangers = StrangerReads()
        short = service.rpartition(".")[2]
        self._calls = {
            name: core.pools.get(f"{short}.{name}", most, f"calls of {name}", Error.TOO_MANY_STREAMS)
            for name, most in limits.items()
        }

    async def admit(self, context: Context, principal: Principal, caller: Caller, client_id: str = "") -> None:
        """Register the call and its connection. Raises Refused if the caller lacks an identity that is required."""
        await self._core.standing.admit(principal)
        address = address_of_peer(context.peer())
        self._core.clients.add(address, self._protocol, principal, None, client_id, caller)
        self._core.clients.add_call(address, principal)

    def counted(self, name: str, principal: Principal) -> AbstractContextManager[None]:
        """Count a call as open within a `with` block. Raises Refused TOO_MANY_STREAMS."""
        return self._calls[name].hold(principal.name) if name in self._calls else nullcontext()

    async def request(self, context: Context, principal: Principal) -> bytes:
        """Return the request of a unary call. Raises Refused."""
        if self._core.standing.turns_away(principal):
            return await self._strangers.request(context)
        try:
            with self._unread.hold(principal.name):
                await self._core.pools.turns.wait(principal.name)
                async with self._reads.queue(principal.name), asyncio.timeout(REQUEST_S_MAX):
                    return _present(await context.read())
        except TimeoutError:
            raise Refused(Error.REQUEST_TOO_SLOW, f"no request within {REQUEST_S_MAX:g} s") from None

    async def defer(self, principal: Principal) -> None:
        """Return when a call of low priority may start. Each tenant has its own queue."""
        await self._core.pools.deferred_turns.take(tenant_of(principal.name))

    def holding(self, principal: Principal, size: int) -> AbstractContextManager[None]:
        """Count a request against the byte budget within a `with` block. Raises Refused OVERLOADED."""
        return self._core.pools.request_bytes.hold(principal.name, size) if size > UNCOUNTED_BYTES else nullcontext()

    def check_reply_room(self, principal: Principal) -> None:
        """Raise Refused OVERLOADED unless the caller's share has room for any reply."""
        self._core.pools.reply_bytes.check(principal.name, REPLY_BYTES)

    def hold_reply(self, principal: Principal, size: int, *, may_refuse: bool) -> None:
        """Count a reply until gRPC has sent it. Beyond the share, raise Refused OVERLOADED or leave it uncounted.

        Counting it beyond the share would use up the neighbours' headroom for as long as the client does not read.
        """
        pool, size, task = self._core.pools.reply_bytes, min(size, REPLY_BYTES), asyncio.current_task()
        assert task is not None
        if pool.take(principal.name, size):
            task.add_done_callback(lambda _: pool.give_back(principal.name, size))
        elif may_refuse:
            raise pool.refusal(principal.name)


def _present(raw: Any) -> bytes:  # noqa: ANN401 - bytes or END
    if raw is END:
        raise Refused(Error.MALFORMED_REQUEST, "the call ended before its request")
    request: bytes = raw
    return request
