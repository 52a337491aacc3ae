"""Schedules log scrubbing: repeated, rate-limited passes that read and verify the log in a worker thread."""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from functools import partial

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.maintenance.scrubbing import Item, Scrubbing
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.snapshots import HostSnapshots
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.settings import HostSettings

LOG = logging.getLogger(__name__)

DUTY = 20
"""Each pause is this many times as long as the work before it. That keeps scrubbing under 5% of the loop's time."""
PAUSE_S_MIN = 0.001
SLEEP_S_MAX = 60.0
"""Longest single sleep between passes, because the wall clock may jump."""
REBUILD_POLL_S = 0.5
REPAIR_POLL_S = 0.05


class Scrubber:
    """Runs scrubbing for one node. `fail` stops the node."""

    def __init__(
        self,
        settings: HostSettings,
        opened: Opened,
        replicas: Mapping[int, Replica],
        worker: Worker,
        snapshots: HostSnapshots,
        is_rebuilding: Callable[[], bool],
        fail: Callable[[str], None],
    ) -> None:
        self._rate = settings.scrub_bytes_per_second
        self._interval_s = settings.scrub_interval_ms / 1000
        self._disk = opened.disk
        self._worker = worker
        self._snapshots = snapshots
        self._is_rebuilding = is_rebuilding
        self._fail = fail
        self._scrubbing = Scrubbing(opened.log, opened.store, replicas)
        self.passes = 0

    @property
    def read_bytes(self) -> int:
        """Bytes read from disk since startup."""
        return self._scrubbing.read_bytes

    @property
    def damaged_bodies(self) -> int:
        """Damaged entries found since startup. Each pass counts unrepaired entries again."""
        return self._scrubbing.damaged_bodies

    @property
    def finished_ms(self) -> int:
        """When the last pass finished, in Unix milliseconds; 0 if none has."""
        return self._scrubbing.finished_ms

    async def run(self) -> None:
        """Scrub until cancelled. Return at once if scrubbing is disabled."""
        try:
            while self._rate:
                await self._rest()
                # Until the replicas are rebuilt, the peers that have the lost bodies may still be down.
                while self._is_rebuilding():  # noqa: ASYNC110 - no event marks the end of a rebuild
                    await asyncio.sleep(REBUILD_POLL_S)
                await self._pass()
        except Exception as error:
            if not isinstance(error, RaftLogError):
                LOG.exception("log scrubbing failed")
            self._fail(str(error) or type(error).__name__)

    async def _rest(self) -> None:
        """Wait until the next pass is due."""
        while True:
            wait_s = self._wait_s()
            if wait_s <= 0:
                return
            await asyncio.sleep(min(wait_s, SLEEP_S_MAX))

    def _wait_s(self) -> float:
        # Never wait longer than the interval, even if the clock has jumped.
        since_s = time.time() - self._scrubbing.finished_ms / 1000
        return self._interval_s - since_s if 0 <= since_s < self._interval_s else min(0.0, since_s)

    async def _pass(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            begun = loop.time()
            work = self._scrubbing.next()
            if work is None:
                break
            took_s = loop.time() - begun
            if work.items:
                try:
                    await self._worker.call(partial(work.run, self._disk))
                except OSError as error:
                    # The error does not show that the data is damaged. The next pass checks it again.
                    LOG.warning("part of the log could not be scrubbed: %s", error)
                    work.damaged.clear()
                begun = loop.time()
                damaged = self._scrubbing.done(work)
                took_s += loop.time() - begun
                await self._repair(damaged)
            await asyncio.sleep(max(PAUSE_S_MIN, DUTY * took_s, work.read_bytes / self._rate))
        self._scrubbing.finish(int(time.time() * 1000))
        self.passes += 1

    async def _repair(self, damaged: list[Item]) -> None:
        """Request repairs and wait for them, so that the bounded repair queue does not overflow."""
        for item in damaged:
            LOG.warning(
                "the scrub found entry %d of shard %d damaged", item.index, item.shard, extra={"shard": item.shard}
            )
            self._snapshots.unreadable(item.shard, item.index)
        repairing = {item.shard for item in damaged}
        while repairing:
            await asyncio.sleep(REPAIR_POLL_S)
            repairing = {shard for shard in repairing if self._snapshots.is_repairing(shard)}
