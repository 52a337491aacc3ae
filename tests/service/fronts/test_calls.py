"""A client that disconnects is not a server error, and is not logged as one."""

import asyncio
from typing import Any

import grpc
import pytest
from structlog.testing import capture_logs

from tallymq.proto import CLUSTER_KEY, messaging_pb2
from tallymq.proto.refusals import Error
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.grpc.intake import Context
from tallymq.service.fronts.grpc.status import abort
from tests.support.service.running import Running, error_info


@pytest.mark.parametrize(
    ("error", "told"), [(grpc.aio.InternalError("cannot be sent"), []), (ValueError("ours"), ["call failed"])]
)
async def test_a_message_in_flight_to_a_disconnected_client_is_no_error(
    instant: Running, error: Exception, told: list[str]
) -> None:
    async def run(_context: Context, _principal: str) -> None:
        raise error

    calls = Calls("tallymq.Test", instant.node.parts.core)
    calls.stream("Talk", run)
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((calls.handler(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        with capture_logs() as said:
            async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                talk = channel.stream_stream("/tallymq.Test/Talk", None, None)(None)
                assert await talk.code() is (grpc.StatusCode.INTERNAL if told else grpc.StatusCode.OK)
    finally:
        await server.stop(None)
    assert [line["event"] for line in said] == told


@pytest.mark.parametrize(
    ("error", "ends_with"),
    [
        ('Failed "execute_batch": (<operation>,)', asyncio.CancelledError),
        ("Failed grpc_call_start_batch: 8 with grpc_call_error value: 'TOO_MANY_OPERATIONS'", grpc.aio.InternalError),
    ],
)
async def test_a_client_that_disconnects_during_shutdown_ends_its_call_normally(
    error: str, ends_with: type[BaseException]
) -> None:
    """gRPC logs a traceback for any other error, and there may be thousands of streams."""

    class Ended:
        """A call whose status could not be sent, because it was stuck behind unread messages or never attempted."""

        async def abort(self, *_status: object, **_metadata: object) -> None:
            raise grpc.aio.InternalError(error)

    ended: Any = Ended()
    with pytest.raises(ends_with):
        await abort(ended, Refused(Error.SHUTTING_DOWN))


async def test_a_call_for_another_cluster_is_refused(instant: Running) -> None:
    """Calls that name no cluster, or this one, are served."""
    for metadata in ((), ((CLUSTER_KEY, "tallymq"),)):
        reply = await instant.messaging.Route(messaging_pb2.RouteRequest(), metadata=metadata)
        assert reply.cluster == "tallymq"
    another = ((CLUSTER_KEY, "another"),)
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await instant.messaging.Route(messaging_pb2.RouteRequest(), metadata=another)
    assert error_info(refused.value).reason == "OTHER_CLUSTER"
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await instant.messaging.Session(metadata=another).read()
    assert error_info(refused.value).reason == "OTHER_CLUSTER"
