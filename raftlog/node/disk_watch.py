"""Times the syncs of a node's log, and probes the disk while the log is idle.

- A sync is timed in its own thread, so the time that a busy event loop takes to notice its end does not count.
- A probe writes and syncs one block of an unnamed file, so it leaves nothing in the data directory.
- The watch has a timer of its own, because the node's other upkeep waits for the disk too.
"""

import asyncio
import errno
import logging
import os
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from tallymq.raftlog.maintenance.disk_speed import DiskStatus, SyncTimes
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.raft.state import FAST_SYNC_MS, SLOW_SYNC_MS
from tallymq.raftlog.storage.disk import RealFile
from tallymq.raftlog.wal.records import BLOCK_BYTES

LOG = logging.getLogger(__name__)

SAMPLE_S = 1.0
IDLE_SAMPLES_MAX = 2
"""An idle disk is probed after this many samples without a sync, so every three seconds. A follower then announces a
common slowdown within four seconds, which is before any leader reacts to it, at six seconds.
"""
BROKEN = (errno.EIO, errno.EROFS)
"""The errors of a probe that the log's next write would get too.

Other errors, such as a full disk, say nothing about the disk's speed.
"""


class DiskWatch:
    """Samples the sync thread once a second, and tells the shards' Raft groups the result."""

    def __init__(
        self, directory: Path, syncer: Worker, members: Iterable[Consensus], on_failed: Callable[[str], None]
    ) -> None:
        self._directory = directory
        self._syncer = syncer
        self._members = members
        self._on_failed = on_failed
        self._times = SyncTimes()
        self._sampled = syncer.finished
        self._sample_ms = 0
        self._idle_samples = 0

    @property
    def status(self) -> DiskStatus:
        """The disk's speed now."""
        jobs, _ = self._syncer.finished
        return DiskStatus(
            sync_ms=self._times.typical_ms,
            pending_sync_ms=int(self._syncer.running_s * 1000),
            syncs=jobs,
            last_sync_ms=int(self._syncer.last_s * 1000),
        )

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            self._sample()
            # After a slow sync, probe at once. Otherwise the next idle samples would only repeat the slow sample.
            if self._idle_samples >= (1 if self._sample_ms > FAST_SYNC_MS else IDLE_SAMPLES_MAX):
                self._idle_samples = 0
                self._syncer.start(self._probe, self._probed)

    def _sample(self) -> None:
        times, before, self._sampled = self._times, self._sampled, self._syncer.finished
        jobs, took_s, running_s = self._sampled[0] - before[0], self._sampled[1] - before[1], self._syncer.running_s
        if jobs or running_s:
            self._sample_ms, self._idle_samples = int(max(took_s / max(jobs, 1), running_s) * 1000), 0
        else:
            self._idle_samples += 1
        was_slow = times.typical_ms >= SLOW_SYNC_MS
        times.add(self._sample_ms)
        if times.typical_ms >= SLOW_SYNC_MS and not was_slow:
            LOG.warning("the disk is slow: a sync takes %d ms; nodes with faster disks will lead", times.typical_ms)
        elif times.typical_ms < SLOW_SYNC_MS and was_slow:
            LOG.info("the disk is no longer slow")
        for member in self._members:
            member.set_sync_times(times.lasting_ms, times.announced_ms)

    def _probe(self) -> None:
        with tempfile.TemporaryFile(dir=self._directory) as unnamed:
            file = RealFile(os.dup(unnamed.fileno()))
        try:
            file.write(0, [bytes(BLOCK_BYTES)])
            file.synchronize()
        finally:
            file.close()

    def _probed(self, error: Exception | None) -> None:
        if isinstance(error, OSError) and error.errno in BROKEN:
            self._on_failed(f"the disk of {self._directory} cannot be written: {error.strerror}")
