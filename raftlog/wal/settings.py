"""What the log is told about itself."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tallymq.raftlog.wal.records import BLOCK_BYTES


@dataclass(frozen=True, kw_only=True)
class LogSettings:
    """`draw_salt` gives 64 random bits; `segment_bytes` is a file's size, which only a single larger round exceeds.

    `may_lose(shard)`: whether a damaged end of the shard's log is to be given up here, for others have it.
    """

    draw_salt: Callable[[], int]
    segment_bytes: int = 64 << 20
    open_files_max: int = 64
    may_lose: Callable[[int], bool] = lambda shard: False

    def __post_init__(self) -> None:
        if self.segment_bytes < 2 * BLOCK_BYTES or self.open_files_max < 1:
            raise ValueError("segment_bytes must be at least 8192, open_files_max at least 1")
