"""Reads a stream at the source of a mirror.

The queues of a stream are merged by visible time, then by queue number, so a target stores messages in order of visible
time. All messages from before a split come first, which preserves key order even if the shard's time has stepped back.
"""

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption.in_flight import entries_at
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.model import bits, keys
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import Checkpoint, MirrorPosition
from tallymq.txn.model.state import DelayedState, EpochState, QueueEntry, QueueState

Stream = dict[int, QueueState]

IDLE_PERIOD_MS = 60_000
"""How often `Checkpoint.idle_time_ms` advances. Each time, the target writes an entry for the stream."""


class Span(NamedTuple):
    """`size` consecutive records of a queue entry's batch, starting at `record` and ending before `end_offset`."""

    visible_ms: int
    queue: int
    end_offset: int
    entry: QueueEntry
    record: int
    size: int

    @property
    def is_copied(self) -> bool:
        """Whether to replicate it. Replicas are excluded to prevent loops, and redrives because they are local."""
        return self.entry.source.origin is None and self.entry.redrive is None


def stream_of(draft: Draft, topic: str, topic_id: int, root: int) -> Stream:
    """Return a stream's queues by number. The result is empty while they are being created or deleted."""
    first = draft.get(keys.queue_key(topic, root), QueueState)
    numbers = (
        [root] if first is None or first.split is None else range(root, first.split.queue_count, first.queue_count)
    )
    found = {}
    for number in numbers:
        queue = draft.get(keys.queue_key(topic, number), QueueState)
        if queue is None or queue.topic_id != topic_id or queue.dropping:
            return {}
        found[number] = queue
    return found


def copied_until_ms(draft: Draft, topic_id: int, root: int, site: str) -> int:
    """At a target: return a time of the source `site` before which every visible message of a stream was copied."""
    position = draft.get(keys.mirror_position_key(topic_id, root, site), MirrorPosition) or MirrorPosition(site)
    time_ms = min((max(each.visible_time_ms, each.idle_time_ms) for each in position.checkpoints), default=0)
    return time_ms if position.disorder is None else position.disorder.earliest_ms(time_ms)


def resume(draft: Draft, stream: Stream, known: Sequence[Checkpoint], now_ms: int) -> tuple[dict[int, Checkpoint], int]:
    """Return the checkpoint to read from for each queue, and how many unread messages retention has deleted.

    The view must be linearizable: a stale replica looks like a cluster that was restored from a backup.
    """
    found = {each.queue: each if each.queue in stream else _rewound(each, 0, 0) for each in known}
    missed, epoch = 0, (draft.get(keys.EPOCH, EpochState) or EpochState()).epoch
    for number, queue in stream.items():
        checkpoint = found.get(number, Checkpoint(number, 0 if known else queue.first_offset))
        queue_id = keys.queue_id_of(queue.topic_id, number)
        if checkpoint.offset <= queue.first_offset:
            missed += queue.first_offset - checkpoint.offset
            checkpoint = replace(checkpoint, offset=queue.first_offset)
            if 0 < checkpoint.visible_time_ms < epoch:
                # The source was restored, and retention has since deleted the entries that show what it lost.
                checkpoint = _rewound(checkpoint, queue.first_offset, 0)
        elif (
            checkpoint.offset > queue.next_offset
            or _visible_ms(draft, queue_id, checkpoint.offset - 1) != checkpoint.visible_time_ms
        ):
            # The source was restored, or the topic recreated, so offsets have changed. Continue by time instead:
            # messages up to the checkpoint's time are already replicated, and later ones are new. If that time is
            # still to come, the source's time was ahead, and everything since the restore is new.
            new_ms = epoch if epoch and checkpoint.visible_time_ms > now_ms else checkpoint.visible_time_ms + 1
            offset = offset_at(draft, queue_id, queue, new_ms)
            last_ms = _visible_ms(draft, queue_id, offset - 1) if offset > queue.first_offset else 0
            checkpoint = _rewound(checkpoint, offset, last_ms)
        found[number] = checkpoint
    return found, missed


def with_idle_time(draft: Draft, queue: QueueState, checkpoint: Checkpoint, now_ms: int) -> Checkpoint:
    """Return a checkpoint with its `idle_time_ms`. The view must have all that was committed by `now_ms`."""
    if checkpoint.offset != queue.next_offset:
        # If the source's time has stepped back, the unread messages may be older than the last idle time.
        return replace(checkpoint, idle_time_ms=0)
    queue_id = keys.queue_id_of(queue.topic_id, checkpoint.queue)
    due = [keys.delayed_key(queue_id, due_ms, index=0, batch=0) for due_ms in (0, now_ms)]
    if queue.held or (queue.delayed and draft.range(due[0], due[1], 1, DelayedState)):
        return checkpoint
    return idle_at(checkpoint, now_ms)


def idle_at(checkpoint: Checkpoint, now_ms: int) -> Checkpoint:
    """Return the checkpoint of a queue that is idle now. It changes only once in IDLE_PERIOD_MS."""
    is_recent = 0 <= now_ms - checkpoint.idle_time_ms < IDLE_PERIOD_MS
    return checkpoint if is_recent else replace(checkpoint, idle_time_ms=now_ms)


def _rewound(old: Checkpoint, offset: int, visible_ms: int) -> Checkpoint:
    lost_from_time_ms = min(old.lost_from_time_ms, visible_ms) if old.lost_until_ms else visible_ms
    return Checkpoint(old.queue, offset, visible_ms, lost_from_time_ms, max(old.visible_time_ms, old.lost_until_ms))


def _visible_ms(draft: Draft, queue_id: bytes, offset: int) -> int:
    return next(entries_at(draft, queue_id, offset)).visible_ms


def spans_after(draft: Draft, stream: Stream, checkpoints: dict[int, Checkpoint], limit: int) -> list[Span]:
    """Return the next `limit` spans of a stream."""
    queues = [_spans(draft, queue.topic_id, number, checkpoints[number].offset) for number, queue in stream.items()]

    def order(span: Span) -> tuple[int, int, int]:
        split = stream[span.queue].split
        later_splits = sum(span.end_offset <= offset for offset in split.offsets) if split else 0
        return -later_splits, span.visible_ms, span.queue

    return list(islice(merge(*queues, key=order), limit))


def _spans(draft: Draft, topic_id: int, number: int, offset: int) -> Iterator[Span]:
    for entry in entries_at(draft, keys.queue_id_of(topic_id, number), offset):
        end = entry.first_offset
        for record, size in bits.spans(bits.unpack(entry.selected) if entry.selected else bits.full(entry.count)):
            end += size
            if end > offset:
                yield Span(entry.visible_ms, number, end, entry, record, size)
