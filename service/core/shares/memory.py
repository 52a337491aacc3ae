"""The memory alarm: a server that nears its memory limit sheds load, so that the kernel does not kill it."""

import asyncio
import ctypes
import os
from contextlib import suppress
from io import FileIO
from pathlib import Path, PurePosixPath

import structlog

from tallymq.service.config.settings import SUPERVISOR_SECRET
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.signals import Signal
from tallymq.service.observability.metrics import Metrics

INTERVAL_S = 0.1
TRIM_S = 5.0
"""The interval at which freed memory is returned to the system while the alarm is raised."""
DEFAULT_PART = 0.8
"""Of the memory that the process may use. The rest is for what is in flight when the alarm is raised."""
CLEAR_PART = 0.9
"""The alarm ends below this part of its threshold."""
DIVISOR = 16
STEP_PART = 1 / 16
"""Of the threshold. Growth by this much in spite of the alarm comes from buffers that no pool counts."""
TENANTS_FACTOR = 4
"""Each further step above the threshold sheds this many times more tenants, in case the busiest are not the cause."""
STEPS_MAX = 8
STATM_BYTES_MAX = 256

log = structlog.get_logger("tallymq.service.core.shares")


def available_bytes(root: Path = Path("/")) -> int:
    """Return the least of the machine's memory and the limits of this process's control groups, v1 or v2."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            if controllers and "memory" not in controllers.split(","):
                continue
            mount, name = ("memory", "memory.limit_in_bytes") if controllers else ("", "memory.max")
            own = PurePosixPath(group.lstrip("/"))
            for each in (own, *own.parents):
                with suppress(OSError, ValueError):
                    limits.append(int((root / "sys/fs/cgroup" / mount / each / name).read_text()))
    return min(limits)


def used_bytes() -> int:
    """Return the resident memory of this process, or of all those of its `--processes`; 0 if it is unknown.

    File pages do not count, because the kernel can reclaim them.
    """
    pids = {os.getpid()}
    if SUPERVISOR_SECRET in os.environ:
        pids.add(parent := os.getppid())
        with suppress(OSError), FileIO(f"/proc/{parent}/task/{parent}/children") as file:
            pids.update(map(int, file.readall().split()))
    return sum(map(_resident_bytes, pids))


def _resident_bytes(pid: int) -> int:
    try:
        # Ten times a second: pathlib and a text file would cost several times as much.
        with FileIO(f"/proc/{pid}/statm") as file:
            _, resident, shared, *_ = map(int, file.read(STATM_BYTES_MAX).split())
    except OSError:
        return 0
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


class MemoryAlarm:
    """While it is raised, the pools that take memory are cut to a sixteenth. `changed` gets each new state.

    If memory still grows by a step, `grew` gets the number of tenants to shed. Memory that is high but steady
    sheds none, so that consumers can go on.
    """

    def __init__(self, threshold_bytes: int, pools: Pools, metrics: Metrics) -> None:
        """A threshold of 0 means `DEFAULT_PART` of the available memory."""
        self.threshold_bytes = threshold_bytes or int(DEFAULT_PART * available_bytes())
        self.is_raised = False
        self.changed = Signal[[bool]]()
        self.grew = Signal[[int]]()
        self._lowest_bytes = 0
        """The least use since the last call of `grew`."""
        self._pools = pools
        self._timer: asyncio.TimerHandle | None = None
        self._trim_s = 0.0
        metrics.gauge("tallymq_memory_alarm", "1 while memory is short", lambda: [({}, self.is_raised)])
        metrics.gauge("tallymq_memory_used_bytes", "Resident memory without files", lambda: [({}, used_bytes())])
        metrics.gauge("tallymq_memory_alarm_bytes", "Where the alarm begins", lambda: [({}, self.threshold_bytes)])

    def start(self) -> None:
        """Measure now, and then at every interval."""
        loop, used = asyncio.get_running_loop(), used_bytes()
        self._timer = loop.call_later(INTERVAL_S, self.start)
        is_short = used >= self.threshold_bytes * (CLEAR_PART if self.is_raised else 1)
        # Without a free file, nothing can be measured.
        if used and is_short != self.is_raised:
            self.is_raised = is_short
            self._pools.cut(DIVISOR if is_short else 1)
            self.changed(is_short)
            if is_short:
                log.warning("memory alarm: shedding load", used_bytes=used, memory_alarm_bytes=self.threshold_bytes)
            else:
                log.info("memory alarm has ended", used_bytes=used)
        if used:
            self._check_growth(used)
        if self.is_raised and loop.time() >= self._trim_s:
            self._trim_s = loop.time() + TRIM_S
            loop.run_in_executor(None, _return_freed_memory)

    def stop(self) -> None:
        """Stop measuring."""
        if self._timer is not None:
            self._timer.cancel()

    def _check_growth(self, used: int) -> None:
        step = STEP_PART * self.threshold_bytes
        self._lowest_bytes = min(self._lowest_bytes, used)
        if used >= max(self._lowest_bytes, self.threshold_bytes) + step:
            self._lowest_bytes = used
            steps = min(int((used - self.threshold_bytes) / step), STEPS_MAX)
            self.grew(TENANTS_FACTOR ** max(steps - 1, 0))
            # Until the freed memory is returned, a tenant that connects again could grow by another step.
            self._trim_s = asyncio.get_running_loop().time() + INTERVAL_S


def _return_freed_memory() -> None:
    """glibc keeps freed memory for reuse, which would keep the alarm raised. Other libraries lack the function."""
    with suppress(AttributeError):
        ctypes.CDLL(None).malloc_trim(0)
