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


async def test_an_unanswered_call_is_retryable_only_if_a_repeat_is_safe():
    async def hang_up(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    @web.middleware
    async def tell_retryable(request, handler):
        try:
            return await handler(request)
        except Refused as refused:
            return web.json_response([refused.row.definite, refused.row.retryable])

    async with await asyncio.start_server(hang_up, "127.0.0.1") as node:
        application = web.Application(middlewares=[name_errors, tell_retryable])
        proxy = Proxy([Address(*node.sockets[0].getsockname())], "secret", 8)
        proxy._serve = partial(proxy._pass_on, body=b"")
        proxy.add_to(application)
        async with Client(Server(application)) as client:
            for path, is_retryable in [
                ("/v1/topics/orders/messages", False),
                ("/v1/topics/orders/messages?request_id=a", True),
                ("/v1/transactions/a/commit", True),
                ("/v1/topics/orders/groups/billing/dead-letters/redrive", False),
                ("/console/topic/publish", False),
            ]:
                assert await (await client.post(path)).json() == [False, is_retryable], path
