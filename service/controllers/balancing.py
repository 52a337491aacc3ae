"""Lets each node lead its share of the shards, for who leads one has most of its work.

Who was away, or is new, leads nothing when it comes, and the others all. So each node looks now and then whether it
leads more than its share, and at least two shards more than one that could lead them as well: then it hands some over.
It knows who leads from Raft alone: nobody decides it for all, and nothing is stored. Shards count alike, whatever is in
them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping
from random import Random

import structlog

from tallymq.service.controllers.watching import comes_true
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

LEADS_S_MAX = 5.0
"""For a node to say that it leads what it was given: one that the others cannot reach may never."""
PASSED_LOOKS = 20
"""So many looks pass by a node that did not come to lead, or had no room, and a shard that was handed over: it may be
back for a reason that nobody here knows, and callers wait for a moment each time."""

log = structlog.get_logger("tallymq.service.controllers.balancing")


def heir(able: Collection[str], leading: Mapping[str, int], node: str) -> str:
    """Return which of those that are able should lead a shard instead of `node`, "" if that is to keep it.

    `leading`: how many shards each leads. Of a difference of one nothing would be left but that it is the other way.
    """
    least = min(able, key=lambda each: (leading.get(each, 0), each), default=node)
    return least if leading.get(node, 0) - leading.get(least, 0) >= 2 else ""


class Balancing:
    """Of the shards that this node leads. `interval_ms`: pause between looks, more or less; 0: never.

    `silent_ms_max`: who has not answered for longer gets nothing; its connection outlasts its power by seconds.
    """

    def __init__(self, cluster: Cluster, interval_ms: int, silent_ms_max: int, random: Random) -> None:
        self._cluster = cluster
        self._interval_ms = interval_ms
        self._silent_ms_max = silent_ms_max
        self._random = random
        self._alarm = Alarm(cluster.now_ms)
        # Connected since the last look: one that comes and goes would take its shards down with it each time.
        self._steady: frozenset[str] = frozenset()
        # How many more looks pass them by.
        self._doubted: dict[str, int] = {}
        self._moved: dict[int, int] = {}

    def start(self) -> None:
        """Begin to look."""
        if self._interval_ms:
            self._alarm.start(self._look, log.bind(work="balancing"))

    def stop(self) -> None:
        """Look no more."""
        self._alarm.close()

    def peer_disconnected(self, node: str) -> None:
        """Another node cannot be reached: what was seen of it counts no more."""
        self._steady -= {node}
        self._doubted.pop(node, None)

    async def _look(self) -> None:
        # All look at other times: two who gave to one node at once would give it too much.
        pause_ms = self._interval_ms * self._random.uniform(0.75, 1.25)
        self._alarm.set_due(self._cluster.now_ms() + int(pause_ms))
        self._doubted = {node: looks - 1 for node, looks in self._doubted.items() if looks}
        self._moved = {shard: looks - 1 for shard, looks in self._moved.items() if looks}
        connected = self._cluster.host.connected_peers()
        steady, self._steady = self._steady & connected, connected
        # One that leaves gives up what it is given.
        staying = {info.name for info in lookup.nodes(self._cluster.metadata.view) if info.stage is NodeStage.JOINED}
        await self._share(steady & staying - self._doubted.keys())

    async def _share(self, nodes: frozenset[str]) -> None:
        """Hand over to these nodes what is more than this one's share."""
        node, shards = self._cluster.node, self._cluster.bearing()
        leading = Counter(shard.leader for shard in shards)
        share = sum(leading[each] for each in (node, *nodes)) // (len(nodes) + 1)
        # In any order: one that cannot be handed over is not to stand before the others each time.
        for shard in self._random.sample(shards, len(shards)):
            if leading[node] <= share or not heir(nodes, leading, node):
                return
            # There may be thousands, and each is a look at all its copies.
            await asyncio.sleep(0)
            may_move = shard.is_leader and shard.number not in self._moved
            to_node = heir(self._able(shard, nodes), leading, node) if may_move else ""
            if not to_node:
                continue
            self._moved[shard.number] = PASSED_LOOKS
            if not await self._hand_over(shard, to_node):
                self._doubt(to_node)
                return
            leading[node] -= 1
            leading[to_node] += 1

    def _able(self, shard: Shard, nodes: frozenset[str]) -> list[str]:
        """Return those of the nodes that would lead as well: they answer, vote, are up to date, have room."""
        copies = shard.peer_copies()
        for copy in copies:
            if copy.lacks_space:
                # It may have room again in a moment, and none the moment after.
                self._doubt(copy.member)
        silent = {copy.member for copy in copies if copy.silent_ms > self._silent_ms_max}
        applying = {copy.member for copy in copies if copy.has_backlog}
        fit = (self._steady & nodes) - self._doubted.keys() - applying - silent
        return [each for each in shard.voters if each in fit and shard.has_caught_up(each)]

    def _doubt(self, node: str) -> None:
        """Pass a node by for a while; not one that has gone meanwhile, and may come back as new."""
        if node in self._steady:
            self._doubted[node] = PASSED_LOOKS

    async def _hand_over(self, shard: Shard, to_node: str) -> bool:
        """Return whether the other node leads now."""
        refusal = await shard.transfer(to_node)

        async def leads() -> bool:
            return shard.leader == to_node

        is_done = refusal is None and await comes_true(leads, LEADS_S_MAX)
        log.info("shard handed over" if is_done else "shard not handed over", shard=shard.number, node=to_node)
        return is_done
