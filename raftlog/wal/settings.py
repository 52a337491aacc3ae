"""Settings of the write-ahead log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tallymq.raftlog.wal.records import BLOCK_BYTES


@dataclass(frozen=True, kw_only=True)
class LogSettings:
    """Settings of the write-ahead log.

    Attributes:
        draw_salt: Returns 64 random bits.
        segment_bytes: The size of a segment. Only a single larger group commit exceeds it.
        open_files_max: The most segments kept open for reading.
        may_lose: Whether a shard's damaged log may be discarded because other replicas have it.
    """

    draw_salt: Callable[[], int]
    segment_bytes: int = 64 << 20
    open_files_max: int = 64
    may_lose: Callable[[int], bool] = lambda shard: False

    def __post_init__(self) -> None:
        if self.segment_bytes < 2 * BLOCK_BYTES or self.open_files_max < 1:
            raise ValueError("segment_bytes must be at least 8192, open_files_max at least 1")
