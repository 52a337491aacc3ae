"""Tells consumers which leases are open in their name, so that they can release the leases that never reached them.

A lease is replicated before its messages are sent. If the leader or the connection fails in between, the messages would
wait until the lease expires. Only the consumer knows what it has received. So the leader reports the open leases when
it begins to lead, and when the consumer opens a stream.

A report is safe at any time, even if it overtakes deliveries: once the consumer has found a lease incomplete, it gives
back every later delivery of that lease.

If a new leader sent all open leases again instead, consumers would have to remember what they have finished in order to
drop the repeats. A report has up to 16,384 ranges for each shard. A server that forwards a `Receive` releases for its
client. If that server fails itself, nobody knows what the client has received, and the lease has to expire.
"""

from collections import defaultdict
from collections.abc import Collection

import structlog

from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.subscription import Subscription
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.commands import LeasedRange
from tallymq.txn.queries import open_leases

RANGES_MAX = 16_384
"""The most ranges that are reported per consumer and shard. Further leases expire if their messages were lost."""

_Key = tuple[str, str, int]
"""A group, a topic and a consumer's id."""

log = structlog.get_logger("tallymq.service.core.consume.consumers")


def key_of(options: ConsumerOptions) -> _Key:
    """Return what identifies a consumer across its streams."""
    return options.group, options.topic, options.consumer


class OpenLeases:
    """The subscriptions of one node that accept reports. Consumers of one group share a scan."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._subscriptions: dict[_Key, Subscription] = {}
        self._due: dict[tuple[int, str, str], set[int]] = {}
        """The consumers that wait for a report, by shard, group and topic."""
        self._is_reporting = False
        self._tasks = Tasks(lambda error: log.error("reporting open leases failed", exc_info=error))

    def add(self, subscription: Subscription) -> None:
        """Replace the consumer's earlier subscription with this one, and report its leases on the shards led here."""
        key = key_of(subscription.member.options)
        self.end_stream(key)
        self._subscriptions[key] = subscription
        self._schedule([key], [shard.number for shard in self._cluster.led()])

    def remove(self, subscription: Subscription) -> None:
        """Forget a subscription that has ended."""
        key = key_of(subscription.member.options)
        if self._subscriptions.get(key) is subscription:
            del self._subscriptions[key]

    def end_stream(self, key: _Key) -> None:
        """End a consumer's stream to this node.

        The stream's connection may be dead, and would lose everything sent on it.
        """
        if (earlier := self._subscriptions.pop(key, None)) is not None:
            earlier.stop()
            earlier.end(Refused(Error.STREAM_OUT_OF_ORDER, message="The consumer has opened a newer subscription."))

    def began_to_lead(self, shard: int) -> None:
        """Report the leases that earlier leaders of a shard have given out."""
        self._schedule(self._subscriptions, [shard])

    async def find(
        self, shard: Shard, group: str, topic_name: str, consumers: Collection[int]
    ) -> dict[int, list[LeasedRange]]:
        """Return the open leases of these consumers on a shard, according to this node's replica."""
        topic = self._cluster.find_topic(topic_name)
        found = defaultdict[int, list[LeasedRange]](list)
        for queue, number in enumerate(() if topic is None else topic.queue_shards):
            offset = 0 if number == shard.number else None
            while offset is not None:
                await self._cluster.query_slice.pause()
                leases, offset = open_leases.page(shard.view, group, topic_name, queue, offset)
                for consumer, leased in leases:
                    if consumer in consumers and len(found[consumer]) < RANGES_MAX:
                        found[consumer].append(leased)
        return found

    def _schedule(self, keys: Collection[_Key], shards: Collection[int]) -> None:
        for group, topic, consumer in keys:
            for shard in shards:
                self._due.setdefault((shard, group, topic), set()).add(consumer)
        if self._due and not self._is_reporting:
            self._is_reporting = True
            self._tasks.start(self._report())

    async def _report(self) -> None:
        try:
            while self._due:
                number, group, topic = place = next(iter(self._due))
                found = await self.find(self._cluster.shards[number], group, topic, self._due.pop(place))
                for consumer, ranges in found.items():
                    if (subscription := self._subscriptions.get((group, topic, consumer))) is not None:
                        subscription.report(ranges)
        finally:
            self._is_reporting = False
