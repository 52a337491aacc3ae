"""Wraps handlers as gRPC methods: identifies the caller, decodes the request, and puts an error into the reply."""

import re
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, NamedTuple

import grpc
import structlog
from google.protobuf.message import Message

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.credentials import AUTHORIZATION_KEY, KEY_ID
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.identity.authenticator import Signature, certified_principal
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.operations.retries import for_call
from tallymq.service.core.quotas.connections import Connection
from tallymq.service.core.shares.time_slices import SharedTimeSlice
from tallymq.service.core.transactions.sessions import unless_stalled
from tallymq.service.fronts.grpc.calls import SMALL_REQUEST_BYTES, GenericHandler, Writer, caller_of, serialize
from tallymq.service.fronts.grpc.fields import REQUEST_BYTES_MAX, decode
from tallymq.service.fronts.grpc.intake import Context, Intake
from tallymq.service.fronts.rocketmq.names import Names
from tallymq.service.fronts.rocketmq.status import Rejected, status_of

SERVICE = "apache.rocketmq.v2.MessagingService"
CLIENT_ID_LENGTH_MAX = 512
SKEW_S_MAX = 15 * 3_600
"""How far a signed time may be from the server's. Clients sign their local time, and label it as UTC."""

# The Go client follows the key's ID with a slash and a scope.
_SIGNED = re.compile(rf"MQv2-HMAC-SHA1 +Credential=({KEY_ID.pattern})\b(?:.*\bSignature=(\w{{40}}))?")
_TIME = re.compile(r"(\d{4})-?(\d\d)-?(\d\d)T(\d\d):?(\d\d):?(\d\d)[\w.:+-]{0,20}")

log = structlog.get_logger("tallymq.service")


class Call(NamedTuple):
    """What a handler knows about a call, apart from its request."""

    principal: Principal
    client_id: str
    """The name that the client keeps for life."""
    names: Names
    context: Context

    def connection(self, core: Core) -> AbstractContextManager[Connection]:
        """Return the call's connection, for the quota on connections."""
        return core.connections.stream(self.principal, self.context.peer())


class Calls:
    """Collects the methods of the service. `limits` bounds the open calls of each, by name."""

    def __init__(self, core: Core, limits: Mapping[str, int], *, needs_signature: bool) -> None:
        self._core = core
        self._intake = Intake(core, SERVICE, limits, "rocketmq")
        self._needs_signature = needs_signature
        self._methods: dict[str, Any] = {}
        self._parsing = SharedTimeSlice()

    def unary[Request: Message](
        self,
        name: str,
        request_type: type[Request],
        handle: Callable[[Call, Request], Awaitable[Message]],
        bytes_max: int = REQUEST_BYTES_MAX,
    ) -> None:
        """Add a method: `handle` returns the reply, or raises Refused or Rejected."""

        async def serve(_requests: object, context: Context) -> Message:
            try:
                call = await self._identify(context)
                raw = await self._intake.request(context, call.principal)
                held = self._intake.holding(call.principal, len(raw))
                with self._in_flight(name, call), held, deadline(context.time_remaining()):
                    if len(raw) > SMALL_REQUEST_BYTES:
                        await self._parsing.pause()
                    reply = await handle(call, decode(request_type, raw, bytes_max=bytes_max))
            except Exception as error:  # noqa: BLE001 - the reply reports it
                return self._failure(name, error)
            self._count(name, "OK")
            return reply

        self._methods[name] = grpc.stream_unary_rpc_method_handler(serve, None, serialize)

    def stream(self, name: str, run: Callable[[Call, Writer], Awaitable[None]]) -> None:
        """Add a method with a stream of replies. `run` reads its own requests; an error becomes the last reply."""

        async def serve(_requests: object, context: Context) -> None:
            writer = Writer(context)
            # gRPC raises this if the client disconnects during a write, unless it cancels the call first.
            with suppress(grpc.aio.InternalError):
                try:
                    call = await self._identify(context)
                    with self._in_flight(name, call):
                        await run(call, writer)
                    self._count(name, "OK")
                except grpc.aio.InternalError:
                    raise
                except Exception as error:  # noqa: BLE001 - the reply reports it
                    with suppress(Refused):
                        await unless_stalled(writer.write(serialize(self._failure(name, error))))

        self._methods[name] = grpc.stream_stream_rpc_method_handler(serve, None, None)

    def handler(self) -> GenericHandler:
        """Return the handler to register with a gRPC server."""
        return grpc.method_handlers_generic_handler(SERVICE, self._methods)

    async def _identify(self, context: Context) -> Call:
        """As on the other fronts, a credential that is not one of TallyMQ's identifies nobody, and is ignored."""
        metadata: dict[str, Any] = {}
        signed = None
        for key, value in context.invocation_metadata() or ():
            metadata[key] = value
            if key == AUTHORIZATION_KEY:
                signed = signed or _SIGNED.match(str(value))
        caller = caller_of(context)
        if signed:
            signature = Signature(signed[1], signed[2] or "", _recent(metadata.get("x-mq-date-time", "")).encode())
            principal = await self._core.authenticator.authenticate_signed(caller, signature)
        elif self._needs_signature:
            raise Rejected(pb.UNAUTHORIZED, "This port needs an access key, in place of a client certificate.")
        else:
            principal = certified_principal(caller)
        client_id = metadata.get("x-mq-client-id", "")
        if not 0 < len(client_id) <= CLIENT_ID_LENGTH_MAX:
            raise Rejected(pb.CLIENT_ID_REQUIRED, f"x-mq-client-id must have 1 to {CLIENT_ID_LENGTH_MAX} characters.")
        await self._intake.admit(context, principal, caller, client_id)
        self._core.simple.renewals.seen(principal, client_id)
        return Call(principal, client_id, Names(metadata.get("x-mq-namespace", "")), context)

    @contextmanager
    def _in_flight(self, name: str, call: Call) -> Iterator[None]:
        with self._core.draining.call(), self._intake.counted(name, call.principal):
            yield

    def _failure(self, name: str, error: Exception) -> pb.StatusResponse:
        known = error if isinstance(error, Rejected) else for_call(from_exception(error), f"RocketMQ.{name}", {})
        self._count(name, known.name)
        if known.name == Error.INTERNAL_ERROR:
            log.error("call failed", rpc=name, exc_info=error)
        return pb.StatusResponse(status=status_of(known))

    def _count(self, name: str, outcome: str) -> None:
        self._core.metrics.count_call("RocketMQ." + name, outcome)


def _recent(text: str) -> str:
    """Return the signed time. Raises Rejected if it is too far from now, which limits the replay of a signature."""
    if abs(_seconds(text) - time.time()) > SKEW_S_MAX:
        raise Rejected(pb.UNAUTHORIZED, "x-mq-date-time is missing, or more than 15 hours from the server's time.")
    return text


@lru_cache(64)
def _seconds(text: str) -> float:
    """Return a time as Unix seconds, or 0 if it is not one."""
    if found := _TIME.fullmatch(text):
        with suppress(ValueError):
            year, month, day, hour, minute, second = map(int, found.groups())
            return datetime(year, month, day, hour, minute, second, tzinfo=UTC).timestamp()
    return 0.0
