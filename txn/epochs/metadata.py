"""Reconciles topics and groups between the metadata shard and shards that were cut at another point.

The controllers assume that no shard is ahead of the metadata, and that a topic's record outlives its queues. This
restores both assumptions: the newest change that any shard has seen wins. A queue that is completely dropped leaves no
record, so a deletion that only such queues have seen is reported, not finished.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from tallymq.txn.consumption import departure
from tallymq.txn.consumption.group import forgotten, predates
from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.epochs.shard import PAGE, StoppedShard
from tallymq.txn.epochs.transactions import force
from tallymq.txn.maintenance import ownership
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DropQueue
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import QueueDropped
from tallymq.txn.model.state import GroupState, PendingReset, QueueState, TopicState
from tallymq.txn.model.types import PRIORITIES

Queues = Mapping[tuple[int, int], QueueState]
"""The queues under one topic name, by queue number and shard."""


def reconcile(shards: Sequence[StoppedShard], repairs: Repairs) -> None:
    """Add to the metadata what other shards know, and drop the queues of deleted topics."""
    topics: dict[str, dict[tuple[int, int], QueueState]] = defaultdict(dict)
    for shard in shards:
        for key, queue in shard.scan(keys.QUEUES, QueueState):
            name, number = keys.queue_name(key)
            topics[name][number, shard.number] = queue
        for key, group in shard.scan(keys.GROUPS, GroupState):
            _adopt_group(shards[0], key, group)
    for name, queues in sorted(topics.items()):
        topic = _adopt_topic(shards[0], name, queues, repairs)
        for (number, place), queue in queues.items():
            if topic is None or topic.confirmed or topic.topic_id != queue.topic_id:
                _drop(shards[place], name, number, queue)
    _report_missing_queues(shards, topics, repairs)
    for key, pending in shards[0].scan(keys.PENDING_RESETS, PendingReset):
        _limit_reset(shards[0], key, pending, topics[pending.reset.topic])


def highest_index(shards: Sequence[StoppedShard]) -> int:
    """Return the highest metadata index that any shard has seen. It would reject commands built on a lower one."""
    followed = [reading(shard.view).counts().metadata_index for shard in shards]
    followed += [forgotten(reading(shard.view)) for shard in shards]
    deletions = [group.deletion for _, group in shards[0].scan(keys.GROUPS, GroupState)]
    return max([shards[0].last_index, *followed, *deletions])


def _report_missing_queues(shards: Sequence[StoppedShard], topics: Mapping[str, Queues], repairs: Repairs) -> None:
    """Report the topics that lack a queue on a shard that has followed the metadata beyond its surviving end.

    That shard has dropped the queue or, rarely, had yet to create it. So the topic's other queues must stay.
    """
    metadata = shards[0]
    ahead = {each.number for each in shards if reading(each.view).counts().metadata_index > metadata.last_index}
    adopted_from = reading(metadata.view).counts().topic_id_next
    for key, topic in metadata.scan(keys.TOPICS, TopicState):
        name = key.removeprefix(keys.TOPICS).decode()
        places = {(number, shard) for number, shard in enumerate(topic.queue_shards) if shard in ahead}
        missing = places - topics.get(name, {}).keys()
        if missing and not topic.confirmed and topic.topic_id < adopted_from:
            repairs.emptied_topics[name] = len(missing)


def _limit_reset(metadata: StoppedShard, key: bytes, pending: PendingReset, queues: Queues) -> None:
    """Keep a pending reset from skipping or reapplying the new messages that reuse the offsets of lost ones."""
    ends = {number: queue.next_offset for (number, _), queue in queues.items() if queue.topic_id == pending.topic_id}
    targets = []
    for each in pending.targets:
        end = ends.get(each.queue, 0)
        targets.append(replace(each, offset=min(each.offset, end), until_offset=min(each.until_offset, end)))
    with metadata.edit() as draft:
        draft.put(key, replace(pending, targets=tuple(targets)))


def _adopt_group(metadata: StoppedShard, key: bytes, group: GroupState) -> None:
    known = metadata.get(key, GroupState) or GroupState(0, 0, 0, 0, 0)
    view = reading(metadata.view)
    is_same = not predates(view, group.deletion, known.deletion)
    if predates(view, known.deletion, group.deletion):
        with metadata.edit() as draft:
            draft.put(key, replace(known, deletion=group.deletion, leaving=bool(known.number)))
    elif known.number and is_same and group.options_version > known.options_version:
        with metadata.edit() as draft:
            adopted = replace(known, options=group.options, options_version=group.options_version)
            departure.options_changed(draft, key.removeprefix(keys.GROUPS).decode(), known, adopted)
            draft.put(key, adopted)


def _adopt_topic(metadata: StoppedShard, name: str, queues: Queues, repairs: Repairs) -> TopicState | None:
    """Record a creation, growth or deletion that only the topic's queues show. Return the topic."""
    topic = known = metadata.get(keys.topic_key(name), TopicState)
    newest = max(queues.values(), key=lambda queue: queue.topic_id)
    if newest.topic_id >= reading(metadata.view).counts().topic_id_next:
        topic = TopicState(newest.topic_id, (), newest.retention_ms, newest.retention_bytes)
        topic = replace(topic, ordered_by_key=newest.ordered_by_key, options=newest.options)
    if topic is None or topic.topic_id != newest.topic_id:
        return topic
    own = {place: queue for place, queue in queues.items() if queue.topic_id == topic.topic_id}
    topic = _with_queues(topic, own, newest.queue_count)
    if any(queue.removing for queue in own.values()):
        topic = replace(topic, deleting=True, confirmed=True)
    if known is not None and known.confirmed and known.topic_id == topic.topic_id:
        return known
    if topic != known:
        with metadata.edit() as draft:
            draft.put(keys.topic_key(name), topic)
        if not topic.deleting:
            repairs.adopted_topics.append(name)
    return topic


def _with_queues(topic: TopicState, queues: Queues, first_count: int) -> TopicState:
    """Extend a topic to all the queues that exist. A missing one goes to the shard of its family or priority set."""
    present = len(topic.queue_shards) or first_count
    size = PRIORITIES if topic.options.priority else 1
    step = present if topic.ordered_by_key else size
    count = max(present, (max(number for number, _ in queues) // step + 1) * step)

    def family(number: int) -> int:
        return number % first_count if topic.ordered_by_key else number // size

    placed = {family(number): shard for number, shard in (*enumerate(topic.queue_shards), *queues)}
    shards = tuple(placed.get(family(number), min(placed.values())) for number in range(count))
    earlier = (*topic.earlier_counts, present) if count > present else topic.earlier_counts
    return replace(topic, queue_shards=shards, earlier_counts=earlier)


def _drop(shard: StoppedShard, topic: str, number: int, queue: QueueState) -> None:
    """Finish a deletion. A transaction in doubt there was decided before it, and its message was deleted."""
    for half in shard.in_doubt() if queue.in_doubt else ():
        if (half.topic, half.queue) == (topic, number):
            force(shard, half, commit=False)
    while shard.get(keys.queue_key(topic, number), QueueState) is not None:
        with shard.edit() as draft:
            command = DropQueue(topic, queue.topic_id, number, PAGE, draft.counts().metadata_index)
            dropped = ownership.drop(draft, command)
            assert isinstance(dropped, QueueDropped), "nothing is in doubt, and the metadata index is the shard's own"
