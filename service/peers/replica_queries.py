"""What copies of the shards show of topics and groups, and how far they have heard of a deletion.

What is in `QUESTIONS` can be asked of every shard, by `Cluster.query`: where there is no copy here, another node says
it. So all that comes and goes is told in forms that can be written, and each of them looks at a shard at one moment,
but for those that look at very much: these are coroutines, which is nothing to whoever asks.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.time_slices import TURN_S, Turns
from tallymq.txn.maintenance import trimming
from tallymq.txn.model.answers import DeadLetterInfo, GroupCopy, GroupQueueInfo, QueueInfo, TopicInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.keys import place_of
from tallymq.txn.queries import lookup

PAGE = 1_000
PLACES = 256
"""Places of groups on queues that are looked at in one go, in ten milliseconds at most."""


class Standing(NamedTuple):
    """How far the queues of a topic on one shard are from being gone; `in_doubt`: a transaction is, on one of them."""

    in_doubt: bool
    settled: bool
    held: bool


class Lag(NamedTuple):
    """How many messages of a queue a group has not done with, and when the oldest became visible."""

    messages: int
    visible_ms: int


class Members(NamedTuple):
    """Whose copies of a shard there are, by name; `applied`: no change of them is under way."""

    voters: list[str]
    learners: list[str]
    applied: bool


def topic_pages(metadata: Shard) -> Iterator[tuple[int, list[TopicInfo]]]:
    """Yield topics, and the index of the metadata shard that they are at least as new as."""
    after = ""
    while True:
        index = metadata.applied_index
        page = lookup.topics(metadata.view, after, PAGE)
        if not page:
            return
        yield index, page
        after = page[-1].name


def group_pages(shard: Shard) -> Iterator[list[GroupCopy]]:
    """Yield what a shard that has a copy here knows of groups, those that were deleted among them."""
    after = ""
    while page := group_page(shard, after):
        yield page
        after = page[-1].name


async def group_pages_of(cluster: Cluster, shard: Shard) -> AsyncIterator[list[GroupCopy]]:
    """Yield the same of any shard."""
    after = ""
    while page := await cluster.query_in_turn(group_page, shard, after):
        yield page
        after = page[-1].name


def shards_of(cluster: Cluster, topic: TopicInfo) -> list[Shard]:
    """Return the shards that own queues of a topic."""
    return [cluster.shards[number] for number in dict.fromkeys(topic.queue_shards)]


def _own(shard: Shard, topic: TopicInfo) -> list[int]:
    return [queue for queue, number in enumerate(topic.queue_shards) if number == shard.number]


def _queue(shard: Shard, topic: TopicInfo, queue: int) -> QueueInfo | None:
    """Return a queue of this topic, not of one that had its name before or has it since."""
    info = lookup.queue(shard.view, topic.name, queue)
    return info if info is not None and info.topic_id == topic.topic_id else None


def holds(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local copy of `shard` has a queue of this topic, or what is left of it."""
    return _queue(shard, topic, queue) is not None


def holds_in_doubt(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local copy of `shard` has a transaction in doubt on a queue of this topic."""
    info = _queue(shard, topic, queue)
    return info is not None and info.in_doubt > 0


def is_settled(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether a queue cannot come into use any more while its topic is being deleted."""
    return lookup.is_settled(shard.view, topic.name, topic.topic_id, queue, topic.deletion)


def is_made(shard: Shard, topic: TopicInfo, queue: int) -> bool:
    """Return whether the local copy of `shard` owns a queue of this topic."""
    info = _queue(shard, topic, queue)
    return info is not None and not info.dropping


def has_group_remnants(shard: Shard, copy: GroupCopy) -> bool:
    """Return whether a shard still has something of a group that the metadata shard says is deleted."""
    own = lookup.group_copy(shard.view, copy.name)
    return own is not None and (own.leaving or (own.info is not None and own.deletion < copy.deletion))


async def count_dead_letters(shards: Iterable[Shard]) -> Counter[str]:
    """Return how many messages each group gave up on these shards."""
    found = Counter[str]()
    turns = Turns(TURN_S)
    for shard in shards:
        after: bytes | None = b""
        while after is not None:
            counts, after = lookup.dead_letter_counts(shard.view, after, PLACES)
            found.update(counts)
            await turns.pause()
    return found


# Questions. Name, order of arguments and answer are what nodes of two versions say to each other:
# `tests/proto/questions.py` guards them.


def has_all_queues(shard: Shard, topic: TopicInfo) -> bool:
    """Return whether a shard owns all that it is to own of this topic's queues."""
    return all(is_made(shard, topic, queue) for queue in _own(shard, topic))


def deletion_progress(shard: Shard, topic: TopicInfo) -> Standing:
    """Return how far a shard is with the deletion of a topic.

    All at one moment: a queue that is settled takes nothing more, so what is in doubt on it then is all there will be.
    """
    queues = _own(shard, topic)
    return Standing(
        in_doubt=any(holds_in_doubt(shard, topic, queue) for queue in queues),
        settled=all(is_settled(shard, topic, queue) for queue in queues),
        held=any(holds(shard, topic, queue) for queue in queues),
    )


def topic_queues(shard: Shard, topic: TopicInfo) -> list[QueueInfo]:
    """Return the queues of a topic that a shard owns."""
    found = [_queue(shard, topic, queue) for queue in _own(shard, topic)]
    return [info for info in found if info is not None]


def group_copy(shard: Shard, name: str) -> GroupCopy | None:
    """Return what a shard knows of a name of groups."""
    return lookup.group_copy(shard.view, name)


def group_page(shard: Shard, after: str) -> list[GroupCopy]:
    """Return what a shard knows of groups behind a name, those that were deleted among them; some at a time."""
    return lookup.group_copies(shard.view, after, PAGE)


def group_queues(
    shard: Shard, group: str, after_topic: str, after_queue: int
) -> list[tuple[QueueInfo, GroupQueueInfo | None]]:
    """Return the queues of a shard behind one, and where a group stands on each, if it began it; some at a time."""
    page = lookup.queues(shard.view, after_topic, after_queue, PLACES)
    return [(info, lookup.group_queue(shard.view, group, info.topic, info.queue)) for info in page]


def dead_letters(shard: Shard, group: str, topic: str, queue: int, limit: int) -> list[DeadLetterInfo]:
    """Return the first dead letters of a group on a queue, not more than a page."""
    return lookup.dead_letters(shard.view, group, topic, queue, -1, min(limit, PAGE))


async def group_floors(shard: Shard, topic: str, queue: int) -> dict[str, int]:
    """Return, by group that has a place on a queue, the first offset that it has not done with.

    A queue may have a place for each process that ever read it: others have their turn meanwhile, but not after each
    few of them. Who asks from another node does not wait for long, and turns may be long, too.
    """
    found: dict[str, int] = {}
    if (info := lookup.queue(shard.view, topic, queue)) is not None:
        for group, floor in trimming.floors(reading(shard.view), place_of(info.topic_id, queue)):
            found[group] = floor
            if len(found) % PLACES == 0:
                await asyncio.sleep(0)
    return found


def group_lags(shard: Shard, topic: TopicInfo, queue: int, floors: dict[str, int]) -> dict[str, Lag]:
    """Return how far groups are behind on a queue, by the first offset that each has not done with."""
    info = _queue(shard, topic, queue)
    if info is None or info.dropping:
        return {}
    found = {}
    for group, done_until in floors.items():
        floor = max(done_until, info.first_offset)
        if oldest := lookup.browse(shard.view, topic.name, queue, floor, 1):
            found[group] = Lag(info.next_offset - floor, oldest[0].visible_ms)
    return found


def members(shard: Shard) -> Members:
    """Return whose copies of a shard there are."""
    return Members(list(shard.voters), list(shard.learners), shard.is_configuration_applied)


def applied_index(shard: Shard) -> int:
    """Return up to which entry a shard is applied."""
    return shard.applied_index


QUESTIONS: Sequence[tuple[str, Callable[..., Any]]] = (
    ("are_made", has_all_queues),
    ("standing", deletion_progress),
    ("topic_queues", topic_queues),
    ("group_copy", group_copy),
    ("group_page", group_page),
    ("group_queues", group_queues),
    ("dead_letters", dead_letters),
    ("group_floors", group_floors),
    ("group_lags", group_lags),
    ("members", members),
    ("has_left", has_group_remnants),
    ("applied_index", applied_index),
)
"""Each query with its wire name, which must never change."""
