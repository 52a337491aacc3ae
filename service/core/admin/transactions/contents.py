"""Collects the topics and keys of transactions, whose half batches may be on several shards."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from tallymq.proto.broker_logic.model import Contents, TopicContents, Transaction
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.queries.transaction_queries import KEYS_MAX, Part, parts

PARTS_AT_ONCE = 64
OTHERS_MAX = 256
"""The half batches of one transaction that are looked at, besides its first."""
READ_BYTES_MAX = 8 << 20
"""What one call reads for keys. Beyond that, it reports only topics and counts."""
ANSWER_S_MAX = 2.0
"""The wait for one shard."""

_Place = tuple[int, int, int, int]
"""The shard, log index, batch and record of a half message."""


class ContentsReader:
    """Reads for one call. `shows_keys` tells whether the caller may read a topic; without it, no key is read."""

    def __init__(self, cluster: Cluster, shows_keys: Callable[[str], bool] | None = None) -> None:
        self._cluster = cluster
        self._shows_keys = shows_keys or (lambda _: False)
        self._bytes_left = READ_BYTES_MAX if shows_keys else 0
        self._parts: dict[_Place, Part] = {}
        self._failed_shards: set[int] = set()

    async def read(self, transactions: Sequence[Transaction]) -> list[Contents]:
        """Return the contents of each transaction. A shard that does not answer leaves them incomplete."""
        await self._fetch(map(_place_of, transactions))
        await self._fetch(place for each in transactions for place in self._others_of(each)[:OTHERS_MAX])
        return [*map(self._contents_of, transactions)]

    def _others_of(self, transaction: Transaction) -> list[_Place]:
        first = self._parts.get(_place_of(transaction))
        return [(each.shard, each.index, each.batch, 0) for each in first.others] if first else []

    async def _fetch(self, places: Iterable[_Place]) -> None:
        by_shard = defaultdict[int, list[_Place]](list)
        for place in places:
            by_shard[place[0]].append(place)
        for number in sorted(by_shard.keys() & self._cluster.shards.keys() - self._failed_shards):
            try:
                async with asyncio.timeout(ANSWER_S_MAX):
                    await self._fetch_from(number, by_shard[number])
            except Refused, TimeoutError:
                self._failed_shards.add(number)

    async def _fetch_from(self, number: int, places: Sequence[_Place]) -> None:
        shard = self._cluster.shards[number]
        for first in range(0, len(places), PARTS_AT_ONCE):
            some = places[first : first + PARTS_AT_ONCE]
            found = await self._cluster.query_time_sliced(parts, shard, [each[1:] for each in some], self._bytes_left)
            for place, part in zip(some, found, strict=True):
                if part is not None:
                    self._parts[place] = part
                    self._bytes_left -= part.read_bytes

    def _contents_of(self, transaction: Transaction) -> Contents:
        half = transaction.half
        places = [_place_of(transaction), *self._others_of(transaction)]
        # The producer lists the participants, so it could name another's half batch.
        wanted = (transaction.deciding_id, half.producer_group, half.principal)
        found = [self._parts[place] for place in places if place in self._parts]
        own = [each for each in found if (each.deciding_id, each.producer_group, each.principal) == wanted]
        by_topic = defaultdict[str, list[Part]](list)
        for part in own:
            by_topic[part.topic].append(part)
        topics = [self._topic_of(topic, each) for topic, each in by_topic.items()]
        is_whole = len(own) == len(places) and transaction.decides_itself
        return Contents(topics, is_complete=is_whole)

    def _topic_of(self, topic: str, found: Sequence[Part]) -> TopicContents:
        keys = [*dict.fromkeys(key for part in found for key in part.keys)] if self._shows_keys(topic) else []
        is_whole = self._shows_keys(topic) and len(keys) <= KEYS_MAX and all(part.has_all_keys for part in found)
        messages = sum(part.count for part in found)
        return TopicContents(topic, messages, found[0].message_id, keys[:KEYS_MAX], has_all_keys=is_whole)


def _place_of(transaction: Transaction) -> _Place:
    return transaction.shard, transaction.half.index, transaction.half.batch, transaction.record
