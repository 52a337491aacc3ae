"""Create, change, delete, describe and browse topics."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from tallymq.proto.broker_logic.layout import initial_shards, layout_beside, set_size
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.topics import (
    GROWTH_GROUPS_MAX,
    RETENTION_MS_DEFAULT,
    QueueStatus,
    RetentionHolder,
    TopicChanges,
    check_beside,
    check_topic,
    is_in_sync,
    marked_if_explicit,
    update_command,
)
from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    NAME_BYTES_MAX,
    WAIT_MS_MAX,
    check_name,
    check_range,
    check_text,
)
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.topics.shard_loads import ShardLoads
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.delivery import deliveries_of
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.queries.replica_queries import (
    deletion_progress,
    has_all_queues,
    shards_of,
    topic_queues,
    topic_sizes,
)
from tallymq.service.core.queries.topic_groups import groups_of, holders_of_retention
from tallymq.service.core.queries.watching import (
    catch_up_followers,
    catch_up_with_leader,
    has_follower,
    poll_until,
    wait_until,
)
from tallymq.service.core.survey import ask_each
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.upgrade import require_version
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.metadata.topic import updated
from tallymq.txn.model.answers import QueueInfo, TopicInfo
from tallymq.txn.model.commands import CreateTopic, DeleteTopic
from tallymq.txn.model.outcomes import LeasedSpan, Result, TopicCreated
from tallymq.txn.model.types import NO_OPTIONS, Reference, TopicClass, TopicOptions
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import lookup

BROWSE_BYTES_MAX = 3 << 20
LOOKED_BACK_MAX = 16_384
BROWSED_AT_ONCE = 100
"""Messages looked up per event-loop iteration. Each may need its own lookup if it was published or decided singly."""


@dataclass(frozen=True)
class TopicStatus:
    """A topic and its queues, except those on `missing_shards`, which have no leader."""

    topic: TopicInfo
    queues: list[QueueStatus]
    missing_shards: list[int]
    retention_holders: list[RetentionHolder] = field(default_factory=list)


class TopicAdmin:
    """Topic use cases."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        draining: Draining,
        *,
        spread_queues: bool,
        default_queues: int = 0,
    ) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._draining = draining
        self._spread_queues = spread_queues
        self._default_queues = default_queues
        self._loads = ShardLoads(cluster)

    async def create_topic(
        self,
        principal: Principal,
        name: str,
        queue_count: int = 0,
        *,
        retention_ms: int = 0,
        retention_bytes: int = 0,
        ordered_by_key: bool = False,
        options: TopicOptions = NO_OPTIONS,
        spread: bool = False,
        beside: str = "",
    ) -> TopicInfo:
        """Create a topic. Return once its queues exist on all their shards, or it is being deleted again."""
        check_topic(name, queue_count, retention_ms, retention_bytes)
        if beside:
            check_beside(name, beside, spread)
            default_count, usable = await self._layout_beside(principal, name, beside, options)
            queue_count = queue_count or default_count
        if not queue_count and not options.priority:
            queue_count = await self._default_queue_count(name)
        if not beside:
            usable = await self._shards_for(name, spread)
        shards = initial_shards(queue_count, ordered_by_key, options, usable)
        options = marked_if_explicit(options, retention_ms)
        command = CreateTopic(
            name, shards, retention_ms or RETENTION_MS_DEFAULT, retention_bytes, ordered_by_key, options
        )
        result = await self._create(command)
        created = self._topic(name)
        # The command was committed, so no error from here on may be a definite one.
        if created is None or not isinstance(result, TopicCreated) or created.topic_id != result.topic_id:
            raise Refused(Error.OUTCOME_UNKNOWN, "the topic was created and then deleted by another call")
        await wait_until(lambda: self._is_ready_or_deleted(created))
        return created

    async def update_topic(
        self, principal: Principal, name: str, changes: TopicChanges, *, dry_run: bool = False
    ) -> tuple[TopicInfo, TopicInfo]:
        """Change a topic, and return it as it is and as it was. Return once all its shards have the change."""
        check_name(name, "name")
        just_led = () if changes.queue_count is None else await self._loads.wait_for_elections()
        before = await self._read_topic(name)
        if before.deleting:
            raise Refused(Error.TOPIC_DELETING, name)
        shards = await self._loads.least_loaded(just_led)
        command = update_command(before, changes, shards)
        after = updated(before, command)
        if after.options.topic_class != before.options.topic_class:
            _authorize_class(self._authorizer, principal, after.options.topic_class)
        if (
            after.queue_shards != before.queue_shards
            and len(await groups_of(self._cluster, before)) > GROWTH_GROUPS_MAX
        ):
            raise Refused(Error.OUT_OF_RANGE, f"queues cannot be added to a topic with over {GROWTH_GROUPS_MAX} groups")
        if dry_run:
            return after, before
        await require_version(self._cluster, self._cluster.metadata, machine_version([command]))
        await self._cluster.require(self._cluster.metadata, command)
        self._loads.add(after.queue_shards[len(before.queue_shards) :])
        await wait_until(lambda: self._is_in_force(after))
        return after, before

    async def _is_in_force(self, changed: TopicInfo) -> bool:
        """Return whether every queue has the topic's newest settings, or the topic has been deleted since."""
        topic = self._topic(changed.name)
        if topic is None or topic.topic_id != changed.topic_id or topic.deleting:
            return True
        answers = await self._cluster.query_all(topic_queues, shards_of(self._cluster, topic), topic)
        queues = [info for found in answers.values() for info in found]
        return len(queues) == len(topic.queue_shards) and all(is_in_sync(info, topic) for info in queues)

    async def delete_topic(self, principal: Principal, name: str) -> None:
        """Delete a topic and return once it is gone. Raises Refused TOPIC_IN_DOUBT if a transaction prevents that.

        Concurrent calls for one topic wait for the same outcome. A shard without a leader blocks the deletion: the
        caller gets TIMED_OUT, and the deletion continues once the shard has a leader.
        """
        check_name(name, "name")
        topic = await self._read_topic(name)
        # Wait briefly: the local replica may not have applied the last decision yet.
        if not topic.deleting and not await poll_until(lambda: self._has_nothing_in_doubt(topic)):
            raise Refused(Error.TOPIC_IN_DOUBT, topic.name)
        await self._cluster.require(self._cluster.metadata, DeleteTopic(name))
        marked = self._topic(name)
        if marked is not None and marked.deleting:
            # The topic may have been recreated since the read above. This call deletes the one that is marked now.
            topic = marked
            await wait_until(lambda: self._has_deletion_ended(topic))
        remaining = self._topic(name)
        if remaining is not None and remaining.topic_id == topic.topic_id:
            raise Refused(Error.TOPIC_IN_DOUBT, topic.name)
        self._loads.remove(topic.queue_shards)

    async def list_topics(self, principal: Principal, after: str = "", limit: int = 0) -> list[TopicInfo]:
        """Return the topics that the caller may see and whose names sort after `after`, in that order."""
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        check_text(after, 0, NAME_BYTES_MAX, "after")
        await self._cluster.catch_up(self._cluster.metadata)
        found: list[TopicInfo] = []
        limit = size = limit or LIMIT_MAX
        while True:
            page = lookup.topics(self._cluster.metadata.view, after, size)
            found += [topic for topic in page if self._authorizer.shows(principal, "topic", topic.name)]
            if len(found) >= limit or len(page) < size:
                return found[:limit]
            after, size = page[-1].name, LIMIT_MAX
            await asyncio.sleep(0)

    async def measure_topics(self, principal: Principal, names: list[str]) -> dict[str, int]:
        """Return the size of each of these topics that the caller may see, unless one of its shards does not answer."""
        check_range(len(names), 0, LIMIT_MAX, "the number of topics")
        cluster = self._cluster
        shown = (name for name in names if self._authorizer.shows(principal, "topic", name))
        topics = [topic for name in shown if (topic := self._topic(name))]
        by_shard = defaultdict[int, list[TopicInfo]](list)
        for topic in topics:
            for number in set(topic.queue_shards):
                by_shard[number].append(topic)

        async def sizes_on(shard: Shard) -> dict[str, int]:
            return await cluster.query(topic_sizes, shard, by_shard[shard.number])

        sizes, errors = await ask_each(sizes_on, [cluster.shards[number] for number in by_shard])
        return {
            topic.name: sum(sizes[number][topic.name] for number in set(topic.queue_shards))
            for topic in topics
            if errors.keys().isdisjoint(topic.queue_shards)
        }

    async def get_topic(self, principal: Principal, name: str) -> TopicStatus:
        """Return a topic with its queues."""
        check_name(name, "name")
        cluster, topic = self._cluster, await self._read_topic(name)
        await catch_up_followers(cluster, shards_of(cluster, topic))
        answers, missing = await cluster.query_available(
            lambda shard: cluster.query(topic_queues, shard, topic), shards_of(cluster, topic)
        )
        found = {info.queue: info for answer in answers.values() for info in answer}
        queues = [
            QueueStatus(queue, shard, cluster.shards[shard].leader, found.get(queue))
            for queue, shard in enumerate(topic.queue_shards)
            if shard not in missing
        ]
        holders = await holders_of_retention(cluster, topic)
        shown = [each for each in holders if self._authorizer.shows(principal, "consumer_group", each.group)]
        return TopicStatus(topic, queues, missing, shown)

    async def browse(
        self,
        principal: Principal,
        topic: str,
        queue: int,
        *,
        offset: int = 0,
        from_end: int = 0,
        records_max: int = 0,
        wait_ms: int = 0,
    ) -> tuple[list[Delivered], int]:
        """Read a queue without leasing; return the messages and the offset to continue from.

        Start at `offset`, or `from_end` messages before the end, and wait up to `wait_ms` for the first message. The
        read is linearizable, so this node must lead the queue's shard.
        """
        check_name(topic, "topic")
        check_range(records_max, 1, LIMIT_MAX, "records_max", zero=True)
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        shard = self._cluster.shard_of_queue(self._cluster.topic(topic), queue)
        await self._cluster.catch_up(shard)
        info = lookup.queue(shard.view, topic, queue)
        if info is None:
            raise Refused(Error.TOPIC_NOT_READY, topic)
        offset = max(await _offset_from_end(shard, info, from_end) if from_end else offset, info.first_offset)
        await self._wait_for_message(shard.number, topic, queue, offset, wait_ms)
        ranges, next_offset = await _read_ranges(shard, topic, queue, offset, records_max or LIMIT_DEFAULT)
        return await deliveries_of(shard, ranges), next_offset

    async def _read_topic(self, name: str) -> TopicInfo:
        """Return a topic by a linearizable read. Raises Refused NOT_LEADER or UNKNOWN_TOPIC."""
        await self._cluster.catch_up(self._cluster.metadata)
        topic = self._topic(name)
        if topic is None:
            raise Refused(Error.UNKNOWN_TOPIC, name)
        return topic

    def _topic(self, name: str) -> TopicInfo | None:
        return lookup.topic(self._cluster.metadata.view, name)

    async def _default_queue_count(self, name: str) -> int:
        """Return the queue count for a call that names none; 0 stands for the built-in default."""
        if not self._default_queues:
            return 0
        # A program may create its topic at every start, and the topic may be older than the setting's value.
        await self._cluster.catch_up(self._cluster.metadata)
        existing = self._topic(name)
        return len(existing.queue_shards) if existing else self._default_queues

    async def _layout_beside(
        self, principal: Principal, name: str, beside: str, options: TopicOptions
    ) -> tuple[int, Sequence[int]]:
        """Return the default queue count and the shards of a topic beside another. Raises Refused."""
        await self._cluster.catch_up(self._cluster.metadata)
        if existing := self._topic(name):
            # A program may create its topic at every start, whatever has become of the other one.
            shards = existing.queue_shards[:: set_size(existing.options)]
            return len(shards), shards
        # Before the lookup, so that the error does not tell whether a hidden topic exists.
        self._authorizer.authorize(principal, Action.DESCRIBE, Resource("topic", beside))
        return layout_beside(self._cluster.topic(beside), options)

    async def _shards_for(self, name: str, spread: bool) -> list[int]:
        """Return the shards for a new topic: all usable ones from the least loaded on, or only that one.

        Where every node holds every shard, spreading moves little work off any node, but cuts each batch into an entry
        per shard.
        """
        just_led = await self._loads.wait_for_elections() if spread and self._topic(name) is None else ()
        shards = await self._loads.least_loaded(just_led)
        return shards if spread or self._spread_queues or not self._cluster.is_fully_replicated else shards[:1]

    async def _create(self, command: CreateTopic) -> Result:
        """Propose a topic. Its queues count as load from now on, unless it turns out not to be created."""
        self._loads.add(command.queue_shards)
        result = None
        try:
            if command.options != NO_OPTIONS:
                await require_version(self._cluster, self._cluster.metadata, machine_version([command]))
            result = await self._cluster.require(self._cluster.metadata, command)
        finally:
            if not isinstance(result, TopicCreated) or result.repeated:
                self._loads.remove(command.queue_shards)
        return result

    async def _is_ready_or_deleted(self, topic: TopicInfo) -> bool:
        for shard in shards_of(self._cluster, topic):
            if not await self._cluster.query(has_all_queues, shard, topic):
                now = self._topic(topic.name)
                return now is None or now.topic_id != topic.topic_id or now.deleting
        return True

    def _has_deletion_ended(self, topic: TopicInfo) -> bool:
        """Return whether this deletion of the topic has completed or was aborted."""
        now = self._topic(topic.name)
        return now is None or (now.topic_id, now.deletion) != (topic.topic_id, topic.deletion) or not now.deleting

    async def _has_nothing_in_doubt(self, topic: TopicInfo) -> bool:
        for shard in shards_of(self._cluster, topic):
            is_in_doubt = (await self._cluster.query(deletion_progress, shard, topic)).in_doubt
            if is_in_doubt and has_follower(self._cluster, shard) and await catch_up_with_leader(self._cluster, shard):
                is_in_doubt = (await self._cluster.query(deletion_progress, shard, topic)).in_doubt
            if is_in_doubt:
                return False
        return True

    async def _wait_for_message(self, shard: int, topic: str, queue: int, offset: int, wait_ms: int) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_ms / 1_000
        while loop.time() < deadline and not self._draining.begun.is_set():
            info = lookup.queue(self._cluster.shards[shard].view, topic, queue)
            if info is None or info.next_offset > offset:
                return
            with Tasks() as tasks:
                grown = tasks.start(self._cluster.wait_for_growth(topic, queue))
                await tasks.until_first(self._draining, grown, timeout_s=deadline - loop.time())


def may_create_topic(
    authorizer: Authorizer, principal: Principal, name: str, options: TopicOptions, **_: object
) -> None:
    """Require the right to administer the topic, and to give it its class."""
    authorizer.authorize(principal, Action.ADMINISTER, Resource("topic", name))
    _authorize_class(authorizer, principal, options.topic_class)


def _authorize_class(authorizer: Authorizer, principal: Principal, topic_class: int) -> None:
    """Keep a tenant from making a topic critical, which would shed the topics of its neighbours."""
    if topic_class == TopicClass.CRITICAL and tenant_subject(principal.name):
        authorizer.authorize(principal, Action.ADMINISTER, CLUSTER)


async def _offset_from_end(shard: Shard, info: QueueInfo, count: int) -> int:
    """Return the offset of the `count`th message from the end, not counting up to `LOOKED_BACK_MAX` redriven ones."""
    start = info.next_offset
    if lookup.redriven_until(shard.view, info.topic, info.queue) > start - count:
        lowest = max(info.first_offset, start - LOOKED_BACK_MAX)
        while count and start > lowest:
            step = min(count, BROWSED_AT_ONCE, start - lowest)
            start -= step
            spans = lookup.browse(shard.view, info.topic, info.queue, start, step)
            count = max(count - sum([span.count for span in spans]), 0)
            await asyncio.sleep(0)
    return start - count


async def _read_ranges(
    shard: Shard, topic: str, queue: int, offset: int, records_max: int
) -> tuple[list[LeasedSpan], int]:
    """Return up to `records_max` records and about `BROWSE_BYTES_MAX` from `offset` on, and where to continue."""
    found: list[LeasedSpan] = []
    # Count each batch once: all its ranges together are no larger than the batch.
    batches, size = set[Reference](), 0
    while records_max and (info := lookup.queue(shard.view, topic, queue)) and offset < info.next_offset:
        offset = max(offset, info.first_offset)
        count = min(records_max, BROWSED_AT_ONCE, info.next_offset - offset)
        for each in lookup.browse(shard.view, topic, queue, offset, count):
            size += 0 if each.reference in batches else each.reference.length
            if found and size > BROWSE_BYTES_MAX:
                return found, each.first_offset
            batches.add(each.reference)
            found.append(each)
            records_max -= each.count
        offset += count
        await asyncio.sleep(0)
    return found, offset
