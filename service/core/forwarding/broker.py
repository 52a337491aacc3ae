"""The interface of `Broker`, served for the whole cluster."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager
from functools import partial
from random import Random

import structlog
from msgspec.structs import replace

from tallymq.proto.broker_logic.batches import check_batch_count
from tallymq.proto.broker_logic.layout import has_had
from tallymq.proto.broker_logic.model import (
    ConsumerOptions,
    Delivered,
    Frame,
    HalfFrame,
    Handle,
    Ranges,
    Route,
    SessionOptions,
)
from tallymq.proto.broker_logic.validation import (
    FETCH_BYTES_MAX,
    RANGES_MAX,
    REASON_BYTES_MAX,
    RECORDS_DEFAULT,
    WAIT_MS_MAX,
    check_name,
    check_ranges,
)
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.revocation import until_denied
from tallymq.service.core.consume import presence
from tallymq.service.core.consume.consumers import check_fetch, check_subscription
from tallymq.service.core.consume.filter_claims import FilterClaims
from tallymq.service.core.consume.filter_holds import FilterHolds
from tallymq.service.core.consume.handler_watches import HandlerWatches
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.rotations import Rotations
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.core.forwarding.cut_off import CutOffShards
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.forwarding.known_waits import KnownWaits
from tallymq.service.core.forwarding.lost_fetches import LostFetches
from tallymq.service.core.forwarding.poller import SLOW_S, Poller, Waiter
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.subscription import ForwardedSubscription
from tallymq.service.core.lifecycle import Draining, deadline
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.operations.model import Arguments, Operation
from tallymq.service.core.produce.identities import DEADLINE_MS_DEFAULT, Identities
from tallymq.service.core.produce.sources import Sources
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.shares.time_slices import Pace
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.sessions import Session
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Decision, FenceSource, LeasedRange
from tallymq.txn.model.outcomes import DecisionOutcome
from tallymq.txn.model.types import Identity

RELEASE_S = 2.0
"""How long a release of undelivered messages is retried. A draining node waits for it."""
DESCRIBED_MAX = 100_000
STALE_TOPIC = frozenset(
    {Error.UNKNOWN_TOPIC, Error.UNKNOWN_QUEUE, Error.QUEUE_COUNT_CHANGED, Error.SEVERAL_SHARDS, Error.TOPIC_DELETING}
)
"""Errors that may mean that the directory has an outdated placement."""

OpenSession = Callable[[Principal, SessionOptions], AbstractContextManager[Session]]

log = structlog.get_logger("tallymq.service.core.forwarding")


class ForwardingBroker:
    """Has the methods of `Broker`, and runs each call on the node that can serve it.

    It authorizes nothing itself: that node does. Calls are retried across leader changes until the
    deadline that the front states with `lifecycle.deadline`.
    """

    def __init__(
        self,
        *,
        node: str,
        cluster_name: str,
        directory: Directory,
        router: Router,
        check_session: OpenSession,
        metrics: Metrics,
        draining: Draining,
        pools: Pools,
        random: Random,
    ) -> None:
        self.node = node
        self.cluster_name = cluster_name
        self.directory = directory
        self.router = router
        self.check_session = check_session
        """As `Broker.check_session`. A session on any node receives the checks of all shards."""
        self.metrics = metrics
        self.draining = draining
        self.pools = pools
        self.pace = Pace()
        call = self.call = self.leader(None)
        """Runs any operation, and follows redirects."""
        self.at = router.at
        self.connection_quotas = call.bind(Messaging.connection_quotas)
        self.check_producer = call.bind(Messaging.check_producer)
        self.join_group = call.bind(Messaging.join_group)
        produce, settle = Calls(node, self._produce), Calls(node, self._settle)
        self.publish = produce.bind(Messaging.publish)
        self.prepare = produce.bind(Messaging.prepare)
        self.acknowledge = settle.bind(Leases.acknowledge)
        self.negative_acknowledge = settle.bind(Leases.negative_acknowledge)
        self.extend = settle.bind(Leases.extend)
        self.renew = settle.bind(Leases.renew)
        self.release = settle.bind(Leases.release)
        self.postpone = settle.bind(Leases.postpone)
        self.filter_holds = FilterHolds(
            call.bind(FilterClaims.claim_filter),
            call.bind(FilterClaims.hold_filter),
            call.bind(FilterClaims.release_filter),
            pools,
        )
        self.handler_watches = HandlerWatches(call.bind(Messaging.watch_handler))
        self.known_waits = KnownWaits(directory, metrics)
        self._identities = Identities(random)
        self._described: set[tuple[str, str, bool, str]] = set()
        """Principals with their credentials, each with a topic whose route a node has given it."""
        self._pollers: dict[object, Poller] = {}
        self.rotations = Rotations()
        self.cut_off = CutOffShards(directory)
        self._tasks = Tasks(lambda error: log.error("forwarding task failed", exc_info=error))
        self.lost_fetches = LostFetches(call, self.release_ranges_soon, self._tasks, random)
        directory.leader_changed.subscribe(self._leader_changed)

    def _leader_changed(self, shard: int) -> None:
        for poller in self._pollers.values():
            poller.leader_changed(shard)

    def close(self) -> None:
        """Cancel the background work."""
        self._tasks.cancel()
        self.filter_holds.close()
        self.handler_watches.close()

    def leader(self, shard: int | None) -> Calls:
        """Return the operations of a shard's leader, for the calls whose arguments do not name their shard."""
        return Calls(self.node, partial(self.router.call, shard))

    async def route(self, principal: Principal, topics: Sequence[str] = ()) -> Route:
        """Return the nodes, the shard leaders and the placement of `topics`."""
        return await self._route(None, principal, topics)

    async def topic(self, principal: Principal, name: str) -> TopicInfo:
        """Return a topic that can be used. Raises Refused, such as UNKNOWN_TOPIC."""
        check_name(name, "topic")
        found = self.directory.topic(name)
        if found is None:
            # Only the metadata shard's leader can tell without waiting whether it was just created.
            found = next(iter((await self._route(METADATA_SHARD, principal, [name])).topics), None)
        elif (principal.name, principal.credential, principal.is_public, name) not in self._described:
            # A node must authorize the caller first, or the errors below would tell it which topics exist.
            await self._route(None, principal, [name])
        if found is None:
            raise Refused(Error.UNKNOWN_TOPIC, name)
        if found.deleting:
            raise Refused(Error.TOPIC_DELETING, name)
        return found

    async def _route(self, shard: int | None, principal: Principal, topics: Sequence[str]) -> Route:
        route = await self.leader(shard)(Messaging.route, principal, topics)
        self.directory.learn(route)
        if len(self._described) >= DESCRIBED_MAX:
            self._described.clear()
        self._described.update([(principal.name, principal.credential, principal.is_public, name) for name in topics])
        return route

    # Produce

    def new_identity(self, ahead_ms: int = 0) -> Identity:
        """Return an identity with the default deadline, for a shard whose time is `ahead_ms` ahead of this server's."""
        return self._identities.of(Identity(0, 0, self.directory.clock_ms() + ahead_ms + DEADLINE_MS_DEFAULT))

    async def decide(self, principal: Principal, group: str, handles: Sequence[Handle], *, commit: bool) -> None:
        """Commit or roll back half messages of one shard."""
        shard = handles[0].shard if handles else None
        await self.leader(shard)(Messaging.decide, principal, group, handles, commit=commit)

    async def decide_batches(
        self, principal: Principal, group: str, decisions: Sequence[tuple[int, Decision]]
    ) -> tuple[DecisionOutcome, ...]:
        """Apply decisions on half batches of one shard."""
        shard = decisions[0][0] if decisions else None
        return await self.leader(shard)(Messaging.decide_batches, principal, group, decisions)

    async def fence_source(
        self, principal: Principal, topic: str, source: bytes, token: int
    ) -> tuple[int, list[bytes]]:
        """Fence a source on all shards of a topic. Return its highest token, and its last rows on each."""
        topic_id, homes = await self.call(Sources.locate_shipments, principal, topic)
        fences = {shard: FenceSource(topic, topic_id, queue, source, token) for shard, queue in homes.items()}
        found = await asyncio.gather(*(self.call(Sources.fence_source, principal, *each) for each in fences.items()))
        return max(each.token_min for each in found), [each.rows for each in found if each.rows]

    def submit_publish(self, principal: Principal, frame: Frame, stream: object = None) -> None:
        """Decline: a forwarded frame needs the task of `publish`."""

    def submit_prepare(self, principal: Principal, frame: HalfFrame, stream: object = None) -> None:
        """Decline: a forwarded frame needs the task of `prepare`."""

    def submit_decisions(
        self, principal: Principal, group: str, decisions: Sequence[tuple[int, Decision]], stream: object = None
    ) -> None:
        """Decline: forwarded decisions need the task of `decide_batches`."""

    async def _produce(self, operation: Operation, positional: Sequence[object], named: Arguments) -> object:
        """Send a frame to the leader of its queues."""
        principal, frame = operation.bind(positional, named).values()
        check_batch_count(len(frame.batches))
        topics = {name: await self.topic(principal, name) for name in {batch.topic for batch in frame.batches}}
        # If the producer left the queue open, the first node that is asked chooses it and names its leader.
        batch = frame.batches[0]
        is_placed = batch.queue < batch.queue_count and has_had(topics[batch.topic], batch.queue_count)
        shard = topics[batch.topic].queue_shards[batch.queue] if is_placed else None
        if not frame.identity.instance and not (isinstance(frame, HalfFrame) and frame.participants):
            # With an identity, retries store the frame once. A coordinator must bring its own, or is rejected.
            frame = replace(frame, identity=self._identities.of(frame.identity))
        try:
            return await self.router.call(shard, operation, (principal, frame), {})
        except Refused as error:
            if shard is not None:
                self.known_waits.note(principal.name, shard, error)
            for name in topics if error.name in STALE_TOPIC else ():
                self.directory.forget(name)
            raise

    # Consume

    async def fetch(
        self, principal: Principal, options: ConsumerOptions, *, record_bytes_max: int = 0, wait_ms: int = 0
    ) -> list[Delivered]:
        """Lease messages from all shards, waiting up to `wait_ms` for the first."""
        check_fetch(options, record_bytes_max, wait_ms)
        if options.filter is not None and not options.is_filter_held:
            fetch = partial(self.fetch, principal, record_bytes_max=record_bytes_max, wait_ms=wait_ms)
            return await self.filter_holds.fetch(principal, options, fetch)
        until = asyncio.get_running_loop().time() + wait_ms / 1_000
        waiter = Waiter(options.records_max or RECORDS_DEFAULT, record_bytes_max or FETCH_BYTES_MAX, until)
        shared = replace(options, records_max=0)
        if shared.key_run_max and (topic := self.directory.topic(options.topic)) and not topic.ordered_by_key:
            shared = replace(shared, key_run_max=0)
        # Several messages of a key must go to one caller, so such a fetch shares its poller with no other.
        key = waiter if shared.key_records_max > 1 or shared.key_run_max > 1 else (principal, shared)
        poller = self._pollers.get(key)
        if poller is None:
            poller = self._pollers[key] = Poller(self, principal, shared)
            self._tasks.start(self._poll(key, poller))
        poller.add(waiter)
        try:
            await waiter.done
        except asyncio.CancelledError:
            poller.remove(waiter)
            raise
        return waiter.found

    async def _poll(self, key: object, poller: Poller) -> None:
        try:
            # The task inherits the deadline of its first caller, but serves others too.
            with deadline(None):
                await poller.run(self._tasks)
        finally:
            del self._pollers[key]

    def subscribe(
        self, principal: Principal, options: ConsumerOptions, sink: Sink
    ) -> AbstractAsyncContextManager[ForwardedSubscription]:
        """Lease messages of all shards into `sink` within an `async with` block, as far as its credit allows."""
        check_subscription(options)
        subscribe = partial(self._subscribe, principal, sink)
        return (
            subscribe(options) if options.filter is None else self.filter_holds.subscribe(principal, options, subscribe)
        )

    @asynccontextmanager
    async def _subscribe(
        self, principal: Principal, sink: Sink, options: ConsumerOptions
    ) -> AsyncIterator[ForwardedSubscription]:
        topic = await self.topic(principal, options.topic)

        async def fetch(records_max: int, record_bytes_max: int) -> list[Delivered]:
            if reports:
                # A report that named a new lease could overtake its delivery, which the consumer would then release.
                await asyncio.wait(reports, timeout=SLOW_S)
                reports.clear()
            self.draining.check()
            wanted = replace(options, records_max=records_max, key_run_max=subscription.key_run_max)
            if (await self.topic(principal, options.topic)).topic_id != topic.topic_id:
                raise Refused(Error.UNKNOWN_TOPIC, options.topic)
            return await self.fetch(principal, wanted, record_bytes_max=record_bytes_max, wait_ms=WAIT_MS_MAX)

        async def join(shard: int) -> None:
            # A lease fixes the group's position too, but only once the consumer has given credit.
            try:
                await self.join_group(
                    principal,
                    options.group,
                    options.topic,
                    shard,
                    start_at_latest=options.start_at_latest,
                    start_at_ms=options.start_at_ms,
                )
            except Refused as error:
                log.debug("group has no position yet", group=options.group, shard=shard, error=error.name)

        async def keep_group_alive() -> None:
            while True:
                await asyncio.sleep(presence.KEEP_ALIVE_S)
                await join(topic.queue_shards[0])

        async def end_when_revoked() -> None:
            check = partial(self.call.bind(Messaging.check_consumer), principal, options.group, options.topic)
            # While it fetches, the leaders authorize it.
            subscription.end(await until_denied(check, lambda: not subscription.is_fetching))

        subscription = ForwardedSubscription(fetch, options.records_max, sink)
        try:
            shards = set(topic.queue_shards)
            with Tasks() as tasks, self.lost_fetches.reporting(principal, options, shards, sink) as reports:
                for shard in shards:
                    tasks.start(join(shard))
                tasks.start(keep_group_alive())
                tasks.start(end_when_revoked())
                yield subscription
        finally:
            subscription.stop()
            self.release_soon(principal, options.group, sink.unwritten())

    # Settle leases

    def release_soon(self, principal: Principal, group: str, deliveries: Sequence[Delivered]) -> None:
        """Give back messages that reached no client. If that fails, their leases expire."""
        ranges = [LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count) for each in deliveries]
        self.release_ranges_soon(principal, group, ranges)

    def release_ranges_soon(self, principal: Principal, group: str, ranges: Sequence[LeasedRange]) -> None:
        """Like `release_soon`."""
        for start in range(0, len(ranges), RANGES_MAX):
            release = self._release(principal, group, tuple(ranges[start : start + RANGES_MAX]))
            self.draining.wait_for(self._tasks.start(release))

    async def _release(self, principal: Principal, group: str, ranges: Ranges) -> None:
        direct = principal.direct()
        if direct.credential not in ("", "certificate"):
            # The stream may have ended because its token expired or its key was deleted. As a token without an expiry,
            # the caller is judged by its grants alone.
            token = direct._replace(credential="jwt", expires_ms=0)
            principal = token if principal == direct else token.over_mqtt()
        try:
            with deadline(RELEASE_S):
                async with asyncio.timeout(RELEASE_S):
                    await self.release(principal, group, ranges)
        except (Refused, TimeoutError) as error:
            log.info("undelivered messages wait for their leases to expire", group=group, error=str(error))

    async def _settle(self, operation: Operation, positional: Sequence[object], named: Arguments) -> object:
        """Send leased ranges to the leaders of their shards. Return, per range, whether its lease was still held."""
        arguments = operation.bind(positional, named)
        principal, ranges = arguments["principal"], arguments["ranges"]
        check_ranges(ranges)
        if "reason" in arguments:
            # The leader would clip it too, so the rest need not travel.
            arguments = {**arguments, "reason": clipped(arguments["reason"], REASON_BYTES_MAX)}
        topics = {name: await self.topic(principal, name) for name in {leased.topic for leased in ranges}}
        by_shard = defaultdict[int, list[int]](list)
        for position, leased in enumerate(ranges):
            if leased.queue >= len(topics[leased.topic].queue_shards):
                # The queue may just have been added.
                route = await self._route(METADATA_SHARD, principal, [leased.topic])
                topics.update({topic.name: topic for topic in route.topics})
            queue_shards = topics[leased.topic].queue_shards
            if leased.queue >= len(queue_shards):
                self.directory.forget(leased.topic)
                raise Refused(Error.UNKNOWN_QUEUE, f"{leased.topic} has {len(queue_shards)} queues")
            by_shard[queue_shards[leased.queue]].append(position)
        calls = [
            self.router.call(shard, operation, (), {**arguments, "ranges": tuple([ranges[each] for each in positions])})
            for shard, positions in by_shard.items()
        ]
        if len(calls) == 1:
            return await calls[0]
        held: dict[int, bool] = {}
        errors: list[BaseException] = []
        results = await asyncio.gather(*calls, return_exceptions=True)
        for positions, result in zip(by_shard.values(), results, strict=True):
            if isinstance(result, BaseException):
                errors.append(result)
            else:
                held.update(zip(positions, result, strict=True))
        if errors and (any(held.values()) or not all(isinstance(e, Refused) and e.row.definite for e in errors)):
            raise Refused(Error.OUTCOME_UNKNOWN, f"{len(held)} of {len(ranges)} ranges are done; {errors[0]}")
        if errors:
            raise errors[0]
        return [held[position] for position in range(len(ranges))]
