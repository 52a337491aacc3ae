"""Asks the nodes how they are set up: for the names in a joining node's certificate, and for the warnings of a plan."""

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
PLAN_ANSWER_S = 1.0
"""Shorter, because the plan may be for replacing a node that hangs."""


class PeerSetups:
    """Both ends of the query."""

    def __init__(self, cluster: Cluster, setups: Setups, rpc: Rpc) -> None:
        self._cluster = cluster
        self._setups = setups
        self._rpc = rpc
        rpc.register(METHOD, DESCRIBE, self._serve)

    async def shared_names(self) -> list[str]:
        """Return the names that a new node's certificate shares with those of the nodes that answer."""
        return cluster_names((await self._ask_all(ANSWER_S)).values())

    async def configured_zones(self) -> dict[str, dict[str, str]]:
        """Return the members' zones according to the settings of each node that answers."""
        setups = await self._ask_all(PLAN_ANSWER_S)
        return {node: {each.node: each.zone for each in setup.member_zones} for node, setup in setups.items()}

    async def _ask_all(self, timeout_s: float) -> dict[str, NodeSetup]:
        peers = sorted(self._cluster.host.connected_peers())
        answers = await asyncio.gather(*(self._ask(peer, timeout_s) for peer in peers))
        setups = {peer: setup for peer, setup in zip(peers, answers, strict=True) if setup}
        return setups | {self._cluster.node: self._setups.describe()}

    async def _ask(self, peer: str, timeout_s: float) -> NodeSetup | None:
        try:
            async with asyncio.timeout(timeout_s):
                setup: NodeSetup = await self._rpc.call(peer, METHOD, DESCRIBE)
        except Refused, TimeoutError:
            # The peer has just failed.
            return None
        return setup

    async def _serve(self, _peer: str) -> NodeSetup:
        return self._setups.describe()
