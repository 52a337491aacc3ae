"""Operators' questions about nodes and shards: what this node says of itself, of its copies, and of those it feeds.

A node speaks with certainty of itself alone, so nothing here asks another node: whoever wants the whole picture asks
every node and joins the answers, and so sees a node that nobody can reach.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from importlib.metadata import version

from tallymq.proto import admin_pb2
from tallymq.raftlog.settings import SHARDS_MAX
from tallymq.service.auth.access import Principal
from tallymq.service.controllers.group_lags import GroupLags
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, clipped
from tallymq.service.core.validation import LIMIT_MAX, check_optional_name, check_range
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.peers.replica_queries import count_dead_letters

LISTED_MAX = 1_000
REFUSAL_BYTES_MAX = 1_024
GROUPS_COUNTED_MAX = 1_000
SHARDS_PER_TURN = 16
"""Reports made before others have their turn on the loop."""


class AdminNodes:
    """The part of the Admin service that is about nodes and shards."""

    def __init__(
        self,
        cluster: Cluster,
        group_lags: GroupLags,
        free_bytes_min: int,
        certificates: Sequence[admin_pb2.CertificateStatus],
        *,
        admits: bool = True,
    ) -> None:
        self._cluster = cluster
        self._group_lags = group_lags
        self._free_bytes_min = free_bytes_min
        self._certificates = certificates
        self._admits = admits
        self._began_ns = time.monotonic_ns()
        self._counting = asyncio.Lock()
        self._dead_letters: Sequence[tuple[str, int]] = ()

    def add_to(self, calls: Calls) -> None:
        """Add the methods."""
        calls.unary("ListNodes", admin_pb2.ListNodesRequest, self.list_nodes)
        calls.unary("GetNode", admin_pb2.GetNodeRequest, self.get_node)
        calls.unary("ListShards", admin_pb2.ListShardsRequest, self.list_shards)
        calls.unary("GetShard", admin_pb2.GetShardRequest, self.get_shard)

    async def list_nodes(self, _request: admin_pb2.ListNodesRequest, _principal: Principal) -> admin_pb2.ListNodesReply:
        """Return all nodes by name."""
        nodes = sorted(replies.nodes(self._cluster), key=lambda node: node.node)
        return admin_pb2.ListNodesReply(cluster=self._cluster.name, node=self._cluster.node, nodes=nodes[:LISTED_MAX])

    async def get_node(self, request: admin_pb2.GetNodeRequest, _principal: Principal) -> admin_pb2.GetNodeReply:
        """Return one node, with its own report if it is this one."""
        check_optional_name(request.node, "node")
        name = request.node or self._cluster.node
        found = next((node for node in replies.nodes(self._cluster) if node.node == name), None)
        if found is None:
            raise Refused("UNKNOWN_NODE", name)
        report = self._report() if name == self._cluster.node else None
        if report is not None and request.counts_dead_letters:
            counts = await self._count_dead_letters()
            groups = [admin_pb2.DeadLetterCount(group=group, messages=messages) for group, messages in counts]
            report.dead_letters.CopyFrom(admin_pb2.DeadLetterCounts(groups=groups))
        return admin_pb2.GetNodeReply(cluster=self._cluster.name, node=found, report=report)

    async def _count_dead_letters(self) -> Sequence[tuple[str, int]]:
        """Count them by group, or wait for the count that is under way: however many ask, there is one at a time."""
        before = self._dead_letters
        async with self._counting:
            if self._dead_letters is before:
                counted = await count_dead_letters(self._cluster.led())
                self._dead_letters = counted.most_common(GROUPS_COUNTED_MAX)
            return self._dead_letters

    async def list_shards(
        self, request: admin_pb2.ListShardsRequest, _principal: Principal
    ) -> admin_pb2.ListShardsReply:
        """Return the copies of shards on this node, by number."""
        check_range(request.first_shard, 0, SHARDS_MAX - 1, "first_shard")
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        numbers = sorted(shard.number for shard in self._cluster.held() if shard.number >= request.first_shard)
        reply = admin_pb2.ListShardsReply(cluster=self._cluster.name, node=self._cluster.node)
        for place, number in enumerate(numbers[: request.limit or LIMIT_MAX], 1):
            reply.shards.append(replies.shard_report(self._cluster.shards[number], self._cluster))
            if place % SHARDS_PER_TURN == 0:
                await asyncio.sleep(0)
        return reply

    async def get_shard(self, request: admin_pb2.GetShardRequest, _principal: Principal) -> admin_pb2.GetShardReply:
        """Return the copy of one shard on this node."""
        check_range(request.shard, 0, SHARDS_MAX - 1, "shard")
        shard = self._cluster.shards.get(request.shard)
        if shard is None:
            raise Refused("UNKNOWN_SHARD", f"shard {request.shard}")
        if not self._cluster.holds(shard):
            raise self._cluster.not_leader(shard)
        report = replies.shard_report(shard, self._cluster)
        return admin_pb2.GetShardReply(cluster=self._cluster.name, node=self._cluster.node, shard=report)

    def _report(self) -> admin_pb2.NodeReport:
        host = self._cluster.host
        lags = [
            admin_pb2.GroupLag(group=lag.group, topic=lag.topic, messages=lag.messages, age_ms=max(0, lag.age_ms))
            for lag in self._group_lags.shown
        ]
        return admin_pb2.NodeReport(
            version=version("tallymq"),
            time_ms=self._cluster.now_ms(),
            uptime_ms=(time.monotonic_ns() - self._began_ns) // 1_000_000,
            free_bytes=host.free_bytes,
            free_bytes_min=self._free_bytes_min,
            log_bytes=host.log_bytes,
            refusal=clipped(str(host.refusal or ""), REFUSAL_BYTES_MAX),
            certificates=self._certificates,
            connected_nodes=sorted(host.connected_peers()),
            shards_led=len(self._cluster.led()),
            admits=self._admits,
            removed=host.is_removed,
            shards=len(self._cluster.shards),
            group_lags=lags,
            refuses_copies=host.refuses_copies,
        )
