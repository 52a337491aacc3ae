"""Tells the pollers of other nodes and gateways when a fetch from this node may find something new."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_range
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.types import ALL_METADATA, MetadataChanged
from tallymq.txn.queries import lookup

WOKEN_FIRST = 2
"""How many of a group's competing pollers are woken for new messages."""
FOLLOW_UP_S = 0.02
"""While messages are left, further pollers are woken after each such pause: twice as many if none was taken."""

_Waiting = dict[asyncio.Future[None], Sequence[int]]
"""The shards of each watch, oldest first."""


class _Readers(NamedTuple):
    group: str
    competes: bool


@dataclass
class _FollowUp:
    """Queues that have grown, and how many of a group's pollers have not been woken for that."""

    queues: set[int] = field(default_factory=set)
    unwoken: int = 0
    messages_left: int = 0


class Watches:
    """The open watches of one node, by topic. A watch leases nothing, and may end although nothing has changed."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._open: dict[str, dict[_Readers, _Waiting]] = {}
        self._follow_ups: dict[tuple[int, str, str], _FollowUp] = {}
        """By shard, topic and group."""

    def count(self, group: str) -> int:
        """Return how many pollers of a group wait here."""
        return sum(len(waiting) for _, readers, waiting in self._all() if readers.group == group)

    def is_waiting(self, group: str, topic: str) -> bool:
        """Return whether a poller of a group waits here for a topic."""
        return any(readers.group == group for readers in self._open.get(topic, ()))

    async def wait(
        self, group: str, topic: str, shards: Sequence[int], wait_ms: int, *, competes: bool = False
    ) -> None:
        """Wait until a queue of the topic on `shards` may have new messages for the group, or `wait_ms` has passed.

        A caller that `competes` for leases goes on waiting if other pollers of its group take the messages.

        Raises Refused unless this node leads all the shards. The watch is registered before the first suspension, so it
        sees every message that a later fetch could miss.
        """
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        self._draining.check()
        for shard in map(self._cluster.shard_of_handle, shards):
            if not shard.is_leader:
                raise self._cluster.not_leader(shard)
        news = asyncio.get_running_loop().create_future()
        readers = _Readers(group, competes)
        waiting = self._open.setdefault(topic, {}).setdefault(readers, {})
        waiting[news] = shards
        try:
            with Tasks() as tasks:
                await tasks.until_first(self._draining, news, timeout_s=wait_ms / 1_000)
        finally:
            del waiting[news]
            if not waiting:
                del self._open[topic][readers]
            if not self._open[topic]:
                del self._open[topic]

    def grew(self, shard: int, topic: str, queue: int, group: str) -> None:
        """End watches of one group, or of all groups if `group` is empty, for a queue with new messages."""
        if topic not in self._open:
            return
        for readers, waiting in self._open[topic].items():
            if group not in ("", readers.group):
                continue
            if not readers.competes or len(waiting) <= WOKEN_FIRST:
                _wake(waiting, shard)
            elif self._cluster.shards[shard].is_leader:
                _wake(waiting, shard, WOKEN_FIRST)
                place = (shard, topic, readers.group)
                if place not in self._follow_ups:
                    self._follow_ups[place] = _FollowUp()
                    asyncio.get_running_loop().call_later(FOLLOW_UP_S, self._follow_up, place, WOKEN_FIRST)
                self._follow_ups[place].queues.add(queue)
                self._follow_ups[place].unwoken = len(waiting) - WOKEN_FIRST

    def _follow_up(self, place: tuple[int, str, str], count: int) -> None:
        """Wake `count` more pollers if messages are left: the earlier ones may be full, slow or gone."""
        number, topic, group = place
        follow_up = self._follow_ups.pop(place)
        shard = self._cluster.shards[number]
        waiting = self._open.get(topic, {}).get(_Readers(group, competes=True), {})
        if not shard.is_leader:
            return
        left = sum(lookup.leasable_max(shard.view, group, topic, queue, shard.clock_ms) for queue in follow_up.queues)
        if left < follow_up.messages_left:
            # A queue serves one lease at a time, so more pollers at once would come back empty.
            count = WOKEN_FIRST
            follow_up.unwoken = len(waiting)
        if left and follow_up.unwoken > 0:
            _wake(waiting, number, count)
            follow_up.unwoken -= count
            follow_up.messages_left = left
            self._follow_ups[place] = follow_up
            asyncio.get_running_loop().call_later(FOLLOW_UP_S, self._follow_up, place, 2 * count)

    def end_group(self, shard: int, group: str) -> None:
        """End a group's watches on a shard, because its options changed."""
        for _, readers, waiting in self._all():
            if group in ("", readers.group):
                _wake(waiting, shard)

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """End the watches of changed topics and groups.

        Other watches continue, because each ended watch causes a fetch.
        """
        topics, groups = set(changed.topics), set(changed.groups)
        for topic, readers, waiting in self._all():
            if changed.everything or topic in topics or readers.group in groups:
                _wake(waiting)

    def end_all(self) -> None:
        """End all watches, because leaders have changed."""
        self.metadata_changed(ALL_METADATA)

    def _all(self) -> Iterator[tuple[str, _Readers, _Waiting]]:
        return ((topic, *each) for topic, watches in self._open.items() for each in watches.items())


def _wake(waiting: _Waiting, shard: int | None = None, count: int | None = None) -> None:
    """End the oldest `count` watches on a shard. The default of each is all."""
    due = (news for news, shards in waiting.items() if (shard is None or shard in shards) and not news.done())
    for news in islice(due, count):
        news.set_result(None)
