"""Sample the resource use of processes, as reported by the operating system."""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import psutil


@dataclass(frozen=True)
class Use:
    """A process's cumulative resource use. `written_bytes` counts the pages that it dirtied for the disk to write."""

    cpu_s: float
    written_bytes: int
    switches_by_thread: Mapping[int, int]
    rss_bytes: int

    @classmethod
    def of(cls, process: psutil.Process) -> Use:
        """Sample a process."""
        with process.oneshot():
            times = process.cpu_times()
            return cls(
                times.user + times.system,
                process.io_counters().write_bytes,
                _switches_by_thread(process),
                process.memory_info().rss,
            )

    def switches_since(self, before: Use) -> int:
        """Return the context switches since `before` of the threads that still exist."""
        return sum(
            count - before.switches_by_thread.get(thread, 0) for thread, count in self.switches_by_thread.items()
        )


def _switches_by_thread(process: psutil.Process) -> dict[int, int]:
    # Linux reports a process's context switches for its main thread only.
    found = {}
    for thread in process.threads():
        with suppress(psutil.NoSuchProcess):
            found[thread.id] = sum(psutil.Process(thread.id).num_ctx_switches())
    return found


@dataclass(frozen=True)
class Sample:
    """The processes of interest, and all of the machine, at one moment."""

    time_s: float
    busy_s: float
    each: tuple[Use, ...]

    @classmethod
    def of(cls, processes: Sequence[psutil.Process]) -> Sample:
        """Sample the processes and the machine."""
        return cls(time.monotonic(), busy_seconds(), tuple(Use.of(process) for process in processes))


@dataclass(frozen=True)
class Used:
    """The resource use between two samples. Lists have one value per process."""

    seconds: float
    busy_s: float
    cpu_s: list[float]
    written_bytes: list[int]
    switches: list[int]
    rss_mb: list[float]

    @classmethod
    def between(cls, first: Sample, last: Sample) -> Used:
        """Return the difference of two samples, with the memory of the last."""
        pairs = list(zip(first.each, last.each, strict=True))
        return cls(
            last.time_s - first.time_s,
            last.busy_s - first.busy_s,
            [after.cpu_s - before.cpu_s for before, after in pairs],
            [after.written_bytes - before.written_bytes for before, after in pairs],
            [after.switches_since(before) for before, after in pairs],
            [round(after.rss_bytes / 1e6, 1) for _, after in pairs],
        )

    def others_cores(self, client_cpu_s: float = 0.0) -> float:
        """Cores that everything else on the machine used."""
        return round(max(0.0, (self.busy_s - sum(self.cpu_s) - client_cpu_s) / self.seconds), 2)


def busy_seconds() -> float:
    """Time that all cores of this machine were busy so far."""
    times = psutil.cpu_times()
    idle = times.idle + getattr(times, "iowait", 0.0)
    return float(sum(times[:8]) - idle)
