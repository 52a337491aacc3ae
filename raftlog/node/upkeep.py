"""Background upkeep of a node: flushes the store and monitors free disk space."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.errors import StoreFull
from tallymq.raftlog.maintenance.disk_space import Ballast
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog

LOG = logging.getLogger(__name__)

POLL_S = 1.0
KEPT_SHARE = 4
"""An unapplied entry is rewritten at the end of the log once this many times `flush_log_bytes` follow it."""
FREE_SPACE_SHARE = 8
"""The rewritten entries may take at most the free space divided by this number."""


class Upkeep:
    """Runs on the event loop and does its blocking work in a worker thread.

    `on_space(free_bytes)` is called at least once a second. It gets 0 while the store is out of space; the log then
    retains whatever the store could not flush.
    """

    def __init__(
        self,
        settings: HostSettings,
        ballast: Ballast,
        store: Store,
        log: NodeLog,
        replicas: Mapping[int, Replica],
        worker: Worker,
        on_space: Callable[[int], None],
        on_failed: Callable[[str], None],
    ) -> None:
        self._settings = settings
        self._store = store
        self._log = log
        self._replicas = replicas
        self.worker = worker
        self._on_space = on_space
        self._on_failed = on_failed
        self._wakeup = asyncio.Event()
        self._flushed_at = asyncio.get_running_loop().time()
        self._flushed_applied = self._applied()
        self._store_full = False
        self._begun = self._requested = self._completed = 0
        self._log_full = False
        self._free_bytes = 0
        # Whether unapplied entries were rewritten since the last check, and the shards whose entries cannot be
        # rewritten.
        self._has_repeated = False
        self._stuck: frozenset[int] = frozenset()
        self._ballast = ballast
        self._startup_log_bytes = log.segments.size_bytes
        # Also true if the ballast was never created: the first check creates it if there is space.
        self.has_ballast = not ballast.is_released
        self.on_flushed: Callable[[], None] = lambda: None
        self.flushes = 0

    def maybe_flush(self) -> None:
        """Schedule a flush if enough has been logged. Called after every group commit, so it must be cheap."""
        if self._is_replay_too_long():
            self._wakeup.set()

    def request(self) -> int:
        """Request a flush that starts after this call. Return a ticket for `done`."""
        self._requested = self._begun + 1
        self._wakeup.set()
        return self._requested

    def done(self, ticket: int) -> bool:
        """Return whether the flush for `ticket` has completed."""
        return self._completed >= ticket

    async def run(self) -> None:
        """Run once a second, or sooner on request, until cancelled."""
        try:
            while True:
                self._wakeup.clear()
                await self._check_space()
                self._retry_writes()
                self._repeat_waiting()
                if self._is_due():
                    await self._try_flush()
                try:
                    async with asyncio.timeout(POLL_S):
                        await self._wakeup.wait()
                except TimeoutError:
                    continue
        except Exception as error:
            # Without flushes, recovery time would grow without bound, so stop the node.
            LOG.exception("store maintenance failed")
            self._on_failed(f"store maintenance failed: {error}")

    def log_full(self) -> None:
        """Release the ballast, because the log had no space for a group commit."""
        self._log_full = True
        self._wakeup.set()

    async def _check_space(self) -> None:
        """Measure and report the free disk space."""
        is_needed, self._log_full = self._store_full or self._log_full, False
        log_bytes = self._startup_log_bytes + self._log.flushes.bytes_written
        free_bytes = await self.worker.call(partial(self._ballast.adjust, is_needed=is_needed, log_bytes=log_bytes))
        self.has_ballast = not self._ballast.is_released
        self._free_bytes = 0 if self._store_full else free_bytes
        self._on_space(self._free_bytes)

    def _repeat_waiting(self) -> None:
        """Rewrite entries that have long been unapplied at the end of the log, so that old segments can be deleted.

        If disk space is short, the entries are rewritten sooner.
        """
        if self._log.scan_start.is_repeating:
            return
        if self._has_repeated:
            # The rewrite is complete. A flush now releases the segments before it.
            self._requested = self._begun + 1
        settings = self._settings
        is_short = self._free_bytes < settings.free_bytes_min
        logged_bytes = settings.segment_bytes if is_short else KEPT_SHARE * settings.flush_log_bytes
        stuck = self._log.repeat_waiting(logged_bytes, self._free_bytes // FREE_SPACE_SHARE)
        self._has_repeated = self._log.scan_start.is_repeating
        if stuck - self._stuck:
            LOG.warning(
                "log space cannot be reclaimed yet: shards %s have too many uncommitted entries, or unreadable ones",
                sorted(stuck),
            )
        self._stuck = stuck

    async def _try_flush(self) -> None:
        """Flush the store. If it is out of space, keep running but reject writes until a flush succeeds."""
        try:
            await self.flush()
        except StoreFull as error:
            if not self._store_full:
                LOG.error("the store could not be flushed, writes are refused until it can: %s", error)
            self._store_full = True
            self._on_space(0)

    async def flush(self) -> None:
        """Make all applied state durable in the store, so that recovery can skip the log before this point."""
        if not self._retry_writes():
            return
        applied = self._applied()
        if not self._store.write(self._log.checkpoint_pairs(applied)):
            return
        self._begun += 1
        begun = self._begun
        await self.worker.call(self._store.flush)
        self._log.flushes.completed()
        self._completed = begun
        names = self._log.flushes.detach()
        if names:
            LOG.info("deleting %d log segments", len(names))
            await self.worker.call(partial(self._log.flushes.remove, names))
        self._store_full = False
        self._flushed_at = asyncio.get_running_loop().time()
        self._flushed_applied = applied
        self.flushes += 1
        self.on_flushed()

    def _retry_writes(self) -> bool:
        """Retry the writes that a stalled store rejected. Return whether none remain."""
        written = [replica.flush_writes() for replica in self._replicas.values()]
        return all(written)

    def _is_replay_too_long(self) -> bool:
        """Return whether recovery would have to read more bytes or entries than the settings allow."""
        flushes, settings = self._log.flushes, self._settings
        return flushes.bytes_since >= settings.flush_log_bytes or flushes.entries_since >= settings.flush_log_entries

    def _is_due(self) -> bool:
        # A reader may unpin a released segment long after the flush that should have deleted it.
        if self._is_replay_too_long() or self._completed < self._requested or self._log.flushes.is_file_free:
            return True
        waited_ms = (asyncio.get_running_loop().time() - self._flushed_at) * 1000
        return waited_ms >= self._settings.flush_interval_ms and self._applied() != self._flushed_applied

    def _applied(self) -> dict[int, int]:
        return {shard: replica.applied_index for shard, replica in self._replicas.items()}
