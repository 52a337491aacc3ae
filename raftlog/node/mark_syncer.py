"""Syncs the log's high mark in a separate thread, so that no group commit has to wait for that sync."""

import asyncio
from collections.abc import Callable

from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.wal.high_mark import HighMark


class MarkSyncer:
    """Starts a sync `delay_ms` after the mark was raised. If a sync is in flight, the delay starts at its end."""

    def __init__(self, mark: HighMark, delay_ms: int, on_failed: Callable[[str], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._mark = mark
        self._delay_s = delay_ms / 1000
        self._on_failed = on_failed
        self._worker = Worker("tallymq-mark", self._loop)
        # Set from when a sync is scheduled until it has ended.
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def schedule(self) -> None:
        """Schedule a sync if the mark needs one. Called after every group commit."""
        if self._timer is None and self._mark.is_dirty and not self._is_stopped:
            self._timer = self._loop.call_later(self._delay_s, self._start)

    def stop(self) -> None:
        """Stop permanently. Closing the log syncs the mark."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self._worker.stop()

    def _start(self) -> None:
        self._mark.begin_sync()
        self._worker.start(self._mark.synchronize, self._synced)

    def _synced(self, error: Exception | None) -> None:
        self._timer = None
        if error is None:
            self.schedule()
        elif not self._is_stopped:
            self._on_failed(f"A sync of the log's high mark failed ({error}): this node must stop.")
