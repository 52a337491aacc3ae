"""Subscriptions and fetches.

The node pushes messages to a subscription as far as its credit allows; a fetch pulls them.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import structlog
from msgspec.structs import replace

from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.filter_marks import check_mark, known_filter, require_known
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.proto.broker_logic.validation import (
    FETCH_BYTES_MAX,
    RECORDS_DEFAULT,
    RECORDS_MAX,
    TIME_MS_MAX,
    WAIT_MS_MAX,
    check_name,
    check_present,
    check_range,
)
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.database_claims import DatabaseClaims
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.consume.filter_holds import POLLER_LIVE_S
from tallymq.service.core.consume.groups import admit_group, ensure_in_metadata
from tallymq.service.core.consume.handler_registry import HandlerRegistry
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.open_leases import OpenLeases
from tallymq.service.core.consume.positions import join_led_shards, join_shard
from tallymq.service.core.consume.presence import Presence
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.consume.subscription import Subscription
from tallymq.service.core.consume.undelivered import Undelivered
from tallymq.service.core.consume.unsent import Unsent
from tallymq.service.core.consume.watches import Watches
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.txn.consumption.lease import KEY_RECORDS_MAX
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import MetadataChanged
from tallymq.txn.queries import lookup
from tallymq.txn.queries.offsets import excludes_leases

GATHER_S = 0.25
"""How long a fetch keeps leasing after its first message or its deadline.

The time is limited because a busy topic always has more messages, and the first leases are already running out.
"""
STALL_SCAN_S = 5.0
"""Interval of the scan for stalled consumers."""

log = structlog.get_logger("tallymq.service.core.consume.consumers")


class Consumers:
    """The subscriptions and fetches of one node."""

    def __init__(
        self, cluster: Cluster, delivery: Delivery, leases: Leases, presence: Presence, draining: Draining
    ) -> None:
        self._cluster = cluster
        self._delivery = delivery
        self._draining = draining
        self.watches = Watches(cluster, draining)
        self.handlers = HandlerRegistry(cluster, draining)
        self.databases = DatabaseClaims(cluster, draining)
        self.presence = presence
        self.polls = Presence()
        """Only the consumers that have no subscription here, and so cannot be seen to stop."""
        self.open_leases = OpenLeases(cluster)
        self._subscriptions: set[Subscription] = set()
        self._fetches: dict[asyncio.Event, tuple[TopicInfo, Member]] = {}
        self._unsent = Unsent()
        self._undelivered = Undelivered(cluster, leases, draining)
        self._stall_timer: asyncio.TimerHandle | None = None

    def count(self, group: str = "") -> int:
        """Return how many subscriptions are open on this node.

        With `group`, count that group's, plus its waiting pollers.
        """
        if not group:
            return len(self._subscriptions)
        return sum(each.member.group == group for each in self._subscriptions) + self.watches.count(group)

    def is_subscribed(self, group: str, topic: str) -> bool:
        """Return whether a group has a subscription to a topic on this node."""
        return any(each.member.group == group and each.member.topic == topic for each in self._subscriptions)

    def is_reading(self, group: str, topic: str) -> bool:
        """Return whether a group is subscribed to a topic on this node, polls it, or did so a moment ago."""
        idle_ms = self.polls.idle_ms(group, topic)
        return (
            (idle_ms is not None and idle_ms < POLLER_LIVE_S * 1_000)
            or self.is_subscribed(group, topic)
            or self.watches.is_waiting(group, topic)
            or any(member.group == group and member.topic == topic for _, member in self._fetches.values())
        )

    @asynccontextmanager
    async def subscribe(self, options: ConsumerOptions, sink: Sink) -> AsyncIterator[Subscription]:
        """Lease messages into `sink` until the block ends, then release the messages that were not sent.

        Raises Refused.
        """
        check_subscription(options)
        await self._usable_topic(options.topic)
        await self._ensure_group(options.group)
        # Look the topic up again. It may have been deleted meanwhile, and only registered subscriptions are notified of
        # a deletion.
        topic = await self._usable_topic(options.topic)
        self._check_kind(options.group, topic)
        options = self._with_current_mark(options)
        subscription = Subscription(partial(Member, options, self._unsent), topic.topic_id, sink)
        member = subscription.member
        self._subscriptions.add(subscription)
        if self._stall_timer is None:
            self._end_stalled()
        if options.accepts_open_leases:
            self.open_leases.add(subscription)
        self._delivery.join(member, topic)
        try:
            with (
                self.presence.present(options.group, options.topic),
                self._delivery.unfiltered.reading(options, is_poll=False),
                Tasks(lambda error: log.error("joining a group failed", exc_info=error)) as tasks,
            ):
                # The first lease would also give the group its position, but not until the consumer has granted credit.
                tasks.start(join_led_shards(self._cluster, options, topic))
                yield subscription
        finally:
            subscription.stop()
            self._subscriptions.discard(subscription)
            self.open_leases.remove(subscription)
            self._delivery.leave(member)
            await self._undelivered.release(member, topic, sink.unwritten)

    async def join_group(
        self, group: str, topic_name: str, shard_number: int, start_at_latest: bool, start_at_ms: int = 0
    ) -> None:
        """Give a group a position on the topic's queues of one shard. Raises Refused."""
        check_name(group, "consumer_group")
        check_name(topic_name, "topic")
        check_range(start_at_ms, 0, TIME_MS_MAX, "start_at_time_ms")
        topic = await self._usable_topic(topic_name)
        if shard_number not in topic.queue_shards:
            raise Refused(Error.UNKNOWN_QUEUE, f"{topic.name} has no queue on shard {shard_number}")
        shard = self._cluster.shards[shard_number]
        await self._cluster.catch_up(shard)
        await join_shard(self._cluster, shard, group, topic, latest=start_at_latest, time_ms=start_at_ms)
        self.presence.seen(group, topic.name)

    async def fetch(self, options: ConsumerOptions, record_bytes_max: int, wait_ms: int) -> list[Delivered]:
        """Lease messages, waiting up to `wait_ms` for the first. Raises Refused."""
        check_fetch(options, record_bytes_max, wait_ms)
        topic = await self._usable_topic(options.topic)
        await self._ensure_group(options.group)
        options = self._with_current_mark(options)
        if options.start_at_latest or options.start_at_ms or topic.options.priority:
            # The fetch may end before it has tried to lease from every queue.
            await join_led_shards(self._cluster, options, topic)
        with (
            self.presence.present(options.group, options.topic),
            self._delivery.unfiltered.reading(options, is_poll=True),
        ):
            found = await self._fetch(options, await self._usable_topic(options.topic), record_bytes_max, wait_ms)
            self._delivery.unfiltered.fetched(options, found)
            return found

    def _end_stalled(self) -> None:
        if self._unsent.is_full:
            for subscription in list(self._subscriptions):
                subscription.end_if_stalled()
        loop = asyncio.get_running_loop()
        self._stall_timer = loop.call_later(STALL_SCAN_S, self._end_stalled) if self._subscriptions else None

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """End the subscriptions and fetches of deleted topics, and add all other consumers to newly added queues."""
        self.watches.metadata_changed(changed)
        for subscription in list(self._subscriptions):
            if self._is_gone(subscription.member.topic, subscription.topic_id):
                subscription.end(Refused(Error.UNKNOWN_TOPIC, subscription.member.topic))
            else:
                self._join_added_queues(subscription.member)
        for settled, (topic, member) in self._fetches.items():
            if self._is_gone(topic.name, topic.topic_id):
                settled.set()
            else:
                self._join_added_queues(member)

    def _join_added_queues(self, member: Member) -> None:
        topic = self._cluster.topic(member.topic)
        if len(member.dispatchers) < len(topic.queue_shards):
            self._delivery.join(member, topic)

    def _is_gone(self, name: str, topic_id: int) -> bool:
        """Return whether the topic was deleted. A new topic may have the same name by now."""
        topic = self._cluster.find_topic(name)
        return topic is None or topic.topic_id != topic_id

    async def _fetch(
        self, options: ConsumerOptions, topic: TopicInfo, record_bytes_max: int, wait_ms: int
    ) -> list[Delivered]:
        found: list[Delivered] = []
        settled = asyncio.Event()

        def take(deliveries: list[Delivered]) -> None:
            found.extend(deliveries)
            if deliveries:
                self._delivery.rotations.served(options.group, topic.name, deliveries[-1].queue)
            settled.set()

        member = Member(options, self._unsent, take)
        member.credit_records = options.records_max or RECORDS_DEFAULT
        member.credit_bytes = record_bytes_max or FETCH_BYTES_MAX
        self._delivery.join(member, topic)
        self._fetches[settled] = topic, member
        is_answered = False
        try:
            # Let the dispatchers' tasks start, so that a fetch without a wait still gets the available messages.
            await asyncio.sleep(0)
            await self._wait(member, topic, found, settled, wait_ms)
            is_answered = True
        finally:
            del self._fetches[settled]
            self.polls.seen(options.group, topic.name)
            member.is_paused = True
            self._delivery.leave(member)
            if not is_answered:
                await self._undelivered.release(member, topic, lambda: found)
        if not found and self._is_gone(topic.name, topic.topic_id):
            raise Refused(Error.UNKNOWN_TOPIC, topic.name)
        if not found:
            self._check_kind(options.group, topic)
        return found

    def _check_kind(self, group: str, topic: TopicInfo) -> None:
        """Raise CONSUMER_KIND_CONFLICT if the group consumes by offsets, so that a consumer learns why it gets nothing.

        It is enough to look at one queue that this node leads.
        """
        for queue, shard in enumerate(map(self._cluster.shards.get, topic.queue_shards)):
            if shard is not None and shard.is_leader:
                if excludes_leases(shard.view, group, topic.name, topic.topic_id, queue, shard.clock_ms):
                    raise Refused(Error.CONSUMER_KIND_CONFLICT, f"group {group} consumes {topic.name} by offsets")
                return

    def _with_current_mark(self, options: ConsumerOptions) -> ConsumerOptions:
        """Return the options with the mark that the consumer's claim will get. Raises Refused for a lost filter."""
        if not options.filter_mark:
            return options
        metadata = self._cluster.metadata.view
        known = known_filter(lookup.group(metadata, options.group), options.group, options.topic, metadata)
        if options.filter is None:
            require_known(known, options.group, options.topic, options.filter_mark)
        return replace(options, filter_mark=known.mark_after(options.filter_mark))

    async def _wait(
        self,
        member: Member,
        topic: TopicInfo,
        found: list[Delivered],
        settled: asyncio.Event,
        wait_ms: int,
    ) -> None:
        """Wait until no Lease command is in flight and the fetch can return.

        The fetch can return once messages were found, the wait is over, the topic is deleted or the node drains.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_ms / 1_000
        last_lease = deadline + GATHER_S
        with Tasks() as tasks:
            drain = tasks.start(self._draining.begun.wait())
            # The reply must include every leased message, so commands in flight are awaited even after the deadline.
            while member.in_flight or not (
                found
                or self._draining.begun.is_set()
                or loop.time() >= deadline
                or self._is_gone(topic.name, topic.topic_id)
            ):
                waiter = tasks.start(settled.wait())
                waits = {waiter} if drain.done() else {waiter, drain}
                left = None if member.in_flight else deadline - loop.time()
                await asyncio.wait(waits, timeout=left, return_when=asyncio.FIRST_COMPLETED)
                waiter.cancel()
                settled.clear()
                if found:
                    last_lease = min(last_lease, loop.time() + GATHER_S)
                if self._draining.begun.is_set() or loop.time() >= last_lease:
                    member.is_paused = True

    async def _usable_topic(self, name: str) -> TopicInfo:
        if self._cluster.may_be_behind(name):
            await self._cluster.wait_for_topic(name)
        topic = self._cluster.topic(name)
        if topic.deleting:
            raise Refused(Error.TOPIC_DELETING, name)
        return topic

    async def _ensure_group(self, name: str) -> None:
        admit_group(self._cluster, name)
        try:
            await ensure_in_metadata(self._cluster, name)
        except Refused as refused:
            # Each shard creates the group on first use, and the metadata shard adopts it once it is writable.
            log.info("group is not yet in the metadata shard", group=name, error=refused.name)


def check_subscription(options: ConsumerOptions) -> None:
    """Reject invalid options of a subscription."""
    _check_options(options)
    check_range(options.records_max, 1, RECORDS_MAX, "delivery_records_max", zero=True)


def check_fetch(options: ConsumerOptions, record_bytes_max: int, wait_ms: int) -> None:
    """Reject invalid arguments of a fetch."""
    _check_options(options)
    check_range(options.records_max, 1, RECORDS_MAX, "records_max", zero=True)
    check_range(record_bytes_max, 1, FETCH_BYTES_MAX, "record_bytes_max", zero=True)
    check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")


def _check_options(options: ConsumerOptions) -> None:
    check_name(options.group, "consumer_group")
    check_name(options.topic, "topic")
    check_present(options.consumer, "consumer")
    check_mark(options.filter_mark)
    if options.start_at_ms:
        check_range(options.start_at_ms, 0, TIME_MS_MAX, "start_at_time_ms")
        if options.start_at_latest:
            raise Refused(Error.OUT_OF_RANGE, "give start_at_latest or start_at_time_ms, not both")
    check_range(options.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms", zero=True)
    check_range(options.key_records_max, 1, KEY_RECORDS_MAX, "key_records_max", zero=True)
    check_range(options.key_run_max, 1, KEY_RECORDS_MAX, "key_run_max", zero=True)
    if options.drops_unknown_queues and options.key_records_max > 1:
        # It could discard the start of a lease, learn the route, and handle the rest out of key order.
        raise Refused(Error.CLIENT_TOO_OLD, f"a consumer of group {options.group} cannot keep the order of keys")
