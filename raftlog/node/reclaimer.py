"""Drives the giving back of room on a running node: passes after flushes, at a bounded rate, and its figures."""

from __future__ import annotations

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
"""Least pause before a pass after a flush."""
REST_SHARE = 10
"""That pause is so many times as long as the last pass took: each reads every place there is. Not while room is
short."""
REST_S_MAX = 3_600.0
"""It is no longer than that: a store that takes nothing may hold a pass up for days."""
DOUBT_S = 3_600.0
"""How often one damaged body is read again."""
ROUND_S = 0.005
"""Pause while a round with copies is on its way to the disk."""
STALLED_S_MAX = 1.0
"""That pause doubles up to here while the store takes nothing, which may last for hours: after each, all shards look
whether something is due."""
DUTY = 10
"""Pauses are so many times as long as the slices between them: a tenth of the loop's time at most."""
SHORT_DISK_PART = 10
"""Below this part of the disk more is copied to give files back, and below twice what new messages need free, which is
more on a small disk: long before they are refused. Until then the log grows for followers that are behind."""


class HostReclaiming:
    """One node's. `wake` lets a round be written, `fail` stops the node."""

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
        self._prefix_floor: Callable[[int, bool], int] = lambda shard, is_short: 0
        self._flushed = asyncio.Event()
        self._took_s = 0.0
        self._doubt_due_s = 0.0
        self._base_round = 0
        self._reclaiming = Reclaiming(log, store, replicas, settings.carry_share_percent / 100, self._drop_prefix)
        self._short_bytes = max(total_bytes(settings.data_directory) // SHORT_DISK_PART, 2 * settings.free_bytes_min)
        self._is_full = False
        upkeep.on_flushed = self._flushed.set

    def serve(self, prefix_floor: Callable[[int, bool], int], on_damaged: Callable[[int, int], None]) -> None:
        """Work with the snapshots of this node.

        `prefix_floor(shard, is_short)`: after which entry everything must stay, 0 for none: somebody is being sent the
        state there or, unless room is short, the entries after it. `on_damaged(shard, index)`: what is needed of that
        entry cannot be read, and keeps a file.
        """
        self._prefix_floor, self._reclaiming.on_damaged = prefix_floor, on_damaged

    @property
    def log_bytes(self) -> int:
        """How much room the files of the log take."""
        return self._log.segments.size_bytes

    @property
    def freed_bytes(self) -> int:
        """How much was given back since the start."""
        return self._log.flushes.freed_bytes

    @property
    def start_read_bytes(self) -> int:
        """How much the start had to read: what was logged since the store's last flush."""
        return self._log.flushes.start_read_bytes

    @property
    def carried_bytes(self) -> int:
        """How much was copied to give files back since the start."""
        return self._reclaiming.carried_bytes

    @property
    def damaged_segment(self) -> int:
        """The file that is kept because needed bytes in it are damaged, 0 if there is none."""
        return self._reclaiming.damaged_segment

    def note_space(self, free_bytes: int, *, is_full: bool, copies_wait: bool) -> None:
        """So much is free on the disk; whether that is too little for messages, or for copies.

        Copies wait for what others gave up here, which is spread over all files. That may last for days: it gets no
        more of the loop's time than if nobody waited.
        """
        self._is_full, is_pressed = is_full, is_full or copies_wait
        self._reclaiming.free_bytes = free_bytes
        was_short, self._reclaiming.is_short = self._reclaiming.is_short, free_bytes < self._short_bytes
        if self._reclaiming.is_short and not was_short:
            # Followers keep less of the log from now on, and a rest of an hour would fill the disk.
            self._took_s = 0.0
            self._flushed.set()
        if is_pressed and not self._reclaiming.is_pressed:
            self._flushed.set()
        self._reclaiming.is_pressed = is_pressed

    async def run(self) -> None:
        """Work after flushes; ends by being cancelled."""
        try:
            while True:
                await self._flushed.wait()
                await self._rest()
                self._flushed.clear()
                await self._give_back()
        except Exception as error:
            if not isinstance(error, RaftLogError):
                LOG.exception("giving room back broke")
            self._fail(str(error) or type(error).__name__)

    async def _rest(self) -> None:
        """Wait before the next pass, in steps: room may become short meanwhile."""
        rested_s = 0.0
        while rested_s < self._rest_s():
            await asyncio.sleep(REST_S)
            rested_s += REST_S

    def _rest_s(self) -> float:
        """How long to wait before the next pass."""
        return REST_S if self._is_full else min(max(REST_S, REST_SHARE * self._took_s), REST_S_MAX)

    async def _give_back(self) -> None:
        """Pass after pass, as long as one finds something: under steady load that may be all day."""
        loop = asyncio.get_running_loop()
        while True:
            self._base_round, released = 0, self._log.flushes.released
            self._reclaiming.kept_bytes = self._settings.log_kept_bytes if self._has_followers() else 0
            begun = loop.time()
            if begun >= self._doubt_due_s:
                self._doubt_due_s = begun + DOUBT_S
                self._reclaiming.doubt_damage()
            await self._pass()
            self._took_s = loop.time() - begun
            if self._log.flushes.released > released:
                # What was given up goes with the next flush, which may be far off on a quiet node.
                self._upkeep.request()
            elif not self._base_round:
                break

    def _has_followers(self) -> bool:
        """Whether anybody else has copies: a node that began alone may have others by now."""
        return any(len(member.configuration.places) > 1 for member in self._members.values())

    async def _pass(self) -> None:
        loop, rate = asyncio.get_running_loop(), self._settings.carry_bytes_per_second
        waits_s = ROUND_S
        while True:
            begun, carried = loop.time(), self._reclaiming.carried_bytes
            more = self._reclaiming.step()
            if more is None:
                break
            if more:
                pause_s = max(DUTY * (loop.time() - begun), (self._reclaiming.carried_bytes - carried) / rate)
                await asyncio.sleep(pause_s)
                waits_s = ROUND_S
            else:
                waits_s = await self._wait_for_round(waits_s)
        waits_s = ROUND_S
        while self._log.round_synced < self._base_round:
            # Only a durable base lets files go.
            waits_s = await self._wait_for_round(waits_s)

    async def _wait_for_round(self, waits_s: float) -> float:
        """Let a round be written, wait for so long, and return how long to wait if it is not on the disk by then."""
        self._wake()
        await asyncio.sleep(waits_s)
        return min(2 * waits_s, STALLED_S_MAX)

    def _drop_prefix(self, shard: int, index: int) -> None:
        # A copy that waits for room may be all that such a follower waits for.
        floor = self._prefix_floor(shard, self._reclaiming.is_short or self._reclaiming.is_pressed)
        index = min(index, floor) if floor else index
        term = self._log.term_at(shard, index)
        if term is None or index <= self._log.shard_state(shard).base_index:
            return
        self._base_round = self._log.round_open
        self._log.drop_prefix(shard, index, term, self._members[shard].configuration_at(index))
        self._members[shard].rebase()
