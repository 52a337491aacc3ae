"""Converts the core's outcomes to replies of the Messaging service."""

from collections.abc import Sequence

from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.errors import Refused, from_outcome
from tallymq.proto.broker_logic.layout import may_favour
from tallymq.proto.broker_logic.model import Accepted, Check, Delivered, Route, Transaction
from tallymq.proto.broker_logic.validation import bits_to_bytes
from tallymq.txn.model.outcomes import DecisionOutcome, HalfBatchStored, StoredBatch
from tallymq.txn.model.types import Identity, TransactionState

_STATES = {
    TransactionState.IN_DOUBT: admin_pb2.TRANSACTION_STATE_IN_DOUBT,
    TransactionState.COMMITTED: admin_pb2.TRANSACTION_STATE_COMMITTED,
    TransactionState.ROLLED_BACK: admin_pb2.TRANSACTION_STATE_ROLLED_BACK,
}


def to_message(refused: Refused) -> messaging_pb2.Refusal:
    """Return an error as streams carry it."""
    row = refused.row
    return messaging_pb2.Refusal(
        code=row.code,
        name=row.name,
        message=refused.message,
        hint=row.hint,
        definite=row.definite,
        retryable=row.retryable,
        leader_address=refused.leader_address,
        time_ms=refused.time_ms,
        retry_after_ms=refused.retry_after_ms,
        topic=refused.topic,
    )


# A stream passes the field of its own reply as `into`. Filling a message in place costs half as much as building one
# and copying it.


def publish_reply(
    accepted: Accepted[StoredBatch], into: messaging_pb2.PublishReply | None = None
) -> messaging_pb2.PublishReply:
    """Return the reply to a stored frame."""
    reply = messaging_pb2.PublishReply() if into is None else into
    _fill_identity(reply.identity, accepted.identity)
    for batch in accepted.batches:
        reply.batches.add(queue=batch.queue, first_offset=batch.first_offset, visible_count=batch.visible_count)
    reply.repeated_frame = accepted.repeated
    return reply


def prepare_reply(
    is_cross_shard: bool, accepted: Accepted[HalfBatchStored], into: messaging_pb2.PrepareReply | None = None
) -> messaging_pb2.PrepareReply:
    """Return the reply to a prepared frame."""
    reply = messaging_pb2.PrepareReply() if into is None else into
    _fill_identity(reply.identity, accepted.identity)
    for batch in accepted.batches:
        reply.batches.add(
            shard=accepted.shard,
            index=batch.index,
            batch=batch.batch,
            queue=batch.queue,
            first_position=batch.first_position,
            count=batch.count,
        )
    reply.repeated_frame = accepted.repeated
    reply.joint = is_cross_shard
    return reply


def decide_reply(
    outcomes: Sequence[DecisionOutcome], into: messaging_pb2.DecideReply | None = None
) -> messaging_pb2.DecideReply:
    """Return the reply to decisions."""
    reply = messaging_pb2.DecideReply() if into is None else into
    for outcome in outcomes:
        reply.results.add(
            already_committed_bits=bits_to_bytes(outcome.already_committed),
            already_rolled_back_bits=bits_to_bytes(outcome.already_rolled_back),
            refusal=None if outcome.refusal is None else to_message(from_outcome(outcome.refusal)),
        )
    return reply


def delivery_message(delivered: Delivered) -> frames_pb2.Delivery:
    """Return a delivery. Its records stay encoded."""
    message = frames_pb2.Delivery(
        topic=delivered.topic,
        queue=delivered.queue,
        first_offset=delivered.first_offset,
        count=delivered.count,
        attempt=delivered.attempt,
        lease=delivered.lease,
        lease_until_ms=delivered.lease_until_ms,
        instance=delivered.instance,
        sequence=delivered.sequence,
        positions=delivered.positions,
        first_position=delivered.first_position,
        visible_time_ms=delivered.visible_time_ms,
        crc32c=delivered.crc32c,
        records=delivered.records,
        ordered_by_key=delivered.ordered_by_key,
        suspect=delivered.suspect,
        refundable=delivered.refundable,
        replay_epoch=delivered.replay_epoch,
        origin=delivered.origin,
        last_attempt=delivered.last_attempt,
        inherited_time_ms=delivered.inherited_time_ms,
        skip_horizon_time_ms=delivered.skip_horizon_time_ms,
        skip_horizon_source=delivered.skip_horizon_source,
        is_rerun=delivered.is_rerun,
        filter_horizon_time_ms=delivered.filter_horizon_time_ms,
    )
    if (mark := delivered.redrive) is not None:
        message.redriven, message.repair_time_ms, message.skip_held = True, mark.repair_ms, mark.skip_held
    return message


def lease_reply(held: Sequence[bool]) -> messaging_pb2.LeaseReply:
    """Return the reply to a request about leases."""
    return messaging_pb2.LeaseReply(
        results=[messaging_pb2.LEASE_RESULT_OK if each else messaging_pb2.LEASE_RESULT_LOST for each in held]
    )


def route_reply(route: Route) -> messaging_pb2.RouteReply:
    """Return the reply to a route request."""
    return messaging_pb2.RouteReply(
        cluster=route.cluster,
        epoch=route.epoch,
        nodes=[messaging_pb2.RouteNode(node=node.node, client_address=node.client_address) for node in route.nodes],
        shards=[
            messaging_pb2.RouteShard(shard=each.shard, leader=each.leader, term=each.term) for each in route.shards
        ],
        topics=[
            messaging_pb2.RouteTopic(
                topic=topic.name,
                queue_shards=topic.queue_shards,
                ordered_by_key=topic.ordered_by_key,
                first_queue_count=topic.earlier_counts[0] if topic.earlier_counts else 0,
                may_favour=may_favour(topic),
            )
            for topic in route.topics
        ],
        time_ms=route.time_ms,
        forwards=True,
    )


def check_message(check: Check) -> frames_pb2.Check:
    """Return a check as a protobuf message. Peers and the native API use the same one."""
    return frames_pb2.Check(
        check=check.number,
        half=messaging_pb2.HalfBatch(
            shard=check.shard,
            index=check.index,
            batch=check.batch,
            queue=check.queue,
            first_position=check.first_position,
            count=check.count,
        ),
        instance=check.instance,
        sequence=check.sequence,
        in_doubt_bits=bits_to_bytes(check.in_doubt),
        topic=check.topic,
        prepared_time_ms=check.prepared_time_ms,
        attempt=check.attempt,
        records=check.records,
    )


def transaction_message(found: Transaction) -> admin_pb2.Transaction:
    """Encode a transaction."""
    half, decision = found.half, found.decision
    return admin_pb2.Transaction(
        transaction_id=found.transaction_id,
        handle=messaging_pb2.Handle(
            shard=found.shard,
            index=half.index,
            batch=half.batch,
            record=found.record,
            instance=half.instance,
            sequence=half.sequence,
        ),
        state=_STATES[found.state],
        topic=half.topic,
        queue=half.queue,
        producer_group=half.producer_group,
        prepared_time_ms=half.prepared_ms,
        checks=half.checks,
        next_check_time_ms=half.next_check_ms if half.in_doubt >> found.record & 1 else 0,
        decided_by="" if decision is None else decision.decided_by,
        decided_time_ms=0 if decision is None else decision.time_ms,
    )


def _fill_identity(message: messaging_pb2.FrameIdentity, identity: Identity) -> None:
    message.instance = identity.instance
    message.sequence = identity.sequence
    message.deadline_ms = identity.deadline_ms
