"""Chooses a queue for each message of a call, and packs the messages into frames."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import xxhash
from msgspec.structs import replace

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.batches import BATCHES_MAX
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.layout import first_count
from tallymq.proto.broker_logic.model import EncodedBatch
from tallymq.proto.request_ids import choice_of
from tallymq.service.core.simple.layouts import TopicLayout
from tallymq.service.core.simple.model import Message
from tallymq.txn.model.answers import TopicInfo


class Part(NamedTuple):
    """The content of one frame."""

    shard: int
    number: int
    """Counts the parts on this shard from 0. There are several if the messages go to more than 256 of its queues."""
    batches: list[EncodedBatch]
    messages: list[int]
    """For each record of the frame, in order, the index of its message in the call."""


def place(
    messages: Sequence[Message],
    records: Sequence[bytes],
    topics: Mapping[str, TopicInfo],
    spread: int,
    chosen: int | None = None,
    avoided: frozenset[int] = frozenset(),
) -> list[Part]:
    """Return the frames for a call; the first begins with the first message. Raises Refused KEY_MISSING.

    The result depends only on the arguments. `spread` is any number, and selects the queues of messages without a key.
    Those go to the `avoided` shards only if their topic has no other.
    If the caller has `chosen` a queue of the call's one topic, all go there, unless the topic is ordered by key.
    """
    first = topics[messages[0].topic]
    if chosen is None or first.ordered_by_key:
        queues = _queues(messages, topics, spread, avoided)
    else:
        queues = [chosen % len(first.queue_shards)] * len(messages)
    by_shard: dict[int, dict[tuple[str, int], list[int]]] = {}
    for index, queue in enumerate(queues):
        topic = topics[messages[index].topic]
        by_queue = by_shard.setdefault(topic.queue_shards[queue], {})
        by_queue.setdefault((topic.name, queue), []).append(index)
    parts = []
    for shard, by_queue in by_shard.items():
        for count, ((name, queue), indexes) in enumerate(by_queue.items()):
            if count % BATCHES_MAX == 0:
                parts.append(Part(shard, number=count // BATCHES_MAX, batches=[], messages=[]))
            batch_records = [records[index] for index in indexes]
            times_ms = [messages[index].delivery_time_ms for index in indexes]
            encoded = frames_pb2.RawRecordBatch(records=batch_records).SerializeToString()
            queue_count = len(topics[name].queue_shards)
            batch = EncodedBatch(
                name, encoded, list(map(len, batch_records)), queue, queue_count, times_ms if any(times_ms) else ()
            )
            parts[-1].batches.append(batch)
            parts[-1].messages.extend(indexes)
    return parts


def place_repeatably(
    messages: Sequence[Message],
    records: Sequence[bytes],
    topics: Mapping[str, TopicInfo],
    spread: int,
    layouts: Mapping[str, TopicLayout],
) -> list[Part]:
    """Like `place`, but the shards and message positions stay the same when queues are added, as a request id needs.

    The frames are laid out over the queues of each topic's layout, or else those that it was created with. A batch then
    moves to an added queue on its shard if all its messages would have gone there.
    """
    fixed = {}
    avoided = frozenset[int]()
    for name, topic in topics.items():
        queue_count = first_count(topic)
        if name in layouts:
            queue_count = layouts[name].queue_count
            avoided |= layouts[name].avoided
        fixed[name] = replace(topic, queue_shards=topic.queue_shards[:queue_count])
    parts = place(messages, records, fixed, spread, avoided=avoided)
    for part in parts:
        indexes = iter(part.messages)
        for position, batch in enumerate(part.batches):
            keys = {messages[next(indexes)].key for _ in batch.record_lengths}
            shards = topics[batch.topic].queue_shards
            # The batch's queue and its counterparts among the added ones: from 2 queues to 6, queue 1 has 1, 3 and 5.
            related = range(batch.queue, len(shards), batch.queue_count)
            if len(related) <= 1:
                continue
            keyless_queue = related[(spread >> 32) % len(related)]
            destinations = {queue_of_key(key, len(shards)) if key else keyless_queue for key in keys}
            if len(destinations) > 1:
                continue
            (queue,) = destinations
            if queue in related and shards[queue] == part.shard:
                part.batches[position] = replace(batch, queue=queue, queue_count=len(shards))
    return parts


def queue_of_key(key: str, queue_count: int) -> int:
    """Return the queue of the messages with a key."""
    return xxhash.xxh64_intdigest(key.encode(), 0) % queue_count


def _queues(
    messages: Sequence[Message], topics: Mapping[str, TopicInfo], spread: int, avoided: frozenset[int]
) -> list[int]:
    """Return each message's queue. A topic's messages without a key share one, on a shard in use if possible."""
    queues: list[int | None] = []
    used: set[int] = set()
    keyless: dict[str, TopicInfo] = {}
    for index, message in enumerate(messages):
        topic = topics[message.topic]
        if message.key:
            queue = queue_of_key(message.key, len(topic.queue_shards))
            queues.append(queue)
            used.add(topic.queue_shards[queue])
        elif topic.ordered_by_key:
            raise Refused(Error.KEY_MISSING, f"messages[{index}]: {topic.name}")
        else:
            queues.append(None)
            keyless[topic.name] = topic
    chosen = _keyless_queues(list(keyless.values()), used, spread, avoided) if keyless else {}
    return [chosen[each.topic] if queue is None else queue for each, queue in zip(messages, queues, strict=True)]


def _keyless_queues(
    topics: Sequence[TopicInfo], used: set[int], spread: int, avoided: frozenset[int]
) -> dict[str, int]:
    """Choose a queue per topic. A topic that has none on the `used` shards adds the shard that most topics share."""
    topic_counts = Counter(shard for topic in topics for shard in set(topic.queue_shards))
    chosen = {}
    for topic in topics:
        shards = topic.queue_shards
        usable = (set(shards) - avoided) or set(shards)
        candidates = [queue for queue, shard in enumerate(shards) if shard in usable and shard in used]
        if not candidates:
            most = max([topic_counts[shard] for shard in usable])
            candidates = [
                queue for queue, shard in enumerate(shards) if shard in usable and topic_counts[shard] == most
            ]
        # Hashed with the name, so that the choice of a shard does not determine the choice within it.
        chosen[topic.name] = candidates[choice_of(topic.name, spread) % len(candidates)]
        used.add(shards[chosen[topic.name]])
    return chosen
