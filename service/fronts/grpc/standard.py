"""The standard gRPC services: health checking and reflection.

The libraries' own handlers parse requests before our code runs and report malformed ones as server errors. So only
their servicers are used, and requests are decoded here, with the same checks as all others.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import grpc
import structlog
from google.protobuf import any_pb2, duration_pb2
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.rpc import error_details_pb2, status_pb2
from grpc_health.v1 import _async as health_aio
from grpc_health.v1 import health, health_pb2
from grpc_reflection.v1alpha import _async as reflection_aio
from grpc_reflection.v1alpha import reflection, reflection_pb2

from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.shares.pool import Shares
from tallymq.service.fronts.grpc.calls import GenericHandler, principal_of, serialize
from tallymq.service.fronts.grpc.fields import WAITING_REQUEST_BYTES_MAX, decode
from tallymq.service.fronts.grpc.intake import END, Context, StrangerReads
from tallymq.service.fronts.grpc.status import abort

type Methods = dict[str, grpc.RpcMethodHandler[Any, Any]]
type Status = health_pb2.HealthCheckResponse.ServingStatus
ERROR_FILES = (any_pb2.DESCRIPTOR, duration_pb2.DESCRIPTOR, status_pb2.DESCRIPTOR, error_details_pb2.DESCRIPTOR)
"""The types of an error's details, dependencies first. Tools such as grpcurl look them up by reflection."""
WATCHES_MAX = 10_000
REFLECTIONS_MAX = 1_024

log = structlog.get_logger("tallymq.service")


class Standard:
    """Reports the health of the services `names`, and publishes the proto `files` by reflection."""

    def __init__(self, names: tuple[str, ...], files: Sequence[FileDescriptor]) -> None:
        self._names = names
        self._reads = StrangerReads()
        self._reflection_reads = StrangerReads()
        self._watches = Shares(WATCHES_MAX, "health watches", Error.TOO_MANY_STREAMS)
        self._health = health_aio.HealthServicer()
        self._statuses: dict[str, Status] = {}
        pool = DescriptorPool()
        for file in (*files, *ERROR_FILES, health_pb2.DESCRIPTOR, reflection_pb2.DESCRIPTOR):
            pool.AddSerializedFile(file.serialized_pb)
        reflected = (*names, health.SERVICE_NAME, reflection.SERVICE_NAME)
        self._reflection = reflection_aio.ReflectionServicer(reflected, pool=pool)  # type: ignore[no-untyped-call]

    async def set_health(self, status: Status) -> None:
        """Set the status of all services and notify watchers."""
        for service in ("", *self._names):
            self._statuses[service] = status
            await self._health.set(service, status)

    def handlers(self, core: Core) -> tuple[GenericHandler, ...]:
        """Return the handlers to register with a gRPC server."""
        of_health: Methods = {
            "Check": grpc.stream_unary_rpc_method_handler(_guarded(self._check), None, serialize),
            "List": grpc.stream_unary_rpc_method_handler(_guarded(self._list), None, serialize),
            "Watch": grpc.stream_stream_rpc_method_handler(_guarded(self._watch), None, serialize),
        }
        reflect = _guarded(partial(self._reflect, core))
        of_reflection: Methods = {
            "ServerReflectionInfo": grpc.stream_stream_rpc_method_handler(reflect, None, serialize),
        }
        return (
            grpc.method_handlers_generic_handler(health.SERVICE_NAME, of_health),
            grpc.method_handlers_generic_handler(reflection.SERVICE_NAME, of_reflection),
        )

    async def _check(self, _requests: object, context: Context) -> health_pb2.HealthCheckResponse:
        request = decode(health_pb2.HealthCheckRequest, await self._reads.request(context))
        status = self._statuses.get(request.service)
        if status is None:
            await context.abort(grpc.StatusCode.NOT_FOUND, "there is no such service")
        return health_pb2.HealthCheckResponse(status=status)

    async def _list(self, _requests: object, context: Context) -> health_pb2.HealthListResponse:
        decode(health_pb2.HealthListRequest, await self._reads.request(context))
        reply = health_pb2.HealthListResponse()
        for service, status in self._statuses.items():
            reply.statuses[service].status = status
        return reply

    async def _watch(self, _requests: object, context: Context) -> None:
        with self._watches.hold(""):
            request = decode(
                health_pb2.HealthCheckRequest, await self._reads.request(context), bytes_max=WAITING_REQUEST_BYTES_MAX
            )
            await self._health.Watch(request, context)

    async def _reflect(self, core: Core, _requests: object, context: Context) -> None:
        """Tools keep this stream open while they make their calls, so only a stranger's can be displaced."""
        try:
            principal = await principal_of(context, core)
        except Refused:
            principal = None
        if principal is None or core.standing.turns_away(principal):
            await self._answer(partial(self._reflection_reads.read, context), context)
            return
        streams = core.pools.get("grpc_reflection", REFLECTIONS_MAX, "reflection streams", Error.TOO_MANY_STREAMS)
        with streams.hold(principal.name):
            await self._answer(context.read, context)

    async def _answer(self, read: Callable[[], Awaitable[Any]], context: Context) -> None:
        async def parsed() -> AsyncIterator[reflection_pb2.ServerReflectionRequest]:
            while (raw := await read()) is not END:
                yield decode(reflection_pb2.ServerReflectionRequest, raw)

        async for reply in self._reflection.ServerReflectionInfo(parsed(), context):
            await context.write(reply)


def _guarded(handle: Callable[[Any, Context], Awaitable[Any]]) -> Callable[[Any, Context], Awaitable[Any]]:
    """Wrap `handle` so that its exceptions become gRPC statuses from the error table."""

    async def call(request: Any, context: Context) -> Any:  # noqa: ANN401 - as each method has it
        try:
            return await handle(request, context)
        except grpc.aio.AbortError:
            raise
        except Exception as error:
            refused = from_exception(error)
            if refused.name == Error.INTERNAL_ERROR:
                log.error("call of a standard service failed", exc_info=error)
            await abort(context, refused)

    return call
