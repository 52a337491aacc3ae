"""Opens exports of a node's shards for backups, and clears the tombstones that block an export."""

import asyncio
from collections.abc import Callable

from tallymq.raftlog.maintenance.entry_locations import stored_applied
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.snapshot.export import ShardExport
from tallymq.raftlog.snapshot.settings import Flushes
from tallymq.raftlog.snapshot.tombstones import TombstoneSweep
from tallymq.raftlog.storage.keys import state_range

SWEEP_STEPS = 8
"""How many steps of a tombstone sweep run per loop iteration. Each step takes at most half a millisecond."""
POLL_S = 0.02


class Exports:
    """The exports of one node. `repair(shard, index)` asks the other replicas for a body that cannot be read here."""

    def __init__(self, opened: Opened, flushes: Flushes, repair: Callable[[int, int], None]) -> None:
        self._store = opened.store
        self._log = opened.log
        self._flushes = flushes
        self.repair = repair

    def stored_index(self, shard: int) -> int:
        """Return the index that an export would have now. It trails the applied index while the store is stalled."""
        return stored_applied(self._store, shard, self._log.durable(shard).base.generation)

    def open(self, shard: int) -> ShardExport:
        """Return an export of a shard, which the caller must close."""
        return ShardExport(self._store, self._log, shard)

    async def sweep(self, export: ShardExport) -> None:
        """Clear the runs of tombstones that an export could not skip, so that the next export can be read."""
        sweep = TombstoneSweep(self._store, *state_range(export.shard, export.generation, export.generation))
        while all(sweep.step() for _ in range(SWEEP_STEPS)):  # noqa: ASYNC110 - yields between steps
            await asyncio.sleep(POLL_S if sweep.is_stalled else 0)
        ticket = self._flushes.request()
        while not self._flushes.done(ticket):  # noqa: ASYNC110 - a flush has no event to wait for
            await asyncio.sleep(POLL_S)
