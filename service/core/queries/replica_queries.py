"""Queries about the topics, groups and members of a shard, and the progress of deletions on it.

`Cluster.query` runs the functions in `QUERIES` on the local replica, or on the leader if there is none, so their
arguments and results must be serializable. Each reads the shard at one point in time, except the coroutines, which read
a lot and yield in between.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from tallymq.proto.broker_logic import reapplying
from tallymq.proto.broker_logic.departures import Stake, stake_on
from tallymq.proto.broker_logic.lag import unfinished_on
from tallymq.proto.broker_logic.reset_checks import Page, PageReader, PageRequest
from tallymq.proto.broker_logic.topics import size_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.overtaking import check_deadline_s, run_check
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.txn.maintenance import trimming
from tallymq.txn.metadata import access
from tallymq.txn.model.answers import DeadLetterInfo, GroupQueueInfo, GroupRecord, QueueInfo, QueuePlan, TopicInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.keys import queue_id_of
from tallymq.txn.model.state import PendingReset
from tallymq.txn.queries import departures, lookup, resets, retention
from tallymq.txn.queries.delayed import with_size
from tallymq.txn.queries.unfinished import Overdue, unfinished

PAGE = 1_000
POSITIONS_AT_ONCE = 256
"""Group positions read per event-loop iteration, which takes at most ten milliseconds."""
SEEKS_AT_ONCE = 64
"""Calls of `lookup.group_cursors` that take about as long."""


class DeletionProgress(NamedTuple):
    """The progress of a topic's deletion on one shard.

    `in_doubt`: a queue has a transaction in doubt. `settled`: no queue can accept messages any more. `held`: the shard
    still has data of a queue.
    """

    in_doubt: bool
    settled: bool
    held: bool


class Lag(NamedTuple):
    """How many messages of a queue a group has not finished, and when the oldest of them became visible."""

    messages: int
    visible_ms: int


class Members(NamedTuple):
    """The nodes with replicas of a shard. `applied` is false while a membership change is in progress."""

    voters: list[str]
    learners: list[str]
    applied: bool


def topic_pages(metadata: Shard) -> Iterator[tuple[int, list[TopicInfo]]]:
    """Yield pages of topics, each with a metadata index that the page is at least as new as."""
    after = ""
    while True:
        index = metadata.applied_index
        page = lookup.topics(metadata.view, after, PAGE)
        if not page:
            return
        yield index, page
        after = page[-1].name


def group_pages(shard: Shard) -> Iterator[list[GroupRecord]]:
    """Yield pages of a local replica's groups, including tombstones."""
    after = ""
    while page := group_page(shard, after):
        yield page
        after = page[-1].name


async def group_pages_of(cluster: Cluster, shard: Shard) -> AsyncIterator[list[GroupRecord]]:
    """Yield pages of any shard's groups, including tombstones."""
    after = ""
    while page := await cluster.query_time_sliced(group_page, shard, after):
        yield page
        after = page[-1].name


async def positions_of(cluster: Cluster, shard: Shard, group: str) -> AsyncIterator[tuple[QueueInfo, GroupQueueInfo]]:
    """Yield the queues of any shard on which a group has a position, with that position. Raises Refused."""
    start: bytes | None = b""
    while start is not None:
        positions, start = await cluster.query_time_sliced(group_positions, shard, group, start)
        for each in positions:
            yield each


def shards_of(cluster: Cluster, topic: TopicInfo) -> list[Shard]:
    """Return the shards that own queues of a topic."""
    return [cluster.shards[number] for number in dict.fromkeys(topic.queue_shards)]


def _queues_on(shard: Shard, topic: TopicInfo) -> list[int]:
    return [queue for queue, number in enumerate(topic.queue_shards) if number == shard.number]


def _queue(shard: Shard, topic: TopicInfo, queue: int) -> QueueInfo | None:
    """Return a queue of this topic, but not of an earlier or later topic with the same name."""
    info = lookup.queue(shard.view, topic.name, queue)
    return info if info is not None and info.topic_id == topic.topic_id else None


def has_queue(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local replica has a queue of this topic, even a partly removed one."""
    return _queue(shard, topic, queue) is not None


def holds_in_doubt(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local replica has a transaction in doubt on a queue of this topic."""
    info = _queue(shard, topic, queue)
    return info is not None and info.in_doubt > 0


def is_settled(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether a queue can no longer accept messages during the current deletion of its topic."""
    return lookup.is_settled(shard.view, topic.name, topic.topic_id, queue, topic.deletion)


def is_created(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local replica has a queue of this topic that is not being removed."""
    info = _queue(shard, topic, queue)
    return info is not None and not info.dropping


def has_group_remnants(shard: Shard, record: GroupRecord) -> bool:
    """Return whether a shard still has state of a group that was deleted on the metadata shard."""
    own = lookup.group_record(shard.view, record.name)
    if own is None:
        return False
    return own.leaving or (own.info is not None and max(own.deletion, own.forgotten) < record.deletion)


async def count_dead_letters(shards: Iterable[Shard]) -> Counter[tuple[str, str]]:
    """Return the number of dead letters on these shards, by group and topic."""
    found = Counter[tuple[str, str]]()
    slices = TimeSlices(SLICE_S)
    for shard in shards:
        after: bytes | None = b""
        while after is not None:
            counts, after = lookup.dead_letter_counts(shard.view, after, POSITIONS_AT_ONCE)
            found.update(counts)
            await slices.pause()
    return found


# Queries. Their wire names, argument order and results must stay compatible between versions, which
# `tests/proto/questions.py` checks.


def has_all_queues(shard: Shard, topic: TopicInfo) -> bool:
    """Return whether a shard has created all the queues of a topic that are assigned to it."""
    return all(is_created(shard, topic, queue) for queue in _queues_on(shard, topic))


def deletion_progress(shard: Shard, topic: TopicInfo) -> DeletionProgress:
    """Return the progress of a topic's deletion on a shard.

    All three values are read atomically: a settled queue accepts nothing, so no further transaction can be in doubt.
    """
    queues = _queues_on(shard, topic)
    return DeletionProgress(
        in_doubt=any(holds_in_doubt(shard, topic, queue) for queue in queues),
        settled=all(is_settled(shard, topic, queue) for queue in queues),
        held=any(has_queue(shard, topic, queue) for queue in queues),
    )


def topic_queues(shard: Shard, topic: TopicInfo) -> list[QueueInfo]:
    """Return the queues of a topic that a shard owns."""
    found = [_queue(shard, topic, queue) for queue in _queues_on(shard, topic)]
    return [with_size(shard.view, info) for info in found if info is not None]


async def topic_sizes(shard: Shard, topics: list[TopicInfo]) -> dict[str, int]:
    """Return the size of the visible and delayed messages that a shard has of each topic."""
    found = {}
    slices = TimeSlices(SLICE_S)
    for topic in topics:
        found[topic.name] = size_of(topic_queues(shard, topic))
        await slices.pause()
    return found


def group_record(shard: Shard, name: str) -> GroupRecord | None:
    """Return a shard's entry for a group name: the group, its tombstone, or None."""
    return lookup.group_record(shard.view, name)


def forgotten_index(shard: Shard) -> int:
    """Return the index of the metadata shard up to which a shard has removed the tombstones of groups."""
    return lookup.forgotten_index(shard.view)


def group_page(shard: Shard, after: str) -> list[GroupRecord]:
    """Return a page of a shard's groups after a name, including tombstones."""
    return lookup.group_records(shard.view, after, PAGE)


def group_positions(
    shard: Shard, group: str, start: bytes
) -> tuple[list[tuple[QueueInfo, GroupQueueInfo]], bytes | None]:
    """Return a page of a group's positions from `start` (b"": the first), and the next `start` or None."""
    found: list[tuple[QueueInfo, GroupQueueInfo]] = []
    resume: bytes | None = start
    for _ in range(SEEKS_AT_ONCE):
        if resume is None or len(found) >= POSITIONS_AT_ONCE:
            break
        cursors, resume = lookup.group_cursors(shard.view, group, resume)
        for each in cursors:
            info = lookup.queue(shard.view, each.topic, each.queue)
            if info and (position := lookup.group_queue(shard.view, group, each.topic, each.queue)):
                found.append((info, position))
    return found, resume


def read_topics(shard: Shard, first: str, last: str, start: bytes) -> tuple[list[tuple[str, str, bool]], bytes | None]:
    """Return a page of (group, topic, whether it has started) for a range of groups, and the next `start` or None."""
    found, resume = lookup.read_topics(shard.view, first, last, start, PAGE)
    return [(*pair, is_started) for pair, is_started in found.items()], resume


def dead_letters(shard: Shard, group: str, topic: str, queue: int, limit: int) -> list[DeadLetterInfo]:
    """Return the first dead letters of a group on a queue, at most one page."""
    return lookup.dead_letters(shard.view, group, topic, queue, -1, min(limit, PAGE))


async def group_watermarks(shard: Shard, topic: str, queue: int) -> dict[str, int]:
    """Return the ack watermark of each group that has a position on a queue.

    A queue may have a group for every process that ever read it, so this yields to the event loop. It does so rarely,
    because an iteration can be slow and a remote caller has a short timeout.
    """
    found: dict[str, int] = {}
    if (info := lookup.queue(shard.view, topic, queue)) is not None:
        for group, watermark in trimming.watermarks(reading(shard.view), queue_id_of(info.topic_id, queue)):
            found[group] = watermark
            if len(found) % POSITIONS_AT_ONCE == 0:
                await asyncio.sleep(0)
    return found


def group_lags(shard: Shard, topic: TopicInfo, queue: int, watermarks: dict[str, int]) -> dict[str, Lag]:
    """Return the lag of groups on a queue, given their ack watermarks."""
    info = _queue(shard, topic, queue)
    if info is None or info.dropping:
        return {}
    found = {}
    for group, watermark in watermarks.items():
        first = max(watermark, info.first_offset)
        if (visible_ms := lookup.visible_ms(shard.view, topic.topic_id, queue, first)) is not None:
            position = lookup.group_queue(shard.view, group, topic.name, queue)
            found[group] = Lag(unfinished_on(info, position), visible_ms)
    return found


async def groups_overdue(shard: Shard, topic: TopicInfo, queue: int, groups: list[str]) -> dict[str, Overdue]:
    """Return what is overdue on a queue, for those of the groups that have anything overdue there."""
    found = {}
    slices = TimeSlices(SLICE_S)
    for group in groups:
        state = unfinished(shard.view, group, topic.name, topic.topic_id, queue)
        if state and (overdue := state.overdue(shard.clock_ms)):
            found[group] = overdue
        await slices.pause()
    return found


async def group_wait_ms(shard: Shard, topic: TopicInfo, group: str) -> int:
    """Return how long it is at least until a group's retries and postponed messages on a shard are all due."""
    wait_ms = 0
    slices = TimeSlices(SLICE_S)
    for queue in _queues_on(shard, topic):
        if state := unfinished(shard.view, group, topic.name, topic.topic_id, queue):
            wait_ms = max(wait_ms, state.waits_ms(shard.clock_ms))
        await slices.pause()
    return wait_ms


async def reset_plans(
    shard: Shard, group: str, topic: TopicInfo, queues: list[int], offset: int, time_ms: int
) -> list[QueuePlan]:
    """Plan a reset on queues of a shard, leaving out those that it does not have."""
    found, slices = [], TimeSlices(SLICE_S)
    for queue in queues:
        found.append(resets.plan(shard.view, group, topic.name, topic.topic_id, queue, offset, time_ms))
        await slices.pause()
    return [each for each in found if each is not None]


async def check_ranges(shard: Shard, topic: TopicInfo, planned: PendingReset) -> str:
    """Return why a reset may append an overtaken message, or "" if it appends none. It has this shard's targets."""
    check = reapplying.RangeCheck(shard, topic, planned)
    await run_check(check.steps(), TimeSlices(SLICE_S).pause, check_deadline_s())
    return check.objection


async def reset_check_page(shard: Shard, topic_id: int, wanted: PageRequest) -> Page:
    """Answer one request of `check_inboxes`."""
    reader = PageReader(shard, topic_id, wanted)
    slices = TimeSlices(SLICE_S)
    for _ in reader.steps():
        await slices.pause()
    return reader.page()


def has_reapplied(shard: Shard, pending: PendingReset) -> bool:
    """Return whether a shard has appended the ranges of a reset, which must have only that shard's targets."""
    return all(resets.next_page_offset(shard.view, pending, each) is None for each in pending.targets)


def has_reset(shard: Shard, group: str, topic_id: int, queues: list[int], reset_ms: int) -> bool:
    """Return whether a shard has carried out a reset on these queues."""
    return all(resets.last_reset_ms(shard.view, group, topic_id, queue) >= reset_ms for queue in queues)


async def group_stakes(shard: Shard, group: str, topic: TopicInfo) -> list[Stake]:
    """Return what a group has on each of a topic's queues on a shard."""
    found = []
    slices = TimeSlices(SLICE_S)
    for queue in _queues_on(shard, topic):
        found.append(stake_on(shard.view, group, topic, queue, shard.clock_ms))
        await slices.pause()
    return found


def has_departed(shard: Shard, group: str, topic: TopicInfo, options_version: int) -> bool:
    """Return whether a shard has carried out the departure from a topic that this version of the options includes."""
    info = lookup.group(shard.view, group)
    if info is not None and info.options_version < options_version:
        return False
    return not any(
        departures.is_departing(shard.view, group, topic.topic_id, each) for each in _queues_on(shard, topic)
    )


async def topic_groups(shard: Shard, topic: TopicInfo) -> list[str]:
    """Return the groups that have a position on one of a topic's queues on a shard."""
    found: set[str] = set()
    slices = TimeSlices(SLICE_S)
    for queue in _queues_on(shard, topic):
        for _, cursor in trimming.cursors(reading(shard.view), queue_id_of(topic.topic_id, queue)):
            if not cursor.is_provisional and not cursor.is_departing:
                found.add(cursor.group)
            await slices.pause()
        await slices.pause()
    return sorted(found)


async def retention_holders(shard: Shard, topic: TopicInfo) -> list[str]:
    """Return the groups that keep messages on a shard beyond their topic's retention."""
    found: set[str] = set()
    slices = TimeSlices(SLICE_S)
    for queue in _queues_on(shard, topic):
        found.update(retention.holders(shard.view, topic.name, queue, shard.clock_ms))
        await slices.pause()
    return sorted(found)[:PAGE]


async def group_backlogs(shard: Shard, topic: TopicInfo, groups: list[str]) -> list[tuple[str, int, int]]:
    """Return (group, unfinished messages, visible time of the oldest) for each of a topic's queues on a shard."""
    found = []
    slices = TimeSlices(SLICE_S)
    for queue in _queues_on(shard, topic):
        backlogs = {group: retention.backlog(shard.view, group, topic.name, queue) for group in groups}
        found += [(group, *backlog) for group, backlog in backlogs.items() if backlog is not None]
        await slices.pause()
    return found


def members(shard: Shard) -> Members:
    """Return the members of a shard."""
    return Members(list(shard.voters), list(shard.learners), shard.is_configuration_applied)


def applied_index(shard: Shard) -> int:
    """Return the applied index of a shard."""
    return shard.applied_index


def access_revision(shard: Shard) -> int:
    """Return the revision of the metadata shard's access state."""
    return access.state(reading(shard.view)).revision


QUERIES: Sequence[tuple[str, Callable[..., Any]]] = (
    ("are_made", has_all_queues),
    ("standing", deletion_progress),
    ("topic_queues", topic_queues),
    ("topic_sizes", topic_sizes),
    ("group_copy", group_record),
    ("group_page", group_page),
    ("group_positions", group_positions),
    ("dead_letters", dead_letters),
    ("group_floors", group_watermarks),
    ("group_lags", group_lags),
    ("groups_overdue", groups_overdue),
    ("topic_groups", topic_groups),
    ("retention_holders", retention_holders),
    ("group_backlogs", group_backlogs),
    ("members", members),
    ("has_left", has_group_remnants),
    ("applied_index", applied_index),
    ("reset_plans", reset_plans),
    ("has_reset", has_reset),
    ("check_ranges", check_ranges),
    ("reset_check_page", reset_check_page),
    ("has_reapplied", has_reapplied),
    ("group_stakes", group_stakes),
    ("has_departed", has_departed),
    ("forgotten_index", forgotten_index),
    ("access_revision", access_revision),
    ("read_topics", read_topics),
    ("group_wait_ms", group_wait_ms),
)
"""Each query with its wire name, which must never change."""
