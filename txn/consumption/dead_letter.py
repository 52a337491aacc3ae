"""Deleting and compacting dead letters.

A deleted dead letter counts as acknowledged, so a late acknowledgement under one of its old leases succeeds.

A dead letter keeps all the bodies of its Raft entry in the log. Compaction stores a copy of the dead letter's own
record and refers to the copy instead, so that the original entry can be reclaimed.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.txn.consumption import unhandled
from tallymq.txn.consumption.group import find_cursor
from tallymq.txn.consumption.in_flight import spanning, trimmed
from tallymq.txn.consumption.removal import DEAD_LETTERS
from tallymq.txn.messages import usage
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import CompactDeadLetters, DropDeadLetters
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import DeadLettersDropped, Done, Rejection
from tallymq.txn.model.state import DeadState, QueueEntry
from tallymq.txn.model.types import Reference


def drop(draft: Draft, command: DropDeadLetters) -> DeadLettersDropped | Rejection:
    """Delete the oldest dead letters of a group on a queue, at most `limit` keys."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    _, _, cursor_id, cursor = found
    if cursor is None or not cursor.dead_letters:
        return DeadLettersDropped(0, 0, complete=True)
    keys_max = max(command.limit, 1)
    keys_removed = 0
    dropped = 0
    ranges = cursor.unhandled
    start = keys.dead_key(cursor_id, 0)
    for key, dead in draft.range(start, keys.offsets_end(start), keys_max, DeadState):
        if dead.time_ms > command.until_ms:
            break
        DEAD_LETTERS.remove(draft, key, dead)
        keys_removed += 1
        dropped += bits.unpack(dead.outstanding).bit_count()
        ranges = unhandled.added(ranges, unhandled.spans_of(dead.first_offset, bits.unpack(dead.outstanding)))
    left = cursor.dead_letters - dropped
    if dropped:
        draft.put(keys.cursor_key(cursor_id), replace(cursor, dead_letters=left, unhandled=ranges))
    return DeadLettersDropped(dropped, left, complete=keys_removed < keys_max or left == 0)


def compact(draft: Draft, command: CompactDeadLetters, batch_first: int) -> Done | Rejection:
    """Point spans of dead letters to the command's batches. A span that has changed meanwhile is skipped."""
    found = find_cursor(draft, command.group, command.topic, command.topic_id, command.queue)
    if isinstance(found, Rejection):
        return found
    cursor_id = found.cursor_id
    for number, (batch, offset) in enumerate(zip(command.batches, command.offsets, strict=False), batch_first):
        for last_offset, dead in list(spanning(draft, keys.dead_key(cursor_id, offset), offset + 1, DeadState)):
            # Only the first span may be split off, because the spans of two values must not overlap.
            first, record, count = next(spans_of(dead))
            if first != offset or count != batch.count:
                continue
            span = bits.full(count)
            source = dead.entry.source
            reduce(draft, keys.dead_key(cursor_id, last_offset), dead, bits.unpack(dead.outstanding) ^ span)
            reference = Reference(draft.index, number, batch.start, batch.length, batch.crc32c, count)
            source = replace(source, reference=reference, first_position=source.first_position + record)
            entry = replace(dead.entry, first_offset=offset, count=count, selected=b"", source=source)
            copy = replace(dead, outstanding=bits.pack(span), entry=entry, is_compacted=True)
            usage.put(draft, keys.dead_key(cursor_id, offset + count - 1), None, copy)
            draft.need_body(draft.index)
    return Done()


def spans_of(dead: DeadState) -> Iterator[tuple[int, int, int]]:
    """Yield (first offset, first record, length) for each span of dead letters with consecutive offsets and records."""
    entry = dead.entry
    for start, length in bits.spans(bits.unpack(dead.outstanding)):
        offset = dead.first_offset + start
        while length:
            record = record_at(entry, offset)
            count = length
            if entry.selected:
                # The entry holds only some records of its batch, so consecutive offsets may skip a record.
                _, consecutive_records = next(bits.spans(bits.unpack(entry.selected) >> record))
                count = min(length, consecutive_records)
            yield offset, record, count
            offset += count
            length -= count


def record_at(entry: QueueEntry, offset: int) -> int:
    """Return the number within its batch of the record at one of an entry's offsets."""
    rank = offset - entry.first_offset
    return bits.find(bits.unpack(entry.selected), rank) if entry.selected else rank


def reduce(draft: Draft, key: bytes, dead: DeadState, kept: int) -> None:
    """Keep only the dead letters with the bits `kept` in the value at `key`, and delete the others."""
    if not kept:
        DEAD_LETTERS.remove(draft, key, dead)
        return
    usage.put(draft, key, dead, None)
    first_offset, last_offset, kept = trimmed(dead.first_offset, kept)
    rest = replace(dead, first_offset=first_offset, outstanding=bits.pack(kept))
    usage.put(draft, keys.dead_key(key[keys.KEY_CURSOR_ID], last_offset), None, rest)
