"""What the client knows of the shards' leaders and of the topics. Nothing here does I/O."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2

TOPICS_MAX = 256
LEADERLESS_GAP_S_MAX = 5.0
"""After this long without a report, a shard may have had a leader in between, so its leaderless period restarts."""


@dataclass
class Leaderless:
    """A period in which a shard has no leader. Times are in loop time."""

    since: float
    confirmed_time: float
    asks: int = 0
    """How many route replies have confirmed it."""


class LeaderTable:
    """A shard is led (in `addresses`), reported to have no leader (in `leaderless`), or unknown (in neither)."""

    def __init__(self) -> None:
        self.addresses: dict[int, str] = {}
        self.leaderless: dict[int, Leaderless] = {}
        self.avoided: Final[set[int]] = set()
        """The shards that had no working leader at the latest news, even if `addresses` still has the former one."""
        self.epoch = 0
        self._terms: dict[int, int] = {}

    def set_leader(self, shard: int, address: str) -> None:
        """Record that the node at this address leads the shard."""
        self.addresses[shard] = address
        self.leaderless.pop(shard, None)
        self.avoided.discard(shard)

    def set_leaderless(self, shard: int, asks: int) -> None:
        """Record that the shard has no leader, as `asks` further route replies have confirmed."""
        self.addresses.pop(shard, None)
        self.avoided.add(shard)
        now = asyncio.get_running_loop().time()
        period = self.leaderless.get(shard)
        if period is None or now - period.confirmed_time > LEADERLESS_GAP_S_MAX:
            period = Leaderless(since=now, confirmed_time=now)
            self.leaderless[shard] = period
        period.confirmed_time = now
        period.asks += asks

    def forget_node(self, address: str) -> None:
        """Make the shards that this node leads unknown."""
        self.avoided.update(shard for shard, leader in self.addresses.items() if leader == address)
        self.addresses = {shard: leader for shard, leader in self.addresses.items() if leader != address}

    def switch(self, forwarder: str) -> None:
        """Reach all known leaders at the forwarder. Without a forwarder, their addresses are unknown."""
        self.addresses = dict.fromkeys(self.addresses, forwarder) if forwarder else {}

    def update_epoch(self, epoch: int) -> None:
        """Forget the terms of earlier epochs: terms start over in a restored cluster."""
        if epoch > self.epoch:
            self.epoch = epoch
            self._terms.clear()

    def update(self, shards: Iterable[messaging_pb2.RouteShard], nodes: dict[str, str], asks: int) -> None:
        """Apply a server's report. A known leader is replaced only by a leader of the same term or a later one."""
        for shard in shards:
            address = nodes.get(shard.leader, "")
            known_term = self._terms.get(shard.shard, 0)
            is_led = shard.shard in self.addresses
            if not address and not is_led:
                self.set_leaderless(shard.shard, asks)
            elif not address:
                self.avoided.add(shard.shard)
            elif shard.term >= known_term or not is_led:
                self.set_leader(shard.shard, address)
                self._terms[shard.shard] = max(known_term, shard.term)


class TopicTable:
    """A wanted topic is requested first. The answer makes it routed (in `shards`), `missing` or `forbidden`."""

    def __init__(self) -> None:
        self.shards: Final[dict[str, tuple[int, ...]]] = {}
        self.first_counts: Final[dict[str, int]] = {}
        self.ordered_by_key: frozenset[str] = frozenset()
        self.may_favour: frozenset[str] = frozenset()
        """The topics whose messages without a key may keep to a few queues."""
        self.missing: set[str] = set()
        """Requested topics that the last reply did not contain."""
        self.forbidden: dict[str, TallyError] = {}
        """Topics for which the last refresh found that the client has no grant."""
        self._wanted: dict[str, None] = {}

    def want(self, topics: Iterable[str]) -> None:
        """Request these topics first. One request cannot hold all topics of a client that has thousands."""
        self._wanted.update(dict.fromkeys(topics))

    def stop_wanting(self, topic: str) -> None:
        """Undo `want`. A caller that still waits for the topic wants it again."""
        self._wanted.pop(topic, None)

    def to_request(self) -> list[str]:
        """Return the topics for the next request: the wanted ones, and then those with the oldest routes."""
        return list(dict.fromkeys([*self._wanted, *self.shards]))[:TOPICS_MAX]

    def forget(self, topic: str) -> None:
        """Drop a topic's route."""
        self.shards.pop(topic, None)

    def delete(self, topic: str) -> None:
        """Drop a topic's route and its properties."""
        self.forget(topic)
        self.first_counts.pop(topic, None)
        self.ordered_by_key -= {topic}
        self.may_favour -= {topic}

    def forbid(self, topic: str, denial: TallyError) -> None:
        """Stop requesting a topic for which the client has no grant."""
        self.forbidden[topic] = denial
        self.stop_wanting(topic)
        self.forget(topic)

    def update(self, requested: list[str], reply: messaging_pb2.RouteReply) -> None:
        """Apply the reply to a request for these topics."""
        found = {topic.topic: tuple(topic.queue_shards) for topic in reply.topics}
        ordered = {topic.topic for topic in reply.topics if topic.ordered_by_key}
        favourable = {topic.topic for topic in reply.topics if topic.may_favour}
        self.first_counts.update({topic.topic: topic.first_queue_count for topic in reply.topics})
        self.missing = set(requested) - found.keys()
        self.ordered_by_key = (self.ordered_by_key - set(requested)) | ordered
        self.may_favour = (self.may_favour - set(requested)) | favourable
        for name in requested:
            self.stop_wanting(name)
            # It moves to the end, so that the next request names others, and every deleted topic is dropped in time.
            self.forget(name)
            if name in found:
                self.shards[name] = found[name]
            else:
                self.first_counts.pop(name, None)
