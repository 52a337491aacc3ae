"""Measures a thread's CPU load from the kernel's counts of run time and run-queue wait time."""

import os
import threading
import time

SAMPLE_S = 0.1
"""Minimum interval between samples."""
CONTENDED_SHARE = 0.05
"""A thread that spends this fraction of its time waiting for a CPU is CPU-contended."""
CONTENDED_S = 1.0
"""How long a thread counts as contended after it last had to wait.

Deferring followers shortens the waits, so without this delay the state would oscillate.
"""


class CpuMonitor:
    """Monitors the thread that creates it. Only that thread may use it."""

    def __init__(self) -> None:
        self.is_contended = False
        """Whether the thread recently had to wait for a CPU. Updated by `share`."""
        self._contended_until_s = 0.0
        self._share = 0.0
        self._sampled_s = time.monotonic()
        try:
            path = f"/proc/self/task/{threading.get_native_id()}/schedstat"
            self._file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            # Not Linux, or a kernel without scheduler statistics.
            self._file = -1
        if self._file >= 0 and not any(self._times()):
            # This thread has run, so all zeros means that the statistics are disabled.
            self.close()
        self._ran_s, self._waited_s = self._times()

    def share(self, now_s: float) -> float:
        """Return the fraction of recent time, 0 to 1, that the thread ran or waited for a CPU."""
        passed_s = now_s - self._sampled_s
        if passed_s >= SAMPLE_S:
            ran_s, waited_s = self._times()
            waiting = (waited_s - self._waited_s) / passed_s
            self._share = min((ran_s - self._ran_s) / passed_s + waiting, 1.0)
            if waiting >= CONTENDED_SHARE:
                self._contended_until_s = now_s + CONTENDED_S
            self.is_contended = now_s < self._contended_until_s
            self._sampled_s, self._ran_s, self._waited_s = now_s, ran_s, waited_s
        return self._share

    def worked_s(self) -> float:
        """Return the thread's total run time. Unlike the scheduler's count, it includes the current time slice."""
        return time.thread_time()

    def _times(self) -> tuple[float, float]:
        """Return the thread's total run time and run-queue wait time, in seconds."""
        if self._file < 0:
            return time.thread_time(), 0.0
        ran_ns, waited_ns, _ = os.pread(self._file, 100, 0).split()
        return int(ran_ns) / 1e9, int(waited_ns) / 1e9

    def close(self) -> None:
        """Close the statistics file."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
