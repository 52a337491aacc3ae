"""An independent count of the references to each Raft entry's bodies, and of the stored bytes."""

from collections import Counter
from collections.abc import Iterator

from tallymq.txn.messages.usage import SOURCE_BYTES
from tallymq.txn.model import keys
from tallymq.txn.model.draft import decode, encode
from tallymq.txn.model.state import (
    BodyState,
    Counting,
    DeadState,
    DelayedState,
    FrameState,
    HalfState,
    HeldState,
    QueueEntry,
    QueueState,
    SourceState,
    StoredBytes,
)
from tallymq.txn.model.types import Reference, View
from tallymq.txn.mqtt import layout

_CHUNK = 1_024


def count_all(view: View) -> list[tuple[bytes, bytes]]:
    """Recompute the key and value of every reference count from scratch. This reads the whole state."""
    counts: Counter[int] = Counter()
    counts.update(entry.source.reference.index for entry in _all(view, keys.ENTRIES, QueueEntry))
    counts.update(delayed.source.reference.index for delayed in _all(view, keys.DELAYED, DelayedState))
    counts.update(held.source.reference.index for held in _all(view, keys.HELD, HeldState))
    counts.update(half.source.reference.index for half in _all(view, keys.HALVES, HalfState))
    counts.update(dead.entry.source.reference.index for dead in _all(view, keys.DEAD_LETTERS, DeadState))
    return [(keys.body_key(index), encode(BodyState(count))) for index, count in sorted(counts.items())]


def _source_usage(view: View) -> Counter[bytes]:
    found: Counter[bytes] = Counter()
    for key, source in pairs(view, keys.SOURCES, SourceState):
        found[keys.QUEUE_USAGE + key[1:13]] += SOURCE_BYTES + len(source.rows)
    return found


def wrong_usage(view: View) -> dict[bytes, tuple[int, int]]:
    """Recompute the usage counters from scratch. Return the stored and the right value of those that differ."""
    wanted: Counter[bytes] = Counter()

    def share(reference: Reference, packed: bytes) -> int:
        return reference.length * int.from_bytes(packed, "little").bit_count() // reference.count

    for key, dead in pairs(view, keys.DEAD_LETTERS, DeadState):
        wanted[keys.QUEUE_USAGE + key[1:13]] += share(dead.entry.source.reference, dead.outstanding)
    for key, state in (*pairs(view, keys.DELAYED, DelayedState), *pairs(view, keys.HELD, HeldState)):
        wanted[keys.QUEUE_USAGE + key[1:13]] += share(state.source.reference, state.selected)
    wanted.update(_source_usage(view))
    for half in _all(view, keys.HALVES, HalfState):
        reference, decided = half.source.reference, int.from_bytes(half.committed + half.rolled_back, "little")
        if count := reference.count - decided.bit_count():
            queue = decode(view.get(keys.queue_key(half.topic, half.queue)), QueueState)
            place = keys.QUEUE_USAGE + keys.queue_id_of(queue.topic_id, half.queue)
            wanted[place] += reference.length * count // reference.count
    wills: Counter[bytes] = Counter()
    for attached in _all(view, layout.ATTACHMENTS, layout.Attachment):
        wills[attached.session] += len(attached.will)
    for key, pending in pairs(view, layout.WILLS, layout.PendingWill):
        wills[key[2:-16]] += len(pending.will)
    for key, session in pairs(view, layout.SESSIONS, layout.Session):
        if session.tenant:
            wanted[keys.SESSION_USAGE + session.tenant.encode()] += 1_024 + len(session.progress) + wills[key[2:]]
    wanted.update(_tenants_usage(view))
    prefixes = keys.QUEUE_USAGE, keys.SESSION_USAGE, keys.REMAINDER_USAGE, keys.REMEMBERED_USAGE
    stored = Counter({key: each.size for prefix in prefixes for key, each in pairs(view, prefix, StoredBytes)})
    return {key: (stored[key], wanted[key]) for key in {*stored, *wanted} if stored[key] != wanted[key]}


def _tenants_usage(view: View) -> Counter[bytes]:
    """Return the remainders of batches and the remembered bytes."""
    since_index = decode(view.get(keys.COUNTING), Counting).since_index
    records, wanted = Counter[tuple[str, Reference]](), Counter[bytes]()

    def count(counter: bytes, topic: str, reference: Reference, size: int) -> None:
        if "/" in topic and reference.index > since_index:
            wanted[counter + topic.split("/")[0].encode() + b"/"] += size

    topics = {queue.topic_id: keys.queue_name(key)[0] for key, queue in pairs(view, keys.QUEUES, QueueState)}
    for key, entry in pairs(view, keys.ENTRIES, QueueEntry):
        records[topics[keys.number_at(key, 1)], entry.source.reference] += entry.count
    for state in (*_all(view, keys.DELAYED, DelayedState), *_all(view, keys.HELD, HeldState)):
        records[state.topic, state.source.reference] += int.from_bytes(state.selected).bit_count()
    for half in _all(view, keys.HALVES, HalfState):
        reference = half.source.reference
        in_doubt = reference.count - int.from_bytes(half.committed + half.rolled_back).bit_count()
        records[half.topic, reference] += in_doubt
        count(keys.REMEMBERED_USAGE, half.topic, reference, reference.length * (not in_doubt))
    for (topic, reference), number in (+records).items():
        left = max(reference.count - number, 0)
        count(keys.REMAINDER_USAGE, topic, reference, reference.length * left // reference.count)
    for frame in _all(view, keys.FRAMES, FrameState):
        for request_id in filter(None, (frame.request_id, *frame.record_request_ids)):
            first = frame.batches[0]
            count(keys.REMEMBERED_USAGE, first.topic, first.source.reference, 128 + 2 * len(request_id))
    return wanted


def _all(view: View, letter: bytes, kind: type) -> Iterator:
    return (value for _, value in pairs(view, letter, kind))


def pairs(view: View, letter: bytes, kind: type) -> Iterator:
    """Yield the keys and decoded values under a prefix."""
    start, end = letter, keys.end_of(letter)
    while page := view.range(start, end, _CHUNK):
        for key, value in page:
            yield key, decode(value, kind)
        start = page[-1][0] + b"\0"
