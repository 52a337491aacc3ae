"""Corrupt a node's log on disk."""

from pathlib import Path

from tallymq.raftlog.storage.disk import RealDisk
from tallymq.raftlog.wal.checkpoint import BEGINNING
from tallymq.raftlog.wal.payloads import Position
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import Kind, Record
from tallymq.raftlog.wal.segments import Segments, segment_name


def flip(folder: Path, shard: int, kind: Kind) -> None:
    """Flip a bit in the middle of the shard's last synced log record of the given kind."""
    segments = Segments(RealDisk(folder / "log"), 8)
    reader = LogReader(segments, BEGINNING)
    found: list[tuple[int, Record]] = [
        (item.segment, item.record)
        for item in list(reader.records())
        if (item.record.kind, item.record.shard) == (kind, shard)
        and Position(item.segment, item.record.end) <= reader.synced
    ]
    number, record = found[-1]
    path = folder / "log" / segment_name(number, segments.salt(number))
    segments.close()
    with path.open("r+b") as file:
        file.seek((record.offset + record.end) // 2)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ 16]))
