"""Matches the in-memory broker's subscriptions with messages. The state machine grants the leases."""

from collections import defaultdict

from msgspec.structs import replace

from tallymq.exceptions import error_of_refusal, refusal_error
from tallymq.memory import filters, groups
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import options_of
from tallymq.proto.broker_logic.encoding import delivery_message, to_message
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.handler_conflicts import Handler, LiveHandlers, conflict_message, handler_of
from tallymq.proto.broker_logic.limits import rates_of
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.proto.broker_logic.priorities import PriorityScheduler
from tallymq.proto.broker_logic.translation import delivery_of, lease_command
from tallymq.proto.broker_logic.validation import LEASE_BYTES_MAX, RECORDS_DEFAULT, RECORDS_MAX
from tallymq.proto.slices import Sliced
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.outcomes import Leased
from tallymq.txn.model.types import PRIORITIES
from tallymq.txn.queries import lookup


class Subscription:
    """One consumer's stream and its credit."""

    def __init__(self, state: State, consumers: Consumers, replies: ReplyQueue) -> None:
        self._state = state
        self._consumers = consumers
        self._replies = replies
        self._records = 0
        self._bytes = 0
        self._had_credit = False
        self._handler: Handler | None = None
        """Set while the handler is counted as live."""
        self._reported: messaging_pb2.HandlerConflict | None = None
        self.options: ConsumerOptions | None = None
        self.first_queue = 0
        """The queue after the one that last used up the credit, so that no queue's backlog starves the others."""

    @property
    def is_open(self) -> bool:
        """Whether it can receive messages: the start and the first credit have both arrived."""
        return self.options is not None and self._had_credit

    def received(self, raw: bytes) -> None:
        """Handle the start or more credit."""
        request = messaging_pb2.SubscribeRequest.FromString(raw)
        if request.HasField("start"):
            try:
                options = options_of(request.start, request.start.delivery_records_max)
                handler = handler_of(request.start)
                if options.filter is not None:
                    self._consumers.claim_filter(options.group, options.topic, options.filter)
                groups.join(self._state, request.start)
            except Refused as refused:
                self._state.fail_stream(self, error_of_refusal(to_message(refused)))
                return
            self.options = options
            self._consumers.join(self)
            if handler and self._consumers.handlers.join(options.group, options.topic, handler, self._state.now_ms):
                self._handler = handler
        elif request.HasField("credit"):
            self._had_credit = True
            self._records += request.credit.records
            self._bytes += request.credit.record_bytes
            if request.credit.key_run_max and self.options is not None:
                self.options = replace(self.options, key_run_max=request.credit.key_run_max)
        if self.options is not None:
            self._state.woken.add(self.options.topic)

    def left(self) -> None:
        """Unsubscribe. Its messages stay leased until they are acknowledged or the lease expires."""
        self._consumers.leave(self)
        if self.options is not None and self._handler is not None:
            self._consumers.handlers.leave(self.options.group, self.options.topic, self._handler, self._state.now_ms)
            self._handler = None

    def report_conflict(self) -> None:
        """Tell the consumer if a conflict of handlers in its group has begun, changed or ended."""
        if self.options is None or self._handler is None:
            return
        group, topic = self.options.group, self.options.topic
        conflict = self._consumers.handlers.conflict(group, topic, self._state.now_ms)
        report = conflict_message(conflict) if conflict else None
        if _summary(report) != _summary(self._reported):
            self._reported = report
            sent = report or messaging_pb2.HandlerConflict(consumer_group=group, topic=topic)
            self._replies.send(frames_pb2.SubscribeReply(handler_conflict=sent))

    def lease_from(self, queue: int) -> None:
        """Lease from a queue while it has messages and the consumer has credit."""
        while self._can_lease(queue) and self._lease(queue, RECORDS_MAX):
            if self._records <= 0 or self._bytes <= 0:
                self.first_queue = queue + 1

    def lease_by_priority(self, topic: TopicInfo, scheduler: PriorityScheduler) -> None:
        """Lease from the queues of a priority topic, in the scheduler's order."""
        queues = list(range(len(topic.queue_shards)))
        while waiting := {queue % PRIORITIES: queue for queue in queues if self._can_lease(queue)}:
            priority, records_max = scheduler.choose(waiting)
            if count := self._lease(waiting[priority], records_max):
                scheduler.served(priority, count, waiting)
            else:
                queues.remove(waiting[priority])

    def _can_lease(self, queue: int) -> bool:
        options, state = self.options, self._state
        if options is None or self._records <= 0 or self._bytes <= 0:
            return False
        if filters.must_wait(state, self._consumers.live(options.topic), options):
            return False
        return lookup.has_leasable(state.shard.view, options.group, options.topic, queue, state.now_ms)

    def _lease(self, queue: int, records_max: int) -> int:
        """Apply one Lease command, send its messages and return their number."""
        options, state = self.options, self._state
        assert options is not None
        records = min(self._records, options.records_max or RECORDS_DEFAULT, records_max)
        rates = rates_of(lookup.group(state.shard.view, options.group), options.topic)
        if rates:
            allowed, wait_s = state.group_limits.allowance(rates, 1, state.now_ms / 1_000)
            if not allowed:
                state.throttled.setdefault(options.topic, state.now_ms + round(wait_s * 1_000))
                return 0
            records = min(records, allowed)
        plain = lease_command(options, queue, records, min(self._bytes, LEASE_BYTES_MAX))
        result = state.apply(filters.filtered(state, plain, options.filter))
        if not isinstance(result, Leased):
            return 0
        attempts_max = lookup.attempts_max(state.shard.view, options.group, options.topic)
        for span in result.spans:
            delivery = delivery_of(span, Sliced(state.shard.read(span.reference)), result.ordered_by_key, attempts_max)
            self._records -= delivery.count
            self._bytes -= len(delivery.records)
            self._replies.send(frames_pb2.SubscribeReply(delivery=delivery_message(delivery)))
        count = sum(span.count for span in result.spans)
        state.group_limits.count(rates, 1, count, state.now_ms / 1_000)
        return count


def _summary(report: messaging_pb2.HandlerConflict | None) -> tuple[str, bool] | None:
    return None if report is None else (report.message, report.is_lasting)


class Consumers:
    """All subscriptions by topic, served round robin."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.handlers = LiveHandlers()
        self._by_topic: dict[str, list[Subscription]] = {}
        self._schedulers = defaultdict[tuple[int, str], PriorityScheduler](PriorityScheduler)

    def join(self, subscription: Subscription) -> None:
        """Add a subscription."""
        assert subscription.options is not None
        topic = subscription.options.topic
        self._by_topic.setdefault(topic, []).append(subscription)
        filters.release_unstated(self._state, self.live(topic), topic)

    def leave(self, subscription: Subscription) -> None:
        """Remove a subscription."""
        for topic, subscriptions in self._by_topic.items():
            if subscription in subscriptions:
                subscriptions.remove(subscription)
                filters.release_unstated(self._state, self.live(topic), topic)
                # Consumers with a filter may have waited for this one.
                self._state.woken.add(topic)

    def count(self, group: str) -> int:
        """Return the number of a group's subscriptions."""
        return sum(each.group == group for topic in self._by_topic for each in self.live(topic))

    def live(self, topic: str) -> list[ConsumerOptions]:
        """Return the options of a topic's subscriptions."""
        return [each.options for each in self._by_topic.get(topic, []) if each.options is not None]

    def claim_filter(self, group: str, topic: str, wanted: Filter) -> None:
        """Set a group's filter, unless a subscription has stated another. Raises Refused."""
        filters.claim(self._state, self.live(topic), group, topic, wanted)

    def end_all(self, topic: str) -> None:
        """End the subscriptions of a topic that was deleted."""
        for subscription in self._by_topic.pop(topic, []):
            self._state.fail_stream(subscription, refusal_error(Error.UNKNOWN_TOPIC))

    def report_conflicts(self) -> None:
        """Tell the consumers about different handlers in their groups."""
        for subscriptions in self._by_topic.values():
            for subscription in subscriptions:
                subscription.report_conflict()

    def deliver(self) -> None:
        """Lease the messages of the woken topics to the subscriptions that have credit."""
        for topic in [topic for topic, due_ms in self._state.throttled.items() if due_ms <= self._state.now_ms]:
            del self._state.throttled[topic]
            self._state.woken.add(topic)
        while self._state.woken:
            topic = self._state.woken.pop()
            subscriptions = self._by_topic.get(topic, [])
            info = lookup.topic(self._state.shard.view, topic)
            if info is not None and info.options.priority:
                subscriptions[:] = subscriptions[1:] + subscriptions[:1]
                for subscription in list(subscriptions):
                    assert subscription.options is not None
                    subscription.lease_by_priority(info, self._schedulers[info.topic_id, subscription.options.group])
                continue
            count = 0 if info is None else len(info.queue_shards)
            first_queues = {subscription: subscription.first_queue for subscription in subscriptions}
            for step in range(count):
                # Rotate, so that a different subscription goes first for each queue.
                subscriptions[:] = subscriptions[1:] + subscriptions[:1]
                for subscription in list(subscriptions):
                    subscription.lease_from((first_queues[subscription] + step) % count)

    def leased(self) -> int:
        """Return the number of leased messages in groups that have a subscriber."""
        places = {(each.group, topic) for topic in self._by_topic for each in self.live(topic)}
        return sum(self._leased(group, topic) for group, topic in places)

    def _leased(self, group: str, topic: str) -> int:
        total = 0
        for queue in range(self._state.queue_count(topic)):
            position = lookup.group_queue(self._state.shard.view, group, topic, queue)
            total += 0 if position is None else position.leased
        return total
