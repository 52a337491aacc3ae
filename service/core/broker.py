"""The protocol-neutral interface that every front is given."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial

from tallymq.proto.broker_logic.broadcast import ReadOptions, ShardPage
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.model import Ranges, Route
from tallymq.proto.refusals import Error
from tallymq.service.core.access import CLUSTER, UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.administration import Administration
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers, check_fetch, check_subscription
from tallymq.service.core.consume.dead_letter_reads import DeadLetterReads
from tallymq.service.core.consume.filter_holds import FilterHolds
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.model import ConsumerOptions, Delivered, Sink
from tallymq.service.core.consume.presence import Usage
from tallymq.service.core.consume.queue_reads import QueueReads
from tallymq.service.core.consume.subscription import Subscription
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.verifier import Verifier
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.produce.frames import Frames
from tallymq.service.core.produce.metadata_wait import MetadataWait
from tallymq.service.core.produce.model import Accepted, Frame, HalfFrame, Handle
from tallymq.service.core.produce.pending import Pending
from tallymq.service.core.routing import find_route
from tallymq.service.core.time_slices import Pace
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.halves import Half, read_halves
from tallymq.service.core.transactions.model import SessionOptions
from tallymq.service.core.transactions.sessions import Session
from tallymq.service.features.mqtt.store import MqttStore
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.commands import Decision, LeasedRange
from tallymq.txn.model.outcomes import DecisionOutcome, HalfBatchStored, StoredBatch
from tallymq.txn.queries import quotas


class Broker:
    """Produce, transactions, consume, routing and administration of one node.

    Every call takes the caller's `Principal`, is authorized before it acts, and raises `Refused` if it fails. A front
    wraps each request in `draining.call()`, and reports any other exception through `errors.from_exception`.
    """

    def __init__(
        self,
        *,
        cluster: Cluster,
        authorizer: Authorizer,
        verifier: Verifier,
        frames: Frames,
        checks: Checks,
        consumers: Consumers,
        leases: Leases,
        admin: Administration,
        metrics: Metrics,
        draining: Draining,
    ) -> None:
        self.node = cluster.node
        self.cluster_name = cluster.name
        self.admin = admin
        """The administration use cases. They authorize their callers with the same authorizer."""
        self.mqtt = MqttStore(cluster, authorizer, draining)
        self.verifier = verifier
        self.metrics = metrics
        self.draining = draining
        self.pace = Pace()
        """Limits the frame bytes handled per loop iteration. Await it before decoding a frame for `submit_*`."""
        self._cluster = cluster
        self._authorize = authorizer.authorize
        self._authorizer = authorizer
        self._authorize_decisions = authorizer.authorize_decisions
        self._open_calls = authorizer.open_calls
        self._frames = frames
        self._metadata_wait = MetadataWait(cluster)
        self._checks = checks
        self._consumers = consumers
        self._leases = leases
        self._dead_letters = DeadLetterReads(cluster)
        self._reads = QueueReads(cluster, consumers.watches)
        self.filter_holds = FilterHolds(self.claim_filter, self.hold_filter)
        """The wiring replaces it with that of the forwarding broker, which reaches the metadata shard's leader."""

    async def route(self, principal: Principal, topics: Sequence[str] = ()) -> Route:
        """Return the nodes, the shard leaders and the placement of `topics`."""
        self._authorize(principal, Action.DISCOVER, CLUSTER)
        for topic in set(topics):
            self._authorize(principal, Action.DESCRIBE, Resource("topic", topic))
        return await find_route(self._cluster, topics)

    async def connection_quotas(self, principal: Principal) -> dict[str, int]:
        """Return the quotas on the connections of the caller and of its tenant, by subject."""
        self._authorize(principal, Action.DISCOVER, Resource("user", principal.name))
        view, subjects = self._cluster.metadata.view, (tenant_subject(principal.name), principal.name)
        return {each: limit for each in subjects if (limit := quotas.of(view, each).connections)}

    # Produce

    async def publish(self, principal: Principal, frame: Frame) -> Accepted[StoredBatch]:
        """Store messages that become visible at once."""
        await self._admit(principal, frame)
        return await self._frames.publish(principal.name, frame).wait()

    async def prepare(self, principal: Principal, frame: HalfFrame) -> Accepted[HalfBatchStored]:
        """Store half messages."""
        await self._admit(principal, frame)
        return await self._frames.prepare(principal.name, frame).wait()

    async def decide(self, principal: Principal, group: str, handles: Sequence[Handle], *, commit: bool) -> None:
        """Commit or roll back half messages of one shard."""
        owner = self._authorize_decisions(principal, group)
        await self._frames.decide_handles(owner, group, handles, commit=commit).wait()

    async def decide_batches(
        self, principal: Principal, group: str, decisions: Sequence[tuple[int, Decision]]
    ) -> tuple[DecisionOutcome, ...]:
        """Apply decisions on half batches of one shard. Each is given with the shard's number."""
        return await self.submit_decisions(principal, group, decisions).wait()

    async def check_producer(self, principal: Principal) -> None:
        """Raise Refused unless the caller may still publish or decide anything. A stream of frames calls this."""
        if not self._authorizer.policy.allows(principal.name, Action.DECIDE, Resource("producer_group", UNRESOLVED)):
            self._authorize(principal, Action.PUBLISH, Resource("topic", UNRESOLVED))
        self._authorize(principal, Action.DISCOVER, CLUSTER)

    # Produce without a task per frame, for pipelined streams

    def submit_publish(self, principal: Principal, frame: Frame) -> Pending[Accepted[StoredBatch]] | None:
        """Propose messages now. Returns None if the frame must wait or has a request id: call `publish` then."""
        if self._metadata_wait.unknown(self._authorize_frame(principal, frame)) or frame.request is not None:
            return None
        return self._frames.publish(principal.name, frame)

    def submit_prepare(self, principal: Principal, frame: HalfFrame) -> Pending[Accepted[HalfBatchStored]] | None:
        """Propose half messages now. Returns None if the frame must wait or has a request id: call `prepare` then."""
        if self._metadata_wait.unknown(self._authorize_frame(principal, frame)) or frame.request is not None:
            return None
        return self._frames.prepare(principal.name, frame)

    def submit_decisions(
        self, principal: Principal, group: str, decisions: Sequence[tuple[int, Decision]]
    ) -> Pending[tuple[DecisionOutcome, ...]]:
        """Propose the decisions of `decide_batches` now."""
        owner = self._authorize_decisions(principal, group)
        return self._frames.decide(owner, group, decisions)

    # Transaction checks

    def check_session(self, principal: Principal, options: SessionOptions) -> AbstractContextManager[Session]:
        """Receive checks within a `with` block: run `Session.send_checks` and pass answers to `Session.answered`."""
        return self._session(principal, self._authorize_decisions(principal, options.producer_group), options)

    @contextmanager
    def _session(self, principal: Principal, owner: str, options: SessionOptions) -> Iterator[Session]:
        def authorize() -> None:
            if self._authorize_decisions(principal, options.producer_group) != owner:
                raise Refused(Error.METADATA_BEHIND, message="The caller's access has changed; open the session again.")

        with (
            self._checks.session(owner, options) as session,
            self._open_calls.stream(authorize, session.end, expires=bool(principal.expires_ms)),
        ):
            yield session

    async def read_halves(
        self, principal: Principal, group: str, shard: int, places: Sequence[tuple[int, int]], record_bytes_max: int = 0
    ) -> list[Half | None]:
        """Return the caller's half batches at each (index, batch) of a shard that this node leads."""
        owner = self._authorize_decisions(principal, group)
        found = self._cluster.shard_of_handle(shard)
        if not found.is_leader:
            raise self._cluster.not_leader(found)
        return read_halves(found, (group, owner), places, record_bytes_max)

    # Consume

    def subscribe(
        self, principal: Principal, options: ConsumerOptions, sink: Sink
    ) -> AbstractAsyncContextManager[Subscription]:
        """Lease messages into `sink` within an `async with` block, as far as `Subscription.add_credit` allows."""
        self._authorize_consumer(principal, options.group, (options.topic,))
        if options.filter is not None and not options.is_filter_held:
            check_subscription(options)
            return self.filter_holds.subscribe(principal, options, partial(self.subscribe, principal, sink=sink))
        return self._subscription(principal, options, sink)

    @asynccontextmanager
    async def _subscription(
        self, principal: Principal, options: ConsumerOptions, sink: Sink
    ) -> AsyncIterator[Subscription]:
        def end(refused: Refused) -> None:
            subscription.stop()
            subscription.end(refused)

        authorize = partial(self._authorize_consumer, principal, options.group, (options.topic,))
        async with self._consumers.subscribe(options, sink) as subscription:
            with self._open_calls.stream(authorize, end, expires=bool(principal.expires_ms)):
                yield subscription

    async def fetch(
        self, principal: Principal, options: ConsumerOptions, *, record_bytes_max: int = 0, wait_ms: int = 0
    ) -> list[Delivered]:
        """Lease messages from the shards that this node leads, waiting up to `wait_ms` for the first."""
        self._authorize_consumer(principal, options.group, (options.topic,))
        if options.filter is not None and not options.is_filter_held:
            check_fetch(options, record_bytes_max, wait_ms)
            fetch = partial(self.fetch, principal, record_bytes_max=record_bytes_max, wait_ms=wait_ms)
            return await self.filter_holds.fetch(principal, options, fetch)
        if not wait_ms:
            return await self._consumers.fetch(options, record_bytes_max, wait_ms)
        async with self._poll(principal, options.group, options.topic):
            return await self._consumers.fetch(options, record_bytes_max, wait_ms)

    async def watch(self, principal: Principal, group: str, topic: str, shards: Sequence[int], wait_ms: int) -> None:
        """Return once a fetch may find new messages on these shards, which this node must lead, or after `wait_ms`."""
        async with self._poll(principal, group, topic):
            await self._consumers.watches.wait(group, topic, shards, wait_ms)

    async def check_consumer(self, principal: Principal, group: str, topic: str) -> None:
        """Raise Refused unless the caller may still consume. An idle stream on another server calls this."""
        self._authorize_consumer(principal, group, (topic,))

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
        self._authorize_consumer(principal, group, (topic,))
        await self._consumers.join_group(group, topic, shard, start_at_latest, start_at_ms)

    async def group_usage(self, principal: Principal, groups: Sequence[str]) -> Usage:
        """Return how long ago these groups had consumers on this node."""
        self._authorize(principal, Action.DESCRIBE, Resource("consumer_group"))
        return self._consumers.presence.usage(groups)

    async def claim_filter(self, principal: Principal, group: str, topic: str, wanted: Filter) -> None:
        """On the metadata shard's leader: set a group's filter, unless a live consumer has stated another."""
        self._authorize_consumer(principal, group, (topic,))
        await self.admin.groups.filter_claims.claim(principal.name, group, topic, wanted)

    async def hold_filter(self, principal: Principal, group: str, topic: str, wanted: Filter) -> None:
        """As `claim_filter`, then count as a live consumer until the call returns, which takes a moment."""
        self._authorize_consumer(principal, group, (topic,))
        await self.admin.groups.filter_claims.hold(principal.name, group, topic, wanted)

    # Broadcast reads of one shard that this node leads. `offsets` has the reader's next offset by queue.

    async def start_offsets(
        self, principal: Principal, options: ReadOptions, topic_id: int, shard: int, queues: list[int]
    ) -> list[int]:
        """Return where a read without a cursor starts on each queue."""
        self._authorize(principal, Action.CONSUME, Resource("topic", options.topic))
        return await self._reads.starts(options, topic_id, shard, queues)

    async def wait_for_offsets(
        self, principal: Principal, topic: str, topic_id: int, shard: int, offsets: dict[int, int], wait_ms: int
    ) -> bool:
        """Return whether there is anything to read, waiting up to `wait_ms` for it."""
        authorize = partial(self._authorize, principal, Action.CONSUME, Resource("topic", topic))
        async with self._open_calls.poll(authorize, expires=bool(principal.expires_ms)):
            return await self._reads.wait(topic, topic_id, shard, offsets, wait_ms)

    async def read_queues(
        self, principal: Principal, options: ReadOptions, topic_id: int, shard: int, offsets: dict[int, int]
    ) -> ShardPage:
        """Return stored messages without leasing them."""
        self._authorize(principal, Action.CONSUME, Resource("topic", options.topic))
        return await self._reads.read(options, topic_id, shard, offsets)

    # Settle leases of one shard. Each call returns, per range, whether its lease was still held.

    async def acknowledge(self, principal: Principal, group: str, ranges: Ranges) -> list[bool]:
        """Mark messages as handled."""
        self._authorize_consumer(principal, group, {leased.topic for leased in ranges})
        return await self._leases.acknowledge(group, ranges)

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
        self._authorize_consumer(principal, group, {leased.topic for leased in ranges})
        return await self._leases.negative_acknowledge(group, ranges, delay_ms, reason, dead_letter)

    async def extend(
        self, principal: Principal, group: str, ranges: Ranges, *, lease_ms: int, begin_attempt: bool = False
    ) -> list[bool]:
        """Let leases run for `lease_ms` from now."""
        self._authorize_consumer(principal, group, {leased.topic for leased in ranges})
        held = await self._leases.extend(group, ranges, lease_ms, begin_attempt)
        self._consumers.presence.seen(group)
        return held

    async def renew(self, principal: Principal, group: str, ranges: Ranges, *, lease_ms: int) -> list[bool]:
        """Like `extend`, but a range that is already acknowledged counts as no longer held."""
        await self.extend(principal, group, ranges, lease_ms=lease_ms)
        return self._leases.still_leased(group, ranges)

    async def release(self, principal: Principal, group: str, ranges: Ranges) -> list[bool]:
        """Give back messages that were not handled."""
        self._authorize_consumer(principal, group, {leased.topic for leased in ranges})
        return await self._leases.release(group, ranges)

    # Consume a group's dead letters on one shard that this node leads

    async def lease_dead_letters(
        self, principal: Principal, group: str, shard: int, records_max: int, lease_ms: int
    ) -> list[Delivered]:
        """Lease dead letters of the topics that the caller may consume."""
        self._authorize_consumer(principal, group, (UNRESOLVED,))

        def may_read(topic: str) -> bool:
            return self._authorizer.allows(principal, Action.CONSUME, Resource("topic", topic))

        return await self._dead_letters.lease(group, shard, records_max, lease_ms, may_read)

    async def settle_dead_letter(self, principal: Principal, group: str, leased: LeasedRange, lease_ms: int) -> None:
        """Let the lease of one dead letter run for `lease_ms` from now, or with 0 delete the dead letter."""
        self._authorize_consumer(principal, group, (leased.topic,))
        await self._dead_letters.settle(group, leased, lease_ms)

    async def _admit(self, principal: Principal, frame: Frame) -> None:
        await self._metadata_wait.wait(frame, self._authorize_frame(principal, frame))
        await self.pace.wait(sum([len(batch.records) for batch in frame.batches]))
        if frame.request is not None or frame.record_requests:
            await self._frames.enable_requests(frame)

    def _authorize_frame(self, principal: Principal, frame: Frame) -> set[str]:
        """Authorize each topic of a frame once, and return the topics."""
        topics = {batch.topic for batch in frame.batches}
        for topic in topics:
            self._authorize(principal, Action.PUBLISH, Resource("topic", topic))
        if type(frame) is HalfFrame:
            # The group's producers will get its checks.
            self._authorize(principal, Action.DECIDE, Resource("producer_group", frame.producer_group))
        return topics

    def _poll(self, principal: Principal, group: str, topic: str) -> AbstractAsyncContextManager[None]:
        """Authorize a consumer's long poll, and end it if that lapses."""
        authorize = partial(self._authorize_consumer, principal, group, (topic,))
        return self._open_calls.poll(authorize, expires=bool(principal.expires_ms))

    def _authorize_consumer(self, principal: Principal, group: str, topics: Iterable[str]) -> None:
        self._authorize(principal, Action.CONSUME, Resource("consumer_group", group))
        for topic in topics:
            self._authorize(principal, Action.CONSUME, Resource("topic", topic))
