"""How long a node's syncs take, judged from one sample a second. It does no I/O and reads no clock.

- The typical sync time is a median over several seconds, so a brief stall or a pause of the process changes nothing.
- A leader judges its disk by the lasting time, which follows the typical one up only after a delay.
- The time that peers are told is never below a sample of the median's window. So when all disks slow down together,
  each leader learns that before it judges its own, and for as long as it does. A slow typical time is announced for a
  minute, so that a disk that is slow now and then is not given leaderships in between.
"""

from collections import deque
from dataclasses import dataclass
from itertools import islice

from tallymq.raftlog.raft.state import FAST_SYNC_MS

SAMPLES = 9
"""The typical time is the median of this many samples. Missing samples count as fast."""
LASTING_SAMPLES = 3
"""The lasting time is the least of this many typical times."""
REMEMBERED_SAMPLES = 60
HUNG_MS = 5_000
"""A disk counts as hung once a sync has been running for this long."""


@dataclass(frozen=True)
class DiskStatus:
    """The speed of a node's disk. The fields are those of `DiskStatus` in proto/admin.proto."""

    sync_ms: int = 0
    pending_sync_ms: int = 0
    syncs: int = 0
    last_sync_ms: int = 0


class SyncTimes:
    """The recent samples of one disk. All times are in milliseconds."""

    def __init__(self) -> None:
        self.typical_ms = self.lasting_ms = 0
        self.announced_ms = 0
        """The time to tell peers; 0 for a fast disk."""
        self._samples = deque([0] * SAMPLES, SAMPLES)
        self._typical = deque[int](maxlen=REMEMBERED_SAMPLES)

    def add(self, sample_ms: int) -> None:
        """Record the sync time of the last second."""
        self._samples.append(sample_ms)
        self.typical_ms = sorted(self._samples)[SAMPLES // 2]
        self._typical.append(self.typical_ms)
        self.lasting_ms = min(islice(reversed(self._typical), LASTING_SAMPLES))
        worst_ms = max(*self._samples, *self._typical)
        self.announced_ms = worst_ms if worst_ms > FAST_SYNC_MS else 0
