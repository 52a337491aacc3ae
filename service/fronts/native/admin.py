"""The Admin service of proto/admin.proto: topics, messages and the cluster; the rest stands beside it."""

from __future__ import annotations

import asyncio
from importlib.metadata import version

import structlog

from tallymq.proto import admin_pb2, frames_pb2
from tallymq.service.auth.access import Principal
from tallymq.service.controllers.watching import comes_true, hear_out, wait_until
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.delivery import deliveries_of
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    NAME_BYTES_MAX,
    QUEUE_COUNT_MAX,
    WAIT_MS_MAX,
    check_name,
    check_range,
    check_text,
)
from tallymq.service.fronts.grpc.calls import Calls, GenericHandler
from tallymq.service.fronts.grpc.fields import WAITING_REQUEST_BYTES_MAX
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.fronts.native.admin_groups import AdminGroups
from tallymq.service.fronts.native.admin_joining import AdminJoining
from tallymq.service.fronts.native.admin_nodes import AdminNodes
from tallymq.service.fronts.native.admin_operations import AdminOperations
from tallymq.service.fronts.native.admin_transactions import AdminTransactions
from tallymq.service.fronts.native.encoding import delivery_message
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers.replica_queries import are_made, shards_of, standing
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import CreateTopic, DeleteTopic
from tallymq.txn.model.outcomes import LeasedPiece, TopicMade
from tallymq.txn.model.types import Reference
from tallymq.txn.queries import lookup

SERVICE = "tallymq.v1.Admin"
QUEUE_COUNT_DEFAULT = 4
RETENTION_MS_DEFAULT = 7 * 24 * 60 * 60 * 1_000
RETENTION_MS_MAX = 100 * 365 * 24 * 60 * 60 * 1_000
BROWSE_BYTES_MAX = 3 << 20
BROWSED_AT_ONCE = 100
"""Messages looked up in one turn of the loop: each may have been published or decided by itself."""

log = structlog.get_logger("tallymq.service.fronts.native.admin")


class Admin:
    """Everything operators may ask of this node."""

    def __init__(
        self,
        cluster: Cluster,
        groups: AdminGroups,
        transactions: AdminTransactions,
        nodes: AdminNodes,
        operations: AdminOperations,
        joining: AdminJoining,
        metrics: Metrics,
        draining: Draining,
        browses_max: int,
    ) -> None:
        self._cluster = cluster
        self._groups = groups
        self._transactions = transactions
        self._nodes = nodes
        self._operations = operations
        self._joining = joining
        self._metrics = metrics
        self._draining = draining
        self._browses_max = browses_max

    def handler(self) -> GenericHandler:
        """Return the methods for a gRPC server."""
        calls = Calls(SERVICE, self._cluster.name, self._metrics, self._draining, {"Browse": self._browses_max})
        calls.unary("CreateTopic", admin_pb2.CreateTopicRequest, self.create_topic)
        calls.unary("DeleteTopic", admin_pb2.DeleteTopicRequest, self.delete_topic)
        calls.unary("ListTopics", admin_pb2.ListTopicsRequest, self.list_topics)
        calls.unary("GetTopic", admin_pb2.GetTopicRequest, self.get_topic)
        calls.unary("Browse", admin_pb2.BrowseRequest, self.browse, bytes_max=WAITING_REQUEST_BYTES_MAX)
        calls.unary("GetClusterStatus", admin_pb2.GetClusterStatusRequest, self.get_cluster_status)
        self._groups.add_to(calls)
        self._transactions.add_to(calls)
        self._nodes.add_to(calls)
        self._operations.add_to(calls)
        self._joining.add_to(calls)
        return calls.handler()

    async def create_topic(
        self, request: admin_pb2.CreateTopicRequest, _principal: Principal
    ) -> admin_pb2.CreateTopicReply:
        """Make a topic, and answer when its queues are made on all their shards, or it is being deleted again."""
        check_name(request.name, "name")
        check_range(request.queue_count, 1, QUEUE_COUNT_MAX, "queue_count", zero=True)
        check_range(request.settings.retention_ms, 0, RETENTION_MS_MAX, "retention_ms")
        check_range(request.settings.retention_bytes, 0, 1 << 62, "retention_bytes")
        if request.settings.order not in admin_pb2.TopicOrder.values():
            raise Refused("OUT_OF_RANGE", f"order is {request.settings.order}")
        command = CreateTopic(
            request.name,
            self._spread(request.queue_count or QUEUE_COUNT_DEFAULT),
            request.settings.retention_ms or RETENTION_MS_DEFAULT,
            request.settings.retention_bytes,
            ordered_by_key=request.settings.order == admin_pb2.TOPIC_ORDER_KEY,
        )
        result = await self._cluster.require(self._cluster.metadata, command)
        made = self._topic(request.name)
        # It is made, whatever becomes of it: nothing definite can be said of the call any more.
        if made is None or not isinstance(result, TopicMade) or made.topic_id != result.topic_id:
            raise Refused("OUTCOME_UNKNOWN", "the topic was made and deleted at once")
        await wait_until(lambda: self._is_ready_or_going(made))
        return admin_pb2.CreateTopicReply(topic=replies.topic(made))

    async def delete_topic(
        self, request: admin_pb2.DeleteTopicRequest, _principal: Principal
    ) -> admin_pb2.DeleteTopicReply:
        """Delete a topic, and answer when it is gone, or the deletion was taken back.

        Who deletes what another call is deleting waits for the same end, and is told the same. A shard without a leader
        holds it up: the caller is told TIMED_OUT, and it goes on once there is one.
        """
        check_name(request.name, "name")
        topic = await self._present(request.name)
        # Perhaps the last of them was decided just now.
        if not topic.deleting and not await comes_true(lambda: self._is_decided(topic)):
            raise Refused("TOPIC_IN_DOUBT", topic.name)
        await self._cluster.require(self._cluster.metadata, DeleteTopic(request.name))
        marked = self._topic(request.name)
        if marked is not None and marked.deleting:
            # Perhaps a topic made since it was looked at: what is marked now is what this call deletes.
            topic = marked
            await wait_until(lambda: self._is_over(topic))
        left = self._topic(request.name)
        if left is not None and left.topic_id == topic.topic_id:
            raise Refused("TOPIC_IN_DOUBT", topic.name)
        return admin_pb2.DeleteTopicReply()

    async def list_topics(
        self, request: admin_pb2.ListTopicsRequest, _principal: Principal
    ) -> admin_pb2.ListTopicsReply:
        """Return topics by name."""
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        check_text(request.after, 0, NAME_BYTES_MAX, "after")
        await self._cluster.catch_up(self._cluster.metadata)
        found = lookup.topics(self._cluster.metadata.view, request.after, request.limit or LIMIT_MAX)
        return admin_pb2.ListTopicsReply(topics=[replies.topic(topic) for topic in found])

    async def get_topic(self, request: admin_pb2.GetTopicRequest, _principal: Principal) -> admin_pb2.GetTopicReply:
        """Return one topic with its queues."""
        check_name(request.name, "name")
        topic = await self._present(request.name)
        reply = replies.topic(topic)
        found, missing = await replies.queues(topic, self._cluster)
        reply.queues.extend(found)
        return admin_pb2.GetTopicReply(topic=reply, missing_shards=missing)

    async def browse(self, request: admin_pb2.BrowseRequest, _principal: Principal) -> frames_pb2.BrowseReply:
        """Return messages of a queue, unleased; all that was answered before is there. Raises Refused NOT_LEADER."""
        check_name(request.topic, "topic")
        check_range(request.records_max, 1, LIMIT_MAX, "records_max", zero=True)
        check_range(request.wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        topic = self._cluster.topic(request.topic)
        shard = self._cluster.shard_of_queue(topic, request.queue)
        await self._cluster.catch_up(shard)
        info = lookup.queue(shard.view, topic.name, request.queue)
        if info is None:
            raise Refused("TOPIC_NOT_READY", topic.name)
        offset = max(request.offset, info.first_offset)
        if request.from_end:
            offset = max(info.next_offset - request.from_end, info.first_offset)
        await self._wait_for_message(shard.number, topic.name, request.queue, offset, request.wait_ms)
        pieces = await _pieces(shard, topic.name, request.queue, offset, request.records_max or LIMIT_DEFAULT)
        end = pieces[-1].first_offset + pieces[-1].count if pieces else offset
        return frames_pb2.BrowseReply(
            deliveries=map(delivery_message, await deliveries_of(shard, pieces)), next_offset=end
        )

    async def get_cluster_status(
        self, _request: admin_pb2.GetClusterStatusRequest, _principal: Principal
    ) -> admin_pb2.GetClusterStatusReply:
        """Return the cluster as this node knows it."""
        return admin_pb2.GetClusterStatusReply(
            cluster=self._cluster.name,
            node=self._cluster.node,
            version=version("tallymq"),
            nodes=replies.nodes(self._cluster),
            shards=[replies.shard(shard, self._cluster) for shard in self._cluster.shards.values()],
        )

    async def _present(self, name: str) -> TopicInfo:
        """Return the topic as it is at one moment of this call; raises Refused NOT_LEADER, UNKNOWN_TOPIC."""
        await self._cluster.catch_up(self._cluster.metadata)
        topic = self._topic(name)
        if topic is None:
            raise Refused("UNKNOWN_TOPIC", name)
        return topic

    def _topic(self, name: str) -> TopicInfo | None:
        return lookup.topic(self._cluster.metadata.view, name)

    def _spread(self, queue_count: int) -> tuple[int, ...]:
        """Return a shard for each queue of a new topic: round robin, each topic beginning where the last ended.

        One that nobody leads gets none while there are others: that queue could take nothing.
        """
        bearing = self._cluster.bearing()
        shards = sorted(shard.number for shard in [shard for shard in bearing if shard.leader] or bearing)
        first = self._cluster.metadata.applied_index
        return tuple(shards[(first + queue) % len(shards)] for queue in range(queue_count))

    async def _is_ready_or_going(self, topic: TopicInfo) -> bool:
        for shard in shards_of(self._cluster, topic):
            if not await self._cluster.query(are_made, shard, topic):
                return self._is_going(topic)
        return True

    def _is_going(self, topic: TopicInfo) -> bool:
        now = self._topic(topic.name)
        return now is None or now.topic_id != topic.topic_id or now.deleting

    async def _is_over(self, topic: TopicInfo) -> bool:
        """Return whether the deletion of a topic has ended, however."""
        now = self._topic(topic.name)
        return now is None or (now.topic_id, now.deletion) != (topic.topic_id, topic.deletion) or not now.deleting

    async def _is_decided(self, topic: TopicInfo) -> bool:
        for shard in shards_of(self._cluster, topic):
            is_in_doubt = (await self._cluster.query(standing, shard, topic)).in_doubt
            if is_in_doubt and shard.is_following and await hear_out(self._cluster, shard):
                is_in_doubt = (await self._cluster.query(standing, shard, topic)).in_doubt
            if is_in_doubt:
                return False
        return True

    async def _wait_for_message(self, shard: int, topic: str, queue: int, offset: int, wait_ms: int) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_ms / 1_000
        while loop.time() < deadline and not self._draining.begun.is_set():
            info = lookup.queue(self._cluster.shards[shard].view, topic, queue)
            if info is None or info.next_offset > offset:
                return
            with Tasks() as tasks:
                grown = tasks.start(self._cluster.wait_for_growth(topic, queue))
                await tasks.until_first(self._draining, grown, timeout_s=deadline - loop.time())


async def _pieces(shard: Shard, topic: str, queue: int, offset: int, records_max: int) -> list[LeasedPiece]:
    """Return what lies on a queue from an offset on, as much as one reply may hold."""
    found: list[LeasedPiece] = []
    # All pieces of a batch together have no more bytes than it has.
    batches, size = set[Reference](), 0
    while records_max and (page := lookup.browse(shard.view, topic, queue, offset, min(records_max, BROWSED_AT_ONCE))):
        for piece in page:
            size += 0 if piece.reference in batches else piece.reference.length
            if found and size > BROWSE_BYTES_MAX:
                return found
            batches.add(piece.reference)
            found.append(piece)
            records_max -= piece.count
        offset = page[-1].first_offset + page[-1].count
        await asyncio.sleep(0)
    return found
