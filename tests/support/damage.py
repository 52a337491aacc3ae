"""Corrupt a node's log on disk."""

import os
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


def cut_in_half(path: Path) -> None:
    """Keep the first half of what a file holds, not counting its preallocated space."""
    os.truncate(path, len(path.read_bytes().rstrip(b"\0")) // 2)


def zero_second_half(path: Path) -> None:
    """Like `cut_in_half`, but keep the file's length."""
    length = path.stat().st_size
    cut_in_half(path)
    os.truncate(path, length)


def newest_segment(folder: Path) -> Path:
    """Return the newest log segment of a data directory."""
    return max((folder / "log").glob("*.segment"))
