"""A gateway's directory of topics and leaders, which it keeps current by long-polling a node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping

import xxhash
from msgspec import Struct, field

from tallymq.proto.broker_logic.model import Route
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.revocation import Revocations
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.routing import find_route
from tallymq.service.core.signals import Signal
from tallymq.service.core.tasks import wait_up_to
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


class RouteUpdate(Struct, frozen=True):
    """The nodes and leaders, and which of the gateway's topics were deleted, created again or changed."""

    route: Route
    stale_topics: list[str]
    revocations: Revocations = field(default_factory=Revocations)


class RouteSource:
    """The node's end."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def poll(self, versions: dict[str, int], wait: bool) -> RouteUpdate:
        """Return the route. With `wait`, first wait for a change, unless a topic is stale already."""
        if len(versions) > TOPICS_MAX:
            raise Refused(Error.OUT_OF_RANGE, f"{len(versions)} topics, at most {TOPICS_MAX} are allowed")
        if wait and not self._stale(versions):
            await wait_up_to(POLL_S, self._cluster.wait_for_route_change())
        return RouteUpdate(await find_route(self._cluster, ()), self._stale(versions), self._cluster.revocations)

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

    def clock_ms(self) -> int:
        """Return the shards' time: that of the last route, plus the time since."""
        return int(time.monotonic() * 1_000 + self._clock_offset_ms)

    def epoch(self) -> int:
        """Return the latest epoch that a route has shown."""
        return self._epoch

    def is_outdated(self, node: str) -> bool:
        """Return False: a node that accepts a link serves forwarded calls."""
        return False

    def learn(self, route: Route, node: str = "") -> None:
        """Cache the leaders, the topics and the time of a route. `node` is its sender, if that is known."""
        leaders = {each.shard: each.leader for each in route.shards}
        if not leaders.get(METADATA_SHARD):
            # The sender may be cut off from a healthy majority, so leaders that can speak for themselves are kept.
            kept = {shard: last for shard, last in self.leaders.items() if last != node and last not in self._failed}
            leaders |= {shard: last for shard, last in kept.items() if not leaders.get(shard)}
        changed = [shard for shard, leader in leaders.items() if leader and leader != self.leaders.get(shard)]
        self.leaders = leaders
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
        """Poll until cancelled. The metadata shard's leader knows best; without it, the nodes take turns."""
        node = ""
        while True:
            if peers := self._rpc.peers():
                # A failed poll may have used up most of FRESH_S, so the next one goes elsewhere and does not wait.
                following = peers[(peers.index(node) + 1) % len(peers)] if node in peers else peers[0]
                node = following if self._failed else self.leader(METADATA_SHARD) or following
                try:
                    async with asyncio.timeout(ANSWER_S):
                        await self._poll(node)
                    self._failed.clear()
                except (Refused, TimeoutError):
                    self._failed.add(node)
            await asyncio.sleep(PAUSE_S)

    async def _poll(self, node: str) -> None:
        versions = {name: version_of(topic) for name, topic in self._topics.items()}
        update: RouteUpdate = await self._rpc.call(node, METHOD, POLL, versions, self.is_fresh and not self._failed)
        self._polled_s = time.monotonic()
        self._polled_route = update.route
        self.revoked(update.revocations)
        self.learn(update.route, node)
        for name in update.stale_topics:
            self.forget(name)
        nodes = {each.node: each.client_address for each in update.route.nodes}
        # Any other node may be behind, and must not make the gateway drop a node that was added meanwhile.
        self.nodes = nodes if self.leaders.get(METADATA_SHARD) == node else self.nodes | nodes
        self._on_nodes(self.nodes)
