"""Leases messages for waiting consumers. Driven by events; nothing polls.

A dispatcher serves one group on one queue and has at most one Lease command in flight. The log batches the commands of
many dispatchers into one entry. A dispatcher runs while there are messages and a member with capacity. Then it idles
until the queue grows, a member gains capacity, or this node becomes the leader of the queue's shard.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

import structlog
from msgspec.structs import replace

from tallymq.proto.broker_logic.filter_marks import Mark, with_horizon
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.scanning import Arrivals
from tallymq.proto.broker_logic.translation import delivery_of, lease_command
from tallymq.proto.slices import Sliced
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.filtering import FilteredLeases
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.priorities import PriorityGate, PriorityGates
from tallymq.service.core.consume.rotations import Rotations
from tallymq.service.core.consume.unfiltered import Unfiltered
from tallymq.service.core.errors import Error, Refused, from_outcome
from tallymq.service.core.host import Shard
from tallymq.service.core.overload.pacing import Pacing, Position
from tallymq.service.core.shares.time_slices import TimeSlices
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Extend, Lease, LeasedRange
from tallymq.txn.model.outcomes import Leased, LeasedSpan, Rejection
from tallymq.txn.queries import lookup, resets

RETRY_S, RETRY_S_MAX = 0.2, 5.0
"""Backoff after a failed lease, or while the shard has not created the queue.

It doubles until a lease succeeds: a full disk rejects thousands of dispatchers, which must not crowd out the commands
that free space.
"""
RECHECK_S = 0.5
"""How often a dispatcher looks whether the consumers that state a filter must still wait for those that state none."""
DISPATCHERS_AT_ONCE = 32
"""How many dispatchers are woken per loop iteration. Thousands may wait for one queue, or for a shard whose leader has
changed. Each dispatcher that finds messages leases them in the next iteration.
"""
ORDERED_PIGGYBACK_MAX = 16
"""The most new messages of a key-ordered queue for which a lease is piggybacked. Such a lease visits each message, and
the estimate of its apply cost covers only the messages that are already stored."""
READ_S_MAX = 0.005
"""Time slice for reading deliveries. Each individually published or decided message needs its own read."""

log = structlog.get_logger("tallymq.service")


class Dispatcher:
    """Leases the messages of one queue for the members of one group."""

    def __init__(
        self,
        cluster: Cluster,
        metrics: Metrics,
        pacing: Pacing,
        unfiltered: Unfiltered,
        topic: TopicInfo,
        queue: int,
        group: str,
        on_empty: Callable[[Dispatcher], None],
        gate: PriorityGate | None = None,
    ) -> None:
        self._gate = gate
        if gate is not None:
            gate.dispatchers[self] = None
        self.is_added = False
        """Whether the queue was added while the group was consuming, so that the group starts at its beginning."""
        self._on_empty = on_empty
        self.shard = cluster.shard_of_queue(topic, queue)
        self.group = group
        self.topic = topic.name
        self.topic_id = topic.topic_id
        self.queue = queue
        self._is_ordered = topic.ordered_by_key
        self.members: deque[Member] = deque()
        self._cluster = cluster
        self._metrics = metrics
        self._pacing = pacing
        self._position = Position(self.shard.number, topic.name, queue, group)
        self._task: asyncio.Task[None] | None = None
        self._retry: asyncio.TimerHandle | None = None
        self._pause_s = RETRY_S
        self._is_notified = False
        self._may_have_messages = True
        self._found = 0
        """An upper bound on the number of messages that the next lease will find."""
        self._has_leased = False
        self._filtered = FilteredLeases(cluster, self.shard, topic.topic_id, unfiltered, self.notify)
        self._unfiltered = unfiltered
        self._recheck: asyncio.TimerHandle | None = None

    def note_messages(self) -> None:
        """Note that the queue may have new messages."""
        self._may_have_messages = True
        self._filtered.end_rest()

    def notify(self) -> None:
        """Note that the queue may have new messages, and wake the dispatcher."""
        self.note_messages()
        self.wake()

    def skip(self, arrivals: Arrivals) -> bool:
        """Return whether the queue's new messages need no `notify`, because the group's filter skips them."""
        return self._filtered.skip(arrivals)

    def end_rest(self) -> None:
        """Make the next `wake` look at the messages that wait to be skipped."""
        if self._filtered.is_resting:
            self.note_messages()

    def wake(self) -> None:
        """Look for messages to lease, now or after the Lease command in flight.

        A queue that was found empty is skipped until `notify`, because all of a member's dispatchers wake whenever it
        gains capacity.
        """
        self._is_notified = True
        if self._task is None and self._can_work():
            self._begin()

    def expect(self, count: int) -> None:
        """Lease the `count` messages that are being proposed for the queue, in the same entry.

        This does nothing if the group has a filter, because a filter is evaluated on stored messages. Nor does it lease
        on a priority topic, where it may not be this queue's turn.
        """
        if (
            self._task is not None
            or self._retry is not None
            or (self._is_ordered and count > ORDERED_PIGGYBACK_MAX)
            or self._filtered.scan is not None
            or self._gate
        ):
            return
        topic = self._cluster.find_topic(self.topic)
        is_there = topic is not None and topic.topic_id == self.topic_id
        if is_there and self.shard.is_leader and self._has_capacity():
            self._found = count
            self._begin()

    def _begin(self) -> None:
        # Credit is reserved synchronously. So when a member wakes all its dispatchers, only the dispatchers that get
        # credit start a task.
        self._task = asyncio.get_running_loop().create_task(self._work(self._reserve()))
        self._task.add_done_callback(self._finished)

    def remove(self, member: Member) -> None:
        """Stop leasing for a member, and close when no member is left. A command in flight finishes by itself."""
        self.members.remove(member)
        if self.members:
            return
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        if self._recheck is not None:
            self._recheck.cancel()
        self._filtered.end_rest()
        if self._gate is not None:
            del self._gate.dispatchers[self]
        self._on_empty(self)

    @property
    def is_candidate(self) -> bool:
        """Whether the queue is led here and may have messages."""
        return self._may_have_messages and self._retry is None and self.shard.is_leader

    def _can_work(self) -> bool:
        is_free = self._may_have_messages and self._retry is None and self.shard.is_leader
        has_turn = is_free and self._has_capacity() and (self._gate.admit(self) if self._gate else self.has_messages())
        return has_turn and self._pacing.allowance(self._position) > 0

    def _has_capacity(self) -> bool:
        return any(map(self._can_serve, self.members))

    def _can_serve(self, member: Member) -> bool:
        """Return whether a member has capacity, and its filter would skip nothing that another consumer wants."""
        if not member.has_capacity:
            return False
        if member.options.filter is None:
            return True
        must_wait = self._unfiltered.take_precedence(self.shard.view, self.group, self.topic)
        if must_wait and self._recheck is None:
            self._recheck = asyncio.get_running_loop().call_later(RECHECK_S, self._recheck_now)
        return not must_wait

    def _recheck_now(self) -> None:
        self._recheck = None
        self.wake()

    def _reserve(self) -> tuple[Member, tuple[int, int]] | None:
        """Reserve credit from the next member with capacity, round robin. Return None if there is none."""
        allowed = self._pacing.allowance(self._position)
        for _ in range(len(self.members) if allowed else 0):
            member = self.members[0]
            self.members.rotate(-1)
            if self._can_serve(member):
                # Leave the credit that this queue cannot use to the member's other queues, so that their leases share
                # the entry.
                wanted = self._gate.records_max if self._gate else max(self._found, member.queue_share)
                reserved = member.reserve(self, min(allowed, wanted))
                self._pacing.count(self._position, reserved[0])
                return member, reserved
        return None

    def has_messages(self) -> bool:
        """Return whether a Lease command would find messages, or give a new group its position on the queue."""
        view = self.shard.view
        queue = lookup.queue(view, self.topic, self.queue)
        if queue is None or queue.topic_id != self.topic_id:
            self._retry_soon()
            return False
        self._found = lookup.leasable_max(view, self.group, self.topic, self.queue, self.shard.clock_ms)
        self._may_have_messages = self._found > 0
        return self._may_have_messages

    async def _work(self, given: tuple[Member, tuple[int, int]] | None) -> None:
        while given is not None:
            member, reserved = given
            self._is_notified = False
            deliveries: list[Delivered] = []
            try:
                deliveries = await self._lease(member, reserved)
                # This precedes the return of the credit, which wakes dispatchers: the next one of a gate, or this one
                # during its rest.
                if self._gate is not None or self._filtered.is_resting:
                    self._may_have_messages = bool(deliveries) or self._is_notified
                if self._gate is not None:
                    self._gate.served(self, sum(delivery.count for delivery in deliveries))
            except Refused:
                # Back off before returning the credit, which wakes dispatchers. This applies whichever shard rejected
                # the command: the group may have had to be created on the metadata shard.
                self._retry_soon()
                return
            finally:
                taken = sum([delivery.count for delivery in deliveries])
                self._pacing.count(self._position, taken - reserved[0])
                member.settle(reserved, deliveries, self.shard.clock_ms)
            if taken == 0 and not self._is_notified:
                return
            self._found -= taken
            has_more = taken >= reserved[0] and self._found > 0 and self._gate is None
            given = self._reserve() if has_more or self._can_work() else None

    def _require_position_copied(self) -> None:
        """Raise Refused while the group is to start like another, or a lease would begin at the oldest message.

        The start is refused while the group has consumers, so a check before the first lease is enough.
        """
        pending = resets.pending_start(self._cluster.metadata.view, self.group, self.topic)
        moved_ms = resets.last_reset_ms(self.shard.view, self.group, self.topic_id, self.queue) if pending else 0
        if pending and moved_ms < pending.reset.time_ms:
            raise Refused(Error.RESET_IN_PROGRESS, self.group)

    def _require_filter_copied(self) -> None:
        """Raise Refused until the shard has an operator's last filter, for which the consumer may have waited."""
        copy = lookup.group(self.shard.view, self.group)
        original = lookup.group(self._cluster.metadata.view, self.group)
        if copy is None or original is None:
            return
        if options_of(copy, self.topic).inherited_filter_ms < options_of(original, self.topic).inherited_filter_ms:
            raise Refused(Error.FILTER_CHANGED, self.group)

    async def _lease(self, member: Member, reserved: tuple[int, int]) -> list[Delivered]:
        if not self._has_leased:
            self._require_position_copied()
            self._has_leased = True
        if member.options.filter_mark:
            self._require_filter_copied()
        command = self._command(member, reserved)
        # Assume that the group has no filter until a lease is rejected, so that groups without a filter never pay for
        # the lookup.
        is_plain = self._filtered.scan is None and member.options.filter is None
        result = await self._cluster.ask(self.shard, command) if is_plain else Rejection.FILTER_CHANGED
        if result is Rejection.UNKNOWN_GROUP:
            await ensure_on_shard(self._cluster, self.shard, self.group)
            result = await self._cluster.ask(self.shard, command)
        if result is Rejection.FILTER_CHANGED:
            result = await self._filtered.lease(command, member.options.filter)
        if isinstance(result, Rejection):
            raise from_outcome(result)
        if not isinstance(result, Leased):
            return []
        self._pause_s = RETRY_S
        if result.spans:
            self._pacing.leased(self._position, result.spans[-1])
        attempts_max = lookup.attempts_max(self.shard.view, self.group, self.topic) if result.spans else 0
        deliveries = await deliveries_of(
            self.shard, result.spans, result.ordered_by_key, attempts_max, self._cluster.name
        )
        if result.ordered_by_key and (mark := Mark.parse(member.options.filter_mark)).horizon_s:
            reached = resets.reached_offset(self.shard.view, self.group, self.topic_id, self.queue)
            deliveries = [with_horizon(each, mark, self._cluster.metadata.view, reached) for each in deliveries]
        if not deliveries and result.spans and result.spans[0].suspect:
            await self._count_attempt(result.spans[0], member.options.lease_ms)
        self._is_notified = self._is_notified or len(deliveries) < len(result.spans)
        self._metrics.records_delivered.inc(sum(delivery.count for delivery in deliveries))
        self._metrics.record_bytes_delivered.inc(sum(len(delivery.records) for delivery in deliveries))
        return deliveries

    async def _count_attempt(self, unreadable: LeasedSpan, lease_ms: int) -> None:
        """Charge an attempt for an unreadable suspect message. Otherwise its lease would be refunded forever."""
        leased = LeasedRange(self.topic, self.queue, unreadable.lease, unreadable.first_offset, unreadable.count)
        await self._cluster.ask(self.shard, Extend(self.group, (leased,), lease_ms, begin_attempt=True))

    def _command(self, member: Member, reserved: tuple[int, int]) -> Lease:
        """Return the member's Lease command, without the options that the topic cannot use."""
        options = member.options
        if not self._is_ordered:
            options = replace(options, key_run_max=0, key_records_max=0)
        command = lease_command(options, self.queue, *reserved)
        return replace(command, start_at_latest=False) if self.is_added else command

    def _finished(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("queue dispatcher failed", topic=self.topic, queue=self.queue, group=self.group, exc_info=error)
            self._retry_soon()
        elif self._is_notified:
            self.wake()
        if self._gate is not None and self._has_capacity():
            self._gate.resume()

    def _retry_soon(self) -> None:
        if self._retry is None and self.members:
            self._retry = asyncio.get_running_loop().call_later(self._pause_s, self._retry_now)
            self._pause_s = min(2 * self._pause_s, RETRY_S_MAX)

    def _retry_now(self) -> None:
        self._retry = None
        self.notify()


class Delivery:
    """The dispatchers of one node, by topic, queue and group."""

    def __init__(self, cluster: Cluster, metrics: Metrics, pacing: Pacing) -> None:
        self._pacing = pacing
        self._cluster = cluster
        self._metrics = metrics
        self._dispatchers: dict[tuple[str, int], dict[str, Dispatcher]] = {}
        self.rotations = Rotations()
        self.unfiltered = Unfiltered(cluster)
        self._gates = PriorityGates()
        self._to_wake: dict[Dispatcher, Arrivals | None] = {}
        """With the queue's new messages, if nothing else is the reason."""
        self._is_waking = False

    @property
    def is_awaited(self) -> bool:
        """Whether any consumer is waiting on this node."""
        return bool(self._dispatchers)

    def join(self, member: Member, topic: TopicInfo) -> None:
        """Add a member to the queues of its topic: to all queues, or to the queues that were added since it joined.

        Dispatchers of shards led elsewhere idle until they are led here.
        """
        first = len(member.dispatchers)
        count = len(topic.queue_shards) - first
        gate = self._gates.of(topic.topic_id, member.group) if topic.options.priority else None
        start = self.rotations.first(member.group, topic.name, len(topic.queue_shards))
        for step in range(count):
            queue = first + (start + step) % count
            dispatchers = self._dispatchers.setdefault((topic.name, queue), {})
            dispatcher = dispatchers.get(member.group)
            if dispatcher is None or dispatcher.topic_id != topic.topic_id:
                # A recreated topic may have its queues on other shards, so it needs new dispatchers. The consumers of
                # the old topic leave by themselves.
                dispatcher = dispatchers[member.group] = Dispatcher(
                    self._cluster,
                    self._metrics,
                    self._pacing,
                    self.unfiltered,
                    topic,
                    queue,
                    member.group,
                    self._remove,
                    gate,
                )
                dispatcher.is_added = first > 0
            dispatcher.members.append(member)
            # The new member may want what the others' filter is about to skip.
            dispatcher.end_rest()
            member.dispatchers.append(dispatcher)
        member.wake()

    def leave(self, member: Member) -> None:
        """Remove a member. Its messages stay leased until they are settled or their leases expire."""
        for dispatcher in member.dispatchers:
            dispatcher.remove(member)
        member.dispatchers.clear()
        member.close()

    def grew(self, shard: int, topic: str, queue: int, group: str) -> None:
        """Wake the dispatcher of one group, or of all groups if `group` is empty, for a queue with new messages."""
        dispatchers = self._dispatchers.get((topic, queue), {})
        if group in dispatchers:
            self._wake([dispatchers[group]])
        elif dispatchers and not group:
            led = self._cluster.shards[shard]
            self._wake(dispatchers.values(), Arrivals(led.view, led.read, topic, queue))

    def expect(self, topic: str, queue: int, count: int) -> None:
        """Piggyback leases on the command that is proposed for `count` messages of this queue right after this call."""
        for dispatcher in islice(self._dispatchers.get((topic, queue), {}).values(), DISPATCHERS_AT_ONCE):
            dispatcher.expect(count)

    def wake_shard(self, shard: int) -> None:
        """Wake the dispatchers of a shard whose leader this node has become."""
        self._wake_together(
            dispatcher
            for dispatchers in self._dispatchers.values()
            for dispatcher in dispatchers.values()
            if dispatcher.shard.number == shard
        )

    def wake_group(self, shard: int, group: str) -> None:
        """Wake a group's dispatchers on a shard, because its options changed."""
        found = (dispatchers.get(group) for dispatchers in self._dispatchers.values())
        self._wake_together(each for each in found if each is not None and each.shard.number == shard)

    def _wake_together(self, dispatchers: Iterable[Dispatcher]) -> None:
        """Like `_wake`, but mark all dispatchers as candidates first, so that none can overtake a higher priority."""
        waiting = list(dispatchers)
        for dispatcher in waiting:
            dispatcher.note_messages()
        self._wake(waiting)

    def _wake(self, dispatchers: Iterable[Dispatcher], arrivals: Arrivals | None = None) -> None:
        """Notify dispatchers: a few at once, the rest in later loop iterations."""
        for dispatcher in dispatchers:
            has_other_reason = dispatcher in self._to_wake and self._to_wake[dispatcher] is None
            self._to_wake[dispatcher] = None if has_other_reason else arrivals
        if not self._is_waking:
            self._wake_some()

    def _wake_some(self) -> None:
        dispatchers = dict(islice(self._to_wake.items(), DISPATCHERS_AT_ONCE))
        for dispatcher in dispatchers:
            del self._to_wake[dispatcher]
        self._is_waking = bool(self._to_wake)
        if self._is_waking:
            asyncio.get_running_loop().call_soon(self._wake_some)
        for dispatcher, arrivals in dispatchers.items():
            if arrivals is None or not dispatcher.skip(arrivals):
                dispatcher.notify()

    def _remove(self, dispatcher: Dispatcher) -> None:
        dispatchers = self._dispatchers.get((dispatcher.topic, dispatcher.queue), {})
        if dispatchers.get(dispatcher.group) is dispatcher:
            del dispatchers[dispatcher.group]
            if not dispatchers:
                del self._dispatchers[dispatcher.topic, dispatcher.queue]


async def deliveries_of(
    shard: Shard,
    spans: Sequence[LeasedSpan],
    ordered_by_key: bool = False,
    attempts_max: int = 0,
    cluster_name: str = "",
) -> list[Delivered]:
    """Read the records of leased ranges. A range with damaged bytes is logged and omitted.

    With `ordered_by_key`, later ranges that share a key with an omitted range are omitted too, to keep the key order.
    They are redelivered when their leases expire.
    """
    left_out = set[int]()
    deliveries: list[Delivered] = []
    reference, batch = None, Sliced(b"")
    slices = TimeSlices(READ_S_MAX)
    for span in spans:
        await slices.pause()
        if left_out and not left_out.isdisjoint(those := _key_hashes(shard, span)):
            left_out |= those
            continue
        try:
            if span.reference != reference:
                # Individually decided messages come as many ranges of one batch, which may have megabytes.
                batch = Sliced(shard.read(span.reference))
                reference = span.reference
            deliveries.append(delivery_of(span, batch, ordered_by_key, attempts_max, cluster_name))
        except Exception as error:  # One unreadable batch must not hold up the others
            log.error("stored batch cannot be served", shard=shard.number, index=span.reference.index, exc_info=error)
            if ordered_by_key:
                left_out |= _key_hashes(shard, span)
    return deliveries


def _key_hashes(shard: Shard, span: LeasedSpan) -> set[int]:
    return lookup.key_hashes(shard.view, span.topic, span.queue, span.first_offset, span.count)
