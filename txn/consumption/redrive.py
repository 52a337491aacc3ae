"""Redriving and deleting selected dead letters, and redelivering finished messages in the same way.

A redrive appends a dead letter's record to the queue again, in an entry that is marked for its group. The message keeps
its id and body. The new offset puts the message behind the other messages of its key, whether or not the old offset was
trimmed. The message starts again at its first attempt, under a higher lease token. Other groups skip the entry
(`skipping`), and browsing omits it.

Commands name dead letters by offset, and a redriven message that becomes a dead letter again has a different offset. So
repeating a command is harmless.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from itertools import groupby

from msgspec.structs import replace

from tallymq.txn.consumption import growth, skip_horizon, unhandled
from tallymq.txn.consumption.dead_letter import record_at, reduce
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import entries_at, is_for, spanned_bits, spanning, unfinished_bits
from tallymq.txn.consumption.replay_epoch import delivery_epoch
from tallymq.txn.messages import hold_queue, placement
from tallymq.txn.messages.queue import append, load
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import DiscardDeadLetters, Redeliver, RedriveDeadLetters
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import DeadLettersRemoved, Redelivered, Rejection
from tallymq.txn.model.state import CursorState, DeadState, QueueEntry, QueueState, Redrive
from tallymq.txn.model.types import REAPPLY_MARKS_VERSION, REDRIVE_DISTANCES_VERSION

REPAIR_HELD = "repair held"
"""The start of a dead letter's reason if the consumer stopped a repair because its handler would send something twice.

Redriving such a dead letter drops the repair mark, so the handler runs as usual and does send.
"""
UNCHECKED_MESSAGES_MAX = 16_384
"""If more messages than this have arrived since the leader looked for overtaken ones, none is appended."""

_Removed = Callable[[int, CursorState, DeadState, list[int]], None]
"""Called with the group's number and cursor, and with each span of dead letters and its removed offsets."""


def discard(draft: Draft, command: DiscardDeadLetters) -> DeadLettersRemoved | Rejection:
    """Delete dead letters. They then count as acknowledged."""
    return _remove(draft, command)


def redrive(draft: Draft, command: RedriveDeadLetters) -> DeadLettersRemoved | Rejection:
    """Move dead letters to the end of their queue, in offset order."""
    queue = draft.get(keys.queue_key(command.topic, command.queue), QueueState)
    is_ordered = queue is not None and queue.ordered_by_key
    if is_ordered and len(command.key_hashes) != len(command.offsets):
        return Rejection.TOPIC_ORDER_CHANGED
    hashes = dict(zip(command.offsets, command.key_hashes, strict=False))

    def requeue(group_number: int, cursor: CursorState, dead: DeadState, removed: list[int]) -> None:
        mark = Redrive(group_number, command.redrive_id)
        earlier = dead.entry.redrive
        is_released = dead.reason.startswith(REPAIR_HELD)
        if earlier is not None and not is_released:
            mark = replace(mark, repair_ms=earlier.repair_ms, skip_held=earlier.skip_held)
        # Stored data: older entries give a reapplied message no repair mark.
        marks_reapplied = not is_released and draft.machine_version() >= REAPPLY_MARKS_VERSION
        key_hashes = hashes if is_ordered else None
        _append_again(draft, command, mark, cursor, dead.entry, removed, key_hashes, marks_reapplied=marks_reapplied)

    # Messages that were committed earlier in this entry come first.
    append_visible(draft)
    if command.checked_offsets and queue is not None and is_ordered:
        # The others stay dead letters.
        command = replace(command, offsets=tuple(_not_overtaken(draft, command, queue, hashes)))
    return _remove(draft, command, requeue)


def _not_overtaken(
    draft: Draft, command: Redeliver | RedriveDeadLetters, queue: QueueState, hashes: dict[int, int]
) -> list[int]:
    """Return the offsets whose key has got no message since the leader's check. `hashes` has each one's key hash."""
    newer = _keys_since_check(draft, command, queue)
    if newer is None:
        return []
    return [offset for offset, key_hash in hashes.items() if hold_queue.pack([key_hash]) not in newer]


def _keys_since_check(draft: Draft, command: Redeliver | RedriveDeadLetters, queue: QueueState) -> set[bytes] | None:
    """Return the key hashes of the messages that arrived after the leader looked for overtaken ones.

    Return None if they cannot be determined: the topic has grown, the messages were trimmed, or there are too many.
    """
    family = growth.family_of(queue, command.queue)
    if len(family) != len(command.checked_offsets):
        return None
    found: set[bytes] = set()
    messages_left = UNCHECKED_MESSAGES_MAX
    for number, offset in zip(family, command.checked_offsets, strict=True):
        member = draft.get(keys.queue_key(command.topic, number), QueueState)
        if member is None or offset < member.first_offset:
            return None
        messages_left -= max(member.next_offset - offset, 0)
        if messages_left < 0:
            return None
        for entry in entries_at(draft, keys.queue_id_of(queue.topic_id, number), offset):
            starts = range(0, len(entry.key_hashes), keys.NUMBER_BYTES)
            found.update(entry.key_hashes[start : start + keys.NUMBER_BYTES] for start in starts)
    return found


def redeliver(draft: Draft, command: Redeliver, epoch: int = 0) -> Redelivered | Rejection:
    """Append finished messages to their queue again, in offset order. Offsets that are not finished are ignored.

    A message keeps its replay epoch, unless `epoch` is later.
    """
    append_visible(draft)
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    group, queue, cursor_id, cursor = found
    if cursor is None:
        return Redelivered(0)
    offsets = sorted({each for each in command.offsets if queue.first_offset <= each < cursor.next_offset})
    named_count = len(offsets)
    if command.checked_offsets and queue.ordered_by_key:
        entries = _by_entry(draft, cursor_id[keys.QUEUE_ID], offsets)
        key_hashes = {each: _hash_at(entry, each) for entry, named in entries for each in named}
        offsets = _not_overtaken(draft, command, queue, key_hashes)
    if command.marks_repair and cursor.dead_letters:
        # The inbox has lost rows, and so it may have lost those of its dead letters.
        cursor = skip_horizon.raised(draft, cursor_id, cursor, cursor.next_offset)
        draft.put(keys.cursor_key(cursor_id), cursor)
    count = 0
    revived: list[int] = []
    for entry, named in _by_entry(draft, cursor_id[keys.QUEUE_ID], offsets):
        if not is_for(draft, cursor_id, entry):
            continue
        start = named[0]
        end = named[-1] + 1
        excluded = unfinished_bits(draft, cursor_id, cursor, start, end)
        dead = dead_bits(draft, cursor_id, cursor, start, end)
        repair_ms = 0 if entry.redrive is None else entry.redrive.repair_ms
        if repair_ms:
            # These dead letters are from an earlier repair that failed, so this one takes their place.
            revived += [each for each in named if (dead >> (each - start)) & 1]
        else:
            excluded |= dead
        mark = Redrive(group.number, command.redrive_id, epoch)
        if command.marks_repair:
            mark = replace(mark, repair_ms=repair_ms or entry.visible_ms, skip_held=command.skip_held)
        finished = [each for each in named if not (excluded >> (each - start)) & 1]
        hashes = {each: _hash_at(entry, each) for each in finished} if queue.ordered_by_key else None
        _append_again(draft, command, mark, cursor, entry, finished, hashes)
        count += len(finished)
    _remove(draft, replace(command, offsets=tuple(revived)))
    return Redelivered(count, overtaken=named_count - len(offsets))


def _by_entry(draft: Draft, queue_id: bytes, offsets: list[int]) -> Iterator[tuple[QueueEntry, list[int]]]:
    """Yield each queue entry that holds some of the ascending `offsets`, with those offsets."""
    start = 0
    while start < len(offsets):
        entry = next(entries_at(draft, queue_id, offsets[start]))
        end = bisect_left(offsets, entry.first_offset + entry.count)
        yield entry, offsets[start:end]
        start = end


def dead_bits(draft: Draft, cursor_id: bytes, cursor: CursorState, start: int, end: int) -> int:
    """Return the dead letters among the offsets [start, end), as bits counted from `start`."""
    if not cursor.dead_letters:
        return 0
    return spanned_bits(spanning(draft, keys.dead_key(cursor_id, start), end, DeadState), start, end)


def _append_again(
    draft: Draft,
    command: Redeliver | RedriveDeadLetters,
    mark: Redrive,
    cursor: CursorState,
    entry: QueueEntry,
    named: list[int],
    hashes: dict[int, int] | None,
    *,
    marks_reapplied: bool = False,
) -> None:
    """Append some offsets of an entry for one group. On a key-ordered queue, `hashes` has the key hash of each.

    With `marks_reapplied`, an offset that a reset has reapplied gets a repair mark, so it stays a repair.
    """
    # Stored data: older entries do not record where a message first stood.
    has_distances = draft.machine_version() >= REDRIVE_DISTANCES_VERSION

    def run_of(numbered: tuple[int, int]) -> tuple[int, int]:
        # The messages of a new entry share an epoch and a distance, so their offsets must have no gap.
        index, offset = numbered
        epoch = max(delivery_epoch(cursor, offset, entry.redrive), mark.replay_epoch)
        return epoch, offset - index if has_distances else 0

    for (epoch, _), members in groupby(enumerate(named), run_of):
        offsets = [offset for _, offset in members]
        records = bits.of([record_at(entry, offset) for offset in offsets])
        packed = b"" if hashes is None else hold_queue.pack([hashes[offset] for offset in offsets])
        marked = replace(mark, replay_epoch=epoch)
        # An epoch is the time of its reset. An entry that was redriven since then has the mark, or was released.
        is_reapplied = epoch > (0 if entry.redrive is None else entry.visible_ms)
        if marks_reapplied and is_reapplied:
            marked = replace(marked, repair_ms=mark.repair_ms or entry.visible_ms)
        queue = load(draft, command.topic, command.queue)
        # After growth a key may belong to another queue, where the old offset means nothing.
        stays = placement.parts_of(queue, command.queue, entry.source, records, packed).keys() == {command.queue}
        if has_distances and stays:
            original_offset = offsets[0] - (0 if entry.redrive is None else entry.redrive.distance)
            marked = replace(marked, distance=queue.next_offset - original_offset)
        append(draft, command.topic, command.queue, entry.source, records, packed, marked)


def _hash_at(entry: QueueEntry, offset: int) -> int:
    return int.from_bytes(keys.packed_part(entry.key_hashes, offset - entry.first_offset), "big")


def _remove(
    draft: Draft, command: DiscardDeadLetters | RedriveDeadLetters | Redeliver, on_removed: _Removed | None = None
) -> DeadLettersRemoved | Rejection:
    """Remove the dead letters at the command's offsets, and ignore its other offsets."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    group, _, cursor_id, cursor = found
    if cursor is None or not cursor.dead_letters:
        return DeadLettersRemoved(0)
    offsets = sorted(set(command.offsets))
    count = 0
    position = 0
    removed_ranges: list[tuple[int, int]] = []
    while position < len(offsets):
        # Seek to each named offset, because one scan over all of them could read any number of other dead letters.
        offset = offsets[position]
        position += 1
        for last_offset, dead in list(spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState)):
            letters = bits.unpack(dead.outstanding)
            position = bisect_right(offsets, last_offset)
            named = offsets[bisect_left(offsets, offset) : position]
            removed = [each for each in named if (letters >> (each - dead.first_offset)) & 1]
            if removed:
                if on_removed is not None:
                    on_removed(group.number, cursor, dead, removed)
                kept = letters ^ bits.of(each - dead.first_offset for each in removed)
                reduce(draft, keys.dead_key(cursor_id, last_offset), dead, kept)
                count += len(removed)
                removed_ranges += [(each, each + 1) for each in removed]
    if count:
        # Only discarded dead letters count as unhandled. A redriven message is accounted for at its new offset.
        ranges = unhandled.added(cursor.unhandled, removed_ranges if isinstance(command, DiscardDeadLetters) else ())
        cursor = replace(cursor, dead_letters=cursor.dead_letters - count, unhandled=ranges)
        draft.put(keys.cursor_key(cursor_id), cursor)
    return DeadLettersRemoved(count)
