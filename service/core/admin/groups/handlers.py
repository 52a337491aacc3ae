"""Configure, describe and delete consumer groups, and list and delete their dead letters."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass
from functools import partial

import structlog
from msgspec import msgpack
from msgspec.structs import replace

from tallymq.proto.broker_logic.departures import require_unused
from tallymq.proto.broker_logic.filter_setters import with_default_setters
from tallymq.proto.broker_logic.group_options import check_update, hold_command
from tallymq.proto.broker_logic.groups import (
    Group,
    GroupSettings,
    group_of,
    in_effect,
    initial_position,
    merged,
    with_defaults,
)
from tallymq.proto.broker_logic.handler_conflicts import HandlerConflict
from tallymq.proto.broker_logic.lag import GroupLag
from tallymq.proto.broker_logic.scanning import filter_after
from tallymq.proto.broker_logic.starts import require_not_copied
from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    NAME_BYTES_MAX,
    TIME_MS_MAX,
    check_name,
    check_optional_name,
    check_range,
    check_text,
)
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.groups.dead_letters import check_overtaken, current_replicas
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.admin.groups.readers import Readers
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.filter_claims import FilterClaims
from tallymq.service.core.consume.groups import admit_group, deletion_of, ensure_in_metadata, is_unknown_to_metadata
from tallymq.service.core.consume.groups import put_group as to_command
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.leaderless import ELECTION_WAIT_MS
from tallymq.service.core.overtaking import check_deadline_s
from tallymq.service.core.queries.replica_queries import (
    dead_letters,
    group_record,
    has_group_remnants,
    positions_of,
    read_topics,
    shards_of,
    topic_queues,
)
from tallymq.service.core.queries.watching import catch_up_followers, poll_until, wait_until
from tallymq.service.core.tasks import wait_up_to
from tallymq.service.core.upgrade import require_version
from tallymq.txn.consumption.group import default_group
from tallymq.txn.metadata.mirror import following
from tallymq.txn.model.answers import DeadLetterInfo, GroupInfo, GroupQueueInfo, GroupRecord, QueueInfo, TopicInfo
from tallymq.txn.model.commands import DeleteGroup, DropDeadLetters, PutGroup, PutTopicPolicy, UpdateGroup
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import DeadLettersDropped, Done
from tallymq.txn.model.types import FilterSetter, GroupOptions, Reset, TopicPolicy
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup, resets

COPY_WAIT_S = 2.0
DROPPED_AT_ONCE = 1_000
"""Dead letters deleted by one command."""
OUTLINES_BYTES_MAX = 2 << 20
"""The room for the outlines in one page of groups."""

log = structlog.get_logger("tallymq.service.core.admin.groups")


@dataclass(frozen=True)
class GroupUpdate:
    """The result of `put_group`. `replaced` are the topic's previous settings, if it had its own."""

    group: Group
    replaced: GroupSettings | None = None


@dataclass(frozen=True)
class GroupStatus:
    """A group and its position on each queue, except those on `missing_shards`, which have no leader."""

    group: Group
    queues: list[tuple[QueueInfo, GroupQueueInfo]]
    consumers: int
    missing_shards: list[int]
    time_ms: int
    lags: list[GroupLag]
    resets: tuple[tuple[Reset, bool], ...] = ()
    """Its latest resets, each with whether it is finished."""
    handler_conflicts: tuple[HandlerConflict, ...] = ()


@dataclass(frozen=True)
class GroupOutline:
    """A group without its positions. `topics` tells for each topic that it reads whether it has chosen its start."""

    group: Group
    topics: dict[str, bool]
    missing_shards: list[int]


@dataclass(frozen=True)
class ListedGroup:
    """A group's `Group.settings` and options, and those of its lags that the last scan reported."""

    settings: GroupSettings
    lags: list[GroupLag]
    options: tuple[GroupOptions, ...] = ()
    lags_unknown: bool = False
    """Whether `lags` may be incomplete; see `GroupLags.is_known`."""
    outline: GroupOutline | None = None


@dataclass(frozen=True)
class DeadLetterDeletion:
    """The result of `delete_dead_letters`. If `more` is set, the per-entry limit was reached: call again."""

    deleted: int = 0
    left: int = 0
    more: bool = False
    time_ms: int = 0


class GroupAdmin:
    """Consumer group use cases."""

    def __init__(
        self, cluster: Cluster, authorizer: Authorizer, consumers: Consumers, lags: GroupLags, readers: Readers
    ) -> None:
        self._readers = readers
        self._lags = lags
        self._cluster = cluster
        self._authorizer = authorizer
        self._consumers = consumers
        self.filter_claims = FilterClaims(cluster, self._wait_for_options)

    async def put_group(
        self, principal: Principal, name: str, settings: GroupSettings | None = None, topic: str = ""
    ) -> GroupUpdate:
        """Create a group or replace its settings: those for `topic` if it is given, otherwise its defaults.

        A topic without `settings` returns to the group's defaults. Waits up to `COPY_WAIT_S` for the other shards.
        """
        check_name(name, "name")
        check_optional_name(topic, "topic")
        given, metadata = settings or GroupSettings(), self._cluster.metadata
        full = with_defaults(name, given)
        values = (full.attempts_max, full.lease_ms, full.backoff_ms_min, full.backoff_ms_max)
        command = PutGroup(name, *values, deletion=deletion_of(metadata, name))
        if topic:
            policy = TopicPolicy(topic, full.attempts_max, given.lease_ms, full.backoff_ms_min, full.backoff_ms_max)
            return await self._put_topic_policy(principal, name, policy, remove=settings is None)
        if metadata.is_leader:
            admit_group(self._cluster, name)
        await self._cluster.require(metadata, command)
        stored = lookup.group(metadata.view, name)
        info = stored or GroupInfo(name, *values)
        info = GroupInfo(name, *values, info.policies, info.options)
        await self._wait_until_copied(name)
        return GroupUpdate(group_of(self._visible(principal, info), ()))

    async def update_group(
        self, principal: Principal, update: UpdateGroup, settings: GroupSettings | None = None, *, create: bool = False
    ) -> tuple[Group, list[int]]:
        """Change a group's options, and those of its `settings` that are not zero.

        Return once the options are in force on all shards, except the returned ones, which have no leader.
        """
        name, topic, metadata = update.name, update.options.topic, self._cluster.metadata
        check_update(update)
        await self._cluster.catch_up(metadata)
        if topic and update.options.paused:
            # With a misspelled topic, the operator would believe that deliveries have stopped.
            self._cluster.topic(topic)
        before = (
            (lookup.group(metadata.view, name) or default_group(name))
            if create
            else await find_group(self._cluster, name)
        )
        wanted = merged(before, topic, settings) if settings else None
        if update.changed or (wanted and topic):
            await require_version(self._cluster, metadata, machine_version([update]))
        await ensure_in_metadata(self._cluster, name)
        if update.changed:
            async with self.filter_claims.changing(
                name, topic, filter_after(lookup.group(metadata.view, name), update)
            ):
                await self.filter_claims.store(update, FilterSetter.OPERATOR)
            changes = {option: getattr(update.options, option) for option in update.changed}
            log.info("group options changed", group=name, topic=topic, by=principal.name, **changes)
        if wanted:
            await self.put_group(principal, name, wanted, topic)
        is_held = create and bool(topic) and await self._hold(name, topic)
        info = await find_group(self._cluster, name)
        missing = await self._wait_for_options(info) if update.changed or is_held else []
        return group_of(self._visible(principal, info), [topic] if topic else []), missing

    async def _hold(self, name: str, topic: str) -> bool:
        """Make a group hold a topic's messages. Return False, and do not fail, at the group's limit of topics."""
        cluster = self._cluster
        command = hold_command(name, topic)
        return isinstance(await cluster.ask(cluster.metadata, command), Done)

    async def list_groups(
        self, principal: Principal, after: str = "", limit: int = 0, *, with_topics: bool = False
    ) -> dict[str, ListedGroup]:
        """Return the groups that the caller may see and whose names sort after `after`, in that order.

        `with_topics` adds their outlines, as far as they fit a reply.
        """
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        check_text(after, 0, NAME_BYTES_MAX, "after")
        metadata, limit = self._cluster.metadata, limit or LIMIT_MAX
        await self._cluster.catch_up(metadata)
        found: list[GroupInfo] = []
        shows = partial(self._authorizer.shows, principal)
        size = limit
        while len(found) < limit and (page := lookup.group_records(metadata.view, after, size)):
            found += [entry.info for entry in page if entry.info is not None and shows("consumer_group", entry.name)]
            after, size = page[-1].name, LIMIT_MAX
            # Deleted groups leave tombstones, which may far outnumber the live groups.
            await asyncio.sleep(0)
        found = [self._visible(principal, info) for info in found[:limit]]
        outlines = await self._outlines(principal, found) if with_topics and found else {}
        listed = {
            info.name: ListedGroup(
                in_effect(info, [policy.topic for policy in info.policies]),
                [],
                info.options,
                not self._lags.is_known,
                outlines.get(info.name),
            )
            for info in found
        }
        for lag in sorted(self._lags.shown, key=lambda lag: lag.topic):
            if lag.group in listed and shows("topic", lag.topic):
                listed[lag.group].lags.append(lag)
        return listed

    async def get_group(self, principal: Principal, name: str) -> GroupStatus:
        """Return a group with its position on each queue of the topics that the caller may see."""
        check_name(name, "name")
        await self._cluster.catch_up(self._cluster.metadata)
        info = self._visible(principal, await find_group(self._cluster, name))
        time_ms = self._cluster.metadata.clock_ms
        shows = partial(self._authorizer.shows, principal, "topic")
        queues, missing = await self._positions(name)
        queues = [(queue, position) for queue, position in queues if shows(queue.topic)]
        topics = {queue.topic for queue, _ in queues} | {policy.topic for policy in info.policies}
        lags = await self._lags.measure(name, queues, is_complete=not missing)
        logged = tuple(each for each in resets.logged(self._cluster.metadata.view, name) if shows(each[0].topic))
        conflicts = tuple(each for each in self._consumers.handlers.conflicts(name) if shows(each.topic))
        consumers = self._consumers.count(name)
        return GroupStatus(group_of(info, topics), queues, consumers, missing, time_ms, lags, logged, conflicts)

    async def delete_group(self, principal: Principal, name: str) -> None:
        """Delete a group and return once no shard has any state of it. A repeated call waits for the same deletion.

        During an election the caller must retry, because the shard's consumers are unknown. A shard that has long had
        no leader blocks the deletion: the caller gets TIMED_OUT, and the deletion continues once it has one.
        """
        check_name(name, "name")
        metadata = self._cluster.metadata
        await self._cluster.catch_up(metadata)
        if not await self._is_being_deleted(name):
            await find_group(self._cluster, name)
            require_not_copied(metadata.view, name)
            await self._require_unused(name)
            mirrors = [each.name for each in following(reading(metadata.view), name)]
            command = DeleteGroup(name, leaves_mirrors=bool(mirrors))
            # The group existed a moment ago, so a rejection only means that a concurrent call deleted it.
            await self._cluster.ask(metadata, command)
            if mirrors:
                log.info("mirrors no longer follow a deleted group", group=name, mirrors=mirrors, by=principal.name)
        # Wait for the old state to go even if a group of the same name is created meanwhile.
        entry = lookup.group_record(metadata.view, name)
        if entry is not None:
            pending = dict(self._cluster.shards)
            await wait_until(lambda: self._is_gone(entry, pending))

    async def list_dead_letters(
        self, principal: Principal, group: str, topic: str, limit: int = 0
    ) -> tuple[list[DeadLetterInfo], list[int]]:
        """Return a group's dead letters on a topic in queue order, and the shards skipped for lack of a leader."""
        check_name(group, "group")
        check_name(topic, "topic")
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        limit = limit or LIMIT_DEFAULT
        info = self._cluster.topic(topic)

        async def letters_of(shard: Shard) -> list[DeadLetterInfo]:
            found: list[DeadLetterInfo] = []
            for queue, number in enumerate(info.queue_shards):
                if number == shard.number and (left := limit - len(found)) > 0:
                    letters = await self._cluster.query(dead_letters, shard, group, topic, queue, left)
                    if letters and shard in current:
                        letters = (
                            await check_overtaken(self._cluster, current, info, group, letters, until_s)
                        ).marked()
                    found += letters
            return found

        current = await current_replicas(self._cluster, shards_of(self._cluster, info))
        until_s = check_deadline_s()
        answers, missing = await self._cluster.query_available(letters_of, shards_of(self._cluster, info))
        letters = sorted((letter for found in answers.values() for letter in found), key=lambda letter: letter.queue)
        if not self._authorizer.allows(principal, Action.BROWSE, Resource("topic", topic)):
            # A handler's exception may quote the body.
            letters = [replace(letter, reason="") for letter in letters]
        return letters[:limit], missing

    async def delete_dead_letters(
        self, principal: Principal, group: str, topic: str, queue: int, until_time_ms: int = 0
    ) -> DeadLetterDeletion:
        """Delete up to `DROPPED_AT_ONCE` dead letters from no later than `until_time_ms` (default: now) of one queue.

        This node must lead the queue's shard. A log entry does the counting, so every dead letter that was not counted
        has a later time than the returned `time_ms`, even after a leader change.
        """
        check_name(group, "group")
        check_name(topic, "topic")
        check_range(until_time_ms, 0, TIME_MS_MAX, "until_time_ms")
        info = self._cluster.topic(topic)
        shard = self._cluster.shard_of_queue(info, queue)
        await self._cluster.catch_up(shard)
        if lookup.group(shard.view, group) is None:
            raise Refused(Error.UNKNOWN_GROUP, group)
        position = lookup.group_queue(shard.view, group, topic, queue)
        if position is None or not position.dead_letters:
            return DeadLetterDeletion()
        until_ms = until_time_ms or shard.clock_ms
        command = DropDeadLetters(group, topic, info.topic_id, queue, until_ms, DROPPED_AT_ONCE)
        time_ms = shard.clock_ms - 1
        result = await self._cluster.require(shard, command)
        assert isinstance(result, DeadLettersDropped)
        return DeadLetterDeletion(result.dropped, result.left, not result.complete, time_ms)

    def _visible(self, principal: Principal, info: GroupInfo) -> GroupInfo:
        """Return a group without its settings and options for topics that the caller may not see."""
        shows = partial(self._authorizer.shows, principal, "topic")
        info = with_default_setters(info)
        return replace(
            info,
            policies=tuple(each for each in info.policies if shows(each.topic)),
            options=tuple(each for each in info.options if not each.topic or shows(each.topic)),
        )

    async def _put_topic_policy(
        self, principal: Principal, name: str, policy: TopicPolicy, *, remove: bool
    ) -> GroupUpdate:
        """Set or remove a group's policy for one topic. A new group gets default settings for its other topics."""
        await ensure_in_metadata(self._cluster, name)
        # A follower may not know the group. The proposal then redirects the caller to the leader.
        before = lookup.group(self._cluster.metadata.view, name)
        replaced = None if before is None else group_of(before, ()).topic_settings.get(policy.topic)
        await self._cluster.require(self._cluster.metadata, PutTopicPolicy(name, policy, remove=remove))
        await self._wait_until_copied(name)
        info = self._visible(principal, await find_group(self._cluster, name))
        return GroupUpdate(group_of(info, [policy.topic]), replaced=replaced)

    async def _wait_until_copied(self, name: str) -> None:
        """Give the shards time to copy a group's settings, so that a consumer's first lease already follows them.

        A shard that does not answer fails no call: it copies the settings when it is back.
        """
        pending = dict(self._cluster.shards)

        async def is_copied() -> bool:
            answers, errors = await self._cluster.query_each(group_record, [*pending.values()], name)
            wanted = lookup.group(self._cluster.metadata.view, name)
            for number in (*errors, *(each for each, found in answers.items() if found and found.info == wanted)):
                del pending[number]
            return not pending or wanted is None

        await wait_up_to(COPY_WAIT_S, poll_until(is_copied, COPY_WAIT_S))

    async def _wait_for_options(self, info: GroupInfo) -> list[int]:
        """Wait until every shard with a leader has a group's options, and return the others. Raises TIMED_OUT."""
        pending, missing = dict(self._cluster.shards), list[int]()

        async def is_copied() -> bool:
            answers, missing[:] = await self._cluster.query_available(
                lambda shard: self._cluster.query(group_record, shard, info.name), [*pending.values()]
            )
            for number, record in answers.items():
                if record is not None and record.info and record.info.options_version >= info.options_version:
                    del pending[number]
            without_leader = self._cluster.leaderless.for_ms(ELECTION_WAIT_MS)
            missing[:] = sorted(pending.keys() & {*missing, *without_leader})
            return len(missing) == len(pending) or lookup.group(self._cluster.metadata.view, info.name) is None

        await wait_until(is_copied)
        return missing

    async def _outlines(self, principal: Principal, groups: list[GroupInfo]) -> dict[str, GroupOutline]:
        """Outline groups, which are sorted by name, in one pass. `_positions` would take a pass for each of them."""
        cluster = self._cluster
        shows = partial(self._authorizer.shows, principal, "topic")
        topics: dict[str, dict[str, bool]] = {info.name: {} for info in groups}

        async def read(shard: Shard) -> None:
            start: bytes | None = b""
            while start is not None:
                page, start = await cluster.query_time_sliced(
                    read_topics, shard, groups[0].name, groups[-1].name, start
                )
                for group, topic, is_started in page:
                    if group in topics and shows(topic):
                        topics[group][topic] = is_started or topics[group].get(topic, False)

        await catch_up_followers(cluster, cluster.shards.values())
        _, missing = await cluster.query_available(read, [*cluster.shards.values()])
        outlines = {}
        room_bytes = OUTLINES_BYTES_MAX
        for info in groups:
            group = group_of(info, [*topics[info.name], *(policy.topic for policy in info.policies)])
            outline = GroupOutline(group, topics[info.name], missing)
            if (size := len(msgpack.encode(outline))) <= room_bytes:
                outlines[info.name] = outline
                room_bytes -= size
        return outlines

    async def _positions(self, name: str) -> tuple[list[tuple[QueueInfo, GroupQueueInfo]], list[int]]:
        """Return a group's position on every queue of the topics it ever consumed, and the shards without a leader.

        Queues that the group has not started are included: for a stuck group their messages are lag, too.
        """

        async def started_on(shard: Shard) -> list[tuple[QueueInfo, GroupQueueInfo]]:
            return [each async for each in positions_of(cluster, shard, name)]

        async def unstarted_on(shard: Shard) -> list[tuple[QueueInfo, GroupQueueInfo]]:
            found: list[QueueInfo] = []
            for topic in lacking[shard.number]:
                found += await cluster.query_time_sliced(topic_queues, shard, topic)
            unstarted = [info for info in found if (info.topic, info.queue) not in queues and not info.dropping]
            return [(info, initial_position(name, info)) for info in unstarted]

        cluster = self._cluster
        await catch_up_followers(cluster, cluster.shards.values())
        started, missing = await cluster.query_available(started_on, [*cluster.shards.values()])
        queues = {(info.topic, info.queue): (info, position) for each in started.values() for info, position in each}
        lacking = defaultdict[int, list[TopicInfo]](list)
        for topic in filter(None, map(cluster.find_topic, {topic for topic, _ in queues})):
            shards = {shard for queue, shard in enumerate(topic.queue_shards) if (topic.name, queue) not in queues}
            for number in shards - {*missing}:
                lacking[number].append(topic)
        others, also_missing = await cluster.query_available(
            unstarted_on, [cluster.shards[number] for number in lacking]
        )
        queues |= {(info.topic, info.queue): (info, position) for each in others.values() for info, position in each}
        return [queues[key] for key in sorted(queues)], sorted({*missing, *also_missing})

    async def _require_unused(self, name: str) -> None:
        """Raise Refused GROUP_IN_USE while a group has consumers of any kind."""
        # A subscriber has a stream to every node, but only the leaders of its queues know a poller.
        if count := self._consumers.count(name):
            raise Refused(Error.GROUP_IN_USE, f"{name} has {count}")
        queues, _ = await self._positions(name)
        for topic in filter(None, map(self._cluster.find_topic, sorted({queue.topic for queue, _ in queues}))):
            if not topic.deleting:
                is_read = await self._readers.is_read(name, topic)
                require_unused(name, topic.name, await self._readers.available_stakes(name, topic), is_read=is_read)

    async def _is_being_deleted(self, name: str) -> bool:
        """Return whether the group was deleted and some shard still has state of it."""
        entry = lookup.group_record(self._cluster.metadata.view, name)
        return entry is not None and entry.info is None and not await self._is_gone(entry, dict(self._cluster.shards))

    async def _is_gone(self, entry: GroupRecord, pending: dict[int, Shard]) -> bool:
        """Remove the shards without state of a deleted group from `pending`, and return whether it is empty."""
        answers, errors = await self._cluster.query_each(has_group_remnants, [*pending.values()], entry)
        for number, has_remnants in answers.items():
            if not has_remnants:
                del pending[number]
        if errors:
            raise errors[min(errors)]
        return not pending


def may_put_group(authorizer: Authorizer, principal: Principal, name: str, topic: str, **_: object) -> None:
    """Admit the group's administrators, and a consumer that states its retry policy for the topic that it consumes."""
    group = Resource("consumer_group", name)
    if topic and not authorizer.policy.allows(principal.name, Action.ADMINISTER, group):
        authorizer.authorize(principal, Action.CONSUME, group)
        authorizer.authorize(principal, Action.CONSUME, Resource("topic", topic))
    else:
        may_update_group(authorizer, principal, UpdateGroup(name, GroupOptions(topic=topic), ()))


def may_update_group(authorizer: Authorizer, principal: Principal, update: UpdateGroup, **_: object) -> None:
    """Admit the group's administrators. They must not learn whether a topic that they may not see exists."""
    authorizer.authorize(principal, Action.ADMINISTER, Resource("consumer_group", update.name))
    if update.options.topic:
        authorizer.authorize(principal, Action.DESCRIBE, Resource("topic", update.options.topic))


async def find_group(cluster: Cluster, name: str) -> GroupInfo:
    """Return a group from the metadata shard, or else from any other. Raises Refused UNKNOWN_GROUP."""
    metadata = cluster.metadata
    info = lookup.group(metadata.view, name)
    if info is not None:
        return info
    await catch_up_followers(cluster, cluster.shards.values())
    answers, errors = await cluster.query_each(group_record, [*cluster.shards.values()], name)
    for entry in answers.values():
        if entry is not None and entry.info is not None and is_unknown_to_metadata(metadata, entry):
            # Another node created it. Adopt it before reporting it, so that every later leader knows it too.
            await cluster.require(metadata, to_command(entry.info, entry.deletion, new_only=True))
            return lookup.group(metadata.view, name) or entry.info
    raise errors[min(errors)] if errors else Refused(Error.UNKNOWN_GROUP, name)
