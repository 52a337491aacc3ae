"""Corrupt the log where it does most harm: in records that recovery must read and that other nodes rely on."""

from random import Random

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.storage.keys import checkpoint_key
from tallymq.raftlog.wal.checkpoint import BEGINNING, decode_checkpoint
from tallymq.raftlog.wal.damage import DamagedLogReader
from tallymq.raftlog.wal.high_mark import HIGH_MARK_FILE
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.payloads import NOWHERE, Position
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, RAFT_KINDS, Kind, Record
from tallymq.raftlog.wal.segments import Segments, segment_name
from tests.simulator.disk import SimulatedContent, SimulatedDisk, SimulatedStore

ROUNDS_SHARE = 0.2
"""How often a group commit's header record may be chosen. Losing it loses all records of the group commit."""


def decay(disk: SimulatedDisk, store: SimulatedStore, stated: Position, chance: Random) -> Position:
    """Corrupt a record between the store's checkpoint and `stated`. Return its position, or NOWHERE if none."""
    segments = Segments(disk, 4)
    found = _records(segments, store, stated)
    # Spare the segment header: without it the file is unreadable, and there is no recovery to test.
    found = [item for item in found if item[1].kind != Kind.SEGMENT]
    if chance.random() > ROUNDS_SHARE:
        found = [item for item in found if item[1].kind != Kind.GROUP_COMMIT] or found
    if not found:
        segments.close()
        return NOWHERE
    # The newest records matter most.
    number, record = found[chance.randrange(max(0, len(found) - 30), len(found))]
    content = disk.files[segment_name(number, segments.salt(number))]
    segments.close()
    assert isinstance(content, SimulatedContent)
    place = chance.randrange(record.offset, record.end)
    begin = place // BLOCK_BYTES * BLOCK_BYTES
    how = chance.choice(("bit", "bit", "block", "error"))
    if how == "error":
        content.bad_blocks.add(begin)
    elif how == "block":
        content.damage(lambda data: _clear(data, begin))
    else:
        content.damage(lambda data: _flip(data, place, chance.randrange(8)))
    return Position(number, place + 1)


def lose_end(disk: SimulatedDisk, store: SimulatedStore, kind: str, protected: Position, chance: Random) -> Position:
    """Damage one file as `kind` says. Return a position after the damage to the segments, or NOWHERE if there is none.

    A cut or a lost segment must be detected wherever it is. Zeros must be if they begin below `protected`.
    """
    segments = Segments(disk, 4)
    number = segments.numbers()[-1]
    records = [item for item in _records(segments, store, protected) if item[1].kind in RAFT_KINDS]
    last_number, record = chance.choice(records[-30:]) if records else (0, None)
    name = segment_name(number, segments.salt(number))
    if kind in ("lost high mark", "lost segment"):
        disk.lose_file(name if kind == "lost segment" else HIGH_MARK_FILE)
        return Position(number, 1) if kind == "lost segment" else NOWHERE
    if kind == "zeroed end":
        if record is None:
            return NOWHERE
        name = segment_name(last_number, segments.salt(last_number))
    content = disk.files[name]
    assert isinstance(content, SimulatedContent)
    if kind == "zeroed end" and record is not None:
        start, zeros = record.offset, len(content.synced) - record.offset
    else:
        # Mostly a little of what was written, so that the store is seldom ahead of the log.
        start, zeros = max(len(content.synced.rstrip(b"\0")) - chance.randrange(8 * BLOCK_BYTES), 0), 0
    content.damage(lambda data: data.__setitem__(slice(start, None), bytes(zeros)))
    return Position(number, 1)


def stored_range(disk: SimulatedDisk, log: NodeLog, shard: int, index: int) -> tuple[SimulatedContent, int, int]:
    """Return the file that holds an entry's body, and the start and end of the body's record."""
    location = log._body_location(shard, index)
    content = disk.files[segment_name(location.segment, log._segments.salt(location.segment))]
    assert isinstance(content, SimulatedContent)
    return content, location.offset, location.offset + HEADER_BYTES + location.prefix_bytes + location.length


def is_damage_injected(disk: SimulatedDisk, log: NodeLog, shard: int, index: int) -> bool:
    """Return whether a fault hit the blocks that hold an entry's body now. A copy of damaged bytes does not count."""
    try:
        content, start, end = stored_range(disk, log, shard, index)
    except BodyDamaged, LookupError:
        return False
    return content.is_damaged(start, end)


def _records(segments: Segments, store: SimulatedStore, until: Position) -> list[tuple[int, Record]]:
    """Return the records between the store's checkpoint and `until`, each with its segment."""
    value = store.get(checkpoint_key())
    reader = DamagedLogReader(segments, BEGINNING if value is None else decode_checkpoint(value), until)
    return [(item.segment, item.record) for item in reader.records() if (item.segment, item.record.end) <= until]


def _clear(data: bytearray, begin: int) -> None:
    length = len(data[begin : begin + BLOCK_BYTES])
    data[begin : begin + length] = bytes(length)


def _flip(data: bytearray, place: int, bit: int) -> None:
    data[place] ^= 1 << bit
