"""Tracks the consumers on this node that state no filter, because another consumer's filter must skip nothing for them.

Both kinds run together while a deployment adds or removes a filter. The consumers without one then get every message,
and the others wait. The stored filter stays until no consumer states it, so it does not flap.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import structlog

from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume import filter_holds
from tallymq.service.core.signals import Signal
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.consume.unfiltered")

_Key = tuple[str, str]


@dataclass
class _Readers:
    """One group's consumers of one topic that state no filter."""

    calls: int = 0
    """Open subscriptions and fetches."""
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
                if readers.linger is not None:
                    readers.linger.cancel()
                loop = asyncio.get_running_loop()
                readers.linger = loop.call_later(filter_holds.POLLER_LIVE_S, self._lingered, key)
            self._forget_if_gone(key)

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

    def _lingered(self, key: _Key) -> None:
        self._readers[key].linger = None
        self._forget_if_gone(key)

    def _forget_if_gone(self, key: _Key) -> None:
        readers = self._readers[key]
        if not readers.calls and readers.linger is None:
            del self._readers[key]
