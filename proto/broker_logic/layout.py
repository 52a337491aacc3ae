"""The queues of topics that have grown or have priorities: where they are placed, and how batches address them.

The state machine knows a topic by the queue count that it was created with. A batch may state any count that the topic
has had, and is translated here, so a producer with an old route is never wrong and a retry is always the same frame.
"""

from collections import Counter
from collections.abc import Sequence

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, check_range
from tallymq.txn.messages.placement import queue_of_priority
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import PRIORITIES, Batch, TopicOptions

QUEUE_COUNT_DEFAULT = 4
DELAYED_MIXED_RECORDS_MAX = 4_096
"""The limit for a batch with delivery times and several priorities, which may be stored once per delivery time."""


def set_size(options: TopicOptions) -> int:
    """Return how many queues a topic has for each one that was asked for."""
    return PRIORITIES if options.priority else 1


def first_count(topic: TopicInfo) -> int:
    """Return the number of queues that a topic was created with."""
    return topic.earlier_counts[0] if topic.earlier_counts else len(topic.queue_shards)


def may_favour(topic: TopicInfo) -> bool:
    """Return whether a topic's messages may keep to a few queues. A size limit is per queue, so it needs them all."""
    return not topic.retention_bytes


def has_had(topic: TopicInfo, queue_count: int) -> bool:
    """Return whether this is the topic's queue count or an earlier one."""
    return queue_count == len(topic.queue_shards) or queue_count in topic.earlier_counts


def initial_shards(
    queue_count: int, ordered_by_key: bool, options: TopicOptions, shards: Sequence[int]
) -> tuple[int, ...]:
    """Return a shard for each queue of a new topic, round robin over `shards`. Raises Refused.

    A priority topic has one set of queues by default, so that one leader sees all its messages.
    """
    if options.priority and ordered_by_key:
        raise Refused(Error.MALFORMED_REQUEST, "a topic with priorities cannot be ordered by key")
    size = set_size(options)
    check_range(queue_count, 1, QUEUE_COUNT_MAX // size, "queue_count", zero=True)
    count = queue_count or (1 if options.priority else QUEUE_COUNT_DEFAULT)
    return tuple(shards[queue // size % len(shards)] for queue in range(count * size))


def layout_beside(other: TopicInfo, options: TopicOptions) -> tuple[int, Sequence[int]]:
    """Return the default queue count (0 for the usual one) and the shards of a new topic beside `other`.

    A key's queue is its hash modulo the queue count, so the same shards in the same order keep equal keys together.
    Raises Refused TOPIC_DELETING.
    """
    if other.deleting:
        raise Refused(Error.TOPIC_DELETING, other.name)
    shards = other.queue_shards[:: set_size(other.options)]
    # No count lets the sets of a priority topic match single queues, so it keeps its one set.
    needs_same_count = len(set(shards)) > 1 and (other.options.priority or not options.priority)
    return len(shards) if needs_same_count else 0, shards


def grown_shards(topic: TopicInfo, queue_count: int, shards: Sequence[int]) -> tuple[int, ...]:
    """Return the shard of each queue once a topic has `queue_count`, using those of `shards`. Raises Refused."""
    size = set_size(topic.options)
    placed = list(topic.queue_shards[::size])
    present = len(placed)
    check_range(queue_count, 1, QUEUE_COUNT_MAX // size, "queue_count")
    if queue_count < present:
        raise Refused(Error.OUT_OF_RANGE, f"{topic.name} has {present} queues, and queues cannot be removed")
    if topic.ordered_by_key:
        if queue_count % present:
            raise Refused(
                Error.OUT_OF_RANGE, f"{topic.name} is ordered by key, so it grows to a multiple of {present} queues"
            )
        return topic.queue_shards * (queue_count // present)
    used = Counter(placed)
    for queue in range(present, queue_count):
        # Among the least used shards, prefer the one that repeats the existing pattern, then the first in `shards`.
        ranks = [(used[shard], shard != placed[queue - present], at, shard) for at, shard in enumerate(shards)]
        placed.append(min(ranks)[-1])
        used[placed[-1]] += 1
    return tuple(shard for shard in placed for _ in range(size))


def adapt(topic: TopicInfo, batch: Batch, records: bytes) -> Batch:
    """Return a batch as the state machine stores it on this topic. Its shard stays the same. Raises Refused."""
    if not has_had(topic, batch.queue_count):
        return batch
    count = first_count(topic)
    batch = replace(batch, queue=batch.queue % count if topic.ordered_by_key else batch.queue, queue_count=count)
    if not topic.options.priority:
        return batch
    priorities = _priorities_of(records)
    if priorities.count(priorities[0]) == len(priorities):
        return replace(batch, queue=queue_of_priority(batch.queue, priorities[0]), priorities=priorities[:1])
    if batch.delivery_times_ms and batch.count > DELAYED_MIXED_RECORDS_MAX:
        limit = f"at most {DELAYED_MIXED_RECORDS_MAX} may have delivery times and several priorities"
        raise Refused(Error.WRONG_RECORD_COUNT, f"{batch.count} records in a batch; {limit}")
    return replace(batch, priorities=priorities)


def _priorities_of(records: bytes) -> bytes:
    """Read each record's priority, which a node that skips record validation has not checked yet."""
    try:
        found = [record.priority for record in frames_pb2.RareRecordBatch.FromString(records).records]
    except DecodeError:
        raise Refused(Error.MALFORMED_BATCH, "a record is not an encoded Record") from None
    if max(found) >= PRIORITIES:
        raise Refused(Error.ILLEGAL_RECORD, f"priority is {max(found)}")
    return bytes(found)
