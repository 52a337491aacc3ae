"""Settles leases: acknowledge, negative-acknowledge, extend, release and postpone."""

import asyncio
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.model import Ranges
from tallymq.proto.broker_logic.validation import DELAY_MS_MAX, REASON_BYTES_MAX, check_name, check_range, check_ranges
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.presence import Presence
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.core.host import Shard
from tallymq.service.observability.traffic import Pair, PairCounter, Traffic
from tallymq.txn.model.commands import Acknowledge, Extend, NegativeAcknowledge, Release
from tallymq.txn.model.outcomes import RangesDone
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import LeaseCommand, ranges_in_chunks


class TopicActivity(Struct, frozen=True):
    """For how long a group has certainly had no consumer of a topic on a node, and acknowledged none of it."""

    since_consumer_ms: int
    since_acknowledgement_ms: int


class Leases:
    """Proposes a consumer's answers to the shard that owns the queues.

    Each method returns, per range, whether its lease was still held, or raises Refused.
    """

    def __init__(self, cluster: Cluster, traffic: Traffic, presence: Presence) -> None:
        self._cluster = cluster
        self._traffic = traffic
        self._presence = presence

    async def acknowledge(
        self, principal: Principal, group: str, ranges: Ranges, *, may_linger: bool = False
    ) -> list[bool]:
        """Mark messages as handled. With `may_linger`, wait briefly to share the shard's next entry."""
        held = await self._propose(self._place(group, ranges), Acknowledge(group, ranges), may_linger=may_linger)
        return _count(self._traffic.acknowledged, group, ranges, held)

    async def negative_acknowledge(
        self,
        principal: Principal,
        group: str,
        ranges: Ranges,
        *,
        delay_ms: int = 0,
        reason: str = "",
        dead_letter: bool = False,
    ) -> list[bool]:
        """Schedule messages for redelivery, or make them dead letters."""
        check_range(delay_ms, 0, DELAY_MS_MAX, "delay_ms")
        reason = clipped(reason, REASON_BYTES_MAX)
        shard = self._place(group, ranges)
        held = await self._propose(shard, NegativeAcknowledge(group, ranges, delay_ms, reason, dead_letter))
        return _count(self._traffic.failed, group, ranges, held)

    async def extend(
        self, principal: Principal, group: str, ranges: Ranges, *, lease_ms: int, begin_attempt: bool = False
    ) -> list[bool]:
        """Let leases run for `lease_ms` from now."""
        check_range(lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms")
        shard = self._place(group, ranges)
        held = await self._propose(shard, Extend(group, ranges, lease_ms, begin_attempt))
        for topic in {each.topic for each in ranges}:
            self._presence.seen(group, topic)
        return held

    async def renew(self, principal: Principal, group: str, ranges: Ranges, *, lease_ms: int) -> list[bool]:
        """Like `extend`, but a range that is already acknowledged counts as no longer held."""
        await self.extend(principal, group, ranges, lease_ms=lease_ms)
        view = self._place(group, ranges).view
        return [lookup.is_leased(view, group, leased) for leased in ranges]

    async def release(self, principal: Principal, group: str, ranges: Ranges) -> list[bool]:
        """Give back messages that were not handled."""
        return await self.release_on(self._place(group, ranges), group, ranges)

    async def release_on(self, shard: Shard, group: str, ranges: Ranges) -> list[bool]:
        """Release ranges of one shard."""
        return await self._propose(shard, Release(group, ranges))

    async def postpone(self, principal: Principal, group: str, ranges: Ranges, *, delay_ms: int) -> list[bool]:
        """Give back messages for a delivery after `delay_ms`, with the same attempt."""
        check_range(delay_ms, 1, DELAY_MS_MAX, "delay_ms")
        shard = self._place(group, ranges)
        return await self._propose(shard, Release(group, ranges, delay_ms))

    async def topic_activity(self, principal: Principal, pairs: Sequence[Pair]) -> list[TopicActivity]:
        """Return what this node has seen of each group on a topic."""
        now_s = asyncio.get_running_loop().time()
        acknowledged = self._traffic.acknowledged
        return [
            TopicActivity(self._presence.absent_ms(*pair), int(acknowledged.pair_idle_s(pair, now_s) * 1_000))
            for pair in pairs
        ]

    def _place(self, group: str, ranges: Ranges) -> Shard:
        """Validate the ranges and return the one shard that owns them all."""
        check_name(group, "consumer_group")
        check_ranges(ranges)
        cluster = self._cluster
        shards = {cluster.shard_of_queue(cluster.topic(leased.topic), leased.queue).number for leased in ranges}
        if len(shards) != 1:
            raise Refused(Error.SEVERAL_SHARDS, f"shards {sorted(shards)}")
        return cluster.shards[shards.pop()]

    async def _propose(self, shard: Shard, command: LeaseCommand, *, may_linger: bool = False) -> list[bool]:
        held: list[bool] = []
        for chunk in ranges_in_chunks(shard.view, command) if shard.is_leader else (command.ranges,):
            try:
                part = replace(command, ranges=chunk)
                result = await self._cluster.require(shard, part, may_linger=may_linger and not held)
            except Refused as refused:
                if not held:
                    raise
                raise Refused(
                    Error.OUTCOME_UNKNOWN, f"{len(held)} of {len(command.ranges)} ranges are done"
                ) from refused
            assert isinstance(result, RangesDone), "the result type of these commands"
            held += [rejection is None for rejection in result.results]
        return held


def _count(counter: PairCounter, group: str, ranges: Ranges, held: list[bool]) -> list[bool]:
    """Count the messages of the ranges that were still held, and return `held`."""
    for leased, is_held in zip(ranges, held, strict=True):
        if is_held:
            counter.add((group, leased.topic), leased.count)
    return held
