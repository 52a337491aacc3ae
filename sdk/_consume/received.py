"""Delivered messages, as handlers see them and as the consumer tracks them."""

import math
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import xxhash

from tallymq._base.compression import plain_body
from tallymq._base.records import message_id, readable
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import (
    derived_id,
    first_copy_time_ms,
    inbox_id,
    is_reapplied,
    may_be_lost,
    outbox_id,
    repair_time_ms,
    rerun_time_ms,
    returning_time_ms,
)
from tallymq.types import NO_REPEAT, Message, Repeat, utc_time

if TYPE_CHECKING:
    from tallymq._consume.credit import Credit
    from tallymq._consume.leases import Leased


def message_of(delivery: messaging_pb2.Delivery, number: int, record: messaging_pb2.Record) -> Message:
    """Return a delivered record as handlers see it; `number` counts within the delivery."""
    positions = delivery.positions
    position = positions[number] if positions else delivery.first_position + number
    facts: Any = readable(record)
    has_internal = len(facts["headers"]) < len(record.headers)
    derived = derived_id(delivery.topic, record) if has_internal else ""
    sent_id = (derived or outbox_id(delivery.topic, record)) if has_internal else ""
    first_copy_ms = first_copy_time_ms(delivery.topic, record) if sent_id and not delivery.redriven else 0
    may_return = (first_copy_ms or delivery.inherited_time_ms) and delivery.ordered_by_key
    may_be_rerun = (first_copy_ms or delivery.is_rerun) and not delivery.redriven
    return Message(
        id=message_id(delivery.instance, delivery.sequence, position),
        topic=delivery.topic,
        queue=delivery.queue,
        attempt=delivery.attempt,
        last_attempt=delivery.last_attempt,
        offset=delivery.first_offset + number,
        visible_time=utc_time(delivery.visible_time_ms) if delivery.visible_time_ms else datetime.now(UTC),
        attempt_token=delivery.lease if delivery.ordered_by_key else 0,
        key_hash=xxhash.xxh64_intdigest(record.key, 0) if record.key else 0,
        outbox_id=inbox_id(sent_id, delivery.replay_epoch) if sent_id else "",
        original_outbox_id=sent_id,
        first_copy_time_ms=first_copy_ms,
        inherited_time_ms=delivery.inherited_time_ms,
        skip_horizon_time_ms=delivery.skip_horizon_time_ms,
        returning_time_ms=returning_time_ms(delivery, record, first_copy_ms) if may_return else 0,
        skip_horizon_source=delivery.skip_horizon_source,
        may_be_lost=bool(may_return) and may_be_lost(delivery, record),
        rerun_time_ms=rerun_time_ms(delivery, record) if may_be_rerun else 0,
        is_derived=bool(derived),
        replay_epoch=delivery.replay_epoch,
        origin=delivery.origin,
        repeat=_repeat_of(delivery, record) if derived or delivery.redriven or delivery.replay_epoch else NO_REPEAT,
        **facts,
    )


def _repeat_of(delivery: messaging_pb2.Delivery, record: messaging_pb2.Record) -> Repeat:
    """Return whether a delivery belongs to a redrive or a repair.

    A redrive overrides the record's repair header. That is how an operator releases a held message.
    """
    repair_ms = delivery.repair_time_ms if delivery.redriven else repair_time_ms(delivery.topic, record)
    if is_reapplied(delivery.replay_epoch, delivery.visible_time_ms, is_redriven=delivery.redriven):
        return Repeat(delivery.redriven, repair_ms or delivery.visible_time_ms)
    return Repeat(delivery.redriven, repair_ms, delivery.skip_held)


@dataclass(slots=True, eq=False)
class Work:
    """A delivered message, until its outcome is reported."""

    message: Message
    leased: Leased
    shard: int
    size: int
    credit: Credit
    extended_time: float
    ready_time: float = math.inf
    """The loop time since which the message has waited only for a free worker."""
    compressed: messaging_pb2.Record | None = None
    """The record, if its body is compressed. It is decompressed just before the handler runs, to keep buffers small."""
    suspect: bool = False
    running: bool = False
    lost: bool = False
    """Whether the message's lease has ended, so that it must be neither handled nor reported."""
    has_credit: bool = True
    next_in_run: Work | None = field(default=None, repr=False)
    """The next message of the same key and lease."""
    run_deadline: float = math.inf
    """The loop time after which the rest of its run is given back."""

    def hold_credit(self) -> None:
        """Count the message against its node's credit again. Idempotent."""
        if not self.has_credit:
            self.has_credit = True
            self.credit.hold(self.size)

    def return_credit(self) -> None:
        """Stop counting the message against its node's credit. Idempotent."""
        if self.has_credit:
            self.has_credit = False
            self.credit.returned(self.size)

    @property
    def plain_size(self) -> int:
        """The decompressed size, as the producer stated it."""
        return self.size if self.compressed is None else self.compressed.plain_bytes

    def readable(self) -> Message:
        """Return the message with its body as it was published. Raises DecodeError."""
        return self.message if self.compressed is None else replace(self.message, body=plain_body(self.compressed))


def credit_bytes(record: messaging_pb2.Record) -> int:
    """Return the bytes a record takes in its batch: itself, its tag and its length prefix. Credit counts these."""
    size = record.ByteSize()
    return size + 1 + max(1, (size.bit_length() + 6) // 7)
