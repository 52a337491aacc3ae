"""Balances leadership across nodes, because a shard's leader does most of its work.

A new or returning node leads nothing. So each node periodically checks whether it leads more than its share, and at
least two shards more than an eligible peer; if so, it transfers some. It uses only what Raft knows about leaders: there
is no coordinator and no stored state.

All shards with queues have the same weight, and are balanced as if there were no others. The empty shards then even out
the totals, so that the next topic finds them on the nodes that lead the fewest.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from random import Random

import structlog

from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.service.core.admin.cluster.topology import members_of, places_of
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import topic_pages
from tallymq.service.core.queries.watching import poll_until
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

TRANSFER_S_MAX = 5.0
"""How long to wait for the target to become leader. It never does if the other nodes cannot reach it."""
COOLDOWN_ROUNDS = 20
"""Rounds to skip a node that failed to take over or lacked disk space, and a shard that was just transferred. The shard
may have come back for a reason unknown here, and each transfer delays its clients briefly."""

log = structlog.get_logger("tallymq.service.controllers.balancing")


def transfer_target(eligible: Collection[str], leading: Mapping[str, int], node: str) -> str:
    """Return the eligible node that should take over a shard from `node`, or "" if it should stay.

    `leading` counts the shards that each node leads. With a difference of one, a transfer would only reverse it.
    """
    least = min(eligible, key=lambda each: (leading.get(each, 0), each), default=node)
    return least if leading.get(node, 0) - leading.get(least, 0) >= 2 else ""


def first_in_chain(neighbours: Mapping[str, Collection[str]], leading: Mapping[str, int], node: str) -> str:
    """Return the first node on a shortest chain of transfers from `node` to one that leads two shards fewer, or "".

    `neighbours` has, for each node, the voters of the shards that it leads. Each node within the chain leads one shard
    fewer than `node`, so it has the surplus next and passes it on.
    """
    seen, chains = {node}, [(node, "")]
    for last, first in chains:
        for each in sorted(set(neighbours.get(last, ())) - seen):
            seen.add(each)
            fewer = leading.get(node, 0) - leading.get(each, 0)
            if fewer >= 2:
                return first or each
            if fewer == 1:
                chains.append((each, first or each))
    return ""


class LeaderBalancer:
    """Transfers surplus leadership away from this node about every `interval_ms`; 0 disables it.

    A peer that was silent for over `silent_ms_max` gets nothing: a connection outlives a power failure by seconds.
    """

    def __init__(self, cluster: Cluster, interval_ms: int, silent_ms_max: int, random: Random) -> None:
        self._cluster = cluster
        self._interval_ms = interval_ms
        self._silent_ms_max = silent_ms_max
        self._random = random
        self._alarm = Alarm(cluster.now_ms, self._balance, log.bind(work="balancing"))
        # Peers connected since the last round. A flapping node would make its shards unavailable each time.
        self._stable: frozenset[str] = frozenset()
        # Remaining cooldown rounds of nodes and of shards.
        self._node_cooldowns: dict[str, int] = {}
        self._shard_cooldowns: dict[int, int] = {}

    def start(self) -> None:
        """Start balancing."""
        if self._interval_ms:
            self._alarm.start()

    def stop(self) -> None:
        """Stop balancing."""
        self._alarm.stop()

    def peer_disconnected(self, node: str) -> None:
        """Forget what was observed about a disconnected node."""
        self._stable -= {node}
        self._node_cooldowns.pop(node, None)

    async def _balance(self) -> None:
        # Add jitter: two nodes that transfer to the same target at once would give it too much.
        pause_ms = self._interval_ms * self._random.uniform(0.75, 1.25)
        self._alarm.set_due(self._cluster.now_ms() + int(pause_ms))
        self._node_cooldowns = {node: rounds - 1 for node, rounds in self._node_cooldowns.items() if rounds}
        self._shard_cooldowns = {shard: rounds - 1 for shard, rounds in self._shard_cooldowns.items() if rounds}
        connected = self._cluster.host.connected_peers()
        stable, self._stable = self._stable & connected, connected
        # A leaving node would give the leadership away again.
        staying = {info.name for info in lookup.nodes(self._cluster.metadata.view) if info.stage is NodeStage.JOINED}
        nodes = (stable & staying).difference(self._node_cooldowns, self._cluster.layout.drained)
        # So would a node with a cut link, and the shard's messages would wait meanwhile.
        nodes -= self._cluster.links.unsteady(self._cluster.now_ms())
        shards = self._balanced_shards()
        queue_shards = await self._queue_shards()
        with_queues = [shard for shard in shards if shard.number in queue_shards]
        empty = [shard for shard in shards if shard.number not in queue_shards]
        await self._even_out(nodes, counted=with_queues, movable=with_queues)
        await self._even_out(nodes, counted=shards, movable=empty)

    async def _queue_shards(self) -> set[int]:
        """Return the numbers of the shards that have a queue, whether or not this node has a replica of them."""
        numbers: set[int] = set()
        for _, page in topic_pages(self._cluster.metadata):
            numbers.update(number for topic in page for number in topic.queue_shards)
            await asyncio.sleep(0)
        return numbers

    async def _even_out(self, nodes: frozenset[str], *, counted: Sequence[Shard], movable: Sequence[Shard]) -> None:
        """Transfer some of the `movable` shards if this node leads too many of the `counted` ones."""
        await self._transfer_surplus(nodes, counted, movable)
        if not self._cluster.is_fully_replicated:
            await self._pass_surplus_on(nodes.difference(self._node_cooldowns), counted, movable)

    def _balanced_shards(self) -> list[Shard]:
        """Return the shards that may have queues. The metadata shard keeps those that it got under full replication."""
        cluster = self._cluster
        return [*cluster.shards.values()] if cluster.initial_replication_factor == VOTERS_MAX else cluster.data_shards()

    async def _pass_surplus_on(self, nodes: frozenset[str], counted: Sequence[Shard], movable: Sequence[Shard]) -> None:
        """Pass one leadership towards a node that leads too few, but has no replica of the shards led here."""
        cluster = self._cluster
        leading = Counter(shard.leader for shard in counted)
        if not transfer_target(nodes, leading, cluster.node):
            return
        places = places_of(lookup.nodes(cluster.metadata.view))
        neighbours: dict[str, set[str]] = {}
        for shard in movable:
            await asyncio.sleep(0)
            voters = members_of(cluster, cluster.layout, places, shard.number).voters
            neighbours.setdefault(shard.leader, set()).update(voters & nodes)
        to_node = first_in_chain(neighbours, leading, cluster.node)
        for shard in movable:
            may_move = shard.is_leader and shard.number not in self._shard_cooldowns
            if may_move and to_node in shard.voters and to_node in self._eligible(shard, nodes):
                await self._transfer(shard, to_node)
                return

    async def _transfer_surplus(
        self, nodes: frozenset[str], counted: Sequence[Shard], movable: Sequence[Shard]
    ) -> None:
        """Transfer this node's surplus leadership to these nodes."""
        node = self._cluster.node
        leading = Counter(shard.leader for shard in counted)
        share = sum(leading[each] for each in (node, *nodes)) // (len(nodes) + 1)
        # Random order, so that a shard that cannot be transferred does not always block the others.
        for shard in self._random.sample(movable, len(movable)):
            if leading[node] <= share or not transfer_target(nodes, leading, node):
                return
            # There may be thousands of shards, and each check reads all its followers.
            await asyncio.sleep(0)
            may_move = shard.is_leader and shard.number not in self._shard_cooldowns
            to_node = transfer_target(self._eligible(shard, nodes), leading, node) if may_move else ""
            if not to_node:
                continue
            if not await self._transfer(shard, to_node):
                return
            leading[node] -= 1
            leading[to_node] += 1

    def _eligible(self, shard: Shard, nodes: frozenset[str]) -> list[str]:
        """Return the nodes that could lead a shard: responsive, caught-up voters with space on a fast disk."""
        peers = shard.peer_progress()
        for peer in peers:
            if peer.lacks_space:
                # Its free space may fluctuate around the limit.
                self._cool_down(peer.member)
        silent = {peer.member for peer in peers if peer.silent_ms > self._silent_ms_max}
        applying = {peer.member for peer in peers if peer.has_backlog}
        slow = {peer.member for peer in peers if peer.has_slow_disk}
        fit = (self._stable & nodes) - self._node_cooldowns.keys() - applying - slow - silent
        return [each for each in shard.voters if each in fit and shard.has_caught_up(each)]

    def _cool_down(self, node: str) -> None:
        """Skip a node for a while, unless it has disconnected: it starts afresh when it returns."""
        if node in self._stable:
            self._node_cooldowns[node] = COOLDOWN_ROUNDS

    async def _transfer(self, shard: Shard, to_node: str) -> bool:
        """Transfer leadership, start the cooldowns, and return whether the target became leader."""
        self._shard_cooldowns[shard.number] = COOLDOWN_ROUNDS
        rejection = await shard.transfer(to_node)
        is_done = rejection is None and await poll_until(lambda: shard.leader == to_node, TRANSFER_S_MAX)
        log.info(
            "transferred leadership" if is_done else "could not transfer leadership", shard=shard.number, peer=to_node
        )
        if not is_done:
            self._cool_down(to_node)
        return is_done
