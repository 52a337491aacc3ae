"""Decides, on the metadata shard's leader, whether a group's filter may change.

A filter must not change while a live consumer has subscribed with it. Each node and gateway with such a consumer keeps
a `hold_filter` call open here, called a *hold* (`filter_holds`). Holds are not replicated, so a new leader delays
changes until the holds have had time to arrive. A consumer never changes an operator's filter.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

import structlog

from tallymq.proto.broker_logic.filter_marks import known_filter
from tallymq.proto.broker_logic.filter_setters import check_replaceable, lacks_setter, mirrored_update, with_setter
from tallymq.proto.broker_logic.filters import Filter, conflict, is_same, matcher_of
from tallymq.proto.broker_logic.scanning import filter_update, group_filter
from tallymq.proto.broker_logic.validation import check_name
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.groups import ensure_in_metadata
from tallymq.txn.consumption.group_options import has_consumers_filter
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import FilterSetter
from tallymq.txn.queries import lookup

HOLD_S = 1.5
"""The duration of one hold call. It is shorter than the time after which a forwarded call is sent again."""
RESERVED_S = 3.0
"""How long a change waits for the next hold to arrive, after a claim, a hold or an election."""
LEAVING_S = 0.5
"""How long a change waits for a hold to end. A consumer that has just closed may still have a hold."""
POLL_S = 0.02

log = structlog.get_logger("tallymq.service.core.consume.filter_claims")

_Key = tuple[str, str]


class FilterClaims:
    """The holds on filters, by group and topic. `wait_for_copies` returns once the shards have a group's options."""

    def __init__(self, cluster: Cluster, wait_for_copies: Callable[[GroupInfo], Awaitable[object]]) -> None:
        self._cluster = cluster
        self._wait_for_copies = wait_for_copies
        self._holds = Counter[_Key]()
        self._reserved: dict[_Key, asyncio.TimerHandle] = {}
        self._locks = WeakValueDictionary[_Key, asyncio.Lock]()
        self._complete_s = 0.0

    def leadership(self, shard: int, is_leader: bool) -> None:
        """On a new metadata leader, allow time for the holds to move here from the previous leader."""
        if is_leader and shard == METADATA_SHARD:
            self._complete_s = asyncio.get_running_loop().time() + RESERVED_S

    async def claim_filter(self, principal: Principal, group: str, topic: str, wanted: Filter) -> None:
        """Return once `wanted` is the group's filter on every shard that has a leader. Raises Refused."""
        await self._claim(principal, (group, topic), wanted, may_change=True)

    async def _claim(self, principal: Principal, key: _Key, wanted: Filter, *, may_change: bool) -> None:
        group, topic = key
        check_name(group, "consumer_group")
        check_name(topic, "topic")
        matcher_of(wanted)
        cluster, metadata = self._cluster, self._cluster.metadata
        await cluster.catch_up(metadata)
        cluster.topic(topic)
        # Waiting for the live consumers to leave would be in vain, and its error would advise stopping them.
        check_replaceable(self._group(group), topic, wanted)
        async with self.changing(group, topic, wanted):
            # An operator may have set the filter while this call waited.
            check_replaceable(self._group(group), topic, wanted)
            current = self._current(key)
            if not is_same(wanted, current) and not may_change:
                raise conflict(group, topic, current)
            if not self._is_claimed(key, wanted):
                # The topic may have been deleted while this call waited, and then needs no group.
                cluster.topic(topic)
                await ensure_in_metadata(cluster, group)
                await self.store(filter_update(group, topic, wanted), FilterSetter.CONSUMER)
                log.info(
                    "a consumer changed its group's filter", group=group, topic=topic, by=principal.name, to=str(wanted)
                )
                await self._until_copied(group)
            self._reserve(key)

    async def hold_filter(
        self, principal: Principal, group: str, topic: str, wanted: Filter, is_idle: bool = False
    ) -> None:
        """Claim a filter, and keep it from changing for `HOLD_S` or until the call is cancelled. Raises Refused.

        With `is_idle`, no consumer is fetching. The call then only keeps a filter that is stored, because a claim would
        recreate a deleted group.
        """
        key = (group, topic)
        if not self._cluster.metadata.is_leader or not self._is_claimed(key, wanted) or key in self._locks:
            await self._claim(principal, key, wanted, may_change=not is_idle)
        self._unreserve(key)
        self._holds[key] += 1
        try:
            await asyncio.sleep(HOLD_S)
            self._reserve(key)
        finally:
            self._holds[key] -= 1
            if not self._holds[key]:
                del self._holds[key]

    async def release_filter(self, principal: Principal, group: str, topic: str) -> None:
        """Remove a filter that a consumer has set, unless a live consumer states it. Raises Refused."""
        await self._cluster.catch_up(self._cluster.metadata)
        if (group, topic) in self._holds or not has_consumers_filter(self._group(group), topic):
            return
        async with self.changing(group, topic, Filter()):
            # An operator may have set the filter while this call waited.
            if has_consumers_filter(self._group(group), topic):
                await self.store(filter_update(group, topic, Filter()), FilterSetter.CONSUMER)
                log.info("removed a filter that no consumer states any more", group=group, topic=topic)

    async def copy_filter(self, principal: Principal, group: str, topic: str, wanted: Filter, time_ms: int) -> None:
        """Take over the filter that a mirror's source set at `time_ms`, if it is the newer one. Raises Refused."""
        cluster = self._cluster
        matcher_of(wanted)
        await cluster.catch_up(cluster.metadata)
        if (group, topic) in self._holds and not is_same(wanted, self._current((group, topic))):
            return
        async with self.changing(group, topic, wanted):
            if update := mirrored_update(self._group(group), filter_update(group, topic, wanted), time_ms):
                await ensure_in_metadata(cluster, group)
                await cluster.require(cluster.metadata, update)
                log.info("a mirror changed a group's filter", group=group, topic=topic, to=str(wanted))
                await self._until_copied(group)

    async def store(self, update: UpdateGroup, setter: FilterSetter) -> None:
        """Commit an update within `changing`, with the filter's setter. Raises Refused."""
        metadata = self._cluster.metadata
        info = self._group(update.name)
        known = known_filter(info, update.name, update.options.topic, metadata.view)
        update = with_setter(info, update, setter, metadata.clock_ms, may_be_outdated=known.may_be_outdated)
        await self._cluster.require(metadata, update)

    @asynccontextmanager
    async def changing(self, group: str, topic: str, wanted: Filter) -> AsyncIterator[None]:
        """Enter the block once the filter may change to `wanted`, and exclude other changes meanwhile.

        Raises Refused.
        """
        key, now_s = (group, topic), asyncio.get_running_loop().time
        lock, began_s = self._locks.setdefault(key, asyncio.Lock()), now_s()
        while True:
            async with lock:
                current = self._current(key)
                may_be_held = key in self._reserved or (now_s() < self._complete_s and current != Filter())
                if is_same(wanted, current) or not (may_be_held or key in self._holds):
                    yield
                    return
            if now_s() - began_s >= (LEAVING_S if key in self._holds else RESERVED_S + LEAVING_S):
                raise conflict(group, topic, current)
            await asyncio.sleep(POLL_S)

    def _is_claimed(self, key: _Key, wanted: Filter) -> bool:
        """Return whether a consumer's filter is stored, together with its setter."""
        group, topic = key
        info = self._group(group)
        # Stored data: a filter from before `FILTER_SETTERS_VERSION` has no setter.
        return is_same(wanted, group_filter(info, topic)) and not lacks_setter(info, topic)

    async def _until_copied(self, group: str) -> None:
        if (info := self._group(group)) is not None:
            await self._wait_for_copies(info)

    def _group(self, name: str) -> GroupInfo | None:
        return lookup.group(self._cluster.metadata.view, name)

    def _current(self, key: _Key) -> Filter:
        return group_filter(self._group(key[0]), key[1])

    def _reserve(self, key: _Key) -> None:
        self._unreserve(key)
        self._reserved[key] = asyncio.get_running_loop().call_later(RESERVED_S, self._unreserve, key)

    def _unreserve(self, key: _Key) -> None:
        if (timer := self._reserved.pop(key, None)) is not None:
            timer.cancel()
