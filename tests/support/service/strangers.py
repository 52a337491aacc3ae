"""A new cluster with all its fronts, and a client without a key that tries each of them."""

from contextlib import AsyncExitStack, asynccontextmanager
from ssl import create_default_context
from typing import NamedTuple

import aiohttp
import grpc

from tallymq.proto import admin_pb2, admin_pb2_grpc, messaging_pb2, messaging_pb2_grpc, rocketmq_pb2
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.features.remoting.front.codes import Reply
from tests.service.features.mqtt import raw as mqtt
from tests.service.features.remoting import raw as remoting
from tests.service.fronts.rocketmq.support import Client, message
from tests.service.gateway.linked import linked
from tests.support.ports import free_port
from tests.support.service.running import SECONDS, error_info, running


class Ports(NamedTuple):
    grpc: int
    http: int
    mqtt: int
    remoting: int

    @classmethod
    def free(cls):
        return cls(*(free_port() for _ in cls._fields))

    def settings(self):
        keys = ("listen", "listen_metrics", "listen_mqtt", "listen_rocketmq_remoting")
        listeners = {key: f"127.0.0.1:{port}" for key, port in zip(keys, self, strict=True)}
        return listeners | {"http_hosts": "mq.example.com"}


@asynccontextmanager
async def new_cluster(folder, server):
    """Yield the ports of a "node" with the topic "orders", or those of its "gateway"."""
    ports = Ports.free()
    async with AsyncExitStack() as stack:
        own = ports.settings() if server == "node" else {}
        node = await stack.enter_async_context(running(folder, instant=True, **own))
        await node.create_topic("orders", 1)
        if server == "gateway":
            await stack.enter_async_context(linked(node.node.address, **ports.settings()))
        yield ports


class Stranger:
    """Each method returns whether the call was served, and fails if it was refused for anything but the missing key."""

    def __init__(self, ports, headers=(), ca=None):
        self._ports = ports
        self._headers = dict(headers)
        self._metadata = tuple((name.lower(), value) for name, value in self._headers.items())
        self._ca = ca

    async def over_grpc(self):
        return {"admin": await self.admin(), "native": await self.native(), "rocketmq": await self.rocketmq()}

    async def over_http(self):
        return {"http": await self.http(), "console": await self.console(), "websocket": await self.websocket()}

    async def over_tcp(self):
        return {"mqtt": await self.mqtt(), "remoting": await self.remoting()}

    async def admin(self):
        async with self._channel() as channel:
            return await self._served(admin_pb2_grpc.AdminStub(channel).ListTopics, admin_pb2.ListTopicsRequest())

    async def native(self):
        async with self._channel() as channel:
            request = messaging_pb2.RouteRequest(topics=["orders"])
            return await self._served(messaging_pb2_grpc.MessagingStub(channel).Route, request)

    async def rocketmq(self):
        async with self._channel() as channel:
            reply = await Client(channel, metadata=self._metadata).send(message())
        return {rocketmq_pb2.OK: True, rocketmq_pb2.UNAUTHORIZED: False}[reply.status.code]

    async def http(self):
        async with self._session() as session, session.post("/v1/topics/orders/messages", data=b"m") as reply:
            return {200: True, 401: False}[reply.status]

    async def console(self):
        async with self._session() as session, session.get("/console/topics") as reply:
            return {"/console/topics": True, "/console/login": False}[reply.url.path]

    async def websocket(self):
        async with self._session() as session, session.ws_connect("/mqtt", protocols=["mqtt"]) as socket:
            await socket.send_bytes(mqtt.connect_packet())
            _kind, _length, _flags, reason, *_ = await socket.receive_bytes(timeout=SECONDS)
        return {Reason.SUCCESS: True, Reason.NOT_AUTHORIZED: False}[reason]

    async def mqtt(self):
        client = await (await mqtt.Raw.open(self._ports.mqtt)).connect()
        client.close()
        return {Reason.SUCCESS: True, Reason.NOT_AUTHORIZED: False}[client.reason]

    async def remoting(self):
        client = await remoting.Raw.open(self._ports.remoting)
        reply = await client.send()
        client.close()
        return {Reply.OK: True, Reply.DENIED: False}[reply.code]

    async def _served(self, method, request):
        try:
            await method(request, metadata=self._metadata, timeout=SECONDS)
        except grpc.aio.AioRpcError as error:
            return {"UNAUTHENTICATED": False}[error_info(error).reason]
        return True

    def _channel(self):
        address = f"127.0.0.1:{self._ports.grpc}"
        if self._ca is None:
            return grpc.aio.insecure_channel(address)
        return grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(self._ca.read_bytes()))

    def _session(self):
        url = f"{'https' if self._ca else 'http'}://127.0.0.1:{self._ports.http}"
        connector = aiohttp.TCPConnector(ssl=create_default_context(cafile=self._ca) if self._ca else False)
        return aiohttp.ClientSession(url, headers=self._headers, connector=connector)
