"""What the client and the simple API must agree on for their request ids to deduplicate against each other."""

import hashlib
from collections.abc import Iterable, Sequence

import xxhash

from tallymq.proto import messaging_pb2

REQUEST_ID_BYTES_MAX = 255
FINGERPRINT_BYTES = 16


def fingerprint(group: str, messages: Iterable[tuple[str, messaging_pb2.Record]]) -> bytes:
    """Return the hash of a request: its producer group (empty unless it prepares) and its topics and plain records.

    It omits what a retry may change without changing the message: the times, the order of the headers, and the content
    type, which some clients add by themselves.
    """
    content = hashlib.sha256(group.encode())
    for topic, record in messages:
        headers = sorted([each for each in record.headers if each.name != "content-type"], key=lambda each: each.name)
        encoded = messaging_pb2.Record(
            key=record.key,
            tag=record.tag,
            keys=record.keys,
            headers=headers,
            body=record.body,
            priority=record.priority,
        ).SerializeToString()
        content.update(f" {topic} {len(encoded)} ".encode())
        content.update(encoded)
    return content.digest()[:FINGERPRINT_BYTES]


def spread_of(request_id: str) -> int:
    """Return the number that places a request's messages without a key. It does not depend on their content."""
    return xxhash.xxh64_intdigest(request_id.encode())


def choice_of(topic: str, spread: int) -> int:
    """Return the number that, modulo the count of candidate queues, selects the queue of messages without a key."""
    return xxhash.xxh64_intdigest(topic.encode(), spread)


def queue_of_request(topic: str, key: bytes, request_id: str, shards: Sequence[int], first_count: int) -> int:
    """Return the queue of a single message. `first_count` is the topic's original queue count, or 0 if it is unknown.

    The message stays on its shard when queues are added, because only that shard remembers an earlier attempt.
    """
    choice = xxhash.xxh64_intdigest(key, 0) if key else choice_of(topic, spread_of(request_id))
    queue, first = choice % len(shards), choice % min(first_count or len(shards), len(shards))
    return queue if shards[queue] == shards[first] else first
