"""Consumes a group's dead letters like a queue: a reader leases them, and its acknowledgement deletes them.

These leases are only in the memory of the shard's leader. After an election, the leased dead letters are delivered
again.
"""

import asyncio
from collections.abc import AsyncIterator, Callable

from tallymq.proto.bounds import LEASE_MS_MAX
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.validation import check_name, check_range, check_ranges
from tallymq.proto.slices import Sliced
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import positions_of
from tallymq.service.core.shares.pools import Pools
from tallymq.txn.model.answers import DeadLetterInfo, QueueInfo
from tallymq.txn.model.commands import DiscardDeadLetters, LeasedRange
from tallymq.txn.queries import lookup
from tallymq.txn.queries.dead_letters import Criteria, select

LEASED_MAX = 1_000
"""The most leased dead letters of one group on one node. Each read has to step over all of them."""
GROUPS_MAX = 1_000
"""The most groups with leased dead letters on one node."""
READ_BYTES_MAX = 2 << 20
"""A read ends once its records' batches have this size."""
PAGE = 128
_ALL = Criteria(redrive_id=-1)

_Key = tuple[int, int, int]
"""The token of a topic, a queue and an offset."""


class DeadLetterReads:
    """The readers of dead letters on the shards that this node leads. Methods raise Refused."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, pools: Pools) -> None:
        self._authorizer = authorizer
        self._cluster = cluster
        self._leased: dict[str, dict[_Key, float]] = {}
        """The event loop time at which each lease ends, by group."""
        self._groups = pools.get("dead_letter_groups", GROUPS_MAX, "groups with leased dead letters")
        """A group counts against its own tenant, not against its reader."""

    async def lease_dead_letters(
        self, principal: Principal, group: str, shard: int, records_max: int, lease_ms: int
    ) -> list[Delivered]:
        """Lease a group's dead letters on one shard, from the topics that the caller may consume."""

        def may_read(topic: str) -> bool:
            return self._authorizer.allows(principal, Action.CONSUME, Resource("topic", topic))

        check_name(group, "consumer_group")
        check_range(records_max, 1, LEASED_MAX, "records_max")
        check_range(lease_ms, 1, LEASE_MS_MAX, "lease_ms")
        led = self._cluster.shard_of_handle(shard)
        await self._cluster.catch_up(led)
        self._expire(group)
        found: list[Delivered] = []
        size = 0
        async for queue, letter in self._letters(led, group, may_read):
            key = (_token(queue), queue.queue, letter.offset)
            if key in self._leased.get(group, ()):
                continue
            size += letter.reference.length
            # Lease the dead letter before reading it, so that a damaged dead letter does not block the following ones.
            if (found and size > READ_BYTES_MAX) or not self._hold(group, key, lease_ms):
                break
            found.append(_delivered(led, queue, letter, lease_ms))
            if len(found) == records_max:
                break
            await self._cluster.query_slice.pause()
        return found

    async def settle_dead_letter(self, principal: Principal, group: str, leased: LeasedRange, lease_ms: int) -> None:
        """Make the lease of one dead letter end `lease_ms` from now. If `lease_ms` is 0, delete the dead letter."""
        check_name(group, "consumer_group")
        check_ranges([leased])
        check_range(lease_ms, 0, LEASE_MS_MAX, "lease_ms")
        shard = self._cluster.shard_of_queue(self._cluster.topic(leased.topic), leased.queue)
        await self._cluster.catch_up(shard)
        queue = lookup.queue(shard.view, leased.topic, leased.queue)
        if queue is None or _token(queue) != leased.lease:
            raise Refused(Error.LEASE_LOST, f"{leased.topic} was recreated")
        key = (leased.lease, leased.queue, leased.first_offset)
        if not lease_ms:
            command = DiscardDeadLetters(group, queue.topic, queue.topic_id, queue.queue, (leased.first_offset,))
            await self._cluster.require(shard, command)
            self._leased.get(group, {}).pop(key, None)
        elif lookup.group(shard.view, group) is None:
            raise Refused(Error.LEASE_LOST, f"{group} has no such dead letter")
        elif not self._hold(group, key, lease_ms):
            raise Refused(Error.OVERLOADED, "too many dead letters are leased")

    async def _letters(
        self, shard: Shard, group: str, may_read: Callable[[str], bool]
    ) -> AsyncIterator[tuple[QueueInfo, DeadLetterInfo]]:
        async for queue, position in positions_of(self._cluster, shard, group):
            offset = 0 if position.dead_letters and may_read(queue.topic) else queue.next_offset
            while offset < queue.next_offset and lookup.group(shard.view, group) is not None:
                letters, offset = select(shard.view, group, queue, _ALL, offset, queue.next_offset, PAGE)
                for letter in letters:
                    yield queue, letter
                await self._cluster.query_slice.pause()

    def _hold(self, group: str, key: _Key, lease_ms: int) -> bool:
        """Begin or change a lease. Return False if the limits leave no room for it."""
        if group not in self._leased:
            for each in list(self._leased) if self._groups.used >= self._groups.limit else ():
                self._expire(each)
            if not self._groups.take(group):
                return False
        leased = self._leased.setdefault(group, {})
        if key not in leased and len(leased) >= LEASED_MAX:
            return False
        leased[key] = asyncio.get_running_loop().time() + lease_ms / 1_000
        return True

    def _expire(self, group: str) -> None:
        now = asyncio.get_running_loop().time()
        if running := {key: until for key, until in self._leased.get(group, {}).items() if until > now}:
            self._leased[group] = running
        elif self._leased.pop(group, None) is not None:
            self._groups.give_back(group)


def _token(queue: QueueInfo) -> int:
    """Return the number that takes the place of a lease token in a receipt.

    The number changes when the topic is recreated, and is never 0.
    """
    return queue.topic_id + 1


def _delivered(shard: Shard, queue: QueueInfo, letter: DeadLetterInfo, lease_ms: int) -> Delivered:
    reference = letter.reference
    records, crc32c = Sliced(shard.read(reference)).visible(reference.crc32c, reference.count, 1 << letter.record)
    return Delivered(
        topic=queue.topic,
        queue=queue.queue,
        first_offset=letter.offset,
        count=1,
        attempt=letter.attempts,
        lease=_token(queue),
        lease_until_ms=shard.clock_ms + lease_ms,
        instance=letter.instance,
        sequence=letter.sequence,
        positions=(),
        first_position=letter.position,
        visible_time_ms=letter.time_ms,
        crc32c=crc32c,
        records=records,
        ordered_by_key=False,
        suspect=False,
        refundable=False,
    )
