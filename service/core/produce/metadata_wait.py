"""Holds back frames for topics that this node does not know yet, because they may just have been created.

Any client can invent topic names, and a waiting frame takes memory. So a frame is validated before it waits, and it
waits only once for all its topics. If the waiting frames have reached their byte limit, a new frame does not wait and
fails with METADATA_BEHIND.
"""

import asyncio

from tallymq.proto.broker_logic.batches import check_frame
from tallymq.proto.broker_logic.model import Frame
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.service.core.cluster import TOPIC_WAIT_S, Cluster
from tallymq.service.core.shares.pools import Pools

WAITING_BYTES_MAX = 64 << 20
"""The most bytes of waiting frames on one node.

The memory used is higher, because each call also holds its request, both as received and as parsed.
"""


class MetadataWait:
    """The waiting frames of one node."""

    def __init__(self, cluster: Cluster, pools: Pools) -> None:
        self._cluster = cluster
        self._waiting = pools.get("metadata_wait_bytes", WAITING_BYTES_MAX, "bytes of waiting frames")

    def unknown(self, topics: set[str]) -> list[str]:
        """Return the topics that may exist although this node does not know them."""
        return [name for name in topics if 0 < len(name) <= NAME_BYTES_MAX and self._cluster.may_be_behind(name)]

    async def wait(self, principal: str, frame: Frame, topics: set[str]) -> None:
        """Return once the frame's topics are known or the wait has timed out. Raises Refused."""
        unknown = self.unknown(topics)
        if not unknown:
            return
        check_frame(frame.batches, validate_records=False)
        size = frame.request_bytes or sum(len(batch.records) for batch in frame.batches)
        if not self._waiting.take(principal, size):
            return
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TOPIC_WAIT_S
        try:
            for name in unknown:
                # A wait that starts just before the deadline still takes up to TOPIC_WAIT_S.
                if loop.time() >= deadline:
                    return
                await self._cluster.wait_for_topic(name)
        finally:
            self._waiting.give_back(principal, size)
