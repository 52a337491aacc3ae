"""Converts protobuf requests to state machine commands, and results to protobuf replies.

Frames come from this package's own encoder, so its validation is not repeated here.
"""

from __future__ import annotations

from collections.abc import Callable

import google_crc32c

from tallymq.exceptions import TallyError, refusal_error
from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2
from tallymq.proto.key_hashes import KeyMissingError, key_hashes
from tallymq.proto.refusals import BY_NAME
from tallymq.proto.slices import are_consecutive, positions_of, visible
from tallymq.txn.model.answers import DeadLetterInfo, HalfInfo
from tallymq.txn.model.commands import (
    Decide,
    Decision,
    LeasedRange,
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Publish,
)
from tallymq.txn.model.outcomes import Decided, LeasedRun, Prepared, Rejection, Result, Stored
from tallymq.txn.model.types import Batch, Coordinator, Identity, Participant, TransactionState

PRINCIPAL = ""
"""In-memory clients are anonymous."""
SHARD = 0
IsOrdered = Callable[[str], bool]
"""Returns whether a topic is key-ordered."""
STATES = {
    TransactionState.IN_DOUBT: admin_pb2.TRANSACTION_STATE_IN_DOUBT,
    TransactionState.COMMITTED: admin_pb2.TRANSACTION_STATE_COMMITTED,
    TransactionState.ROLLED_BACK: admin_pb2.TRANSACTION_STATE_ROLLED_BACK,
}


def publish_of(request: frames_pb2.PublishRequest, is_ordered: IsOrdered) -> Publish:
    """Convert a publish frame to its command. Raises KeyMissing."""
    batches = _batches(request, is_ordered)
    return Publish(_identity(request.identity), request.producer_group, PRINCIPAL, batches)


def prepare_of(request: frames_pb2.PrepareRequest, check_after_ms: int, is_ordered: IsOrdered) -> Prepare:
    """Convert a prepare frame to its command. Raises KeyMissing."""
    after_ms = request.check_after_ms or check_after_ms
    batches = _batches(request, is_ordered)
    fields = (_identity(request.identity), request.producer_group, PRINCIPAL, batches, after_ms)
    named = request.WhichOneof("joint")
    if named == "participants":
        listed = tuple(Participant(each.shard, each.index, each.batch) for each in request.participants.halves)
        return PrepareCoordinator(*fields, listed)
    if named == "coordinator":
        said = request.coordinator
        return PrepareParticipant(*fields, Coordinator(said.shard, said.instance, said.sequence, said.deadline_ms))
    return Prepare(*fields)


def decide_of(request: messaging_pb2.DecideRequest) -> Decide:
    """Convert a decide frame to its command."""
    decisions = [
        Decision(
            index=each.index,
            batch=each.batch,
            instance=each.instance,
            sequence=each.sequence,
            commit=_bits(each.commit_bits),
            roll_back=_bits(each.roll_back_bits),
        )
        for each in request.decisions
    ]
    return Decide(request.producer_group, PRINCIPAL, "call", tuple(decisions))


def answer_of(answer: messaging_pb2.CheckAnswer) -> tuple[int, int]:
    """Return the bits that the answer to a check commits and rolls back."""
    return _bits(answer.commit_bits), _bits(answer.roll_back_bits)


def range_of(given: messaging_pb2.LeasedRange) -> LeasedRange:
    """Return a leased range."""
    return LeasedRange(given.topic, given.queue, given.lease, given.first_offset, given.count)


def _identity(given: messaging_pb2.FrameIdentity) -> Identity:
    return Identity(given.instance, given.sequence, given.deadline_ms)


def _key_hashes(batch: frames_pb2.Batch, is_ordered: IsOrdered) -> tuple[int, ...]:
    if not is_ordered(batch.header.topic):
        return ()
    try:
        return key_hashes(batch.records)
    except KeyMissingError:
        raise refusal_error("KEY_MISSING") from None


def _batches(
    request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest, is_ordered: IsOrdered
) -> tuple[Batch, ...]:
    return tuple(
        Batch(
            topic=batch.header.topic,
            queue=batch.header.queue,
            queue_count=batch.header.queue_count,
            count=len(batch.header.record_lengths),
            start=0,
            length=len(batch.records),
            crc32c=int(google_crc32c.value(batch.records)),
            delivery_times_ms=tuple(batch.header.delivery_times_ms),
            key_hashes=_key_hashes(batch, is_ordered),
        )
        for batch in request.batches
    )


def _bits(raw: bytes) -> int:
    return int.from_bytes(raw, "little")


def _raw(bits: int) -> bytes:
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def refusal(name: str, time_ms: int = 0) -> messaging_pb2.Refusal:
    """Return the wire form of a named error. `time_ms` is included for deadline errors."""
    row = BY_NAME[name]
    late = name.startswith("DEADLINE_")
    return messaging_pb2.Refusal(
        code=row.code,
        name=row.name,
        message=row.message,
        hint=row.hint,
        definite=row.definite,
        retryable=row.retryable,
        time_ms=time_ms if late else 0,
    )


def refusal_of(error: TallyError) -> messaging_pb2.Refusal:
    """Return the wire form of an exception."""
    return messaging_pb2.Refusal(
        code=error.code,
        name=error.name,
        message=error.message,
        hint=error.hint,
        definite=error.definite,
        retryable=error.retryable,
    )


def produce_reply(correlation: int, result: Result, time_ms: int) -> messaging_pb2.ProduceReply:
    """Return the reply to a frame."""
    reply = messaging_pb2.ProduceReply(correlation=correlation)
    if isinstance(result, Stored):
        reply.publish.batches.extend(
            messaging_pb2.StoredBatch(
                queue=each.queue, first_offset=each.first_offset, visible_count=each.visible_count
            )
            for each in result.batches
        )
        reply.publish.repeated_frame = result.repeated
    elif isinstance(result, Prepared):
        reply.prepare.batches.extend(
            messaging_pb2.HalfBatch(
                shard=SHARD,
                index=each.index,
                batch=each.batch,
                queue=each.queue,
                first_position=each.first_position,
                count=each.count,
            )
            for each in result.batches
        )
        reply.prepare.repeated_frame = result.repeated
    elif isinstance(result, Decided):
        reply.decide.results.extend(
            messaging_pb2.DecisionResult(
                already_committed_bits=_raw(each.already_committed),
                already_rolled_back_bits=_raw(each.already_rolled_back),
                refusal=None if each.refusal is None else refusal(each.refusal.value),
            )
            for each in result.outcomes
        )
    elif isinstance(result, Rejection):
        reply.refusal.CopyFrom(refusal(result.value, time_ms))
    return reply


def delivery(run: LeasedRun, body: bytes, ordered_by_key: bool = False) -> frames_pb2.Delivery:
    """Return the delivery of a leased or browsed range, with only that range's records."""
    records, crc32c = visible(body, run.reference.crc32c, run.reference.count, run.selected)
    positions = positions_of(run.selected)
    return frames_pb2.Delivery(
        topic=run.topic,
        queue=run.queue,
        first_offset=run.first_offset,
        count=run.count,
        attempt=run.attempt,
        lease=run.lease,
        lease_until_ms=run.lease_until_ms,
        instance=run.instance,
        sequence=run.sequence,
        positions=[] if are_consecutive(run.selected) else [run.first_position + each for each in positions],
        first_position=run.first_position + positions[0],
        visible_time_ms=run.visible_ms,
        crc32c=crc32c,
        records=records,
        ordered_by_key=ordered_by_key,
        suspect=run.suspect,
        refundable=run.refundable,
    )


def dead_letter(letter: DeadLetterInfo, body: bytes) -> frames_pb2.Delivery:
    """Return a dead letter as if it were delivered once more."""
    reference = letter.reference
    records, crc32c = visible(body, reference.crc32c, reference.count, 1 << letter.record)
    return frames_pb2.Delivery(
        topic=letter.topic,
        queue=letter.queue,
        first_offset=letter.offset,
        count=1,
        attempt=letter.attempts,
        instance=letter.instance,
        sequence=letter.sequence,
        first_position=letter.position,
        visible_time_ms=letter.time_ms,
        crc32c=crc32c,
        records=records,
    )


def check(number: int, half: HalfInfo, body: bytes | None) -> frames_pb2.Check:
    """Return the check of a half batch. With `body`, it includes the records in doubt."""
    reference = half.reference
    asked = frames_pb2.Check(
        check=number,
        half=messaging_pb2.HalfBatch(
            shard=SHARD,
            index=half.index,
            batch=half.batch,
            queue=half.queue,
            first_position=half.first_position,
            count=reference.count,
        ),
        instance=half.instance,
        sequence=half.sequence,
        in_doubt_bits=_raw(half.transactions_in_doubt),
        topic=half.topic,
        prepared_time_ms=half.prepared_ms,
        attempt=half.checks + 1,
    )
    if body is not None:
        asked.records, _ = visible(body, reference.crc32c, reference.count, half.transactions_in_doubt)
    return asked


def transaction(half: HalfInfo, bit: int, identity: bytes) -> admin_pb2.Transaction:
    """Return the admin API's description of one transaction."""
    decided = [each for each in half.decisions if each.bits >> bit & 1]
    return admin_pb2.Transaction(
        transaction_id=identity,
        handle=messaging_pb2.Handle(
            shard=SHARD,
            index=half.index,
            batch=half.batch,
            record=bit,
            instance=half.instance,
            sequence=half.sequence,
        ),
        state=STATES[half.state(bit)],
        topic=half.topic,
        queue=half.queue,
        producer_group=half.producer_group,
        prepared_time_ms=half.prepared_ms,
        checks=half.checks,
        next_check_time_ms=half.next_check_ms if half.in_doubt >> bit & 1 else 0,
        decided_by=decided[0].decided_by if decided else "",
        decided_time_ms=decided[0].time_ms if decided else 0,
    )
