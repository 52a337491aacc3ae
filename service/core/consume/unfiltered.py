"""Tracks the consumers on this node that state no filter, because another consumer's filter must skip nothing for them.

Both kinds run together while a deployment adds or removes a filter. The consumers without one then get every message,
and the others wait. The stored filter stays until no consumer states it, so it does not flap.

A poller has no open call while it works on its messages, so it counts for as long as their leases last. The other nodes
are told of these leases, because they lead the topic's other shards, or may come to lead this one.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import structlog

from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume import filter_holds
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.signals import Signal
from tallymq.service.core.survey import CallsAt
from tallymq.service.core.tasks import Tasks
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.commands import LeasedRange
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.consume.unfiltered")

TELL_S = 2.0
"""How long another node has to take note of a poller's leases."""

_Key = tuple[str, str]


@dataclass
class _Readers:
    """One group's consumers of one topic that state no filter."""

    calls: int = 0
    """Open subscriptions and fetches, and earlier fetches whose leases may still run."""
    has_met_filter: bool = False
    """Only then does a poller count between its polls. Otherwise it would delay a successor that states a filter."""
    linger: asyncio.TimerHandle | None = None
    is_logged: bool = False


class Unfiltered:
    """The consumers without a filter. `met_filter` gets a group and a topic on which one has met a consumer's."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._readers: dict[_Key, _Readers] = {}
        self.met_filter = Signal[[str, str]]()
        self._at: CallsAt | None = None
        self._tasks = Tasks(lambda error: log.error("following the leases of a poller failed", exc_info=error))

    def connect(self, at: CallsAt) -> None:
        """Set the way to the other nodes, which is built after this object."""
        self._at = at

    def close(self) -> None:
        """Cancel the background work."""
        self._tasks.cancel()

    @contextmanager
    def reading(self, options: ConsumerOptions, *, is_poll: bool) -> Iterator[None]:
        """Count a consumer within the block if it states no filter, and a poller for `POLLER_LIVE_S` longer."""
        if options.filter is not None:
            yield
            return
        key = (options.group, options.topic)
        readers = self._readers.setdefault(key, _Readers())
        readers.calls += 1
        try:
            if has_consumers_filter(lookup.group(self._cluster.metadata.view, options.group), options.topic):
                self.meet_filter(*key)
            yield
        finally:
            readers.calls -= 1
            if is_poll and readers.has_met_filter:
                self._linger(key)
            self._forget_if_gone(key)

    def fetched(self, options: ConsumerOptions, found: Sequence[Delivered]) -> None:
        """Within `reading`: count a poller that has met a filter until its leases end, here and on the other nodes."""
        if options.filter is not None or not found or not self._readers[options.group, options.topic].has_met_filter:
            return
        leases = [LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count) for each in found]
        self._follow((options.group, options.topic), leases)
        for node in self._cluster.host.connected_peers():
            self._tasks.start(self._tell(node, options, leases))

    async def follow_leases(self, group: str, topic: str, leases: list[LeasedRange]) -> None:
        """Count another node's poller until its leases end, as far as this node's replicas show them."""
        self._follow((group, topic), leases)

    def meet_filter(self, group: str, topic: str) -> None:
        """Note that a consumer without a filter has found another consumer's stored."""
        if (readers := self._readers.get((group, topic))) is not None:
            readers.has_met_filter = True
            self.met_filter(group, topic)

    def take_precedence(self, view: View, group: str, topic: str) -> bool:
        """Return whether the consumers that state the group's filter must wait on the shard of `view`."""
        readers = self._readers.get((group, topic))
        if readers is None or not has_consumers_filter(lookup.group(view, group), topic):
            return False
        if not readers.is_logged:
            readers.is_logged = True
            log.warning(
                "consumers with a filter wait while one without it gets every message",
                group=group,
                topic=topic,
                hint="To filter for all consumers, set the filter with `tallymq group update`.",
            )
        return True

    async def _tell(self, node: str, options: ConsumerOptions, leases: list[LeasedRange]) -> None:
        assert self._at is not None, "a node is wired before it serves a fetch"
        # No delivery waits for this. A node that misses it learns of the poller with its next fetch.
        with deadline(None), suppress(Refused):
            await self._at(node, TELL_S)(Unfiltered.follow_leases, options.group, options.topic, leases)

    def _follow(self, key: _Key, leases: list[LeasedRange]) -> None:
        self._readers.setdefault(key, _Readers()).calls += 1
        self._tasks.start(self._await_end(key, leases))

    async def _await_end(self, key: _Key, leases: list[LeasedRange]) -> None:
        """Look at the state, because a poller may settle or extend its leases. After the last, it has time to poll."""
        group, _ = key
        try:
            while leases:
                await asyncio.sleep(filter_holds.POLLER_LIVE_S)
                leases = [each for each in leases if self._is_leased(group, each)]
        finally:
            self._readers[key].calls -= 1
            self._linger(key)

    def _is_leased(self, group: str, leased: LeasedRange) -> bool:
        topic = self._cluster.find_topic(leased.topic)
        if topic is None or leased.queue >= len(topic.queue_shards):
            return False
        shard = self._cluster.shards[topic.queue_shards[leased.queue]]
        return self._cluster.holds(shard) and lookup.is_leased(shard.view, group, leased)

    def _linger(self, key: _Key) -> None:
        readers = self._readers[key]
        if readers.linger is not None:
            readers.linger.cancel()
        readers.linger = asyncio.get_running_loop().call_later(filter_holds.POLLER_LIVE_S, self._lingered, key)

    def _lingered(self, key: _Key) -> None:
        self._readers[key].linger = None
        self._forget_if_gone(key)

    def _forget_if_gone(self, key: _Key) -> None:
        readers = self._readers[key]
        if not readers.calls and readers.linger is None:
            del self._readers[key]
