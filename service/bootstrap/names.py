"""Asks the nodes for the names in their certificates, so that a joining node gets those that they share."""

from __future__ import annotations

import asyncio

from tallymq.proto.node_setup import cluster_names
from tallymq.service.core.admin.cluster.setup import NodeSetup, Setups
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc

METHOD = "setup.describe"
DESCRIBE = Signature(Setups.describe)
ANSWER_S = 3.0


class SharedNames:
    """Both ends of the query."""

    def __init__(self, cluster: Cluster, setups: Setups, rpc: Rpc) -> None:
        self._cluster = cluster
        self._setups = setups
        self._rpc = rpc
        rpc.register(METHOD, DESCRIBE, self._serve)

    async def find(self) -> list[str]:
        """Return the names that a new node's certificate shares with those of the nodes that answer."""
        peers = self._cluster.host.service_peers()
        answers = await asyncio.gather(*map(self._ask, sorted(peers)))
        return cluster_names([self._setups.describe(), *filter(None, answers)])

    async def _ask(self, peer: str) -> NodeSetup | None:
        try:
            async with asyncio.timeout(ANSWER_S):
                setup: NodeSetup = await self._rpc.call(peer, METHOD, DESCRIBE)
        except (Refused, TimeoutError):
            # The peer has just failed, or runs an earlier release.
            return None
        return setup

    async def _serve(self, _peer: str) -> NodeSetup:
        return self._setups.describe()
