"""Wraps handlers as gRPC methods: decodes requests, identifies the caller, counts calls and maps errors."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import grpc
import structlog
from google.protobuf.message import Message

from tallymq.proto import CLUSTER_KEY, FORWARD_KEY, FORWARD_TO_LEADER, FORWARD_TO_NODE
from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX, check_node_name, check_text
from tallymq.proto.credentials import AUTHORIZATION_KEY
from tallymq.service.auth.revocation import validity_ms
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.identity.authenticator import Caller, certified_principal, has_proxy_header
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.operations.retries import for_call
from tallymq.service.core.shares.time_slices import SharedTimeSlice
from tallymq.service.fronts.grpc.fields import REQUEST_BYTES_MAX, WAITING_REQUEST_BYTES_MAX, decode, no_singles
from tallymq.service.fronts.grpc.intake import END, UNCOUNTED_BYTES, Context, Intake
from tallymq.service.fronts.grpc.status import abort

GenericHandler = Any
"""gRPC's generic handler. Its type stubs differ between versions."""
WRITE_S = 1.0
FIRST_MESSAGE_S = 30.0
"""Timeout for the first message of a stream, which already counts against the stream limit."""
SMALL_REQUEST_BYTES = 4 << 10
"""Requests up to this size are parsed at once. Larger ones share a time slice per loop iteration."""
TARGETS_CACHED = 64
CALLERS_CACHED = 4_096

log = structlog.get_logger("tallymq.service")


def caller_of(context: Context) -> Caller:
    """Return what a call and its connection tell about its client. Raises Refused."""
    security = context.auth_context()
    is_tls = b"ssl" in security.get("transport_security_type", ())
    name = next(iter(security.get("x509_common_name", ())), b"")
    certificate = next(iter(security.get("x509_pem_cert", ())), b"") if name else b""
    is_proxied = has_proxy_header([key for key, _ in context.invocation_metadata() or ()])
    return _caller(context.peer(), is_tls, name, certificate, is_proxied)


@lru_cache(CALLERS_CACHED)
def _caller(peer: str, is_tls: bool, common_name: bytes, certificate: bytes, is_proxied: bool) -> Caller:
    """`peer` is a URI such as ipv4:10.0.0.1:5000 or ipv6:%5B::1%5D:5000."""
    name = common_name.decode("utf-8", "replace")
    check_text(name, 0, PRINCIPAL_BYTES_MAX, "the common name of the client's certificate")
    source = unquote(peer).partition(":")[2].rpartition(":")[0].strip("[]")
    issued_ms, end_ms = validity_ms(certificate) if certificate else (0, 0)
    return Caller(source, is_tls, name, issued_ms, end_ms, is_proxied)


def check_metadata(context: Context, cluster: str) -> list[str]:
    """Apply `check_headers` to a gRPC call."""
    return check_headers(context.invocation_metadata() or (), cluster)


def check_headers(metadata: Iterable[tuple[str, str | bytes]], cluster: str) -> list[str]:
    """Return the `authorization` headers of a call. The keys are in lower case.

    Raises Refused if it is meant for another cluster, whose address this node now has, or for no valid node.
    """
    headers = []
    for key, named in metadata:
        if key == AUTHORIZATION_KEY:
            headers.append(str(named))
        if key == CLUSTER_KEY and named != cluster:
            raise Refused(Error.OTHER_CLUSTER, f"this node is in {cluster!r}, the call is for {named!r}")
        if key == FORWARD_KEY and named != FORWARD_TO_LEADER:
            if not str(named).startswith(FORWARD_TO_NODE):
                raise Refused(Error.OUT_OF_RANGE, f"{FORWARD_KEY} must be {FORWARD_TO_LEADER} or {FORWARD_TO_NODE}NAME")
            check_node_name(str(named).removeprefix(FORWARD_TO_NODE), FORWARD_KEY)
    return headers


class Forwardable(grpc.GenericRpcHandler):
    """A service that forwards the calls that ask for it. `forwarded` takes the target node, or "" for the leader."""

    def __init__(self, direct: GenericHandler, forwarded: Callable[[str], GenericHandler]) -> None:
        self._direct = direct
        self._forwarded = lru_cache(TARGETS_CACHED)(forwarded)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> GenericHandler:
        """Return the handler of a call, or None if it is for another service."""
        handler = self._direct.service(handler_call_details)
        for key, target in handler_call_details.invocation_metadata if handler else ():
            if key == FORWARD_KEY:
                node = str(target).partition(FORWARD_TO_NODE)[2]
                return self._forwarded(node).service(handler_call_details)
        return handler


async def principal_of(context: Context, core: Core) -> Principal:
    """Authenticate a call from its metadata and its connection. Raises Refused."""
    headers, caller = check_metadata(context, core.cluster_name), caller_of(context)
    return await core.authenticator.authenticate(caller, headers) if headers else certified_principal(caller)


async def read_first[Request: Message](
    context: Context, request_type: type[Request], bytes_max: int = WAITING_REQUEST_BYTES_MAX
) -> Request:
    """Return the first message of a stream, which identifies the client. Raises Refused."""
    try:
        async with asyncio.timeout(FIRST_MESSAGE_S):
            raw = await context.read()
    except TimeoutError:
        raise Refused(Error.STREAM_OUT_OF_ORDER, f"no message within {FIRST_MESSAGE_S:g} s") from None
    if raw is END:
        raise Refused(Error.STREAM_OUT_OF_ORDER, "the stream ended before its first message")
    return decode(request_type, raw, bytes_max=bytes_max)


class Writer:
    """Writes the messages of a stream, one at a time."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._has_begun = False

    async def write(self, reply: bytes) -> None:
        """Write a message. Later ones go directly to gRPC, because every extra loop iteration lowers throughput."""
        if self._has_begun:
            await self._context.write(reply)
        else:
            await self._write_first(reply)
            self._has_begun = True

    async def _write_first(self, reply: bytes) -> None:
        """Write the first message. If cancelled, still wait up to `WRITE_S` for gRPC to take it.

        A status that is sent during a cancelled first write is lost, and the client would wait forever.
        """
        writing = asyncio.ensure_future(self._context.write(reply))
        # Always retrieve the exception, even if this task is cancelled again. Otherwise a disconnect would be logged.
        writing.add_done_callback(lambda _: writing.cancelled() or writing.exception())
        try:
            await asyncio.wait({writing})
        except asyncio.CancelledError:
            await asyncio.wait({writing}, timeout=WRITE_S)
            writing.cancel()
            raise
        writing.result()


def serialize(message: Message) -> bytes:
    """Return the encoded reply."""
    return message.SerializeToString()


class Calls:
    """Collects the methods of one gRPC service.

    `concurrent_calls_max` limits the open calls per method. Further calls fail with TOO_MANY_STREAMS. `metric_prefix`
    precedes the methods' names in metrics. `full_text` puts an error's code, name and hint into the status text.
    With `serves_strangers`, the request of a caller without a credential is read even if the cluster requires one.

    While a caller has used its share of unread replies, the methods in `leases` fail before they run, and those in
    `reads`, which change nothing, fail instead of returning a large reply. All other methods still pass.

    The methods in `deferred` take turns to start, so that a storm of them delays neither Raft nor the other calls.
    """

    def __init__(
        self,
        service: str,
        core: Core,
        concurrent_calls_max: Mapping[str, int] | None = None,
        *,
        metric_prefix: str = "",
        full_text: bool = False,
        serves_strangers: bool = False,
        reads: Collection[str] = (),
        leases: Collection[str] = (),
        deferred: Collection[str] = (),
    ) -> None:
        self._deferred = deferred
        self._reads = reads
        self._leases = leases
        self._service = service
        self._metric_prefix = metric_prefix
        self._full_text = full_text
        self._serves_strangers = serves_strangers
        self._core = core
        self._metrics = core.metrics
        self._draining = core.draining
        self._intake = Intake(core, service, concurrent_calls_max or {})
        self._methods: dict[str, Any] = {}
        self._parsing = SharedTimeSlice()

    def unary[Request: Message](
        self,
        name: str,
        request_type: type[Request],
        handle: Callable[[Request, Principal], Awaitable[Message]],
        singles: Callable[[Request], int] = no_singles,
        bytes_max: int = REQUEST_BYTES_MAX,
    ) -> None:
        """Add a method: `handle(request, principal)` returns the reply or raises Refused."""
        is_read, is_lease = name in self._reads, name in self._leases

        async def call(_requests: object, context: Context) -> bytes:
            request, intake = None, self._intake
            try:
                principal = await self._identify(context)
                with intake.counted(name, principal):
                    raw = await intake.request(context, principal)
                    with self._draining.call(), intake.holding(principal, len(raw)), deadline(context.time_remaining()):
                        if name in self._deferred:
                            await intake.defer(principal)
                        if len(raw) > SMALL_REQUEST_BYTES:
                            await self._parsing.pause()
                        request = decode(request_type, raw, singles, bytes_max)
                        del raw
                        if is_lease:
                            intake.check_reply_room(principal)
                        reply = (await handle(request, principal)).SerializeToString()
                if len(reply) > UNCOUNTED_BYTES:
                    intake.hold_reply(principal, len(reply), may_refuse=is_read)
            except Exception as error:
                # gRPC keeps the error, and with it this frame, in a reference cycle.
                raw = reply = b""  # noqa: F841 - it frees them
                await self._fail(name, context, error, request)
                raise
            self._metrics.count_call(self._metric_prefix + name, "OK")
            return reply

        self._methods[name] = grpc.stream_unary_rpc_method_handler(call, None, None)

    def stream(self, name: str, run: Callable[[Context, Principal], Awaitable[None]]) -> None:
        """Add a bidirectional method: `run(context, principal)` reads raw requests and writes encoded replies."""

        async def call(_requests: object, context: Context) -> None:
            try:
                principal = await self._identify(context)
                with self._draining.call(), self._intake.counted(name, principal):
                    if name in self._deferred:
                        await self._intake.defer(principal)
                    await run(context, principal)
            except grpc.aio.InternalError:
                # gRPC raises this if the client disconnects during a write, unless it cancels the call first.
                return
            except Exception as error:
                await self._fail(name, context, error)
                raise
            self._metrics.count_call(self._metric_prefix + name, "OK")

        self._methods[name] = grpc.stream_stream_rpc_method_handler(call, None, None)

    def handler(self) -> GenericHandler:
        """Return the handler to register with a gRPC server."""
        return grpc.method_handlers_generic_handler(self._service, self._methods)

    async def _identify(self, context: Context) -> Principal:
        principal = await principal_of(context, self._core)
        if not (self._serves_strangers and self._core.standing.turns_away(principal)):
            await self._intake.admit(context, principal, caller_of(context))
        return principal

    async def _fail(self, name: str, context: Context, error: Exception, request: Message | None = None) -> None:
        refused = from_exception(error)
        if request is not None:
            fields = {field.name: value for field, value in request.ListFields()}
            refused = for_call(refused, f"{self._service.rpartition('.')[2]}.{name}", fields)
        self._metrics.count_call(self._metric_prefix + name, refused.name)
        if refused.name == Error.INTERNAL_ERROR:
            log.error("call failed", rpc=name, exc_info=error)
        await abort(context, refused, full_text=self._full_text)
