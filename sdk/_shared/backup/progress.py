"""Reports how far a backup, a verification or a restore has come."""

import threading
import time
from collections.abc import Callable

INTERVAL_S = 5.0


class Progress:
    """Counts bytes from any thread, and passes a line to `say` every few seconds. A total of 0 is unknown."""

    def __init__(self, say: Callable[[str], object], verb: str, total_bytes: int = 0) -> None:
        self.detail = ""
        self._say = say
        self._verb = verb
        self._total_bytes = total_bytes
        self._done_bytes = 0
        self._begun_s = self._said_s = time.monotonic()
        self._lock = threading.Lock()

    def add(self, size_bytes: int) -> None:
        """Count more bytes."""
        with self._lock:
            self._done_bytes += size_bytes
            if (now_s := time.monotonic()) - self._said_s >= INTERVAL_S:
                self._said_s, done = now_s, self._done_bytes / 1e6
                total = f" of {self._total_bytes / 1e6:,.0f}" if self._total_bytes else ""
                rate = done / (now_s - self._begun_s)
                self._say(f"{self._verb} {done:,.0f}{total} MB at {rate:,.0f} MB/s{self.detail}.")
