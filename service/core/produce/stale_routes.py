"""Handles a batch whose producer and this node disagree about the number of its topic's queues."""

import asyncio

from tallymq.proto.broker_logic.model import Frame
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.model import keys
from tallymq.txn.model.answers import TopicInfo

BEHIND_S = 1.0
"""How long a node that follows the metadata leader assumes that an unknown, higher queue count means that its own
metadata is behind.
"""
REMIND_S = 30.0
"""The interval at which a producer that keeps using an earlier queue count is told that queues were added."""
REMEMBERED_MAX = 16_384


class StaleRoutes:
    """Rejects a frame with a stale queue count. The error is retryable: the SDK refreshes its route and resends."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._since = Bounded[tuple[int, int, int], float](REMEMBERED_MAX)
        """When a queue count was last recorded, by (producer instance, topic id, count).

        Instance 0 stands for any producer.
        """

    def check(self, frame: Frame, topic: TopicInfo, queue: int, queue_count: int) -> None:
        """Raise Refused if the producer should retry.

        Call this for a batch whose `queue_count` differs from the topic's.
        """
        if queue_count > len(topic.queue_shards):
            if self._may_be_behind((0, topic.topic_id, queue_count)):
                raise Refused(Error.METADATA_BEHIND, topic.name)
        elif (
            queue_count in topic.earlier_counts
            and self._can_remind(frame, topic, queue)
            and self._age_s((frame.identity.instance, topic.topic_id, queue_count)) < 0
        ):
            # The frame is valid, but a producer that never gets an error keeps its route forever.
            raise Refused(Error.QUEUES_ADDED, f"{topic.name} has {len(topic.queue_shards)} queues")

    def _may_be_behind(self, key: tuple[int, int, int]) -> bool:
        """Return whether this node may not have learned of the added queues yet.

        That is possible while its replica lags.
        """
        metadata = self._cluster.metadata
        return not metadata.is_leader and (not metadata.is_following or self._age_s(key) < BEHIND_S)

    def _can_remind(self, frame: Frame, topic: TopicInfo, queue: int) -> bool:
        """Return whether the frame can safely be rejected just to refresh its producer's route.

        That requires a new frame from a native client, and that later frames may overtake this frame without harm.
        """
        identity, shard = frame.identity, self._cluster.shard_of_queue(topic, queue)
        return (
            bool(frame.request_bytes and identity.instance)
            and frame.request is None
            and shard.is_leader
            and not any(self._cluster.topic(batch.topic).ordered_by_key for batch in frame.batches)
            and shard.view.get(keys.frame_key(identity.instance, identity.sequence)) is None
        )

    def _age_s(self, key: tuple[int, int, int]) -> float:
        """Return the time since `key` was recorded, or record it and return -1 if that was not within `REMIND_S`."""
        now = asyncio.get_running_loop().time()
        if (since := self._since.get(key)) is not None and now - since < REMIND_S:
            return now - since
        self._since.put(key, now)
        return -1
