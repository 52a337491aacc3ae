"""The supervisor's HTTP proxy, when a node stops before it answers."""

import asyncio
from functools import partial

from aiohttp import web
from aiohttp.test_utils import TestClient as Client
from aiohttp.test_utils import TestServer as Server

from tallymq.service.config.settings import Address
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.fronts.http.guard import CALLER
from tallymq.service.fronts.http.proxy import Proxy


@web.middleware
async def name_errors(request, handler):
    request[CALLER] = Caller("127.0.0.1")
    try:
        return await handler(request)
    except Refused as refused:
        return web.Response(text=refused.name)


async def test_a_change_that_reached_a_node_is_not_reported_as_never_served():
    async def stop_after_a_request(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        node.close()
        writer.close()

    node = await asyncio.start_server(stop_after_a_request, "127.0.0.1")
    application = web.Application(middlewares=[name_errors])
    proxy = Proxy([Address(*node.sockets[0].getsockname())], "secret", 8)
    # Admission needs the product's own HTTP server.
    proxy._serve = partial(proxy._pass_on, body=b"")
    proxy.add_to(application)
    async with Client(Server(application)) as client:
        answers = [await (await client.delete("/v1/topics/orders")).text() for _ in range(2)]
    assert answers == ["OUTCOME_UNKNOWN", "NOT_READY"]
