"""Bytes of a log that are not what was written, where it costs most: what a start must read, and others built on."""

from random import Random

from tallymq.raftlog.storage.keys import checkpoint_key
from tallymq.raftlog.wal.checkpoint import BEGINNING, decode_checkpoint
from tallymq.raftlog.wal.damage import DamagedLogReader
from tallymq.raftlog.wal.payloads import NOWHERE, Position
from tallymq.raftlog.wal.records import BLOCK_BYTES, Kind
from tallymq.raftlog.wal.segments import Segments, segment_name
from tests.simulator.disk import SimulatedContent, SimulatedDisk, SimulatedStore

ROUNDS_SHARE = 0.2
"""How often it is a round's first record, without which all of its records are lost."""


def decay(disk: SimulatedDisk, store: SimulatedStore, stated: Position, chance: Random) -> Position:
    """Spoil a record above the store's mark and below `stated`; return where, NOWHERE if there is none."""
    value = store.get(checkpoint_key())
    mark = BEGINNING if value is None else decode_checkpoint(value)
    segments = Segments(disk, 4)
    reader = DamagedLogReader(segments, mark, stated)
    found = [(item.segment, item.record) for item in reader.records()]
    found = [(number, record) for number, record in found if Position(number, record.end) <= stated]
    # The file's first record is not among them: without it nothing can be told, and there is nothing to see.
    found = [item for item in found if item[1].kind != Kind.SEGMENT]
    if chance.random() > ROUNDS_SHARE:
        found = [item for item in found if item[1].kind != Kind.GROUP_COMMIT] or found
    if not found:
        segments.close()
        return NOWHERE
    # The newest matter most.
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


def _clear(data: bytearray, begin: int) -> None:
    length = len(data[begin : begin + BLOCK_BYTES])
    data[begin : begin + length] = bytes(length)


def _flip(data: bytearray, place: int, bit: int) -> None:
    data[place] ^= 1 << bit
