"""The handlers of routing, produce and fetch, for the shards that this node leads."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from tallymq.proto.broker_logic.group_claims import Claim, Verdict
from tallymq.proto.broker_logic.handler_conflicts import Handler, HandlerConflict
from tallymq.proto.broker_logic.model import Accepted, ConsumerOptions, Delivered, Frame, HalfFrame, Handle, Route
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers, check_fetch
from tallymq.service.core.consume.filter_holds import FilterHolds
from tallymq.service.core.consume.presence import Usage
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.produce.metadata_wait import MetadataWait
from tallymq.service.core.routing import find_route
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.shares.time_slices import Pace
from tallymq.service.core.transactions.halves import Half, read_halves
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.commands import Decision, LeasedRange
from tallymq.txn.model.outcomes import DecisionOutcome, HalfBatchStored, StoredBatch
from tallymq.txn.model.types import Request
from tallymq.txn.queries import quotas


class Messaging:
    """Their rows in `operations.table` have authorized the caller."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        frames: Frames,
        consumers: Consumers,
        filter_holds: FilterHolds,
        pools: Pools,
    ) -> None:
        self.filter_holds = filter_holds
        self.pace = Pace()
        self.metadata_wait = MetadataWait(cluster, pools)
        self._cluster = cluster
        self._authorizer = authorizer
        self._frames = frames
        self._consumers = consumers

    async def route(self, principal: Principal, topics: Sequence[str] = ()) -> Route:
        """Return the nodes, the shard leaders and the placement of `topics`."""
        return await find_route(self._cluster, topics)

    async def connection_quotas(self, principal: Principal) -> dict[str, int]:
        """Return the quotas on the connections of the caller and of its tenant, by subject."""
        view, subjects = self._cluster.metadata.view, (tenant_subject(principal.name), principal.name)
        return {each: limit for each in subjects if (limit := quotas.of(view, each).connections)}

    # Produce

    async def publish(self, principal: Principal, frame: Frame) -> Accepted[StoredBatch]:
        """Store messages that become visible at once."""
        frame, retry_on = await self._admit(principal, frame)
        return await self._frames.publish(principal.name, frame, retry_on).wait()

    async def prepare(self, principal: Principal, frame: HalfFrame) -> Accepted[HalfBatchStored]:
        """Store half messages."""
        frame, retry_on = await self._admit(principal, frame)
        return await self._frames.prepare(principal.name, frame, retry_on).wait()

    async def decide(self, principal: Principal, group: str, handles: Sequence[Handle], *, commit: bool) -> None:
        """Commit or roll back half messages of one shard."""
        owner = self._authorizer.owner_of_decisions(principal, group)
        await self._frames.decide_handles(owner, group, handles, commit=commit).wait()

    async def decide_batches(
        self, principal: Principal, group: str, decisions: Sequence[tuple[int, Decision]]
    ) -> tuple[DecisionOutcome, ...]:
        """Apply decisions on half batches of one shard. Each is given with the shard's number."""
        return await self._frames.decide(self._authorizer.owner_of_decisions(principal, group), group, decisions).wait()

    async def check_producer(self, principal: Principal) -> None:
        """Raise Refused unless the caller may still publish or decide anything. A stream of frames calls this."""

    async def read_halves(
        self, principal: Principal, group: str, shard: int, places: Sequence[tuple[int, int]], record_bytes_max: int = 0
    ) -> list[Half | None]:
        """Return the caller's half batches at each (index, batch) of a shard that this node leads."""
        owner = self._authorizer.owner_of_decisions(principal, group)
        found = self._cluster.shard_of_handle(shard)
        self._cluster.require_leader(found)
        if any(index > found.applied_index for index, _ in places):
            # A new leader may not have applied them yet.
            await self._cluster.catch_up(found)
        return read_halves(found, (group, owner), places, record_bytes_max)

    # Consume

    async def fetch(
        self, principal: Principal, options: ConsumerOptions, *, record_bytes_max: int = 0, wait_ms: int = 0
    ) -> list[Delivered]:
        """Lease messages from the shards that this node leads, waiting up to `wait_ms` for the first."""
        if options.filter is not None and not options.is_filter_held:
            check_fetch(options, record_bytes_max, wait_ms)
            fetch = partial(self.fetch, principal, record_bytes_max=record_bytes_max, wait_ms=wait_ms)
            return await self.filter_holds.fetch(principal, options, fetch)
        return await self._consumers.fetch(options, record_bytes_max, wait_ms)

    async def watch(self, principal: Principal, group: str, topic: str, shards: Sequence[int], wait_ms: int) -> None:
        """Return once a fetch may find new messages on these shards, which this node must lead, or after `wait_ms`."""
        await self._consumers.watches.wait(group, topic, shards, wait_ms, competes=True)

    async def watch_handler(
        self, principal: Principal, group: str, topic: str, handler: Handler, wait_ms: int
    ) -> HandlerConflict | None:
        """Count a consumer's handler as live for up to `wait_ms`, and return its group's conflict on the topic."""
        return await self._consumers.handlers.watch(group, topic, handler, wait_ms)

    async def claim_group(self, principal: Principal, group: str, topic: str, claim: Claim, wait_ms: int) -> Verdict:
        """Count a consumer's database as live for up to `wait_ms`, and return whether the consumer must wait."""
        return await self._consumers.databases.claim(group, topic, claim, wait_ms)

    async def open_leases(
        self, principal: Principal, group: str, topic: str, shard: int, consumer: int, *, ends_stream: bool = False
    ) -> list[LeasedRange]:
        """Return a consumer's open leases on a shard led here. With `ends_stream`, first end its stream here."""
        if (found := self._cluster.shards.get(shard)) is None:
            raise Refused(Error.METADATA_BEHIND, f"there is no shard {shard} yet")
        if ends_stream and found.is_leader:
            self._consumers.open_leases.end_stream((group, topic, consumer))
        await self._cluster.catch_up(found)
        return (await self._consumers.open_leases.find(found, group, topic, {consumer})).get(consumer, [])

    async def check_consumer(self, principal: Principal, group: str, topic: str) -> None:
        """Raise Refused unless the caller may still consume. An idle stream on another server calls this."""
        # A stream without credit fetches nothing, but is still a consumer.
        self._consumers.polls.seen(group, topic)

    async def join_group(
        self,
        principal: Principal,
        group: str,
        topic: str,
        shard: int,
        *,
        start_at_latest: bool = False,
        start_at_ms: int = 0,
    ) -> None:
        """Give a group a position on the topic's queues of one shard, without leasing anything."""
        await self._consumers.join_group(group, topic, shard, start_at_latest, start_at_ms)

    async def group_usage(self, principal: Principal, groups: Sequence[str]) -> Usage:
        """Return how long ago these groups had consumers on this node."""
        return self._consumers.presence.usage(groups)

    async def is_reading(self, principal: Principal, group: str, topic: str) -> bool:
        """Return whether a consumer or poller of a group reads a topic through this node."""
        return self._consumers.is_reading(group, topic)

    def _with_own_requests[AnyFrame: Frame](self, principal: Principal, frame: AnyFrame) -> AnyFrame:
        """Keep a caller's request ids apart from those of earlier users of its name, under which shards store them."""
        if not principal.name:
            return frame
        if not (user_id := self._authorizer.user_id(principal, self._cluster.metadata.view)):
            return frame

        def own(request: Request) -> Request:
            # No caller's id contains a zero byte.
            return replace(request, id=f"\0{user_id}\0{request.id}")

        request = frame.request and own(frame.request)
        return replace(frame, request=request, record_requests=[*map(own, frame.record_requests)])

    async def _admit[AnyFrame: Frame](self, principal: Principal, frame: AnyFrame) -> tuple[AnyFrame, Shard | None]:
        """Wait until a frame can be proposed. Return it as it is stored and, if it is a retry, its shard."""
        await self.metadata_wait.wait(principal.name, frame, {batch.topic for batch in frame.batches})
        await self.pace.wait(sum([len(batch.records) for batch in frame.batches]))
        if frame.request is None and not frame.record_requests:
            return frame, None
        shard = self._frames.check_requests(frame)
        frame = self._with_own_requests(principal, frame)
        return frame, await self._frames.wait_for_original(shard, principal.name, frame)
