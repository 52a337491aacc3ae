"""Schedules log space reclamation: rate-limited passes after store flushes, and their metrics."""

import asyncio
import logging
from collections.abc import Callable, Mapping

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.node.upkeep import Upkeep
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.disk import total_bytes
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog

LOG = logging.getLogger(__name__)

REST_S = 1.0
"""Minimum pause between a flush and the next pass."""
REST_SHARE = 10
"""The pause between passes, as a multiple of the last pass's duration, since each pass reads all entry locations."""
URGENT_REST_S_MAX = 5.0
"""Maximum pause on a nearly full disk, and during an erasure."""
REST_S_MAX = 3_600.0
"""Maximum pause. A stalled store can stretch a pass to days."""
RECHECK_DAMAGE_S = 3_600.0
"""Interval at which a damaged body is read again."""
COMMIT_POLL_S = 0.005
"""Initial polling interval while a group commit with compacted data is in flight."""
STALLED_S_MAX = 1.0
"""The polling interval doubles up to this limit. A store can stall for hours, and each poll wakes every shard."""
DUTY = 10
"""Within a pass, each pause is this many times as long as the work before it.

That keeps reclamation under a tenth of the loop's time.
"""
URGENT_DUTY = 2
"""The same on a nearly full disk, and during an erasure."""
SLICE_S = 0.001
"""Shorter steps run together, because the loop cannot sleep for less."""
NEARLY_FULL_FACTOR = 2
"""A disk is nearly full below this multiple of `free_bytes_min`, as in health and the alerts."""
SHORT_TAIL_PART = 4
"""While space is short, the log that is kept for lagging followers takes at most 1/N of the free space."""
SHORT_DISK_PART = 10
"""Space counts as short below 1/N of the disk, and on a nearly full disk.

Compaction then becomes more aggressive, well before writes are rejected. Until then the log may grow for lagging
followers.
"""


class Reclaimer:
    """Runs reclamation for one node. `wake` triggers a group commit and `fail` stops the node."""

    def __init__(
        self,
        settings: HostSettings,
        log: NodeLog,
        store: Store,
        replicas: Mapping[int, Replica],
        members: Mapping[int, Consensus],
        upkeep: Upkeep,
        wake: Callable[[], None],
        fail: Callable[[str], None],
    ) -> None:
        self._settings = settings
        self._log = log
        self._members = members
        self._upkeep = upkeep
        self._wake = wake
        self._fail = fail
        self._retain_after: Callable[[int, bool], int] = lambda shard, is_short: 0
        self._flushed = asyncio.Event()
        self._took_s = 0.0
        self._recheck_due_s = 0.0
        self._base_group_commit = 0
        self.compaction = Reclaiming(log, store, replicas, settings.compaction_share_percent / 100, self._drop_prefix)
        self._nearly_full_bytes = NEARLY_FULL_FACTOR * settings.free_bytes_min
        self._short_bytes = max(total_bytes(settings.data_directory) // SHORT_DISK_PART, self._nearly_full_bytes)
        upkeep.on_flushed = self._flushed.set

    def serve(self, retain_after: Callable[[int, bool], int], on_damaged: Callable[[int, int], None]) -> None:
        """Connect reclamation to the node's snapshots.

        `retain_after(shard, is_short)` returns the index after which all entries must be kept, or 0. That index is set
        while a follower receives a snapshot at the index or, unless space is short, while it receives the entries after
        the snapshot. `on_damaged(shard, index)` reports live data that is unreadable and so pins its segment.
        """
        self._retain_after = retain_after
        self.compaction.copier.on_damaged = on_damaged

    def request(self) -> None:
        """Run a pass after the usual pause, without waiting for a flush."""
        self._flushed.set()

    @property
    def log_bytes(self) -> int:
        """Disk space used by the log's segments."""
        return self._log.segments.size_bytes

    @property
    def freed_bytes(self) -> int:
        """Bytes freed since startup."""
        return self._log.flushes.freed_bytes

    @property
    def start_read_bytes(self) -> int:
        """Bytes that recovery read at startup: the log written since the last store flush."""
        return self._log.flushes.start_read_bytes

    @property
    def compacted_bytes(self) -> int:
        """Bytes copied by segment compaction since startup."""
        return self.compaction.copier.copied_bytes

    @property
    def damaged_segment(self) -> int:
        """The oldest segment that is pinned by damaged live data, or 0."""
        return min(self.compaction.copier.damaged_segments, default=0)

    def note_space(self, free_bytes: int, *, is_full: bool, replicas_wait: bool) -> None:
        """Record the free disk space, and whether it is too little for writes or for new replicas.

        New replicas wait for the space of removed replicas, which is spread over all segments. Reclaiming that space
        can take days, so the work gets no extra share of the loop's time.
        """
        is_nearly_full = free_bytes < self._nearly_full_bytes
        if (is_full and not self.compaction.is_full) or (is_nearly_full and not self.compaction.is_nearly_full):
            # Only the segments before the last flush can be compacted.
            self._upkeep.request()
        self.compaction.is_full = is_full
        self.compaction.is_nearly_full = is_nearly_full
        is_blocked = is_full or replicas_wait
        self.compaction.free_bytes = free_bytes
        was_short, self.compaction.is_short = self.compaction.is_short, free_bytes < self._short_bytes
        if self.compaction.is_short and not was_short:
            # Less log is now kept for followers. Start a pass soon: an hour's pause could fill the disk.
            self._took_s = 0.0
            self._flushed.set()
        if is_full or is_nearly_full or (is_blocked and not self.compaction.is_blocked):
            self._flushed.set()
        self.compaction.is_blocked = is_blocked

    async def run(self) -> None:
        """Reclaim space after each flush, until cancelled."""
        try:
            while True:
                await self._flushed.wait()
                await self._rest()
                self._flushed.clear()
                await self._reclaim()
        except Exception as error:
            if not isinstance(error, RaftLogError):
                LOG.exception("log reclamation failed")
            self._fail(str(error) or type(error).__name__)

    async def _rest(self) -> None:
        """Pause before the next pass, in short steps because space may run low meanwhile."""
        rested_s = 0.0
        while rested_s < self._rest_s():
            await asyncio.sleep(REST_S)
            rested_s += REST_S

    def _rest_s(self) -> float:
        """Return the length of the pause before the next pass."""
        rest_s_max = URGENT_REST_S_MAX if self.compaction.is_urgent else REST_S_MAX
        return min(max(REST_S, REST_SHARE * self._took_s), rest_s_max)

    async def _reclaim(self) -> None:
        """Run passes until one makes no progress. Under steady load that may never happen."""
        loop = asyncio.get_running_loop()
        while True:
            self._base_group_commit, released = 0, self._log.flushes.released
            self.compaction.kept_bytes = self._tail_bytes()
            begun = loop.time()
            if begun >= self._recheck_due_s:
                self._recheck_due_s = begun + RECHECK_DAMAGE_S
                self.compaction.copier.retry_damaged()
            await self._pass()
            self._took_s = loop.time() - begun
            if self._log.flushes.released > released:
                # Released segments are deleted by the next flush, which could be far off on an idle node.
                self._upkeep.request()
            elif not self._base_group_commit and not self.compaction.has_work:
                break
            await asyncio.sleep(0)

    def _tail_bytes(self) -> int:
        """Return how much of the newest log to keep for lagging followers.

        A purged flood is in the newest segments, so the tail shrinks with the free space. Some of it stays while
        messages are accepted, or a follower that lags by a moment would need a snapshot.
        """
        if self.compaction.is_full or not self._has_followers():
            return 0
        if self.compaction.is_short:
            return min(self._settings.log_kept_bytes, self.compaction.free_bytes // SHORT_TAIL_PART)
        return self._settings.log_kept_bytes

    def _has_followers(self) -> bool:
        """Return whether any shard has another member. A node that started alone may have gained some."""
        return any(len(member.configuration.places) > 1 for member in self._members.values())

    async def _pass(self) -> None:
        loop, rate = asyncio.get_running_loop(), self._settings.compaction_bytes_per_second
        waits_s = COMMIT_POLL_S
        while True:
            begun, compacted = loop.time(), self.compaction.copier.copied_bytes
            more = self.compaction.step()
            while more and loop.time() - begun < SLICE_S:
                more = self.compaction.step()
            if more is None:
                break
            duty = URGENT_DUTY if self.compaction.is_urgent else DUTY
            copied_bytes = self.compacted_bytes - compacted
            if more or copied_bytes:
                await asyncio.sleep(max(duty * (loop.time() - begun), copied_bytes / rate))
                waits_s = COMMIT_POLL_S
            if not more:
                waits_s = await self._wait_for_commit(waits_s)
        waits_s = COMMIT_POLL_S
        while self._log.synced_group_commit < self._base_group_commit:
            # Segments can be deleted only once the new log base is durable.
            waits_s = await self._wait_for_commit(waits_s)

    async def _wait_for_commit(self, waits_s: float) -> float:
        """Trigger a group commit, sleep for `waits_s` and return the next polling interval."""
        self._wake()
        await asyncio.sleep(waits_s)
        return min(2 * waits_s, STALLED_S_MAX)

    def _drop_prefix(self, shard: int, index: int) -> None:
        # A blocked node keeps as little as a node that is short of space, because the lagging follower may itself be
        # waiting for a replica that needs space.
        retain_after = self._retain_after(shard, self.compaction.is_short or self.compaction.is_blocked)
        index = min(index, retain_after) if retain_after else index
        term = self._log.term_at(shard, index)
        if term is None or index <= self._log.shard_state(shard).base_index:
            return
        self._base_group_commit = self._log.open_group_commit
        self._log.drop_prefix(shard, index, term, self._members[shard].configuration_at(index))
        self._members[shard].rebase()
