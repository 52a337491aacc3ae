"""Log recovery at startup: scan, tell a torn tail from damage, make the tail durable and open a new segment.

Nothing on disk is changed until it is certain that no synced data is missing, or that other replicas can restore it.

The valid records that are kept beyond the synced mark are rewritten, because after a failed sync the kernel may treat
their pages as clean although they never reached the disk.
"""

import errno
import logging
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from tallymq.raftlog.errors import LogDamaged, LogFull
from tallymq.raftlog.storage.disk import Disk, DiskFile
from tallymq.raftlog.storage.keys import checkpoint_key, scrub_key
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.checkpoint import BEGINNING, Checkpoint, decode_checkpoint
from tallymq.raftlog.wal.damage import DamagedLogReader
from tallymq.raftlog.wal.dropped_entries import save_dropped
from tallymq.raftlog.wal.group_commits import GroupCommitIndex
from tallymq.raftlog.wal.high_mark import Extent, HighMark
from tallymq.raftlog.wal.payloads import Base, Position, SegmentStart, encode_segment
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import BLOCK_BYTES, FORMAT_VERSION, Kind, encode_header, round_up
from tallymq.raftlog.wal.replay import Replay
from tallymq.raftlog.wal.segments import Segments
from tallymq.raftlog.wal.shard_log import ShardLog, count_shards

LOG = logging.getLogger(__name__)

_MISSING_COUNTED_MAX = 1_000
"""A damaged checkpoint may name billions of segments."""
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
FULL_SIZE_SEGMENTS_MIN = 4
"""A new segment gets its full size only if this many fit on the disk.

With the default settings, that holds until the free space is half a gigabyte above the point where messages are
rejected.
"""
SMALL_SHARE = 16
"""If space is lower than that, the size of a new segment is divided by this number."""
FIRST_ALLOCATION_BYTES = 1 << 20
"""The initial size of the segment that recovery opens. The segment grows as it fills (`grow_segment`)."""
GROUP_COMMIT_MAX = 1 << 63
"""The highest valid group commit number in a checkpoint.

Numbers start at 1 and have 64 bits. No node gets near this value, and counting on from a higher number could overflow.
"""
_COPY_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Recovered:
    """The recovered log and the new segment opened for appending.

    `end` and `end_crc` describe the new segment's first record. Everything before `end` is synced. The caller owns
    `file` and `high_mark`.
    """

    shards: dict[int, ShardLog]
    group_commits: GroupCommitIndex
    end: Position
    end_crc: int
    file: DiskFile
    capacity: int
    bytes_read: int
    entries_read: int
    checkpoint: Checkpoint
    lost: Mapping[int, Base]
    high_mark: HighMark


def recover(
    disk: Disk,
    segments: Segments,
    store: Store,
    segment_bytes: int,
    draw_salt: Callable[[], int],
    may_lose: Callable[[int], bool] = lambda shard: False,
    *,
    salvages: bool = False,
) -> Recovered:
    """Replay the log from the store's checkpoint and prepare it for appending.

    `may_lose(shard)` says whether other replicas can restore the shard's missing records. For `salvages`, see
    `LogSettings`.

    Raises:
        LogDamaged: Synced data is missing and cannot be restored. Nothing was changed.
        LogFull, StoreFull: There is no space for a new segment, or to record the entries that a reset drops.
        DirectoryFormatUnknown: A later version wrote the log.
    """
    value, mark = store.get(checkpoint_key()), HighMark(disk)
    try:
        checkpoint = BEGINNING if value is None else decode_checkpoint(value)
        _check_beginning(segments, checkpoint, mark.extent.segment, known=value is not None)
        reader, replay = _read(segments, store, checkpoint, may_lose)
        loss = mark.describe_loss(segments, checkpoint.start, reader.end)
        if reader.needed > reader.end and not (loss and _is_only_the_end_lost(segments, reader, checkpoint)):
            raise _damaged(reader)
        if loss:
            replay.lose_end(mark.extent.shard_count, salvages=salvages)
            if not all(map(may_lose, replay.frozen)):
                raise _end_lost(loss)
        shards = replay.finish()
    except (struct.error, UnicodeDecodeError) as error:
        raise LogDamaged(
            f"The log, its checkpoint or the store contains invalid data ({error}); nothing was changed."
        ) from error
    if loss:
        LOG.error("the log has lost its end, and perhaps acknowledged writes: %s", loss)
        _accept_lost_end(mark, segments, store, reader.end, draw_salt())
    elif not mark.is_valid and reader.end.segment:
        LOG.warning("the log's end cannot be checked: its high mark is lost, or an earlier version wrote the log")
    _rewrite_unsynced(segments, reader.synced, reader.end)
    _remove_outside(disk, segments, checkpoint, reader.end.segment)
    # Free the preallocated tail first: a full disk may have no other space for the new segment, which records where the
    # old segment ends. The checks above showed that the removed bytes are not part of the log.
    if reader.end.segment in segments and not loss:
        mark.shrink_segment(segments, reader.end.segment, round_up(reader.end.offset))
    save_dropped(store, shards, replay.dropped)
    try:
        end, crc, file, capacity = _open_segment(disk, segments, reader, mark.extent.segment, segment_bytes, draw_salt)
        mark.start_segment(end, Extent(end.segment, capacity, max(mark.extent.shard_count, count_shards(shards))))
    except OSError as error:
        if error.errno in NO_SPACE:
            raise LogFull("The disk is too full for a new log segment: free some space and start again.") from error
        raise
    return Recovered(
        shards,
        replay.group_commits,
        end,
        crc,
        file,
        capacity,
        reader.bytes_read,
        replay.entries,
        checkpoint,
        replay.lost,
        mark,
    )


def _read(
    segments: Segments, store: Store, checkpoint: Checkpoint, may_lose: Callable[[int], bool]
) -> tuple[LogReader, Replay]:
    """Scan the log. If synced data is missing, scan again and continue past the damage."""
    reader, replay = LogReader(segments, checkpoint), Replay(checkpoint, store)
    for found in reader.records():
        replay.take(found)
    if reader.needed <= reader.end:
        return reader, replay
    further, replayed = DamagedLogReader(segments, checkpoint, reader.needed), Replay(checkpoint, store)
    for found in further.records():
        replayed.take(found)
    replayed.lose(further.lost_at_end)
    is_known = further.is_attributed and further.needed <= further.end
    return (further, replayed) if is_known and all(map(may_lose, replayed.frozen)) else (reader, replay)


def _is_only_the_end_lost(segments: Segments, reader: LogReader, checkpoint: Checkpoint) -> bool:
    """Return whether only the checkpoint says that more was synced, and no valid segment follows the damage."""
    later = [number for number in segments.numbers() if number > reader.end.segment]
    return reader.needed <= checkpoint.synced and not any(map(segments.read_segment_record, later))


def _accept_lost_end(mark: HighMark, segments: Segments, store: Store, end: Position, salt: int) -> None:
    """Durably record the loss before recovery hides it, and pad the log up to `end`, which may be the checkpoint."""
    mark.set_end_lost(is_lost=True)
    if end.segment:
        segments.extend(end.segment, end.offset, salt)
    # The store may refer to lost bodies. Deleting the scrub's saved position makes the scrub begin a pass at once,
    # which repairs them.
    store.write([(scrub_key(), None)])


def _end_lost(loss: str) -> LogDamaged:
    return LogDamaged(
        f"The log has lost its end, and perhaps acknowledged writes: {loss}; nothing was changed. If no other node has "
        "the data, `tallymqd recover` continues with what is left."
    )


def _damaged(reader: LogReader) -> LogDamaged:
    if reader.synced > reader.end:
        why = f"it had been synced up to byte {reader.synced.offset} of segment {reader.synced.segment}"
    else:
        why = f"the disk reports an error at byte {reader.unreadable.offset - 1} of segment {reader.unreadable.segment}"
    return LogDamaged(
        f"The log is damaged: {why}, but it can be read only up to byte {reader.end.offset} of segment "
        f"{reader.end.segment}; nothing was changed."
    )


def _check_beginning(segments: Segments, checkpoint: Checkpoint, newest: int, *, known: bool) -> None:
    """Raise LogDamaged unless the log reaches the checkpoint. A loss in segment `newest` is left to the high mark."""
    if not 0 < checkpoint.start_group_commit <= GROUP_COMMIT_MAX:
        raise LogDamaged(
            f"The log checkpoint contains invalid data (group commit {checkpoint.start_group_commit}); "
            "nothing was changed."
        )
    numbers = segments.numbers()
    if not known and numbers and numbers[0] != 1:
        raise LogDamaged(
            f"The log begins with segment {numbers[0]}, but the store has no checkpoint: the log or the store "
            "was lost or belongs to another node."
        )
    absent = (number for number in checkpoint.earlier_segments() if number not in segments)
    missing = list(islice(absent, _MISSING_COUNTED_MAX))
    if known and missing:
        count = f"at least {len(missing)}" if len(missing) == _MISSING_COUNTED_MAX else len(missing)
        raise LogDamaged(
            f"Segment {missing[0]} of the log is missing but still needed ({count} "
            f"missing in all, the log begins with segment {checkpoint.first_segment}); nothing was changed."
        )
    start = checkpoint.start
    is_short = start.segment not in segments or segments.length(start.segment) < start.offset
    if known and is_short and start.segment != newest:
        raise LogDamaged(
            f"The store was written up to byte {start.offset} of segment {start.segment} of the log, which is missing."
        )


def _open_segment(
    disk: Disk, segments: Segments, reader: LogReader, newest: int, segment_bytes: int, draw_salt: Callable[[], int]
) -> tuple[Position, int, DiskFile, int]:
    """Create the segment that follows the valid log, and sync its first record, which states where the valid log ends.

    Lost segments through number `newest` are replaced by empty segments. The store may still point into them, and must
    not find other bodies there. Returns the end and crc of the new record, the open file and its capacity in bytes.
    """
    end, crc = reader.end, reader.end_crc
    while True:
        number, salt = end.segment + 1, draw_salt()
        buffers, crc, length = first_record(
            salt, SegmentStart(FORMAT_VERSION, number, end, reader.group_commit, end), crc
        )
        size = min(segment_bytes, FIRST_ALLOCATION_BYTES) if number > newest else BLOCK_BYTES
        file, capacity = create_segment(segments, number, salt, size, 2 * BLOCK_BYTES)
        file.write(0, buffers)
        file.synchronize()
        disk.synchronize_names()
        end = Position(number, length)
        if number > newest:
            return end, crc, file, capacity
        file.close()


def create_segment(segments: Segments, number: int, salt: int, segment_bytes: int, needed: int) -> tuple[DiskFile, int]:
    """Create a segment of `segment_bytes`, or of `needed` bytes if that is more. Return the file and its size.

    When space is low the segment is small, because preallocation takes space from the store, which must compact before
    any can be reclaimed. Raises OSError if even a small segment does not fit.
    """
    usual, small = max(segment_bytes, needed), max(segment_bytes // SMALL_SHARE, needed)
    if segments.free_bytes() >= FULL_SIZE_SEGMENTS_MIN * segment_bytes:
        try:
            return segments.create(number, salt, usual), usual
        except OSError as error:
            # A quota may allow less than the disk's free space.
            if error.errno not in NO_SPACE:
                raise
    return segments.create(number, salt, small), small


def grow_segment(segments: Segments, file: DiskFile, segment_bytes: int, needed: int) -> int:
    """Extend the newest segment to at least `needed` bytes and return its size, or 0 if it cannot grow that far.

    The size doubles, up to what `create_segment` would choose now. The next sync of the file makes it durable.
    """
    has_space = segments.free_bytes() >= FULL_SIZE_SEGMENTS_MIN * segment_bytes
    size_max = segment_bytes if has_space else segment_bytes // SMALL_SHARE
    if needed > size_max:
        return 0
    before = file.length()
    size = min(max(2 * before, needed), size_max)
    try:
        file.allocate(size)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        # A failed allocation may keep the blocks that it did get, and the store needs them.
        file.truncate(before)
        return 0
    return size


def first_record(salt: int, start: SegmentStart, previous: int) -> tuple[list[bytes], int, int]:
    """Return the buffers, crc and length of a segment's first record."""
    payload = encode_segment(start)
    header, crc = encode_header(salt, previous, 0, Kind.SEGMENT, (payload,), len(payload))
    return [header, payload], crc, len(header) + len(payload)


def _rewrite_unsynced(segments: Segments, synced: Position, end: Position) -> None:
    """Rewrite, byte for byte, everything that was read above the synced position, and sync it.

    That data may exist only in the page cache: a sync that failed or never ran can leave pages that no later sync
    writes. Unreadable blocks are left alone, because they hold no valid record.
    """
    for number in range(max(synced.segment, 1), end.segment + 1):
        begin = synced.offset if number == synced.segment else 0
        until = end.offset if number == end.segment else segments.length(number)
        if begin >= until:
            continue
        file = segments.writable(number)
        try:
            for offset in range(begin, until, _COPY_BYTES):
                data, unreadable = segments.read_with_errors(number, offset, min(_COPY_BYTES, until - offset))
                for start, part in _between(data, offset, unreadable):
                    file.write(start, [part])
            file.synchronize()
        finally:
            file.close()


def _between(data: bytes, offset: int, gaps: Sequence[int]) -> Iterator[tuple[int, bytes]]:
    """Yield the parts of `data`, read at `offset`, that lie outside the blocks starting at `gaps`."""
    start = offset
    for gap in gaps:
        if gap > start:
            yield start, data[start - offset : gap - offset]
        start = gap + BLOCK_BYTES
    if start < offset + len(data):
        yield start, data[start - offset :]


def _remove_outside(disk: Disk, segments: Segments, checkpoint: Checkpoint, last: int) -> None:
    """Delete the released segments, and those after `last`."""
    _remove(disk, segments, [number for number in segments.numbers() if checkpoint.is_released(number)])
    # Newest first, so that a crash never leaves a gap in the segment numbers.
    _remove(disk, segments, [number for number in reversed(segments.numbers()) if number > last])


def _remove(disk: Disk, segments: Segments, surplus: list[int]) -> None:
    """Delete segments in the given order."""
    for number in surplus:
        segments.remove(number)
    if surplus:
        disk.synchronize_names()
