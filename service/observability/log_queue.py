"""Writes the log from a thread, so that a reader that stalls, such as a log shipper or a terminal, stops nothing."""

import os
import select
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress

QUEUE_BYTES_MAX = 4 << 20
"""About 20,000 lines."""
WRITE_BYTES = 1 << 16
"""Lines are joined up to this size, because the thread waits for the interpreter after each write."""


class LogQueue:
    """A bounded queue in front of a file descriptor.

    When it is full, it drops its oldest lines, so the reason for an exit is always kept. Once the reader reads again,
    the queue's thread calls `report_drops` with the number of lines that were dropped since the start.
    """

    def __init__(self, descriptor: int, report_drops: Callable[[int], object]) -> None:
        self.dropped = 0
        self._descriptor = descriptor
        self._report_drops = report_drops
        self._lines = deque[bytes]()
        self._size_bytes = 0
        self._is_idle = True
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def write(self, text: str) -> None:
        """Queue a line, with its line break. Never waits for the reader."""
        line = text.encode(errors="backslashreplace")
        with self._changed:
            while self._lines and self._size_bytes + len(line) > QUEUE_BYTES_MAX:
                self._size_bytes -= len(self._lines.popleft())
                self.dropped += 1
            self._lines.append(line)
            self._size_bytes += len(line)
            self._is_idle = False
            self._changed.notify_all()

    def wait_until_written(self, timeout_s: float) -> None:
        """Return once all lines are written, or after the timeout."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_idle, timeout_s)

    def _run(self) -> None:
        reported = 0
        while True:
            # A full disk or a closed pipe must not stop a node.
            with suppress(OSError):
                self._write_all(self._take())
            if self.dropped > reported:
                reported = self.dropped
                self._report_drops(reported)

    def _take(self) -> bytes:
        """Wait for lines, and remove the oldest from the queue."""
        taken = bytearray()
        with self._changed:
            self._is_idle = not self._lines
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._lines)
            while self._lines and len(taken) < WRITE_BYTES:
                taken += self._lines.popleft()
            self._size_bytes -= len(taken)
        return bytes(taken)

    def _write_all(self, data: bytes) -> None:
        # Not through `sys.stderr`: the interpreter aborts at its exit if a blocked thread holds that stream's lock.
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:
                # Another process that shares the descriptor has made it non-blocking.
                select.select([], [self._descriptor], [])
