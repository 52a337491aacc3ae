"""Erasure: removes the bodies of all deleted messages from this node's files.

Compaction rewrites every segment that existed at the start, and keeps only the live batches. The store then rewrites
its files with MQTT's retained messages and wills, which are the only bodies that it holds.

Nothing about an erasure is stored. A restarted node reports that it has done none, which is the safe answer.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.errors import StoreFull
from tallymq.raftlog.maintenance.erasure import ErasureStatus
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.reclaimer import Reclaimer
from tallymq.raftlog.node.snapshots import HostSnapshots
from tallymq.raftlog.node.upkeep import Upkeep
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.storage.keys import state_key
from tallymq.txn.model import keys

LOG = logging.getLogger(__name__)

POLL_S = 0.25


class Eraser:
    """Runs the erasures of one node, one at a time."""

    def __init__(
        self,
        opened: Opened,
        replicas: Mapping[int, Replica],
        reclaimer: Reclaimer,
        snapshots: HostSnapshots,
        upkeep: Upkeep,
        fail: Callable[[str], None],
    ) -> None:
        self._log = opened.log
        self._store = opened.store
        self._replicas = replicas
        self._reclaimer = reclaimer
        self._snapshots = snapshots
        self._upkeep = upkeep
        self._fail = fail
        self._requested = asyncio.Event()
        self._status = ErasureStatus()
        self._indexes = Counter[int]()
        self._holds: Callable[[int], bool] = lambda shard: True
        self._received_before: object = None

    def request(self, indexes: Sequence[int], holds: Callable[[int], bool]) -> None:
        """Erase what each shard has deleted through its index. An erasure in progress starts over.

        `holds` says whether this node is meant to have a replica of a shard.
        """
        self._indexes |= Counter(dict(enumerate(indexes)))
        self._holds = holds
        self._start_over()

    def progress(self) -> ErasureStatus:
        """Return the progress. Start over if old bodies have arrived, as their sender may not have erased yet."""
        if self._status.done and (self._lagging() or self._received() != self._received_before):
            self._start_over()
        return self._status

    def _start_over(self) -> None:
        self._status = ErasureStatus(remaining_bytes=self._log.segments.size_bytes)
        self._requested.set()

    def _received(self) -> object:
        """Return a value that changes with every body from a peer, installed snapshot and new replica."""
        generations = {shard: each.generation for shard, each in self._replicas.items() if each.applied_index}
        return max(each.bodies_group_commit for each in self._snapshots.shards.values()), generations

    def _lagging(self) -> list[int]:
        """Return the shards whose local data may not know of all deletions."""
        return [
            shard
            for shard, replica in self._replicas.items()
            if self._snapshots.shards[shard].receiver.stage is not None
            or (replica.applied_index < self._indexes[shard] and (replica.applied_index or self._holds(shard)))
        ]

    async def run(self) -> None:
        """Carry out the requests, until cancelled."""
        try:
            while True:
                await self._requested.wait()
                self._requested.clear()
                await self._erase()
        except Exception as error:
            LOG.exception("an erasure failed")
            self._fail(f"an erasure failed: {error}")

    async def _erase(self) -> None:
        while lagging := self._lagging():
            await self._wait(f"its replica of shard {lagging[0]} to catch up", self._log.segments.size_bytes)
        self._received_before = self._received()
        LOG.info("erasing deleted messages")
        compaction = self._reclaimer.compaction
        compaction.erase()
        while remaining_bytes := compaction.unerased_bytes:
            if self._log.flushes.start_segment < compaction.erase_before:
                self._upkeep.request()
            self._reclaimer.request()
            await self._wait(compaction.obstacle, remaining_bytes)
            if self._requested.is_set():
                return
        # The worker runs its jobs in order, so the segments' files are gone when this job ends.
        while not await self._compact_store():
            await self._wait("free disk space")
        readers = self._store.readers()
        while readers & self._store.readers():
            await self._wait("a backup or snapshot that reads the old files")
        if not self._requested.is_set():
            LOG.info("deleted messages are erased")
            self._status = ErasureStatus.finished(compaction.copier.unerased_records)

    async def _compact_store(self) -> bool:
        """Drop the deleted MQTT values of every state generation. Return False if the disk is too full."""
        for generation in range(self._replicas[METADATA_SHARD].generation + 2):
            start = state_key(METADATA_SHARD, generation, keys.MQTT)
            try:
                await self._upkeep.worker.call(partial(self._store.compact, start, keys.end_of(start)))
            except StoreFull:
                return False
        return True

    async def _wait(self, obstacle: str, remaining_bytes: int = 0) -> None:
        self._status = ErasureStatus(remaining_bytes=remaining_bytes, waits_for=obstacle)
        await asyncio.sleep(POLL_S)
