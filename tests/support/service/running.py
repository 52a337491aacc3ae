"""A node with real gRPC clients, over the instant host or over the real one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import grpc
from google.rpc import error_details_pb2, status_pb2

from tallymq.proto import admin_pb2, admin_pb2_grpc, broker_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tallymq.raftlog.node.host import Host
from tallymq.service.config.loading import load
from tallymq.service.controllers.versions import Versions
from tallymq.service.core.upgrade import enable_version
from tallymq.service.fronts.grpc.status import DETAILS_KEY
from tallymq.service.server.node import Node, now_ms
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.model.types import MACHINE_VERSION_MIN
from tests.support.instant_host import InstantHost

SECONDS = 60.0
"""How long a test waits for an expected event. It is generous, to allow for busy machines."""


class Running:
    """A running node and its gRPC stubs."""

    def __init__(self, node: Node, channel: grpc.aio.Channel) -> None:
        self.node = node
        self.host: Any = node.host
        self.channel = channel
        self.messaging = messaging_pb2_grpc.MessagingStub(channel)
        self.simple = broker_pb2_grpc.BrokerStub(channel)
        self.admin = admin_pb2_grpc.AdminStub(channel)

    def state(self) -> list[list[tuple[bytes, bytes]]]:
        """Return the whole state of every shard."""
        return [shard.view.range(b"", b"\xff" * 8, 1_000_000) for shard in self.host.shards.values()]

    async def create_topic(self, name: str = "transfers", queue_count: int = 4) -> messaging_pb2.RouteTopic:
        """Make a topic and return its route."""
        await self.admin.CreateTopic(admin_pb2.CreateTopicRequest(name=name, queue_count=queue_count), timeout=SECONDS)
        route = await self.messaging.Route(messaging_pb2.RouteRequest(topics=[name]), timeout=SECONDS)
        return route.topics[0]

    async def raw(self, rpc: str, request: bytes) -> bytes:
        """Call a unary method with any bytes."""
        service = "Admin" if hasattr(self.admin, rpc) else "Messaging"
        call = self.channel.unary_unary(f"/tallymq.v1.{service}/{rpc}")
        return await call(request, timeout=SECONDS)


@asynccontextmanager
async def running(
    data: Path, *, instant: bool, log_ahead_ms: int = 0, stored_version: int = 0, **options: str
) -> AsyncIterator[Running]:
    """Run a node in this process on free ports.

    For the instant host, `log_ahead_ms` puts its clock ahead of the node's, and `stored_version` is the state machine
    version that an earlier release has left on its shards.
    """

    async def start_instant(settings, listener, _version):
        host = InstantHost(settings.node, settings.shard_count, lambda: now_ms() + log_ahead_ms, settings.members)
        for shard in host.shards.values() if stored_version else ():
            await shard.propose(RaiseVersion(stored_version))
        host.listener = listener
        host.holding = {settings.node} if settings.holds_upgrades else set()
        return host

    plain = {
        "data": str(data / "data"),
        "listen": "127.0.0.1:0",
        "listen_metrics": "127.0.0.1:0",
        "free_bytes_min": "0",
        "segment_bytes": str(4 << 20),
        "drain_ms_max": "2000",
        "spread_queues": "true",
    }
    node = Node(load(None, {}, plain | options), start_instant if instant else Host.start)
    # Tests of upgrades add an outdated member later, so an instant shard gets a newer version only if a call needs it.
    with patch.object(Versions, "raise_versions", AsyncMock()) if instant else nullcontext():
        await node.start()
    for shard in node.parts.cluster.led() if instant else ():
        await enable_version(node.parts.cluster, shard, MACHINE_VERSION_MIN)
    # Tests compare the state before and after rejected calls, so denials are stored only when a test flushes them.
    node.parts.access.audit.denials.flush_s = 3_600
    try:
        async with grpc.aio.insecure_channel(str(node.address)) as channel:
            yield Running(node, channel)
    finally:
        await node.stop(grace_s=0)


def batch(
    topic: str,
    records: list[messaging_pb2.Record],
    queue: int = 0,
    queue_count: int = 0,
    delivery_times_ms: tuple[int, ...] = (),
) -> messaging_pb2.Batch:
    """Return a batch as a client makes it."""
    header = messaging_pb2.BatchHeader(
        topic=topic,
        queue=queue,
        queue_count=queue_count,
        record_lengths=[record.ByteSize() for record in records],
        delivery_times_ms=delivery_times_ms,
    )
    return messaging_pb2.Batch(header=header, records=messaging_pb2.RecordBatch(records=records))


def bodies(*texts: str) -> list[messaging_pb2.Record]:
    """Return records with these bodies."""
    return [messaging_pb2.Record(body=text.encode()) for text in texts]


def error_info(error: grpc.aio.AioRpcError) -> error_details_pb2.ErrorInfo:
    """Return the ErrorInfo of a failed call."""
    for key, value in error.trailing_metadata() or ():
        if key == DETAILS_KEY:
            status = status_pb2.Status.FromString(value)
            info = error_details_pb2.ErrorInfo()
            assert status.details[0].Unpack(info)
            return info
    raise AssertionError(f"no details in {error!r}")
