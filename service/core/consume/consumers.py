"""Subscribe and Fetch: consumers that are sent messages as their credit allows, and those that ask for some."""

from __future__ import annotations

import asyncio

import structlog

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.service.auth.access import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.delivery import Delivery
from tallymq.service.core.consume.groups import ensure_true_copy
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.positions import join_led_shards, join_shard
from tallymq.service.core.consume.undelivered import Undelivered
from tallymq.service.core.consume.unsent import Unsent
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.validation import (
    FETCH_BYTES_MAX,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    RECORDS_MAX,
    WAIT_MS_MAX,
    check_name,
    check_present,
    check_range,
)
from tallymq.service.fronts.grpc.calls import Context
from tallymq.service.fronts.native.subscription import Subscription
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.consumption.lease import KEY_RECORDS_MAX
from tallymq.txn.model.answers import TopicInfo

RECORDS_DEFAULT = 1_024
GATHER_S = 0.25
"""How long a fetch takes more once it has something, or its time is over: on a busy topic there always is more, and the
leases of what came first do not wait."""
LOOK_S = 5.0
"""How often it is looked for consumers that read nothing."""

log = structlog.get_logger("tallymq.service.core.consume.consumers")


class Consumers:
    """Everyone who consumes from this node."""

    def __init__(
        self,
        cluster: Cluster,
        delivery: Delivery,
        leases: Leases,
        metrics: Metrics,
        draining: Draining,
    ) -> None:
        self._cluster = cluster
        self._delivery = delivery
        self._leases = leases
        self._metrics = metrics
        self._draining = draining
        self._subscriptions: set[Subscription] = set()
        self._fetches: dict[asyncio.Event, TopicInfo] = {}
        self._unsent = Unsent()
        self._undelivered = Undelivered(cluster, leases, draining)
        self._looking: asyncio.TimerHandle | None = None

    def count(self, group: str = "") -> int:
        """Return how many subscriptions are open on this node, of one group or of all."""
        return sum(1 for subscription in self._subscriptions if not group or subscription.member.group == group)

    async def subscribe(self, context: Context, _principal: Principal) -> None:
        """Serve one subscription until its client leaves, its topic is deleted or the node drains."""
        subscription = Subscription(self._cluster, self._leases, self._metrics, self._draining, context)
        start = await subscription.read_start()
        _check_consumer(start)
        check_range(start.delivery_records_max, 1, RECORDS_MAX, "delivery_records_max", zero=True)
        await self._usable_topic(start.topic)
        await self._serve(subscription, start)

    async def _serve(self, subscription: Subscription, start: messaging_pb2.SubscribeStart) -> None:
        await self._ensure_group(start.consumer_group)
        # Looked up again: who is not yet subscribed is not told that the topic went while the group was made.
        topic = await self._usable_topic(start.topic)
        member = Member(
            group=start.consumer_group,
            topic=start.topic,
            consumer=start.consumer,
            lease_ms=start.lease_ms,
            start_at_latest=start.start_at == messaging_pb2.START_AT_LATEST,
            delivery_records_max=start.delivery_records_max or RECORDS_DEFAULT,
            key_records_max=start.key_records_max,
            refund_expired=start.refund_expired,
            unsent=self._unsent,
            on_delivery=subscription.put,
        )
        subscription.begin(member, topic.topic_id)
        self._subscriptions.add(subscription)
        if self._looking is None:
            self._look_for_stalled()
        self._delivery.join(member, topic)
        try:
            with Tasks(lambda error: log.error("joining a group failed", exc_info=error)) as tasks:
                # A lease fixes the position too, but only once the consumer has given credit.
                tasks.start(join_led_shards(self._cluster, member.group, topic, latest=member.start_at_latest))
                await subscription.serve()
        finally:
            self._subscriptions.discard(subscription)
            self._delivery.leave(member)
            await self._undelivered.release(member, topic, subscription.unwritten)

    async def join_group(
        self, request: messaging_pb2.JoinGroupRequest, _principal: Principal
    ) -> messaging_pb2.JoinGroupReply:
        """Give a group a position on the topic's queues of one shard."""
        check_name(request.consumer_group, "consumer_group")
        check_name(request.topic, "topic")
        _check_start_at(request.start_at)
        topic = await self._usable_topic(request.topic)
        if request.shard not in topic.queue_shards:
            raise Refused("UNKNOWN_QUEUE", f"{topic.name} has no queue on shard {request.shard}")
        shard = self._cluster.shards[request.shard]
        await self._cluster.catch_up(shard)
        latest = request.start_at == messaging_pb2.START_AT_LATEST
        await join_shard(self._cluster, shard, request.consumer_group, topic, latest=latest)
        return messaging_pb2.JoinGroupReply()

    async def fetch(self, request: messaging_pb2.FetchRequest, _principal: Principal) -> frames_pb2.FetchReply:
        """Return messages; wait for the first as long as asked."""
        _check_consumer(request)
        check_range(request.records_max, 1, RECORDS_MAX, "records_max", zero=True)
        check_range(request.record_bytes_max, 1, FETCH_BYTES_MAX, "record_bytes_max", zero=True)
        check_range(request.wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        topic = await self._usable_topic(request.topic)
        await self._ensure_group(request.consumer_group)
        if request.start_at == messaging_pb2.START_AT_LATEST:
            # The fetch may end before it has tried to lease from every queue.
            await join_led_shards(self._cluster, request.consumer_group, topic, latest=True)
        return await self._fetch(request, await self._usable_topic(request.topic))

    def _look_for_stalled(self) -> None:
        if self._unsent.is_much:
            for subscription in list(self._subscriptions):
                subscription.end_if_stalled()
        loop = asyncio.get_running_loop()
        self._looking = loop.call_later(LOOK_S, self._look_for_stalled) if self._subscriptions else None

    def metadata_changed(self) -> None:
        """End the subscriptions and fetches of topics that are gone."""
        for subscription in list(self._subscriptions):
            if self._is_gone(subscription.member.topic, subscription.topic_id):
                subscription.end(Refused("UNKNOWN_TOPIC", subscription.member.topic))
        for settled, topic in self._fetches.items():
            if self._is_gone(topic.name, topic.topic_id):
                settled.set()

    def _is_gone(self, name: str, topic_id: int) -> bool:
        """Return whether the topic was deleted, though another one may have its name by now."""
        topic = self._cluster.find_topic(name)
        return topic is None or topic.topic_id != topic_id

    async def _fetch(self, request: messaging_pb2.FetchRequest, topic: TopicInfo) -> frames_pb2.FetchReply:
        found: list[frames_pb2.Delivery] = []
        settled = asyncio.Event()

        def take(deliveries: list[frames_pb2.Delivery]) -> None:
            found.extend(deliveries)
            settled.set()

        member = Member(
            group=request.consumer_group,
            topic=request.topic,
            consumer=request.consumer,
            lease_ms=request.lease_ms,
            start_at_latest=request.start_at == messaging_pb2.START_AT_LATEST,
            delivery_records_max=request.records_max or RECORDS_DEFAULT,
            key_records_max=request.key_records_max,
            refund_expired=request.refund_expired,
            unsent=self._unsent,
            on_delivery=take,
        )
        member.credit_records = request.records_max or RECORDS_DEFAULT
        member.credit_bytes = request.record_bytes_max or FETCH_BYTES_MAX
        self._delivery.join(member, topic)
        self._fetches[settled] = topic
        is_answered = False
        try:
            # The lanes' tasks begin first, so that a fetch that does not wait still gets what is there.
            await asyncio.sleep(0)
            await self._wait(member, topic, found, settled, request.wait_ms)
            is_answered = True
        finally:
            del self._fetches[settled]
            member.is_paused = True
            self._delivery.leave(member)
            if not is_answered:
                await self._undelivered.release(member, topic, lambda: found)
        if not found and self._is_gone(topic.name, topic.topic_id):
            raise Refused("UNKNOWN_TOPIC", topic.name)
        return frames_pb2.FetchReply(deliveries=found)

    async def _wait(
        self,
        member: Member,
        topic: TopicInfo,
        found: list[frames_pb2.Delivery],
        settled: asyncio.Event,
        wait_ms: int,
    ) -> None:
        """Return when something was found and nothing more is under way, or the time is over, or the topic is gone."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_ms / 1_000
        last_lease = deadline + GATHER_S
        with Tasks() as tasks:
            drain = tasks.start(self._draining.begun.wait())
            # What is leased must be returned, so commands under way are waited for even when the time is over.
            while member.under_way or not (
                found
                or self._draining.begun.is_set()
                or loop.time() >= deadline
                or self._is_gone(topic.name, topic.topic_id)
            ):
                waiter = tasks.start(settled.wait())
                waits = {waiter} if drain.done() else {waiter, drain}
                left = None if member.under_way else deadline - loop.time()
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
            raise Refused("TOPIC_DELETING", name)
        return topic

    async def _ensure_group(self, name: str) -> None:
        try:
            await ensure_true_copy(self._cluster, name)
        except Refused as refused:
            # The group is made again where it is used; the true copy follows when the metadata shard can be written.
            log.info("group is not yet in the metadata shard", group=name, refusal=refused.name)


def _check_consumer(request: messaging_pb2.SubscribeStart | messaging_pb2.FetchRequest) -> None:
    check_name(request.consumer_group, "consumer_group")
    check_name(request.topic, "topic")
    check_present(request.consumer, "consumer")
    check_range(request.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms", zero=True)
    check_range(request.key_records_max, 1, KEY_RECORDS_MAX, "key_records_max", zero=True)
    _check_start_at(request.start_at)


def _check_start_at(start_at: int) -> None:
    if start_at not in messaging_pb2.StartAt.values():
        raise Refused("OUT_OF_RANGE", f"start_at is {start_at}")
