"""The in-memory broker's side of proto/admin.proto.

The method `get_topic` answers the call GetTopic, and so on: a new call needs only a new method. Each runs under the
broker's lock, raises Refused, and does at once what a cluster's controllers would do later.
"""

import re
from collections.abc import Iterator
from contextlib import suppress

from google.protobuf.message import Message as Protobuf
from google.protobuf.message_factory import GetMessageClass

from tallymq.exceptions import ConfigurationError
from tallymq.memory import filters
from tallymq.memory.checks import Checks
from tallymq.memory.claims import store_exclusions
from tallymq.memory.consumers import Consumers
from tallymq.memory.state import State
from tallymq.memory.transactions import Transactions
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic import (
    dead_letters,
    delayed,
    departures,
    purges,
    reapplying,
    reconciliation,
    reset_checks,
    resets,
    retry_now,
    search,
    starts,
    trace,
    unfinished,
)
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import filter_of
from tallymq.proto.broker_logic.group_claims import GroupClaims, moved_topics
from tallymq.proto.broker_logic.group_options import check_update, hold_command, update_of
from tallymq.proto.broker_logic.groups import (
    GroupSettings,
    group_message,
    group_of,
    initial_position,
    merged,
    settings_message,
    settings_of,
    with_defaults,
)
from tallymq.proto.broker_logic.lag import DrainEstimator, GroupLag, unfinished_on
from tallymq.proto.broker_logic.layout import initial_shards, set_size
from tallymq.proto.broker_logic.overtaking import Check
from tallymq.proto.broker_logic.scanning import filter_after
from tallymq.proto.broker_logic.topics import (
    RETENTION_MS_DEFAULT,
    QueueStatus,
    changes_of,
    check_beside,
    check_topic,
    ensure_command,
    holder_message,
    holders_of,
    marked_if_explicit,
    options_of,
    size_of,
    topic_message,
    update_command,
)
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT, LIMIT_MAX, check_id, check_name, check_optional_name
from tallymq.txn.consumption.group import default_group
from tallymq.txn.consumption.group_options import expires_after_ms
from tallymq.txn.metadata.topic import updated
from tallymq.txn.model import commands
from tallymq.txn.model.answers import DeadLetterInfo, GroupInfo, GroupQueueInfo, QueueInfo, QueuePlan, TopicInfo
from tallymq.txn.model.outcomes import (
    Cancelled,
    DeadLettersDropped,
    DeadLettersRemoved,
    GroupDropped,
    QueueDropped,
    Redelivered,
)
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import FilterSetter, QueueTarget, Reset, TopicPolicy
from tallymq.txn.queries import lookup, retention
from tallymq.txn.queries import resets as reset_queries
from tallymq.txn.queries.delayed import delayed_messages, with_size
from tallymq.txn.queries.unfinished import unfinished as unfinished_of

NEEDS_A_NODE = "It has only topics, groups, messages and transactions. Use a real node."
REMOVED_AT_ONCE = 1_000
ALL = 1 << 31
"""A page size that holds everything."""


class Admin:
    """Answers the calls of the Admin service."""

    def __init__(self, state: State, consumers: Consumers, checks: Checks, claims: GroupClaims) -> None:
        self._state = state
        self._claims = claims
        self._view = state.shard.view
        self._consumers = consumers
        self._checks = checks
        self._transactions = Transactions(state)
        self._expiring: dict[str, bool] = {}
        """The groups that can expire, each with whether it had consumers when last looked at."""
        self._drain = DrainEstimator()

    def answer(self, call: str, raw: bytes) -> Protobuf:
        """Decode a request and pass it to the method that is named after its call."""
        name = re.sub(r"(?<=.)(?=[A-Z])", "_", call).lower()
        method = getattr(self, name, None) or getattr(self._transactions, name, None)
        if method is None:
            raise ConfigurationError(f"A broker in memory does not support {call}.", hint=NEEDS_A_NODE)
        request_type = GetMessageClass(pb.DESCRIPTOR.services_by_name["Admin"].methods_by_name[call].input_type)
        reply: Protobuf = method(request_type.FromString(raw))
        return reply

    # Topics.

    def create_topic(self, request: pb.CreateTopicRequest) -> pb.CreateTopicReply:
        """Create a topic and its queues."""
        name, given = request.name, request.settings
        check_topic(name, request.queue_count, given.retention_ms, given.retention_bytes)
        kept = (given.retention_ms or RETENTION_MS_DEFAULT, given.retention_bytes)
        ordered = given.order == pb.TOPIC_ORDER_KEY
        queue_count = request.queue_count
        if request.beside:
            check_beside(name, request.beside, request.spread)
            # All topics share the one shard, so it only remains to accept and refuse what a node would.
            if existing := lookup.topic(self._state.shard.view, name):
                queue_count = queue_count or len(existing.queue_shards) // set_size(existing.options)
            else:
                self._topic(request.beside)
        options = marked_if_explicit(options_of(given), given.retention_ms)
        shards = initial_shards(queue_count, ordered, options, [self._state.shard.number])
        self._state.require(commands.CreateTopic(name, shards, *kept, ordered, options))
        topic = self._topic(name)
        self._ensure_queues(topic)
        return pb.CreateTopicReply(topic=topic_message(topic), is_beside=bool(self._state.queue_count(request.beside)))

    def update_topic(self, request: pb.UpdateTopicRequest) -> pb.UpdateTopicReply:
        """Change a topic and its queues."""
        before = self._topic(request.name)
        command = update_command(before, changes_of(request), [self._state.shard.number])
        after = updated(before, command)
        if not request.dry_run:
            self._state.require(command)
            self._ensure_queues(after)
        return pb.UpdateTopicReply(topic=topic_message(after), previous=topic_message(before))

    def delete_topic(self, request: pb.DeleteTopicRequest) -> pb.DeleteTopicReply:
        """Delete a topic and end its subscriptions."""
        state, topic = self._state, self._topic(request.name)
        if any(queue.in_doubt for queue in self._queues(topic)):
            raise Refused(Error.TOPIC_IN_DOUBT, topic.name)
        state.apply(commands.DeleteTopic(topic.name))
        state.apply(commands.ConfirmDelete(topic.name, topic.topic_id, state.shard.index))
        for queue in range(len(topic.queue_shards)):
            drop = commands.DropQueue(topic.name, topic.topic_id, queue, REMOVED_AT_ONCE, state.shard.index)
            while state.apply(drop) == QueueDropped(complete=False):
                pass
        state.apply(commands.RemoveTopic(topic.name, topic.topic_id))
        self._retire_tokens()
        self._consumers.end_all(topic.name)
        return pb.DeleteTopicReply()

    def list_topics(self, request: pb.ListTopicsRequest) -> pb.ListTopicsReply:
        """Return a page of topics."""
        topics = lookup.topics(self._view, request.after, request.limit or LIMIT_MAX)
        sizes = {topic.name: size_of(self._queues(topic)) for topic in topics if request.with_sizes}
        return pb.ListTopicsReply(topics=[topic_message(topic, size_bytes=sizes.get(topic.name)) for topic in topics])

    def purge_topic(self, request: pb.PurgeTopicRequest) -> pb.PurgeTopicReply:
        """Purge or count a part of a queue."""
        purge = purges.purge_of(request)
        purges.check_purge(purge, self._state.now_ms)
        topic = self._topic_with_queue(purge.topic, purge.queue)
        purger = purges.Purger(self._view, self._state.shard.index, topic.topic_id, purge)
        if purge.dry_run:
            list(purger.preview(lambda _: True))
        else:
            for command in purger.commands():
                purger.applied(self._state.require(command))
        return purger.reply

    def get_topic(self, request: pb.GetTopicRequest) -> pb.GetTopicReply:
        """Return a topic with its queues."""
        state, topic = self._state, self._topic(request.name)
        queues = [QueueStatus(info.queue, state.shard.number, state.node, info) for info in self._queues(topic)]
        numbers = range(len(topic.queue_shards))
        groups = {name for queue in numbers for name in retention.holders(self._view, topic.name, queue, state.now_ms)}
        backlogs = [
            (name, retention.backlog(self._view, name, topic.name, queue)) for name in groups for queue in numbers
        ]
        holders = holders_of([(name, *found) for name, found in backlogs if found], state.now_ms)
        return pb.GetTopicReply(topic=topic_message(topic, queues), retention_holders=map(holder_message, holders))

    def _topic(self, name: str) -> TopicInfo:
        check_name(name, "name")
        return self._state.topic(name)

    def _topic_with_queue(self, name: str, queue: int) -> TopicInfo:
        topic = self._topic(name)
        if queue >= len(topic.queue_shards):
            raise Refused(Error.UNKNOWN_QUEUE, name)
        return topic

    def _queues(self, topic: TopicInfo) -> list[QueueInfo]:
        found = (lookup.queue(self._view, topic.name, queue) for queue in range(len(topic.queue_shards)))
        return [with_size(self._view, info) for info in found if info is not None]

    def _ensure_queues(self, topic: TopicInfo) -> None:
        queues = range(len(topic.queue_shards))
        groups = sorted(
            {
                name
                for queue in queues
                for name in lookup.group_watermarks(self._view, topic.name, queue)
                if lookup.has_position(self._view, name, topic.topic_id, queue)
            }
        )
        # A queue can be split only once the queues that it splits into exist.
        for queue in reversed(queues):
            self._state.apply(ensure_command(topic, queue, self._state.shard.index, groups))

    def _retire_tokens(self) -> None:
        """Skip a millisecond: lease tokens start from the time, and a successor must not get those of the deleted."""
        self._state.skip_ms(1)

    # Groups.

    def put_group(self, request: pb.PutGroupRequest) -> pb.PutGroupReply:
        """Set a group's settings, for one topic or for all others."""
        name, topic, given = request.name, request.topic, request.settings
        check_name(name, "name")
        check_optional_name(topic, "topic")
        values = (given.attempts_max, given.lease_ms, given.backoff_ms_min, given.backoff_ms_max)
        full = with_defaults(name, GroupSettings(*values))
        backoff = (full.backoff_ms_min, full.backoff_ms_max)
        deletion = self._state.ensure_group(name)
        if topic:
            policy = TopicPolicy(topic, full.attempts_max, given.lease_ms, *backoff)
            self._state.require(commands.PutTopicPolicy(name, policy, remove=not request.HasField("settings")))
        else:
            self._state.require(commands.PutGroup(name, full.attempts_max, full.lease_ms, *backoff, deletion=deletion))
        return pb.PutGroupReply(group=group_message(group_of(self._group(name), [topic] if topic else [])))

    def update_group(self, request: pb.UpdateGroupRequest) -> pb.UpdateGroupReply:
        """Change the settings and options that are given."""
        name, topic, update = request.name, request.topic, update_of(request)
        check_update(update)
        before = (lookup.group(self._view, name) or default_group(name)) if request.create else self._group(name)
        settings = settings_message(merged(before, topic, settings_of(request.settings)))
        stated = filter_after(lookup.group(self._view, name), update)
        filters.check_free(self._state, self._consumers.live(topic), name, topic, stated)
        self._state.ensure_group(name)
        filters.store(self._state, update, FilterSetter.OPERATOR)
        if request.create and topic:
            self._state.apply(hold_command(name, topic))
        self._expiring[name] = False
        if request.settings.ListFields():
            self.put_group(pb.PutGroupRequest(name=name, topic=topic, settings=settings))
        return pb.UpdateGroupReply(group=group_message(group_of(self._group(name), [topic] if topic else [])))

    def expire_groups(self) -> None:
        """Delete the abandoned groups. This answers no call: the broker runs it after each of them."""
        for name, was_in_use in list(self._expiring.items()):
            info = lookup.group(self._view, name)
            if info is None or not (lifetime_ms := expires_after_ms(info)):
                del self._expiring[name]
                continue
            self._expiring[name] = is_in_use = bool(self._consumers.count(name))
            if was_in_use and not is_in_use:
                self._state.apply(commands.ExpireGroup(name, self._state.now_ms + lifetime_ms))
            elif not is_in_use and lookup.kept_until_ms(self._view, name) <= self._state.now_ms:
                self.delete_group(pb.DeleteGroupRequest(name=name))

    def reset_group(self, message: pb.ResetGroupRequest) -> pb.ResetGroupReply:
        """Plan a reset and, unless it is a dry run, carry it out."""
        request = resets.request_of(message)
        resets.check_reset(request, self._state.now_ms)
        group, topic = self._group(request.group).name, self._topic(request.topic)
        for earlier, _ in [] if request.dry_run else reset_queries.logged(self._view, group):
            if earlier.request_id == request.request_id:
                return resets.reset_reply(resets.ResetResult(earlier, []))
        plans = resets.as_planned(request, self._reset_plans(request, topic, request.target))
        if resets.reapplies_before_split(request, plans):
            of_all_queues = self._reset_plans(resets.ResetRequest(group, topic.name), topic, request.target)
            resets.check_added_queues(topic, plans[0].queue, of_all_queues)
        plans = resets.with_epoch_ends(plans, can_spare_unread=True)
        if request.bound:
            plans = resets.bounded(plans, self._reset_plans(request, topic, request.bound))
        command = resets.begin_command(request, topic, plans, "")
        if reapplying.needs_check(topic, planned := resets.as_pending(command)):
            check = reapplying.RangeCheck(self._state.shard, topic, planned)
            list(check.steps())
            if check.objection:
                raise reapplying.overtaken(check.objection)
        self._run_check(topic, reset_checks.check_inboxes(request, topic, plans))
        if request.dry_run:
            return resets.reset_reply(resets.ResetResult(command.reset, plans))
        return resets.reset_reply(resets.ResetResult(self._carry_out(command), plans))

    def _run_check(self, topic: TopicInfo, check: reset_checks.Check) -> None:
        with suppress(StopIteration):
            wanted = next(check)
            while True:
                reader = reset_checks.PageReader(self._state.shard, topic.topic_id, wanted)
                list(reader.steps())
                wanted = check.send(reader.page())

    def _reset_plans(self, request: resets.ResetRequest, topic: TopicInfo, target: tuple[int, int]) -> list[QueuePlan]:
        return [
            plan
            for queue in resets.queues_to_reset(request, topic)
            if (plan := reset_queries.plan(self._view, request.group, topic.name, topic.topic_id, queue, *target))
        ]

    def start_group(self, request: pb.StartGroupRequest) -> pb.StartGroupReply:
        """Start a group where another one stands."""
        stated = filter_of(request.tags, request.where)
        starts.check_start(request.group, request.topic, request.like)
        topic = self._topic(request.topic)
        if starts.earlier_start(self._view, request.group, topic.name, request.like):
            return starts.start_message(starts.Start(is_repeat=True))
        other = self._party(self._group(request.like).name, topic)
        start = starts.plan_start(self._view, topic, self._party(request.group, topic), other, stated)
        if not request.dry_run:
            options = None if stated is None else pb.GroupOptions(tags=stated.tags, where=stated.where)
            self.update_group(pb.UpdateGroupRequest(name=request.group, topic=topic.name, options=options, create=True))
            self._carry_out(starts.begin_command(request.group, topic, other, ""))
        return starts.start_message(start)

    def _party(self, group: str, topic: TopicInfo) -> starts.Party:
        queues = range(len(topic.queue_shards))
        stakes = [departures.stake_on(self._view, group, topic, each, self._state.now_ms) for each in queues]
        return starts.Party(group, stakes, any(each.group == group for each in self._consumers.live(topic.name)))

    def _carry_out(self, command: commands.BeginReset) -> Reset:
        self._state.require(command)
        (pending,) = reset_queries.pending(self._view, None, 1)
        for target in pending.targets:
            if pending.reset.appends:
                self._append_range(pending, target)
            else:
                self._state.require(resets.queue_command(pending, target))
        self._state.apply(commands.EndReset(command.group, pending.reset.topic, pending.reset.time_ms))
        return pending.reset

    def _append_range(self, pending: PendingReset, target: QueueTarget) -> None:
        while (offset := reset_queries.next_page_offset(self._view, pending, target)) is not None:
            page = reapplying.RangePage(self._state.shard, self._topic(pending.reset.topic), pending, target, offset)
            list(page.select())
            list(page.check())
            self._state.require(page.command())

    def find_messages(self, request: pb.FindMessagesRequest) -> frames_pb2.FindMessagesReply:
        """Scan a part of a queue."""
        wanted, found = search.search_of(request), search.Found()
        search.check_search(wanted)
        self._topic_with_queue(wanted.topic, wanted.queue)
        for _ in search.scan(lambda: self._view, self._state.shard.read, wanted, found):
            pass
        return search.found_reply(found)

    def browse(self, request: pb.BrowseRequest) -> frames_pb2.BrowseReply:
        """Read messages without leasing them."""
        queue = lookup.queue(self._view, request.topic, request.queue)
        offset = max(0, queue.next_offset - request.from_end) if queue and request.from_end else request.offset
        found = self.find_messages(
            pb.FindMessagesRequest(
                topic=request.topic, queue=request.queue, offset=offset, records_max=request.records_max
            )
        )
        return frames_pb2.BrowseReply(deliveries=found.deliveries, next_offset=found.next_offset)

    def list_groups(self, request: pb.ListGroupsRequest) -> pb.ListGroupsReply:
        """Return a page of groups."""
        found = [each.info for each in lookup.group_records(self._view, request.after, ALL) if each.info is not None]
        page = found[: request.limit or LIMIT_MAX]
        return pb.ListGroupsReply(
            groups=[group_message(group_of(info, ()), lags=self._lags(info.name)) for info in page]
        )

    def get_group(self, request: pb.GetGroupRequest) -> pb.GetGroupReply:
        """Return a group with its positions."""
        info = self._group(request.name)
        queues = list(self._positions(info.name))
        topics = {queue.topic for queue, _ in queues} | {policy.topic for policy in info.policies}
        consumers = self._consumers.count(info.name)
        conflicts = self._consumers.handlers.conflicts(self._state.now_ms, info.name)
        group = group_message(group_of(info, topics), queues, consumers, self._lags(info.name), conflicts)
        group.resets.extend(resets.reset_message(*each) for each in reset_queries.logged(self._view, info.name))
        return pb.GetGroupReply(group=group, time_ms=self._state.now_ms)

    def delete_group(self, request: pb.DeleteGroupRequest) -> pb.DeleteGroupReply:
        """Delete a group that has no consumers."""
        name = self._group(request.name).name
        if count := self._consumers.count(name):
            raise Refused(Error.GROUP_IN_USE, f"{name} has {count}")
        self._state.require(commands.DeleteGroup(name))
        drop = commands.DropGroup(name, self._state.shard.index, REMOVED_AT_ONCE)
        while self._state.apply(drop) == GroupDropped(complete=False):
            pass
        self._retire_tokens()
        return pb.DeleteGroupReply()

    def leave_topic(self, request: pb.LeaveTopicRequest) -> pb.LeaveTopicReply:
        """Take a group off a topic that it does not read. Timers remove the rest before the lock is released."""
        check_name(request.group, "group")
        check_name(request.topic, "topic")
        group = self._group(request.group)
        topic = lookup.topic(self._view, request.topic)
        stakes = [] if topic is None else self._party(group.name, topic).stakes
        is_read = any(each.group == group.name for each in self._consumers.live(request.topic))
        departure = departures.plan_departure(group, request.topic, stakes, is_read=is_read)
        if departure.was_member and not request.dry_run:
            self._state.require(commands.LeaveTopic(group.name, request.topic))
            self._expiring[group.name] = False
            self._retire_tokens()
        return departures.departure_message(departure)

    def move_group(self, request: pb.MoveGroupRequest) -> pb.MoveGroupReply:
        """Give a group to the database on which its consumers wait."""
        has_waited = self._claims.move(request.group, request.database, self._state.now_ms)
        for topic in has_waited:
            store_exclusions(self._state, self._claims, request.group, topic)
        return pb.MoveGroupReply(topics=moved_topics(has_waited))

    def _group(self, name: str) -> GroupInfo:
        check_name(name, "name")
        info = lookup.group(self._view, name)
        if info is None:
            raise Refused(Error.UNKNOWN_GROUP, name)
        return info

    def _lags(self, group: str) -> list[GroupLag]:
        lags: dict[str, GroupLag] = {}
        waits_ms: dict[str, int] = {}
        now_ms = self._state.now_ms
        for info, position in self._positions(group):
            lag = lags.setdefault(info.topic, GroupLag(0, 0, group, info.topic))
            first = max(position.floor_offset, info.first_offset)
            if (visible_ms := lookup.visible_ms(self._view, info.topic_id, info.queue, first)) is not None:
                lags[info.topic] = lag.plus(info, unfinished_on(info, position), now_ms - visible_ms)
            if state := unfinished_of(self._view, group, info.topic, info.topic_id, info.queue):
                waits_ms[info.topic] = max(waits_ms.get(info.topic, 0), state.waits_ms(now_ms))
        return [self._drain.estimate(lag, now_ms).waiting(waits_ms.get(topic, 0)) for topic, lag in lags.items()]

    def _positions(self, group: str) -> Iterator[tuple[QueueInfo, GroupQueueInfo]]:
        """Yield a group's position on every queue of the topics that it reads."""
        for topic in lookup.topics(self._view, "", ALL):
            queues = self._queues(topic)
            positions = [lookup.group_queue(self._view, group, topic.name, info.queue) for info in queues]
            if any(positions):
                for info, position in zip(queues, positions, strict=True):
                    yield info, position or initial_position(group, info)

    def list_unfinished_messages(self, request: pb.ListUnfinishedMessagesRequest) -> pb.ListUnfinishedMessagesReply:
        """Return a page of a group's oldest unfinished messages."""
        first, limit = unfinished.check_listing(request.group, request.topic, request.after, request.limit)
        group = self._group(request.group).name
        topic = request.topic and self._topic(request.topic).name
        queues = [info for info, _ in self._positions(group) if topic in ("", info.topic)]
        lister = unfinished.Lister(lambda: self._view, self._state.shard.read, group, first, limit)
        list(lister.run(unfinished.QueueName(info.topic, info.topic_id, info.queue) for info in queues))
        return unfinished.page_message(lister.page)

    def retry_messages(self, request: pb.RetryMessagesRequest) -> pb.RetryMessagesReply:
        """Make the waiting messages of a part of a queue due."""
        retry = retry_now.retry_of(request)
        retry_now.check_retry(retry)
        topic = self._topic_with_queue(retry.topic, retry.queue)
        self._group(retry.group)
        retrier = retry_now.Retrier(lambda: self._view, topic.topic_id, retry)
        for command in filter(None, retrier.steps(self._state.now_ms)):
            retrier.applied(self._state.require(command))
        return retrier.reply

    def trace_transactions(self, request: pb.TraceTransactionsRequest) -> pb.TraceReply:
        """Search a part of the transactions."""
        tracer = self._tracer(trace.trace_of(request))
        list(tracer.transactions())
        return tracer.reply

    def trace_queue(self, request: pb.TraceQueueRequest) -> pb.TraceReply:
        """Search a part of a queue."""
        tracer, topic = self._tracer(trace.trace_of(request)), self._topic_with_queue(request.topic, request.queue)
        list(tracer.queue(topic.topic_id))
        return tracer.reply

    def _tracer(self, wanted: trace.Trace) -> trace.Tracer:
        trace.check_trace(wanted)
        return trace.Tracer(lambda: self._view, self._state.shard.read, wanted, lambda *_: True)

    def scan_group(self, request: pb.ScanGroupRequest) -> pb.ScanGroupReply:
        """List a page of a queue's messages with their fates for a group."""
        scan = reconciliation.scan_of(request)
        reconciliation.check_scan(scan)
        topic = self._topic_with_queue(scan.topic, scan.queue)
        scanner = reconciliation.Scanner(lambda: self._view, self._state.shard.read, scan)
        list(scanner.run(topic.topic_id, self._state.now_ms))
        scanner.scanned.holds_repairs = True
        return reconciliation.scanned_reply(scanner.scanned)

    def redeliver_messages(self, request: pb.RedeliverMessagesRequest) -> pb.RedeliverMessagesReply:
        """Deliver finished messages to one group again."""
        redelivery = reconciliation.redelivery_of(request)
        command = reconciliation.redeliver_command(redelivery)
        topic = self._topic_with_queue(request.topic, request.queue)
        if topic.ordered_by_key and not request.include_overtaken:
            check = reconciliation.repair_check(self._state.shard, topic, command, redelivery.following)
            list(check.steps())
            command = reconciliation.without_overtaken(command, check)
        result = self._state.require(command)
        assert isinstance(result, Redelivered), "the result type of Redeliver"
        return pb.RedeliverMessagesReply(count=result.count)

    # Dead letters.

    def list_dead_letters(self, request: pb.ListDeadLettersRequest) -> pb.ListDeadLettersReply:
        """Return dead letters without their records."""
        self._group(request.group)
        queues, limit = range(len(self._topic(request.topic).queue_shards)), request.limit or LIMIT_DEFAULT
        found: list[DeadLetterInfo] = []
        for queue in queues:
            if left := limit - len(found):
                letters = lookup.dead_letters(self._view, request.group, request.topic, queue, -1, left)
                found += self._check_overtaken(request.group, request.topic, letters).marked()
        return pb.ListDeadLettersReply(dead_letters=map(dead_letters.letter_message, found))

    def delete_dead_letters(self, request: pb.DeleteDeadLettersRequest) -> pb.DeleteDeadLettersReply:
        """Delete the oldest dead letters of a queue."""
        self._group(request.group)
        topic = self._topic_with_queue(request.topic, request.queue)
        until_ms = request.until_time_ms or self._state.now_ms
        if lookup.group_queue(self._view, request.group, topic.name, request.queue) is None:
            return pb.DeleteDeadLettersReply()
        result = self._state.require(
            commands.DropDeadLetters(
                request.group, topic.name, topic.topic_id, request.queue, until_ms, REMOVED_AT_ONCE
            )
        )
        assert isinstance(result, DeadLettersDropped), "the result type of DropDeadLetters"
        return pb.DeleteDeadLettersReply(deleted=result.dropped, left=result.left, more=not result.complete)

    def browse_dead_letters(self, request: pb.BrowseDeadLettersRequest) -> pb.BrowseDeadLettersReply:
        """Return a page of dead letters with their records."""
        page = self._dead_letter_page(request)
        if not request.unchecked:
            page.mark_overtaken(self._check_overtaken(request.group, request.topic, page.letters))
        return dead_letters.listed_message(page.listed())

    def redrive_dead_letters(self, request: pb.RedriveDeadLettersRequest) -> pb.HandledDeadLetters:
        """Requeue a page of dead letters."""
        page = self._dead_letter_page(request)
        page.mark_overtaken(check := self._check_overtaken(request.group, request.topic, page.letters))
        if self._topic(request.topic).ordered_by_key and not request.include_overtaken:
            page.leave_out_overtaken(check)
        return self._remove_dead_letters(page, None if request.dry_run else page.redrive_command())

    def redrive_unless_overtaken(self, request: pb.RedriveUnlessOvertakenRequest) -> pb.HandledDeadLetters:
        """Requeue those dead letters of a page that are known not to be overtaken."""
        page = self._dead_letter_page(request)
        page.mark_overtaken(check := self._check_overtaken(request.group, request.topic, page.letters))
        page.leave_out_overtaken(check)
        return self._remove_dead_letters(page, None if request.dry_run else page.redrive_command())

    def discard_dead_letters(self, request: pb.DiscardDeadLettersRequest) -> pb.HandledDeadLetters:
        """Delete a page of dead letters."""
        page = self._dead_letter_page(request)
        return self._remove_dead_letters(page, None if request.dry_run else page.discard_command())

    def _dead_letter_page(self, request: dead_letters.AnyRequest) -> dead_letters.Page:
        selection = dead_letters.selection_of(request)
        place, topic = dead_letters.check_selection(selection), self._topic(selection.topic)
        self._group(selection.group)
        if place.queue >= len(topic.queue_shards):
            raise Refused(Error.UNKNOWN_QUEUE, topic.name)
        for_redrive = isinstance(request, dead_letters.RedriveRequest)
        page = dead_letters.Page(self._view, topic, selection, place, for_redrive=for_redrive)
        list(page.read_records(self._state.shard.read))
        return page

    def _check_overtaken(self, group: str, topic: str, letters: list[DeadLetterInfo]) -> Check:
        info = self._topic(topic)
        check = Check(dict.fromkeys(info.queue_shards, self._state.shard), info, group, letters)
        list(check.steps())
        return check

    def _remove_dead_letters(self, page: dead_letters.Page, command: commands.Command | None) -> pb.HandledDeadLetters:
        result = DeadLettersRemoved(len(page.letters)) if command is None else self._state.require(command)
        assert isinstance(result, DeadLettersRemoved), "the result type of these commands"
        return dead_letters.handled_message(page.handled(result.count, self._state.now_ms))

    # Delayed messages.

    def list_delayed_messages(self, request: pb.ListDelayedMessagesRequest) -> pb.ListDelayedMessagesReply:
        """Return a page of a topic's delayed messages."""
        first, limit = delayed.check_listing(request.topic, request.after, request.limit)
        queues = range(len(self._topic(request.topic).queue_shards))
        found = delayed_messages(self._view, request.topic, queues, first, limit + 1)
        return delayed.page_message(delayed.page_of(found, limit))

    def cancel_message(self, request: pb.CancelMessageRequest) -> pb.CancelMessageReply:
        """Cancel a delayed message."""
        check_id(request.message_id, "message_id")
        result = self._state.require(commands.CancelDelayed(request.message_id))
        assert isinstance(result, Cancelled), "the result type of CancelDelayed"
        return delayed.cancelled_message(result)

    # Transactions.

    def check_transaction(self, request: pb.CheckTransactionRequest) -> pb.CheckTransactionReply:
        """Make a check due now."""
        group = self._transactions.make_due(request.transaction_id)
        return pb.CheckTransactionReply(sessions=self._checks.sessions_of(group))
