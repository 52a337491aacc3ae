"""Counts the queues on each shard, so that new ones go to the shards with the fewest."""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterable

from tallymq.proto.favoured_queues import FAVOUR_ABOVE_NODES
from tallymq.service.core import leaderless
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.queries.replica_queries import topic_pages
from tallymq.service.core.queries.watching import poll_until

ELECTION_S_MAX = 2.0


class ShardLoads:
    """The metadata leader's count. It reads all topics once per term, and then follows its own changes.

    Queues count from the moment they are placed, so concurrent calls do not all choose the same shard.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._queues = Counter[int]()
        self._counted_term: int | None = None
        self._counting = asyncio.Lock()

    async def least_loaded(self, just_led: Collection[int] = ()) -> list[int]:
        """Return the shards for new queues, emptiest first.

        Shards without a leader are skipped unless no shard has one, because their queues could not accept messages.
        Those that were `just_led` are taken to be in a leadership transfer, and are not skipped.
        """
        metadata = self._cluster.metadata
        async with self._counting:
            if metadata.is_leader and self._counted_term != metadata.term:
                term, queues = metadata.term, Counter[int]()
                for _, page in topic_pages(metadata):
                    queues.update(shard for topic in page for shard in topic.queue_shards)
                    await asyncio.sleep(0)
                self._counted_term, self._queues = term, queues
        candidates = self._cluster.data_shards()
        usable = [shard for shard in candidates if shard.leader or shard.number in just_led]
        numbers = [shard.number for shard in usable or candidates]
        # Among equals the metadata shard comes last, because it has other work.
        numbers.sort(key=lambda number: (self._queues[number], number == metadata.number, number))
        return self._leaders_in_turn(numbers) if len(self._cluster.nodes) > FAVOUR_ABOVE_NODES else numbers

    def _leaders_in_turn(self, numbers: Iterable[int]) -> list[int]:
        """Reorder shards so that no leader gets a second one of them before every leader has one.

        A topic with a queue for each node then keeps one shard of each node busy, which is cheapest.
        """
        taken = Counter[str]()
        rounds: dict[int, int] = {}
        for number in numbers:
            leader = self._cluster.shards[number].leader
            rounds[number] = taken[leader]
            taken[leader] += 1
        return sorted(rounds, key=rounds.__getitem__)

    async def wait_for_elections(self) -> set[int]:
        """Wait briefly for shards that are changing leaders, and return all that had a leader meanwhile.

        Queues never move, so a shard that is skipped gets none. After growth the balancer transfers one shard after
        another, so there may be no moment at which all have a leader.
        """
        cluster = self._cluster
        led = set[int]()

        def has_seen_all() -> bool:
            led.update(shard.number for shard in cluster.data_shards() if shard.leader)
            seen = led | cluster.leaderless.for_ms(leaderless.ELECTION_WAIT_MS)
            return not cluster.metadata.is_leader or all(shard.number in seen for shard in cluster.data_shards())

        await poll_until(has_seen_all, ELECTION_S_MAX)
        return led

    def add(self, queue_shards: Iterable[int]) -> None:
        """Count queues that are being created."""
        self._queues.update(queue_shards)

    def remove(self, queue_shards: Iterable[int]) -> None:
        """Stop counting queues that were deleted, or not created after all."""
        self._queues -= Counter(queue_shards)
