"""How busy a thread is, counted by the system: what it ran, and what it would have run had there been a processor."""

from __future__ import annotations

import os
import threading
import time

LOOK_S = 0.1
"""How old the figure may be."""
CROWDED = 0.05
"""Of the time: a thread that waits so long for a processor shares it with others."""
CROWDED_S = 1.0
"""How long it counts as crowded then: to spare followers shortens the waits, and would put an end to itself."""


class Processor:
    """Of the thread that makes it, which is then the only one to ask."""

    def __init__(self) -> None:
        self.is_crowded = False
        """Whether the thread had to wait for a processor lately; as old as `share`."""
        self._crowded_until_s = 0.0
        self._share = 0.0
        self._looked_s = time.monotonic()
        try:
            path = f"/proc/self/task/{threading.get_native_id()}/schedstat"
            self._file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            # Not Linux, or a kernel that does not count how long threads wait.
            self._file = -1
        if self._file >= 0 and not any(self._times()):
            # This thread has run, so the kernel was told not to count.
            self.close()
        self._ran_s, self._waited_s = self._times()

    def share(self, now_s: float) -> float:
        """Return which part of the time, 0 to 1, the thread ran or waited for a processor lately."""
        passed_s = now_s - self._looked_s
        if passed_s >= LOOK_S:
            ran_s, waited_s = self._times()
            waiting = (waited_s - self._waited_s) / passed_s
            self._share = min((ran_s - self._ran_s) / passed_s + waiting, 1.0)
            if waiting >= CROWDED:
                self._crowded_until_s = now_s + CROWDED_S
            self.is_crowded = now_s < self._crowded_until_s
            self._looked_s, self._ran_s, self._waited_s = now_s, ran_s, waited_s
        return self._share

    def _times(self) -> tuple[float, float]:
        """Return the seconds that the thread ran, and those that it stood ready to."""
        if self._file < 0:
            return time.thread_time(), 0.0
        ran_ns, waited_ns, _ = os.pread(self._file, 100, 0).split()
        return int(ran_ns) / 1e9, int(waited_ns) / 1e9

    def close(self) -> None:
        """Give the file back."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
