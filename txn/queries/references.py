"""Lists the references that `messages.body` counts, so that the log can tell which batches of an entry are needed."""

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from itertools import chain
from typing import Any

from tallymq.txn.consumption.dead_letter import spans_of
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import decode
from tallymq.txn.model.state import BodyState, DeadState, DelayedState, HalfState, HeldState, QueueEntry
from tallymq.txn.model.types import Reference, View
from tallymq.txn.queries import lookup

PAGE = 256

Use = tuple[Reference, int]
"""A reference, and the bits of the batch's records that it may still deliver: none for a decided half batch."""


def reference_count(view: View, index: int) -> int:
    """Return the number of references to the bodies of a Raft entry."""
    value = view.get(keys.body_key(index))
    return 0 if value is None else decode(value, BodyState).count


def reference_pages(view: View) -> Iterator[list[tuple[Reference, int, str]]]:
    """Yield each `Use` of a shard with its topic, or "" if that is unknown, in pages.

    The view must not change meanwhile, because references move.
    """
    topics = yield from _topics_by_queue_id(view)
    for prefix, kind, use_of in _HOLDERS:
        start = prefix
        while page := view.range(start, keys.end_of(prefix), PAGE):
            states = [(key, decode(value, kind)) for key, value in page]
            yield [
                (*use_of(state), state.topic if kind is HalfState else topics.get(key[keys.KEY_QUEUE_ID], ""))
                for key, state in states
            ]
            start = page[-1][0] + b"\0"


def count_by_topic(view: View, matches: Callable[[Reference], bool]) -> Counter[str]:
    """Return each topic's number of deliverable messages in the batches that match."""
    found = Counter[str]()
    for reference, records, topic in chain.from_iterable(reference_pages(view)):
        if records and matches(reference):
            found[topic] += records.bit_count()
    return found


def _topics_by_queue_id(view: View) -> Generator[list[Any], None, dict[bytes, str]]:
    """Return the topics of a shard's queues. Yield empty pages meanwhile, so that the caller can pause."""
    topics: dict[bytes, str] = {}
    after = ("", 0)
    while queues := lookup.queues(view, *after, PAGE):
        if topics:
            yield []
        topics |= {keys.queue_id_of(each.topic_id, each.queue): each.topic for each in queues}
        after = queues[-1].topic, queues[-1].queue
    return topics


def _selected(state: QueueEntry | DelayedState | HeldState) -> Use:
    reference = state.source.reference
    return reference, bits.unpack(state.selected) if state.selected else bits.full(reference.count)


def _in_doubt(half: HalfState) -> Use:
    reference = half.source.reference
    return reference, bits.full(reference.count) & ~(bits.unpack(half.committed) | bits.unpack(half.rolled_back))


def _dead(dead: DeadState) -> Use:
    return dead.entry.source.reference, sum([bits.full(count) << record for _, record, count in spans_of(dead)])


_HOLDERS: tuple[tuple[bytes, type[Any], Callable[[Any], Use]], ...] = (
    (keys.ENTRIES, QueueEntry, _selected),
    (keys.DELAYED, DelayedState, _selected),
    (keys.HELD, HeldState, _selected),
    (keys.HALVES, HalfState, _in_doubt),
    (keys.DEAD_LETTERS, DeadState, _dead),
)
