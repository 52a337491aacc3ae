"""The WatchRoutes stream."""

import asyncio

from tallymq.proto import messaging_pb2
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.fronts.grpc.calls import Writer, read_first
from tallymq.service.fronts.grpc.intake import Context


async def serve_routes(core: Core, context: Context, principal: Principal) -> None:
    """Send routes until the client leaves. Raises Refused when the server ends the stream."""
    await read_first(context, messaging_pb2.WatchRoutesRequest)
    await core.broker.route(principal)
    # Access depends only on `is_public`. So clients on many hosts share one recheck, which a gateway forwards.
    caller = principal._replace(source="")
    with core.route_access.watch(caller) as denied, Tasks(on_error=lambda _: None) as tasks:
        writer = tasks.start(core.route_feed.watch(Writer(context).write))
        try:
            await tasks.until_first(core.draining, writer, denied)
        finally:
            writer.cancel()
            await asyncio.wait({writer})
        raise denied.result().amended() if denied.done() else Refused(Error.SHUTTING_DOWN)
