"""Acknowledge, negative-acknowledge, extend and release: what consumers say of messages they hold."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from tallymq.proto import messaging_pb2
from tallymq.service.auth.access import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.upgrade import enable_refunds
from tallymq.service.core.validation import (
    DELAY_MS_MAX,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    REASON_BYTES_MAX,
    check_name,
    check_range,
    check_ranges,
    check_text,
)
from tallymq.txn.model.commands import Acknowledge, Extend, LeasedRange, NegativeAcknowledge, Release
from tallymq.txn.model.outcomes import RangesDone, Refusal
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import AboutLeases, ranges_in_portions

LeaseRequest = (
    messaging_pb2.AcknowledgeRequest
    | messaging_pb2.NegativeAcknowledgeRequest
    | messaging_pb2.ExtendRequest
    | messaging_pb2.ReleaseRequest
)


class Leases:
    """Proposes what consumers say of their leases, to the shard that owns the queues."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def acknowledge(
        self, request: messaging_pb2.AcknowledgeRequest, _principal: Principal
    ) -> messaging_pb2.LeaseReply:
        """These messages are done."""
        shard, ranges = self._place(request)
        return await self._propose(shard, Acknowledge(request.consumer_group, ranges))

    async def negative_acknowledge(
        self, request: messaging_pb2.NegativeAcknowledgeRequest, _principal: Principal
    ) -> messaging_pb2.LeaseReply:
        """These messages must come again, or are dead letters."""
        check_range(request.delay_ms, 0, DELAY_MS_MAX, "delay_ms")
        check_text(request.reason, 0, REASON_BYTES_MAX, "reason")
        shard, ranges = self._place(request)
        command = NegativeAcknowledge(
            request.consumer_group, ranges, request.delay_ms, request.reason, request.dead_letter
        )
        return await self._propose(shard, command)

    async def extend(self, request: messaging_pb2.ExtendRequest, _principal: Principal) -> messaging_pb2.LeaseReply:
        """The consumer needs more time."""
        check_range(request.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms")
        shard, ranges = self._place(request)
        begin_attempt = request.begin_attempt and await self._can_refund(shard, request.consumer_group)
        return await self._propose(shard, Extend(request.consumer_group, ranges, request.lease_ms, begin_attempt))

    async def release(self, request: messaging_pb2.ReleaseRequest, _principal: Principal) -> messaging_pb2.LeaseReply:
        """These messages were not handled."""
        shard, ranges = self._place(request)
        return await self.release_on(shard, request.consumer_group, ranges)

    async def release_on(self, shard: Shard, group: str, ranges: tuple[LeasedRange, ...]) -> messaging_pb2.LeaseReply:
        """Release ranges of one shard; during a rolling upgrade, cut their leases short instead. Raises Refused."""
        if await self._can_refund(shard, group):
            return await self._propose(shard, Release(group, ranges))
        return await self._propose(shard, Extend(group, ranges, LEASE_MS_MIN))

    async def _can_refund(self, shard: Shard, group: str) -> bool:
        # A request for an unknown group is refused, and must not raise the shard's version first.
        return lookup.group(shard.view, group) is not None and await enable_refunds(self._cluster, shard)

    def _place(self, request: LeaseRequest) -> tuple[Shard, tuple[LeasedRange, ...]]:
        """Return the one shard that all ranges are of, and the ranges as the rules know them."""
        check_name(request.consumer_group, "consumer_group")
        check_ranges(request.ranges)
        shards = {self._shard_of(leased) for leased in request.ranges}
        if len(shards) != 1:
            raise Refused("SEVERAL_SHARDS", f"shards {sorted(shards)}")
        return self._cluster.shards[shards.pop()], _to_rules(request.ranges)

    def _shard_of(self, leased: messaging_pb2.LeasedRange) -> int:
        topic = self._cluster.topic(leased.topic)
        return self._cluster.shard_of_queue(topic, leased.queue).number

    async def _propose(self, shard: Shard, command: AboutLeases) -> messaging_pb2.LeaseReply:
        results: list[messaging_pb2.LeaseResult] = []
        for portion in ranges_in_portions(shard.view, command) if shard.is_leader else (command.ranges,):
            try:
                result = await self._cluster.require(shard, replace(command, ranges=portion))
            except Refused as refused:
                if not results:
                    raise
                raise Refused(
                    "OUTCOME_UNKNOWN", f"{len(results)} of {len(command.ranges)} ranges are done"
                ) from refused
            assert isinstance(result, RangesDone), "what the rules answer to it"
            results += map(_lease_result, result.results)
        return messaging_pb2.LeaseReply(results=results)


def _to_rules(ranges: Sequence[messaging_pb2.LeasedRange]) -> tuple[LeasedRange, ...]:
    return tuple(
        LeasedRange(leased.topic, leased.queue, leased.lease, leased.first_offset, leased.count) for leased in ranges
    )


def _lease_result(refusal: Refusal | None) -> messaging_pb2.LeaseResult:
    return messaging_pb2.LEASE_RESULT_OK if refusal is None else messaging_pb2.LEASE_RESULT_LOST
