"""Converts requests of the Messaging service to the core's values.

The core validates them. Only lists above their limit are rejected here, because converting them would be expensive.
"""

from collections.abc import Sequence

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import BATCHES_MAX, check_batch_count
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, filter_of
from tallymq.proto.broker_logic.model import ConsumerOptions, EncodedBatch, Frame, HalfFrame, Handle, Ranges
from tallymq.proto.broker_logic.requests import request_of
from tallymq.proto.broker_logic.validation import (
    DECISIONS_MAX,
    RANGES_MAX,
    bits_of,
    check_items,
    check_participant_count,
)
from tallymq.txn.model.commands import Decision, LeasedRange
from tallymq.txn.model.types import Coordinator, Identity, Participant, Shipment


def bounded[Item](items: Sequence[Item], low: int, high: int, field: str) -> Sequence[Item]:
    """Return `items` unless there are more than `high`. `low` only appears in the error."""
    if len(items) > high:
        check_items(len(items), low, high, field)
    return items


def batches_of(batches: Sequence[frames_pb2.Batch]) -> list[EncodedBatch]:
    """Return the batches of a frame. Protobuf copies the records on each access, so they are read only here."""
    if len(batches) > BATCHES_MAX:
        check_batch_count(len(batches))
    converted = []
    for batch in batches:
        header = batch.header
        converted.append(
            EncodedBatch(
                header.topic,
                batch.records,
                header.record_lengths,
                header.queue,
                header.queue_count,
                header.delivery_times_ms,
            )
        )
    return converted


def frame_of(request: frames_pb2.PublishRequest, request_bytes: int) -> Frame:
    """Return the frame of a publish request."""
    given = request.identity
    identity = Identity(given.instance, given.sequence, given.deadline_ms)
    if request.HasField("shipment"):
        if request.batches or request.HasField("idempotent"):
            raise Refused(Error.MALFORMED_REQUEST, "shipment is set together with batches or idempotent")
        sent = request.shipment
        shipment = Shipment(sent.source, sent.token, sent.rows)
        epoch = sent.epoch if sent.HasField("epoch") else None
        batches = batches_of(sent.batches)
        return Frame(batches, request.producer_group, identity, request_bytes, shipment=shipment, shipment_epoch=epoch)
    if not request.HasField("idempotent"):
        return Frame(batches_of(request.batches), request.producer_group, identity, request_bytes)
    once = request.idempotent
    if request.batches:
        raise Refused(Error.MALFORMED_REQUEST, "batches and idempotent are both set")
    if not once.batch.header.queue_count:
        raise Refused(Error.MISSING_FIELD, "idempotent.batch.header.queue_count")
    named = request_of(once.request_id, once.fingerprint)
    return Frame(batches_of([once.batch]), request.producer_group, identity, request_bytes, named)


def half_frame_of(request: frames_pb2.PrepareRequest, request_bytes: int) -> HalfFrame:
    """Return the frame of a prepare request."""
    given, role = request.identity, request.WhichOneof("joint")
    participants = None
    if role == "participants":
        halves = request.participants.halves
        check_participant_count(len(halves))
        participants = tuple(map(participant_of, halves))
    return HalfFrame(
        batches_of(request.batches),
        request.producer_group,
        Identity(given.instance, given.sequence, given.deadline_ms),
        request_bytes,
        check_after_ms=request.check_after_ms,
        coordinator=coordinator_of(request.coordinator) if role == "coordinator" else None,
        participants=participants,
    )


def decisions_of(request: messaging_pb2.DecideRequest) -> list[tuple[int, Decision]]:
    """Return each decision with its shard number."""
    decisions = []
    for each in bounded(request.decisions, 1, DECISIONS_MAX, "decisions"):
        commit, roll_back = bits_of(each.commit_bits, "commit_bits"), bits_of(each.roll_back_bits, "roll_back_bits")
        decisions.append(
            (each.shard, Decision(each.index, each.batch, each.instance, each.sequence, commit, roll_back))
        )
    return decisions


def handles_of(handles: Sequence[messaging_pb2.Handle]) -> list[Handle]:
    """Return the handles of a commit or rollback request."""
    return [
        Handle(each.shard, each.index, each.batch, each.record, each.instance, each.sequence)
        for each in bounded(handles, 1, DECISIONS_MAX, "handles")
    ]


def ranges_of(ranges: Sequence[messaging_pb2.LeasedRange]) -> Ranges:
    """Return the ranges of a request about leases."""
    return tuple(
        [
            LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count)
            for each in bounded(ranges, 1, RANGES_MAX, "ranges")
        ]
    )


def options_of(request: messaging_pb2.SubscribeStart | messaging_pb2.FetchRequest, records_max: int) -> ConsumerOptions:
    """Return the options of a subscription or a fetch."""
    return ConsumerOptions(
        group=request.consumer_group,
        topic=request.topic,
        consumer=request.consumer,
        lease_ms=request.lease_ms,
        start_at_latest=starts_at_latest(request.start_at),
        records_max=records_max,
        key_records_max=request.key_records_max,
        refund_expired=request.refund_expired,
        start_at_ms=start_time_ms(request.start_at, request.start_at_time_ms),
        filter=filter_of(request.tags, request.where),
        filter_mark=request.filter_mark if isinstance(request, messaging_pb2.SubscribeStart) else "",
    )


def claimed_filter(request: messaging_pb2.ClaimFilterRequest) -> Filter:
    """Return the filter of a claim. Raises Refused."""
    if (wanted := filter_of(request.tags, request.where)) is None:
        raise Refused(Error.MISSING_FIELD, "tags")
    return wanted


def starts_at_latest(start_at: int) -> bool:
    """Return whether a StartAt value means the end of a queue. Raises Refused for an unknown value."""
    if start_at not in messaging_pb2.StartAt.values():
        raise Refused(Error.OUT_OF_RANGE, f"start_at is {start_at}")
    return start_at == messaging_pb2.START_AT_LATEST


def start_time_ms(start_at: int, time_ms: int) -> int:
    """Return the time that a new group starts at; 0 if it starts at an end of the queue. Raises Refused."""
    if (start_at == messaging_pb2.START_AT_TIME) != bool(time_ms):
        raise Refused(Error.OUT_OF_RANGE, "START_AT_TIME and start_at_time_ms go together")
    return time_ms


def coordinator_of(message: messaging_pb2.Coordinator) -> Coordinator:
    """Convert a coordinator reference."""
    return Coordinator(message.shard, message.instance, message.sequence, message.deadline_ms)


def participant_of(message: messaging_pb2.Participant) -> Participant:
    """Convert a participant reference."""
    return Participant(message.shard, message.index, message.batch)


def answer_of(answer: messaging_pb2.CheckAnswer) -> tuple[int, int]:
    """Return the bits that the answer to a check commits, and those that it rolls back."""
    return bits_of(answer.commit_bits, "commit_bits"), bits_of(answer.roll_back_bits, "roll_back_bits")
