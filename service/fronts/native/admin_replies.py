"""What Admin answers, made from what the rules know. Pure but for reading views."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import clipped
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.survey import known
from tallymq.service.peers.replica_queries import group_queues as queues_of_group
from tallymq.service.peers.replica_queries import shards_of, topic_queues
from tallymq.txn.consumption.group import on_topic
from tallymq.txn.model.answers import (
    DeadLetterInfo,
    GroupInfo,
    GroupQueueInfo,
    HalfInfo,
    OperationInfo,
    QueueInfo,
    TopicInfo,
)
from tallymq.txn.model.types import Coordinator, NodeStage, OperationKind, OperationStage, TransactionState, View
from tallymq.txn.queries import lookup

HEALTH_BYTES_MAX = 1_024
TEXT_BYTES_MAX = 1_024

_STATES = {
    TransactionState.IN_DOUBT: admin_pb2.TRANSACTION_STATE_IN_DOUBT,
    TransactionState.COMMITTED: admin_pb2.TRANSACTION_STATE_COMMITTED,
    TransactionState.ROLLED_BACK: admin_pb2.TRANSACTION_STATE_ROLLED_BACK,
}

_KINDS = {
    OperationKind.ADD: admin_pb2.OPERATION_KIND_ADD,
    OperationKind.REMOVE: admin_pb2.OPERATION_KIND_REMOVE,
    OperationKind.REPLACE: admin_pb2.OPERATION_KIND_REPLACE,
}

_OPERATION_STAGES = {
    OperationStage.RUNNING: admin_pb2.OPERATION_STAGE_RUNNING,
    OperationStage.DONE: admin_pb2.OPERATION_STAGE_DONE,
    OperationStage.CANCELLED: admin_pb2.OPERATION_STAGE_CANCELLED,
    OperationStage.FAILED: admin_pb2.OPERATION_STAGE_FAILED,
    OperationStage.CANCELLING: admin_pb2.OPERATION_STAGE_CANCELLING,
}

_NODE_STAGES = {
    NodeStage.WAITING: admin_pb2.NODE_STAGE_WAITING,
    NodeStage.JOINED: admin_pb2.NODE_STAGE_JOINED,
    NodeStage.LEAVING: admin_pb2.NODE_STAGE_LEAVING,
    NodeStage.REMOVED: admin_pb2.NODE_STAGE_REMOVED,
}


def topic(info: TopicInfo) -> admin_pb2.Topic:
    """Return a topic without its queues."""
    return admin_pb2.Topic(
        name=info.name,
        id=info.topic_id,
        queue_shards=info.queue_shards,
        settings=admin_pb2.TopicSettings(
            retention_ms=info.retention_ms,
            retention_bytes=info.retention_bytes,
            order=admin_pb2.TOPIC_ORDER_KEY if info.ordered_by_key else admin_pb2.TOPIC_ORDER_NONE,
        ),
        state=admin_pb2.TOPIC_STATE_DELETING if info.deleting else admin_pb2.TOPIC_STATE_READY,
    )


async def queues(info: TopicInfo, cluster: Cluster) -> tuple[list[admin_pb2.Queue], list[int]]:
    """Return the queues of a topic, and the shards whose queues are left out, for nobody leads them."""
    answers, missing = await known(
        cluster, lambda shard: cluster.query(topic_queues, shard, info), shards_of(cluster, info)
    )
    found = {each.queue: each for answer in answers.values() for each in answer}
    return [
        _queue(cluster.shards[number], queue, found.get(queue))
        for queue, number in enumerate(info.queue_shards)
        if number not in missing
    ], missing


def _queue(shard: Shard, queue: int, found: QueueInfo | None) -> admin_pb2.Queue:
    reply = admin_pb2.Queue(queue=queue, shard=shard.number, leader=shard.leader)
    if found is not None:
        reply.first_offset = found.first_offset
        reply.next_offset = found.next_offset
        reply.in_doubt = found.in_doubt
        reply.delayed = found.delayed
        reply.record_bytes = found.record_bytes
        reply.held = found.held
    return reply


def group(info: GroupInfo, topics: Iterable[str]) -> admin_pb2.Group:
    """Return a group with the settings in effect on `topics` if they are the same on all, otherwise with its own."""
    in_effect = {replace(on_topic(info, topic), policies=()) for topic in topics}
    return admin_pb2.Group(name=info.name, settings=_group_settings(in_effect.pop() if len(in_effect) == 1 else info))


def group_with_policies(info: GroupInfo, topics: Iterable[str]) -> admin_pb2.Group:
    """Return `group`, with the settings of each topic that has its own and those of all others."""
    reply = group(info, topics)
    for policy in info.policies:
        reply.topic_settings.add(topic=policy.topic, settings=_group_settings(on_topic(info, policy.topic)))
    if info.policies:
        reply.default_settings.CopyFrom(_group_settings(info))
    return reply


def _group_settings(info: GroupInfo) -> admin_pb2.GroupSettings:
    return admin_pb2.GroupSettings(
        attempts_max=info.attempts_max,
        lease_ms=info.lease_ms,
        backoff_ms_min=info.backoff_ms_min,
        backoff_ms_max=info.backoff_ms_max,
    )


async def group_queues(name: str, cluster: Cluster) -> tuple[list[admin_pb2.GroupQueue], list[int]]:
    """Return where a group stands on every queue of the topics that it ever leased from, and shards that are left out.

    A group that is stuck has not begun some of them: what waits there is behind it as well. Nobody leads the shards
    that are left out.
    """

    async def every(shard: Shard) -> list[tuple[QueueInfo, GroupQueueInfo | None]]:
        found: list[tuple[QueueInfo, GroupQueueInfo | None]] = []
        after_topic, after_queue = "", 0
        while page := await cluster.query_in_turn(queues_of_group, shard, name, after_topic, after_queue):
            found += page
            after_topic, after_queue = page[-1][0].topic, page[-1][0].queue
        return found

    answers, missing = await known(cluster, every, [*cluster.shards.values()])
    places = [place for answer in answers.values() for place in answer]
    read_topics = {info.topic for info, standing in places if standing is not None}
    return [
        _group_queue(info, standing)
        for info, standing in places
        if standing is not None or (info.topic in read_topics and not info.dropping)
    ], missing


def _group_queue(info: QueueInfo, standing: GroupQueueInfo | None) -> admin_pb2.GroupQueue:
    if standing is None:
        return admin_pb2.GroupQueue(
            topic=info.topic,
            queue=info.queue,
            floor_offset=info.first_offset,
            next_offset=info.first_offset,
            end_offset=info.next_offset,
        )
    return admin_pb2.GroupQueue(
        topic=info.topic,
        queue=info.queue,
        floor_offset=standing.floor_offset,
        next_offset=standing.next_offset,
        end_offset=info.next_offset,
        leased=standing.leased,
        waiting=standing.waiting,
        dead_letters=standing.dead_letters,
        behind=standing.behind,
    )


def dead_letter(info: DeadLetterInfo) -> admin_pb2.DeadLetter:
    """Return a dead letter."""
    return admin_pb2.DeadLetter(
        topic=info.topic,
        queue=info.queue,
        offset=info.offset,
        attempts=info.attempts,
        reason=info.reason,
        time_ms=info.time_ms,
    )


def nodes(cluster: Cluster) -> list[admin_pb2.NodeStatus]:
    """Return all nodes, which of them this one is connected to, and what the registry says of them."""
    connected = cluster.host.connected_peers() | {cluster.node}
    registered = {info.name: info for info in lookup.nodes(cluster.metadata.view)}
    reply = []
    for node in cluster.nodes:
        info = registered.get(node.node)
        status = admin_pb2.NodeStatus(
            node=node.node,
            client_address=node.client_address,
            peer_address=node.peer_address,
            connected=node.node in connected,
        )
        if info is not None:
            status.stage = _NODE_STAGES[info.stage]
            status.zone = info.zone
        reply.append(status)
    return reply


def operation(info: OperationInfo, view: View) -> admin_pb2.Operation:
    """Return an operation; the end of its token is that of the node it waits for."""
    awaited = lookup.node(view, info.waits_for) if info.waits_for else None
    return admin_pb2.Operation(
        operation=info.operation,
        kind=_KINDS[info.kind],
        node=info.node,
        by=info.by,
        principal=info.principal,
        begun_time_ms=info.begun_ms,
        stage=_OPERATION_STAGES[info.stage],
        ended_time_ms=info.ended_ms,
        text=clipped(info.text, TEXT_BYTES_MAX),
        wants=info.wants,
        unwanted=info.unwanted,
        waits_for=info.waits_for,
        token_end_time_ms=0 if awaited is None else awaited.expires_ms,
    )


def shard_report(info: Shard, cluster: Cluster) -> admin_pb2.ShardReport:
    """Return a shard's copy on this node, and what is known of the others where this node leads it."""
    connected = cluster.host.connected_peers()
    oldest = lookup.halves(info.view, (0, 0), in_doubt_only=True, limit=1)
    return admin_pb2.ShardReport(
        status=shard(info, cluster),
        leads=info.is_leader,
        voters=info.voters,
        learners=info.learners,
        base_index=info.base_index,
        waiting_bytes=info.waiting_bytes,
        oldest_in_doubt_time_ms=oldest[0].prepared_ms if oldest else 0,
        time_ms=info.clock_ms,
        unanswered=lookup.unanswered_total(info.view),
        peers=[
            admin_pb2.PeerCopy(
                node=copy.member,
                connected=copy.member in connected,
                synced_index=copy.synced_index,
                behind_entries=max(0, info.last_index - copy.synced_index),
                silent_ms=copy.silent_ms,
                waits_for_snapshot=copy.waits_for_snapshot,
            )
            for copy in info.peer_copies()
        ],
    )


def shard(info: Shard, cluster: Cluster) -> admin_pb2.ShardStatus:
    """Return a shard as this node sees its own copy; where it has none, who leads it."""
    if not cluster.holds(info):
        return admin_pb2.ShardStatus(shard=info.number, leader=info.leader, term=info.term, health=HEALTHY)
    return admin_pb2.ShardStatus(
        shard=info.number,
        leader=info.leader,
        term=info.term,
        majority_index=info.majority_index,
        applied_index=info.applied_index,
        last_index=info.last_index,
        in_doubt=lookup.in_doubt_total(info.view),
        health=clipped(info.health, HEALTH_BYTES_MAX),
    )


def transaction(half: HalfInfo, bit: int, shard_number: int) -> admin_pb2.Transaction:
    """Return one transaction of a half batch."""
    decided = next((made for made in half.decisions if made.bits >> bit & 1), None)
    return admin_pb2.Transaction(
        transaction_id=transaction_id(half, bit),
        handle=messaging_pb2.Handle(
            shard=shard_number,
            index=half.index,
            batch=half.batch,
            record=bit,
            instance=half.instance,
            sequence=half.sequence,
        ),
        state=_STATES[half.state(bit)],
        topic=half.topic,
        queue=half.queue,
        producer_group=half.producer_group,
        prepared_time_ms=half.prepared_ms,
        checks=half.checks,
        next_check_time_ms=half.next_check_ms if half.in_doubt >> bit & 1 else 0,
        decided_by="" if decided is None else decided.decided_by,
        decided_time_ms=0 if decided is None else decided.time_ms,
    )


def coordinator_id(named: Coordinator) -> bytes:
    """Return the id of a transaction over several half batches: that of its coordinator's first record."""
    return named.instance.to_bytes(8, "big") + named.sequence.to_bytes(4, "big") + bytes(4)


def transaction_id(half: HalfInfo, bit: int) -> bytes:
    """Return the id of one transaction: instance, sequence, position."""
    position = half.first_position + bit
    return half.instance.to_bytes(8, "big") + half.sequence.to_bytes(4, "big") + position.to_bytes(4, "big")
