"""Matches the in-memory broker's subscriptions with messages. The state machine grants the leases."""

from __future__ import annotations

from tallymq.exceptions import TallyError, refusal_error
from tallymq.memory import groups, wire
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.txn.model.commands import Lease
from tallymq.txn.model.outcomes import Leased
from tallymq.txn.queries import lookup

LEASE_BYTES_MAX = 3 << 20
RECORDS_DEFAULT = 1_024


class Subscription:
    """One consumer's stream and its credit."""

    def __init__(self, state: State, consumers: Consumers, replies: ReplyQueue) -> None:
        self._state = state
        self._consumers = consumers
        self._replies = replies
        self._records = 0
        self._bytes = 0
        self._had_credit = False
        self.start: messaging_pb2.SubscribeStart | None = None

    @property
    def is_open(self) -> bool:
        """Whether it can receive messages: the start and the first credit have both arrived."""
        return self.start is not None and self._had_credit

    def received(self, raw: bytes) -> None:
        """Handle the start or more credit."""
        request = messaging_pb2.SubscribeRequest.FromString(raw)
        if request.HasField("start"):
            try:
                groups.join(self._state, request.start)
            except TallyError as error:
                self._state.fail_stream(self, error)
                return
            self.start = request.start
            self._consumers.join(self)
        elif request.HasField("credit"):
            self._had_credit = True
            self._records += request.credit.records
            self._bytes += request.credit.record_bytes
        if self.start is not None:
            self._state.woken.add(self.start.topic)

    def left(self) -> None:
        """Unsubscribe. Its messages stay leased until they are acknowledged or the lease expires."""
        self._consumers.leave(self)

    def lease_from(self, queue: int) -> None:
        """Lease from a queue while it has messages and the consumer has credit."""
        start = self.start
        while start is not None and self._records > 0 and self._bytes > 0 and self._state.has_messages(start, queue):
            records = min(self._records, start.delivery_records_max or RECORDS_DEFAULT)
            command = Lease(
                group=start.consumer_group,
                topic=start.topic,
                queue=queue,
                consumer=start.consumer,
                records_max=records,
                record_bytes_max=min(self._bytes, LEASE_BYTES_MAX),
                lease_ms=start.lease_ms,
                start_at_latest=start.start_at == messaging_pb2.START_AT_LATEST,
                key_records_max=start.key_records_max,
                refund_expired=start.refund_expired,
            )
            result = self._state.apply(command)
            if not isinstance(result, Leased) or not result.runs:
                return
            for run in result.runs:
                delivery = wire.delivery(run, self._state.shard.read(run.reference), result.ordered_by_key)
                self._records -= delivery.count
                self._bytes -= len(delivery.records)
                self._replies.send(frames_pb2.SubscribeReply(delivery=delivery))


class Consumers:
    """All subscriptions by topic, served round robin."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_topic: dict[str, list[Subscription]] = {}

    def join(self, subscription: Subscription) -> None:
        """Add a subscription."""
        assert subscription.start is not None
        self._by_topic.setdefault(subscription.start.topic, []).append(subscription)

    def leave(self, subscription: Subscription) -> None:
        """Remove a subscription."""
        for subscriptions in self._by_topic.values():
            if subscription in subscriptions:
                subscriptions.remove(subscription)

    def end_all(self, topic: str) -> None:
        """End the subscriptions of a topic that was deleted."""
        for subscription in self._by_topic.pop(topic, []):
            self._state.fail_stream(subscription, refusal_error("UNKNOWN_TOPIC"))

    def deliver(self) -> None:
        """Lease the messages of the woken topics to the subscriptions that have credit."""
        while self._state.woken:
            topic = self._state.woken.pop()
            subscriptions = self._by_topic.get(topic, [])
            for queue in range(self._state.queue_count(topic)):
                # Rotate, so that a different subscription goes first for each queue.
                subscriptions[:] = subscriptions[1:] + subscriptions[:1]
                for subscription in list(subscriptions):
                    subscription.lease_from(queue)

    def leased(self) -> int:
        """Return the number of leased messages in groups that have a subscriber."""
        places = {
            (each.start.consumer_group, each.start.topic)
            for subscriptions in self._by_topic.values()
            for each in subscriptions
            if each.start is not None
        }
        return sum(self._leased(group, topic) for group, topic in places)

    def _leased(self, group: str, topic: str) -> int:
        total = 0
        for queue in range(self._state.queue_count(topic)):
            standing = lookup.group_queue(self._state.shard.view, group, topic, queue)
            total += 0 if standing is None else standing.leased
        return total
