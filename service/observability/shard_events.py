"""Logs when a replica stops serving or a shard stays without a leader, and when that ends."""

import asyncio
from collections.abc import Callable, Mapping

import structlog

from tallymq.raftlog.node.shard import OK, ShardHandle
from tallymq.raftlog.raft.rejoin import LOST

log = structlog.get_logger("tallymq.service")

INTERVAL_S = 2.0
LEADERLESS_SAMPLES = 4
"""Consecutive samples without a leader before a warning. An ordinary election is shorter."""


class ShardEvents:
    """Samples the shards, and writes one line per change."""

    def __init__(self, shards: Callable[[], Mapping[int, ShardHandle]]) -> None:
        self._shards = shards
        self._stopped: set[int] = set()
        self._leaderless: dict[int, int] = {}
        """Consecutive samples without a leader, by shard."""

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            self.sample()

    def sample(self) -> None:
        """Log what has changed since the last sample."""
        for number, shard in self._shards().items():
            if not shard.is_held:
                self._stopped.discard(number)
                self._leaderless.pop(number, None)
            elif shard.health not in (OK, LOST):
                if number not in self._stopped:
                    self._stopped.add(number)
                    log.error("replica stopped", shard=number, reason=shard.health)
            else:
                if number in self._stopped:
                    self._stopped.remove(number)
                    log.info("replica runs again", shard=number)
                self._sample_leader(number, shard.leader)

    def _sample_leader(self, number: int, leader: str) -> None:
        samples = self._leaderless.pop(number, 0)
        if not leader:
            self._leaderless[number] = samples + 1
            if samples + 1 == LEADERLESS_SAMPLES:
                log.warning("shard has no leader", shard=number)
        elif samples >= LEADERLESS_SAMPLES:
            log.info("shard has a leader again", shard=number, leader=leader)
