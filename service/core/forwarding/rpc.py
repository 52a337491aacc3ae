"""Calls between two processes of a cluster, in both directions, over an ordered link that is already authenticated.

The calls and replies of one loop iteration share a message. Nothing is retransmitted: a lost link fails its calls at
the caller and cancels them at the callee. Cancelling a call cancels it at the callee too.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from secrets import randbits
from typing import Any, NoReturn

import msgspec
import structlog
from msgspec import Raw, Struct

from tallymq.proto.refusals import BY_NAME, Error
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused, from_exception
from tallymq.service.core.forwarding.codec import Signature, encode
from tallymq.service.core.shares.pool import TenantShares

CALLS_MAX = 65_536
"""Calls in progress for one peer. Further ones fail with OVERLOADED."""
MESSAGE_BYTES_MAX = 7 << 20
"""Below the link's limit of 8 MiB, and above the largest frame or fetch."""
BACKLOG_BYTES_MAX = 64 << 20
"""Bytes that wait for one congested link. Beyond that, calls fail and results are replaced by an error."""
RETRY_S = 0.02
"""Delay before sending again on a congested link."""

Served = tuple[Signature, Callable[..., Awaitable[object]]]
"""The codec of a method, and its `handler(peer, **arguments)`."""

log = structlog.get_logger("tallymq.service.core.forwarding")


class Unreachable(Refused):
    """A call was not sent, because there is no link to the peer."""

    def __init__(self, peer: str) -> None:
        super().__init__(Error.NODE_UNREACHABLE, peer, message="The call could not be forwarded to a node.")


class _Call(Struct, tag=1, array_like=True):
    id: int
    method: str
    arguments: Raw


class _Result(Struct, tag=2, array_like=True):
    id: int
    value: Raw


class _Failure(Struct, tag=3, array_like=True):
    id: int
    name: str
    detail: str = ""
    message: str = ""
    hint: str = ""
    leader: str = ""
    leader_address: str = ""
    time_ms: int = 0
    retry_after_ms: int = 0
    topic: str = ""


class _Cancel(Struct, tag=4, array_like=True):
    id: int


_Frame = _Call | _Result | _Failure | _Cancel
_FRAMES = msgspec.msgpack.Decoder(list[_Frame])


@dataclass
class _Peer:
    """The state of one link."""

    outgoing: dict[int, asyncio.Future[Raw]] = field(default_factory=dict)
    incoming: dict[int, asyncio.Task[None]] = field(default_factory=dict)
    backlog: deque[bytes] = field(default_factory=deque)
    backlog_bytes: int = 0
    flush: asyncio.Handle | None = None
    shares: TenantShares = field(default_factory=lambda: TenantShares(BACKLOG_BYTES_MAX, "bytes of forwarded calls"))


def not_served(method: str) -> NoReturn:
    """Raise the error for an unknown method, which a newer node may serve."""
    raise Refused(Error.UPGRADE_UNFINISHED, f"a node does not serve {method}")


class Rpc:
    """One process's end of all its links. The transport reports `connected`, `received` and `disconnected`."""

    def __init__(self, send: Callable[[str, bytes], bool], serve_others: Callable[[str], Served] = not_served) -> None:
        """`send(peer, message)` returns False, and sends nothing, while the link is congested."""
        self._send = send
        self._peers: dict[str, _Peer] = {}
        self._handlers: dict[str, Served] = {}
        self.serve_others = serve_others
        """Serves the methods that are not registered, or raises Refused."""
        # From a random start, so that a late reply to an earlier process matches no call of this one.
        self._ids = count(randbits(62))

    def register(self, method: str, signature: Signature, handler: Callable[..., Awaitable[object]]) -> None:
        """Serve a method with `handler(peer, **arguments)`."""
        self._handlers[method] = signature, handler

    def peers(self) -> list[str]:
        """Return the names of the connected peers."""
        return list(self._peers)

    async def call(self, peer: str, method: str, signature: Signature, /, *positional: object, **named: object) -> Any:  # noqa: ANN401
        """Return the result of a method on a peer. Raises Refused; OUTCOME_UNKNOWN if the link is lost meanwhile."""
        link = self._peers.get(peer)
        if link is None:
            raise Unreachable(peer)
        arguments = signature.encode_arguments(positional, named)
        if len(arguments) > MESSAGE_BYTES_MAX:
            raise Refused(Error.BATCH_TOO_LARGE)
        if link.backlog_bytes > BACKLOG_BYTES_MAX:
            raise Refused(Error.OVERLOADED, f"the link to {peer} is congested")
        caller = positional[0] if positional else named.get("principal")
        # With this least size, the share of the backlog is also one of `CALLS_MAX`.
        share = (
            caller.name if isinstance(caller, Principal) else "",
            max(len(arguments), BACKLOG_BYTES_MAX // CALLS_MAX),
        )
        link.shares.require(*share)
        number = next(self._ids)
        reply = link.outgoing[number] = asyncio.get_running_loop().create_future()
        self._queue(peer, link, _Call(number, method, Raw(arguments)))
        try:
            return signature.decode_result(await reply)
        finally:
            link.shares.give_back(*share)
            if link.outgoing.pop(number, None) is not None:
                self._queue(peer, link, _Cancel(number))

    # Events of the transport

    def connected(self, peer: str) -> None:
        """Begin to use a new link. It replaces an earlier one to the same peer."""
        self.disconnected(peer)
        self._peers[peer] = _Peer()

    def disconnected(self, peer: str) -> None:
        """Fail the calls to a peer and cancel those from it."""
        link = self._peers.pop(peer, None)
        if link is None:
            return
        if link.flush is not None:
            link.flush.cancel()
        for task in link.incoming.values():
            task.cancel()
        for reply in link.outgoing.values():
            if not reply.done():
                reply.set_exception(Refused(Error.OUTCOME_UNKNOWN, f"the link to {peer} was lost"))

    def close(self) -> None:
        """End all calls in both directions."""
        for peer in self.peers():
            self.disconnected(peer)

    def received(self, peer: str, message: bytes | memoryview) -> None:
        """Handle a peer's message. Raises Refused MALFORMED_REQUEST."""
        link = self._peers.get(peer)
        if link is None:
            return
        try:
            # Copied, because the decoded frames refer to it after the transport has reused its buffer.
            frames = _FRAMES.decode(bytes(message))
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
            raise Refused(Error.MALFORMED_REQUEST, str(error)) from None
        for frame in frames:
            if isinstance(frame, _Call):
                self._start(peer, link, frame)
            elif isinstance(frame, _Cancel):
                if (task := link.incoming.get(frame.id)) is not None:
                    task.cancel()
            elif (reply := link.outgoing.pop(frame.id, None)) is not None and not reply.done():
                if isinstance(frame, _Result):
                    reply.set_result(frame.value)
                else:
                    reply.set_exception(_error_of(frame))

    # Serving

    def _start(self, peer: str, link: _Peer, call: _Call) -> None:
        if len(link.incoming) >= CALLS_MAX or call.id in link.incoming:
            self._queue(peer, link, _failure_of(call.id, Refused(Error.OVERLOADED, f"too many calls from {peer}")))
            return
        task = asyncio.get_running_loop().create_task(self._serve(peer, link, call), context=Context())
        link.incoming[call.id] = task
        task.add_done_callback(partial(link.incoming.pop, call.id))

    async def _serve(self, peer: str, link: _Peer, call: _Call) -> None:
        try:
            signature, handler = self._handlers.get(call.method) or self.serve_others(call.method)
            value = encode(await handler(peer, **signature.decode_arguments(call.arguments)))
            if len(value) > MESSAGE_BYTES_MAX or link.backlog_bytes > BACKLOG_BYTES_MAX:
                raise Refused(Error.OUTCOME_UNKNOWN, f"a reply of {len(value)} bytes does not fit the link to {peer}")
        except Exception as error:
            refused = from_exception(error)
            if refused is not error and refused.name == Error.INTERNAL_ERROR:
                log.exception("forwarded call failed", method=call.method, peer=peer)
            self._queue(peer, link, _failure_of(call.id, refused))
        else:
            self._queue(peer, link, _Result(call.id, Raw(value)))

    # Sending

    def _queue(self, peer: str, link: _Peer, frame: _Frame) -> None:
        if self._peers.get(peer) is not link:
            return
        encoded = msgspec.msgpack.encode(frame)
        link.backlog.append(encoded)
        link.backlog_bytes += len(encoded)
        if link.flush is None:
            link.flush = asyncio.get_running_loop().call_soon(self._flush, peer, link)

    def _flush(self, peer: str, link: _Peer) -> None:
        link.flush = None
        while link.backlog:
            frames: list[Raw] = []
            size = 0
            for encoded in link.backlog:
                if frames and size + len(encoded) > MESSAGE_BYTES_MAX:
                    break
                frames.append(Raw(encoded))
                size += len(encoded)
            if not self._send(peer, msgspec.msgpack.encode(frames)):
                link.flush = asyncio.get_running_loop().call_later(RETRY_S, self._flush, peer, link)
                return
            link.backlog_bytes -= size
            for _ in frames:
                link.backlog.popleft()


def _failure_of(number: int, error: Refused) -> _Failure:
    row = error.row
    return _Failure(
        number,
        row.name,
        error.detail,
        row.message,
        row.hint,
        error.leader,
        error.leader_address,
        error.time_ms,
        error.retry_after_ms,
        error.topic,
    )


def _error_of(failure: _Failure) -> Refused:
    if failure.name not in BY_NAME:
        return Refused(Error.INTERNAL_ERROR, f"a newer node reported {failure.name}: {failure.message}")
    return Refused(
        Error[failure.name],
        failure.detail,
        failure.leader_address,
        failure.time_ms,
        leader=failure.leader,
        message=failure.message,
        hint=failure.hint,
        retry_after_ms=failure.retry_after_ms,
        topic=failure.topic,
    )
