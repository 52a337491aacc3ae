"""Queries about topics, queues and groups, and the common import point for the other queries.

A query reads one replica's state, as far as that replica has applied the log.
"""

from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import growth, key_lock, provisional
from tallymq.txn.consumption.group import forgotten, on_topic
from tallymq.txn.consumption.group_options import is_paused
from tallymq.txn.consumption.in_flight import entries_at, is_for, overlapping, watermark_of, within
from tallymq.txn.consumption.lease import leased_span, next_due_ms
from tallymq.txn.maintenance.timer import next_timer_ms as _next_timer_ms
from tallymq.txn.maintenance.trimming import is_held as _is_held
from tallymq.txn.maintenance.trimming import trim_until as _trim_until
from tallymq.txn.maintenance.trimming import watermarks
from tallymq.txn.messages.body import is_body_needed, needed_bodies
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.answers import (
    DeadLetterInfo,
    GroupInfo,
    GroupPosition,
    GroupQueueInfo,
    GroupRecord,
    QueueInfo,
    TopicInfo,
)
from tallymq.txn.model.commands import LeasedRange
from tallymq.txn.model.draft import Draft, decode, reading
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.state import (
    CursorState,
    DeadState,
    FrameState,
    GroupState,
    InFlightRange,
    QueueState,
    TopicState,
)
from tallymq.txn.model.types import Identity, View
from tallymq.txn.queries.delivery import standing
from tallymq.txn.queries.due_checks import (
    check_queue_due,
    check_queue_next_ms,
    check_queues,
    checks_due,
    next_check_ms,
    unanswered_total,
)
from tallymq.txn.queries.nodes import node, nodes, operation, operations, running_operation
from tallymq.txn.queries.transactions import half, halves, in_doubt_total, message, transaction

__all__ = [
    "attempts_max",
    "browse",
    "check_queues",
    "checks_due",
    "dead_letter_counts",
    "dead_letters",
    "forgotten_index",
    "group",
    "group_records",
    "group_record",
    "group_watermarks",
    "group_queue",
    "half",
    "halves",
    "has_leasable",
    "in_doubt_total",
    "is_body_needed",
    "is_held",
    "is_settled",
    "leasable_max",
    "check_queue_due",
    "check_queue_next_ms",
    "message",
    "metadata_index",
    "needed_bodies",
    "next_check_ms",
    "next_timer_ms",
    "node",
    "nodes",
    "operation",
    "operations",
    "queue",
    "queues",
    "running_operation",
    "standing",
    "topic",
    "topics",
    "transaction",
    "trim_until",
    "unanswered_total",
]

UNCOUNTED = 1 << 62
"""More messages than any lease takes."""
CURSORS_AT_ONCE = 32
"""Reading this many keys costs a few times as much as a seek."""


def topic(view: View, name: str) -> TopicInfo | None:
    """Return a topic of the metadata shard."""
    state = reading(view).get(keys.topic_key(name), TopicState)
    return None if state is None else _topic_info(name, state)


def topics(view: View, after: str, limit: int) -> list[TopicInfo]:
    """Return at most `limit` topics whose names sort after `after`, in name order."""
    start = keys.topic_key(after) + b"\0"
    pairs = reading(view).range(start, keys.end_of(keys.TOPICS), limit, TopicState)
    return [_topic_info(key[keys.AFTER_PREFIX].decode(), state) for key, state in pairs]


def _topic_info(name: str, state: TopicState) -> TopicInfo:
    return TopicInfo(
        name=name,
        topic_id=state.topic_id,
        queue_shards=state.queue_shards,
        retention_ms=state.retention_ms,
        retention_bytes=state.retention_bytes,
        deleting=state.deleting,
        deletion=state.deletion,
        confirmed=state.confirmed,
        ordered_by_key=state.ordered_by_key,
        options=state.options,
        earlier_counts=state.earlier_counts,
    )


def metadata_index(view: View) -> int:
    """Return the highest metadata shard index that this shard's queues were created or dropped at."""
    return reading(view).counts().metadata_index


def is_settled(view: View, topic: str, topic_id: int, queue: int, deletion: int) -> bool:
    """Return whether a queue of this shard can no longer be used while this deletion of its topic stands.

    The queue must be closed or absent, and a proposer that has not seen the deletion must be unable to open or create
    it.
    """
    state = reading(view).get(keys.queue_key(topic, queue), QueueState)
    is_open = state is not None and state.topic_id == topic_id and not state.dropping
    return not is_open and metadata_index(view) >= deletion


def group(view: View, name: str) -> GroupInfo | None:
    """Return a consumer group as this shard knows it."""
    state = reading(view).get(keys.group_key(name), GroupState)
    return None if state is None else _group_info(name, state)


def attempts_max(view: View, group: str, topic: str) -> int:
    """Return how many attempts a group's messages of a topic get, or 0 if the group is unknown."""
    stored = view.get(keys.group_key(group))
    return 0 if stored is None else on_topic(decode(stored, GroupState), topic).attempts_max


def group_record(view: View, name: str) -> GroupRecord | None:
    """Return this shard's record of a group name, even if the group was deleted."""
    state = reading(view).get(keys.group_key(name), GroupState)
    return None if state is None else _group_record(name, state, forgotten_index(view))


def forgotten_index(view: View) -> int:
    """Return the index of the metadata shard up to which this shard has removed the tombstones of groups."""
    return forgotten(reading(view))


def kept_until_ms(view: View, name: str) -> int:
    """Return the time before which a group of the metadata shard does not expire."""
    state = reading(view).get(keys.group_key(name), GroupState)
    return 0 if state is None else state.kept_until_ms


def group_records(view: View, after: str, limit: int) -> list[GroupRecord]:
    """Return this shard's records of at most `limit` group names that sort after `after`, in name order."""
    start = keys.group_key(after) + b"\0"
    pairs = reading(view).range(start, keys.end_of(keys.GROUPS), limit, GroupState)
    index = forgotten_index(view)
    return [_group_record(key[keys.AFTER_PREFIX].decode(), state, index) for key, state in pairs]


def _group_record(name: str, state: GroupState, index: int) -> GroupRecord:
    return GroupRecord(name, _group_info(name, state), state.deletion, state.leaving, index)


def _group_info(name: str, state: GroupState) -> GroupInfo | None:
    settings = (state.attempts_max, state.lease_ms, state.backoff_ms_min, state.backoff_ms_max)
    is_there = state.number > 0 and not state.leaving
    return GroupInfo(name, *settings, state.policies, state.options, state.options_version) if is_there else None


def queue(view: View, topic: str, queue: int) -> QueueInfo | None:
    """Return a queue that this shard owns."""
    state = reading(view).get(keys.queue_key(topic, queue), QueueState)
    return None if state is None else _queue_info(topic, queue, state)


def queues(view: View, after_topic: str, after_queue: int, limit: int) -> list[QueueInfo]:
    """Return at most `limit` queues after the given one (empty topic: from the first), shorter topic names first."""
    start = keys.queue_key(after_topic, after_queue) + b"\0" if after_topic else keys.QUEUES
    pairs = reading(view).range(start, keys.end_of(keys.QUEUES), limit, QueueState)
    return [_queue_info(*keys.queue_name(key), state) for key, state in pairs]


def _queue_info(topic: str, queue: int, state: QueueState) -> QueueInfo:
    return QueueInfo(
        topic=topic,
        queue=queue,
        topic_id=state.topic_id,
        queue_count=state.queue_count,
        first_offset=state.first_offset,
        next_offset=state.next_offset,
        in_doubt=state.in_doubt,
        delayed=state.delayed,
        record_bytes=state.record_bytes,
        retention_ms=state.retention_ms,
        retention_bytes=state.retention_bytes,
        dropping=state.dropping,
        ordered_by_key=state.ordered_by_key,
        held=state.held,
        split_count=0 if state.split is None else state.split.queue_count,
        options=state.options,
        redriven=state.redriven,
    )


def cursor_id_of(draft: Draft, group: str, topic: str, queue: int) -> bytes | None:
    """Return the id of a group's cursor on a queue, or None if the group or the queue does not exist."""
    group_state = draft.get(keys.group_key(group), GroupState)
    queue_state = draft.get(keys.queue_key(topic, queue), QueueState)
    if group_state is None or queue_state is None:
        return None
    return keys.cursor_id_of(queue_state.topic_id, queue, group_state.number)


def group_queue(view: View, group: str, topic: str, queue: int) -> GroupQueueInfo | None:
    """Return a group's position on a queue, or None if it has none yet."""
    draft = reading(view)
    cursor_id = cursor_id_of(draft, group, topic, queue)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState) if cursor_id is not None else None
    if cursor_id is None or cursor is None:
        return None
    return GroupQueueInfo(
        group=group,
        topic=topic,
        queue=queue,
        floor_offset=watermark_of(draft, cursor_id, cursor),
        next_offset=cursor.next_offset,
        leased=cursor.leased,
        waiting=cursor.waiting,
        dead_letters=cursor.dead_letters,
        behind=cursor.behind,
        is_unstarted=cursor.is_provisional,
    )


def is_leased(view: View, group: str, leased: LeasedRange) -> bool:
    """Return whether a lease still holds any message of a range."""
    draft = reading(view)
    cursor_id = cursor_id_of(draft, group, leased.topic, leased.queue)
    start, end = leased.first_offset, leased.first_offset + leased.count
    found = () if cursor_id is None else overlapping(draft, cursor_id, start, end)
    return any(each.lease == leased.lease and within(each, start, end) for _, each in found)


def group_watermarks(view: View, topic: str, queue: int) -> dict[str, int]:
    """Return the ack watermark of each group with a position on a queue."""
    draft = reading(view)
    state = draft.get(keys.queue_key(topic, queue), QueueState)
    return {} if state is None else dict(watermarks(draft, keys.queue_id_of(state.topic_id, queue)))


def group_cursors(view: View, group: str, start: bytes) -> tuple[list[GroupPosition], bytes | None]:
    """Return a group's cursors among a few from key `start` (b"": the first), and the next `start` or None.

    Cursors are sorted by queue, so this passes those of other groups, but only by their keys, and seeks past the rest
    of a queue that has many.
    """
    state = reading(view).get(keys.group_key(group), GroupState)
    if state is None or not state.number:
        return [], None
    own = keys.number_part(state.number)
    pairs = view.range(max(start, keys.CURSORS), keys.end_of(keys.CURSORS), CURSORS_AT_ONCE)
    found = [position_of(key, decode(value, CursorState)) for key, value in pairs if key.endswith(own)]
    if len(pairs) < CURSORS_AT_ONCE:
        return found, None
    last = pairs[-1][0]
    queue_part = keys.CURSORS + last[keys.KEY_QUEUE_ID]
    return found, queue_part + own if last < queue_part + own else keys.end_of(queue_part)


def read_topics(
    view: View, first: str, last: str, start: bytes, limit: int
) -> tuple[dict[tuple[str, str], bool], bytes | None]:
    """Return the topics of the groups from `first` to `last`, among `limit` cursors from key `start` (b"": the first).

    Each pair of group and topic has whether the group has chosen its start there. Also return the next `start` or None.
    """
    draft = reading(view)
    found: dict[tuple[str, str], bool] = {}
    page = draft.range(max(start, keys.CURSORS), keys.end_of(keys.CURSORS), limit + 1, CursorState)
    for key, cursor in page[:limit]:
        pair = cursor.group, cursor.topic
        if not first <= cursor.group <= last or found.get(pair) in (True, not cursor.is_provisional):
            continue
        # The cursors of a deleted group or topic stay for a while, and the name may be in use again.
        if key[keys.KEY_CURSOR_ID] == cursor_id_of(draft, *pair, keys.queue_number_of(key[keys.KEY_QUEUE_ID])):
            found[pair] = not cursor.is_provisional
    return found, page[limit][0] if len(page) > limit else None


def position_of(key: bytes, cursor: CursorState) -> GroupPosition:
    """Return the group and queue of a stored cursor."""
    queue_id = key[keys.KEY_QUEUE_ID]
    return GroupPosition(cursor.group, cursor.topic, keys.topic_id_of(queue_id), keys.queue_number_of(queue_id))


def dead_letter_cursors(view: View, after: bytes, limit: int) -> tuple[list[tuple[bytes, CursorState]], bytes | None]:
    """Return at most `limit` cursors with dead letters after key `after` (b"": from the first), with their keys.

    Also return the key to resume after, or None at the end. Each costs one seek, and the other cursors nothing.
    """
    found: list[tuple[bytes, CursorState]] = []
    for _ in range(limit):
        start = keys.end_of(keys.DEAD_LETTERS + after[keys.AFTER_PREFIX]) if after else keys.DEAD_LETTERS
        if not (first := view.range(start, keys.end_of(keys.DEAD_LETTERS), 1)):
            return found, None
        after = keys.cursor_key(first[0][0][keys.KEY_CURSOR_ID])
        if (cursor := reading(view).get(after, CursorState)) and cursor.dead_letters:
            found.append((after, cursor))
    return found, after


def dead_letter_counts(view: View, after: bytes, limit: int) -> tuple[Counter[tuple[str, str]], bytes | None]:
    """Like `dead_letter_cursors`, but count by group and topic. A group that is still being removed is included."""
    cursors, resume = dead_letter_cursors(view, after, limit)
    found = Counter[tuple[str, str]]()
    for _, cursor in cursors:
        found[cursor.group, cursor.topic] += cursor.dead_letters
    return found, resume


def has_frame(view: View, identity: Identity) -> bool:
    """Return whether a frame was stored and is still remembered."""
    return reading(view).get(keys.frame_key(identity.instance, identity.sequence), FrameState) is not None


def has_position(view: View, group: str, topic_id: int, queue: int) -> bool:
    """Return whether a group has a position on a queue of the topic with this id. A provisional cursor is none."""
    draft = reading(view)
    state = draft.get(keys.group_key(group), GroupState)
    if state is None or state.leaving:
        return False
    return provisional.position(draft, keys.cursor_id_of(topic_id, queue, state.number)) is not None


def has_leasable(view: View, group: str, topic: str, queue: int, now_ms: int) -> bool:
    """Return whether a Lease command would find messages, or give a new group its position on the queue."""
    return leasable_max(view, group, topic, queue, now_ms) > 0


def leasable_max(view: View, group: str, topic: str, queue: int, now_ms: int) -> int:
    """Return the most messages that a Lease command could find: `UNCOUNTED` for a new group, or if retries are due."""
    draft = reading(view)
    info = draft.get(keys.queue_key(topic, queue), QueueState)
    if info is None:
        return 0
    cursor_id = cursor_id_of(draft, group, topic, queue)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState) if cursor_id is not None else None
    if cursor_id is None or cursor is None or cursor.is_provisional:
        return UNCOUNTED
    state = draft.get(keys.group_key(group), GroupState)
    if cursor.clearing_from or (state is not None and state.options and is_paused(state, topic)):
        return 0
    if info.split is not None and growth.is_blocked(draft, topic, cursor_id, info):
        return 0
    if 0 < next_due_ms(draft, cursor_id, cursor) <= now_ms:
        return UNCOUNTED
    return max(info.next_offset - max(cursor.next_offset, info.first_offset), 0)


def dead_letters(view: View, group: str, topic: str, queue: int, after_offset: int, limit: int) -> list[DeadLetterInfo]:
    """Return at most `limit` dead letters with offsets above `after_offset` (-1: from the first), in offset order."""
    draft = reading(view)
    cursor_id = cursor_id_of(draft, group, topic, queue)
    if cursor_id is None:
        return []
    start = keys.dead_key(cursor_id, after_offset + 1)
    found: list[DeadLetterInfo] = []
    for _, dead in draft.range(start, keys.offsets_end(start), limit, DeadState):
        found.extend(letter for letter in _letters(topic, queue, dead) if letter.offset > after_offset)
        if len(found) >= limit:
            break
    return found[:limit]


def _letters(topic: str, queue: int, dead: DeadState) -> Iterator[DeadLetterInfo]:
    source = dead.entry.source
    selected = bits.unpack(dead.entry.selected) if dead.entry.selected else bits.full(source.reference.count)
    for start, span in bits.spans(bits.unpack(dead.outstanding)):
        for offset in range(dead.first_offset + start, dead.first_offset + start + span):
            record = bits.find(selected, offset - dead.entry.first_offset)
            yield DeadLetterInfo(
                topic=topic,
                queue=queue,
                offset=offset,
                attempts=dead.attempts,
                reason=dead.reason,
                time_ms=dead.time_ms,
                reference=source.reference,
                record=record,
                instance=source.instance,
                sequence=source.sequence,
                position=source.first_position + record,
            )


def browse(
    view: View, topic: str, queue: int, offset: int, records_max: int, group_number: int = 0
) -> list[LeasedSpan]:
    """Return the messages at `records_max` offsets from `offset` on, as leased spans with attempt and lease 0.

    Redriven messages are for one group, and are omitted unless it has `group_number`. Their attempt is the number of
    earlier failures. An empty result need not be the queue's end.
    """
    draft = reading(view)
    state = draft.get(keys.queue_key(topic, queue), QueueState)
    if state is None:
        return []
    start = max(offset, state.first_offset)
    wanted = min(records_max, state.next_offset - start)
    if wanted <= 0:
        return []
    scanned = InFlightRange(first_offset=start, outstanding=b"", attempt=0, lease=0, due_ms=0, consumer=0)
    spans: list[LeasedSpan] = []
    for entry in entries_at(draft, keys.queue_id_of(state.topic_id, queue), start):
        first, end = max(entry.first_offset, start), min(entry.first_offset + entry.count, start + wanted)
        if entry.redrive is None:
            spans.append(leased_span(topic, queue, entry, first, end - first, scanned))
        elif is_for(draft, keys.cursor_id_of(state.topic_id, queue, group_number), entry):
            retried = replace(scanned, attempt=entry.redrive.attempts)
            spans.append(leased_span(topic, queue, entry, first, end - first, retried))
        if end == start + wanted:
            break
    return spans


def redriven_until(view: View, topic: str, queue: int) -> int:
    """Return the offset from which `browse` omits nothing."""
    state = reading(view).get(keys.queue_key(topic, queue), QueueState)
    return 0 if state is None else state.redriven_until


def visible_ms(view: View, topic_id: int, queue: int, offset: int) -> int | None:
    """Return when the message at a retained offset became visible, or None if the queue ends before it."""
    entry = next(entries_at(reading(view), keys.queue_id_of(topic_id, queue), offset), None)
    return None if entry is None else entry.visible_ms


def earliest_visible_ms(view: View, topic_id: int, queue: int, offset: int) -> int | None:
    """Like `visible_ms`, but no later than any message that follows, even if the shard's time has stepped back."""
    draft = reading(view)
    entry = next(entries_at(draft, keys.queue_id_of(topic_id, queue), offset), None)
    return None if entry is None else jumps.earliest_ms(draft, entry)


def next_timer_ms(view: View) -> int:
    """Return when the next Expire is due, or NO_TIMER."""
    return _next_timer_ms(reading(view))


def trim_until(view: View, topic: str, queue: int, now_ms: int, limit: int) -> int:
    """Return the offset below which a queue's messages are past retention, reading at most `limit` batches.

    Return -1 if the queue does not exist or is being dropped.
    """
    draft = reading(view)
    state = draft.get(keys.queue_key(topic, queue), QueueState)
    return -1 if state is None or state.dropping else _trim_until(draft, state, queue, now_ms, limit)


def is_held(view: View, topic: str, queue: int) -> bool:
    """Return whether some group has not finished the queue's oldest batch, so that nothing can be trimmed."""
    draft = reading(view)
    state = draft.get(keys.queue_key(topic, queue), QueueState)
    return state is not None and _is_held(draft, keys.queue_id_of(state.topic_id, queue), state)


def key_hashes(view: View, topic: str, number: int, first_offset: int, count: int) -> set[int]:
    """Return the key hashes of a range of messages on a key-ordered queue."""
    draft = reading(view)
    state = draft.get(keys.queue_key(topic, number), QueueState)
    if state is None:
        return set()
    queue_id = keys.queue_id_of(state.topic_id, number)
    return {key_hash for _, key_hash in key_lock.key_hashes_at(draft, queue_id, first_offset, bits.full(count))}
