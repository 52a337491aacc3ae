"""A node that enforces grants and has two tenants, and a gateway in front of it."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import aiohttp
import grpc
import pytest

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.api import Core
from tests.service.core.identity.support import Users
from tests.service.fronts.http.client import Http
from tests.service.gateway.linked import as_peer, linked
from tests.support.operations import admin_of
from tests.support.service.running import SECONDS, running

LIMITS = {"http_requests_max": "8", "subscriptions_max": "8", "listen_mqtt": "127.0.0.1:0"}
LIMITS |= {"connections_max": "1000", "mqtt_connections_max": "4"}


@dataclass
class Server:
    """A node or gateway. A caller is "acme", "bolt", "admin", "wrong" or "anonymous"."""

    core: Core
    address: str
    mqtt_port: int
    http: Http
    keys: dict[str, str]
    stack: AsyncExitStack

    def headers(self, caller):
        return {"authorization": f"Bearer {self.keys[caller]}"} if caller in self.keys else {}

    def options(self, caller):
        return {"metadata": list(self.headers(caller).items()), "timeout": SECONDS}

    async def channel(self):
        """Return a new connection."""
        options = [("grpc.use_local_subchannel_pool", 1)]
        return await self.stack.enter_async_context(grpc.aio.insecure_channel(self.address, options))


def mqtt_port(serving):
    return next(each for each in serving._fronts if type(each).__name__ == "MqttFront")._listener.port


@pytest.fixture
async def node_server(tmp_path, authority):
    async with AsyncExitStack() as stack:
        options = LIMITS | as_peer(authority.issue("node-1"))
        node = await stack.enter_async_context(running(tmp_path, instant=True, **options))
        users, keys = Users(node), {}
        for tenant in ("acme", "bolt"):
            await admin_of(node.node.parts.broker).tenants.create_tenant(SYSTEM, tenant, {})
            await node.create_topic(f"{tenant}/t", 1)
            keys[tenant] = await users.add_key(f"{tenant}/app")
        keys["admin"] = await users.add_key("admin")
        keys["wrong"] = keys["acme"].partition(":")[0] + ":" + keys["bolt"].partition(":")[2]
        await users.enforce()
        http = Http(await stack.enter_async_context(aiohttp.ClientSession()), node.node.api_url, node)
        yield Server(node.node.parts.core, str(node.node.address), mqtt_port(node.node._serving), http, keys, stack)


@pytest.fixture
async def gateway_server(node_server, authority):
    async with AsyncExitStack() as stack:
        options = LIMITS | as_peer(authority.issue("gateway-1", is_gateway=True))
        gateway = (await stack.enter_async_context(linked(node_server.address, **options))).gateway
        http = Http(await stack.enter_async_context(aiohttp.ClientSession()), gateway.api_url, node_server.http.node)
        yield Server(gateway.core, gateway.address, mqtt_port(gateway._serving), http, node_server.keys, stack)
