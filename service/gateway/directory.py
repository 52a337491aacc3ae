"""A gateway's directory of topics and leaders, which it keeps current by long-polling a node.

The answers also say which nodes are running. The polls say to which of those the gateway's link is cut, for health.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping
from typing import Annotated

import structlog
import xxhash
from msgspec import Meta, Struct, field

from tallymq.proto.broker_logic.model import Route
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.revocation import Revocations
from tallymq.service.core.admin.cluster.nodes import LISTED_MAX
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.leaderless import ELECTION_WAIT_MS
from tallymq.service.core.links import CUT_MS
from tallymq.service.core.routing import find_route
from tallymq.service.core.signals import Signal
from tallymq.service.core.tasks import wait_up_to
from tallymq.service.gateway.admission import Name
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.draft import encode

METHOD = "gateway.poll_route"
POLL_S = 1.0
"""A node answers a poll after this long, or earlier if the metadata or a leader changes."""
ANSWER_S = 3.0
PAUSE_S = 0.02
"""Between polls, so that a burst of changes shares one."""
FRESH_S = 5.0
"""Without an answer for this long, the gateway no longer reaches the cluster."""
TOPICS_MAX = 4_096

NodeNames = Annotated[frozenset[Name], Meta(max_length=LISTED_MAX)]

log = structlog.get_logger("tallymq.service.gateway")


class RouteUpdate(Struct, frozen=True):
    """The nodes and leaders, and which of the gateway's topics were deleted, created again or changed."""

    route: Route
    stale_topics: list[str]
    revocations: Revocations = field(default_factory=Revocations)
    is_partial: bool = False
    """Whether the sender has a cut link, and so may not know every leader."""
    running_nodes: frozenset[str] = frozenset()
    """See `LinkMap.running`."""


class RouteSource:
    """The node's end, for one gateway."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._cut_nodes: frozenset[str] = frozenset()
        self._polled_s = 0.0

    def cut_nodes(self) -> list[str]:
        """Return the nodes to which the gateway's link is cut, unless it has gone on to poll another node."""
        return sorted(self._cut_nodes) if time.monotonic() - self._polled_s < FRESH_S else []

    async def poll(self, versions: dict[str, int], wait: bool, cut_nodes: NodeNames = frozenset()) -> RouteUpdate:
        """Return the route. With `wait`, first wait for a change, unless a topic is stale already."""
        if len(versions) > TOPICS_MAX:
            raise Refused(Error.OUT_OF_RANGE, f"{len(versions)} topics, at most {TOPICS_MAX} are allowed")
        self._cut_nodes = cut_nodes
        self._polled_s = time.monotonic()
        if wait and not self._stale(versions):
            await wait_up_to(POLL_S, self._cluster.wait_for_route_change())
        cluster = self._cluster
        route = await find_route(cluster, ())
        is_partial = bool(cluster.links.cut_from(cluster.node))
        return RouteUpdate(route, self._stale(versions), cluster.revocations, is_partial, cluster.links.running)

    def _stale(self, versions: Mapping[str, int]) -> list[str]:
        found = {name: self._cluster.find_topic(name) for name in versions}
        return [name for name, topic in found.items() if not topic or version_of(topic) != versions[name]]


def version_of(topic: TopicInfo) -> int:
    """Return a number that changes with anything in a topic's record."""
    return xxhash.xxh64_intdigest(encode(topic))


POLL = Signature(RouteSource.poll)


class GatewayDirectory:
    """Implements `forwarding.directory.Directory`. `on_nodes` gets the client address of every node, by name."""

    def __init__(self, rpc: Rpc, on_nodes: Callable[[Mapping[str, str]], None]) -> None:
        self.revoked = Signal[[Revocations]]()
        self.leader_changed = Signal[[int]]()
        self.nodes: dict[str, str] = {}
        self.leaders: dict[int, str] = {}
        """The leader of each shard as the nodes report it, linked or not; "" if there is none."""
        self._redirects: dict[int, str] = {}
        """What failed calls have said since the last route. It steers calls, but does not affect health."""
        self._failed: set[str] = set()
        """The nodes that have failed a poll since the last answer."""
        self._unlinked_s: dict[str, float] = {}
        """Since when each leader has been out of reach."""
        self._missing_s: dict[str, float] = {}
        """Since when each running node has had no link."""
        self._cut_nodes: frozenset[str] = frozenset()
        """Those of them that had lacked it for `CUT_MS` at the last answer."""
        self._is_partial = False
        """Whether the last answer came from a node with a cut link."""
        self._rpc = rpc
        self._on_nodes = on_nodes
        self._epoch = 0
        self._polled_route: Route | None = None
        self._topics: dict[str, TopicInfo] = {}
        self._clock_offset_ms = 0.0
        self._polled_s = -FRESH_S * 2

    @property
    def is_fresh(self) -> bool:
        """Whether a node has answered a poll recently."""
        return time.monotonic() - self._polled_s < FRESH_S

    def leader(self, shard: int) -> str:
        """Return a shard's leader, or "" if it is unknown or has no link."""
        leader = self._redirects.get(shard, self.leaders.get(shard, ""))
        return leader if leader in self._rpc.peers() else ""

    def cut_off_shards(self, shards: Collection[int]) -> list[int]:
        """Go by the leaders that have outlasted an election without a link. A dead one would have been replaced."""
        before_s = time.monotonic() - ELECTION_WAIT_MS / 1_000
        unlinked = {node for node, since_s in self._unlinked_s.items() if since_s <= before_s}
        return [shard for shard in shards if self.leaders.get(shard) in unlinked and not self.leader(shard)]

    def note_unlinked(self, node: str, *, was_silent: bool) -> None:
        """Note the end of a link, since no route may follow. A silent link has outlasted an election already."""
        self._unlinked_s[node] = time.monotonic() - (ELECTION_WAIT_MS / 1_000 if was_silent else 0)

    def route(self) -> Route | None:
        """Return the route of the last poll, if that is recent."""
        return self._polled_route if self.is_fresh else None

    def connected_nodes(self) -> Collection[str]:
        """Return the linked nodes."""
        return self._rpc.peers()

    def is_enough(self, peer_count: int) -> bool:
        """Return whether there is any node to ask."""
        return peer_count > 0

    def topic(self, name: str) -> TopicInfo | None:
        """Return a cached topic."""
        return self._topics.get(name)

    def group(self, name: str) -> None:
        """Return nothing: a gateway keeps no groups."""

    def clock_ms(self) -> int:
        """Return the shards' time: that of the last route, plus the time since."""
        return int(time.monotonic() * 1_000 + self._clock_offset_ms)

    def epoch(self) -> int:
        """Return the latest epoch that a route has shown."""
        return self._epoch

    def learn(self, route: Route, node: str = "") -> None:
        """Cache the leaders, the topics and the time of a route. `node` is its sender, if that is known."""
        leaders = {each.shard: each.leader for each in route.shards}
        if self._is_partial or not leaders.get(METADATA_SHARD):
            # The sender may be cut off from healthy leaders, so those that can speak for themselves are kept.
            kept = {shard: last for shard, last in self.leaders.items() if last != node and last not in self._failed}
            leaders |= {shard: last for shard, last in kept.items() if not leaders.get(shard)}
        changed = [shard for shard, leader in leaders.items() if leader and leader != self.leaders.get(shard)]
        self.leaders = leaders
        unlinked = set(leaders.values()).difference(self._rpc.peers(), [""])
        self._unlinked_s = {leader: self._unlinked_s.get(leader, time.monotonic()) for leader in unlinked}
        self._redirects.clear()
        for shard in changed:
            self.leader_changed(shard)
        self._epoch = max(self._epoch, route.epoch)
        self._clock_offset_ms = route.time_ms - time.monotonic() * 1_000
        self._topics.update({topic.name: topic for topic in route.topics})
        while len(self._topics) > TOPICS_MAX:
            del self._topics[next(iter(self._topics))]

    def forget(self, topic: str) -> None:
        """Drop a topic from the cache."""
        self._topics.pop(topic, None)

    def redirected(self, shard: int, leader: str) -> None:
        """Follow a redirect until the next route arrives."""
        if shard in self.leaders:
            self._redirects[shard] = leader

    async def run(self) -> None:
        """Poll until cancelled. The metadata shard's leader knows best; if it fails or is cut off, nodes take turns."""
        node = ""
        while True:
            if peers := self._rpc.peers():
                # A failed poll may have used up most of FRESH_S, so the next one goes elsewhere and does not wait.
                following = peers[(peers.index(node) + 1) % len(peers)] if node in peers else peers[0]
                node = following if self._failed or self._is_partial else self.leader(METADATA_SHARD) or following
                try:
                    async with asyncio.timeout(ANSWER_S):
                        await self._poll(node)
                    self._failed.clear()
                except Refused, TimeoutError:
                    self._failed.add(node)
            await asyncio.sleep(PAUSE_S)

    async def _poll(self, node: str) -> None:
        versions = {name: version_of(topic) for name, topic in self._topics.items()}
        if not self.is_fresh:
            # The nodes may have been down since the last answer.
            self._note_running(frozenset())
        wait = self.is_fresh and not self._failed
        update: RouteUpdate = await self._rpc.call(node, METHOD, POLL, versions, wait, self._cut_nodes)
        self._polled_s = time.monotonic()
        self._polled_route = update.route
        self._is_partial = update.is_partial
        self._note_running(update.running_nodes)
        self.revoked(update.revocations)
        self.learn(update.route, node)
        for name in update.stale_topics:
            self.forget(name)
        nodes = {each.node: each.client_address for each in update.route.nodes}
        # Any other node may be behind, and must not make the gateway drop a node that was added meanwhile.
        self.nodes = nodes if self.leaders.get(METADATA_SHARD) == node else self.nodes | nodes
        self._on_nodes(self.nodes)

    def _note_running(self, running: frozenset[str]) -> None:
        """Time the missing links as nodes do: only while the other end runs, so a restart gets the whole `CUT_MS`."""
        now_s = time.monotonic()
        self._missing_s = {node: self._missing_s.get(node, now_s) for node in running.difference(self._rpc.peers())}
        cut_nodes = frozenset(node for node, since_s in self._missing_s.items() if now_s - since_s >= CUT_MS / 1_000)
        for node in sorted(cut_nodes - self._cut_nodes):
            log.warning("the link to a running node is cut", peer=node)
        self._cut_nodes = cut_nodes
