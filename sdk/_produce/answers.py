"""Resolves the future of each item in a frame from the frame's reply."""

import asyncio
import logging
from typing import Any

from tallymq._base.records import message_id
from tallymq._produce.batcher import Frame, HalfHandle, Item
from tallymq._transport.attempts import after_unknown_outcome, copy_of
from tallymq.exceptions import (
    AlreadyCommitted,
    AlreadyRolledBack,
    OutcomeUnknown,
    TallyError,
    error_of_refusal,
)
from tallymq.proto import messaging_pb2
from tallymq.types import Receipt

log = logging.getLogger("tallymq")


def fail(items: list[Item], error: TallyError) -> None:
    """Fail each item with its own copy of the error."""
    for item in items:
        if not item.future.done():
            item.future.set_exception(copy_of(error))


def settle(frame: Frame, reply: messaging_pb2.ProduceReply) -> None:
    """Resolve each item with its receipt, its handle, or None for a decision or a shipment."""
    kind = reply.WhichOneof("reply")
    if kind == "publish" and frame.shipment is not None:
        if not frame.items[0].future.done():
            frame.items[0].future.set_result(None)
    elif kind == "publish" and frame.kind == "idempotent" and len(reply.publish.batches) == 1:
        _settle_idempotent(frame, reply.publish)
    elif kind == "publish" and len(reply.publish.batches) == len(frame.batches):
        _settle_publish(frame, reply.publish)
    elif kind == "prepare" and len(reply.prepare.batches) == len(frame.batches):
        _settle_prepare(frame, reply.prepare)
    elif kind == "decide" and len(reply.decide.results) == len(frame.batches):
        _settle_decide(frame, reply.decide)
    else:
        fail(frame.items, OutcomeUnknown("The broker's reply does not match the request."))


def _settle_publish(frame: Frame, reply: messaging_pb2.PublishReply) -> None:
    for items, stored in zip(frame.batches, reply.batches, strict=True):
        offset = stored.first_offset
        # Undelayed records get consecutive offsets, in order. A delayed record gets its offset when it is due. If only
        # some delayed records were already due, the reply does not say which, so no offsets are reported.
        all_visible = stored.visible_count == len(items)
        offsets_known = all_visible or stored.visible_count == sum(not item.outgoing.delivery_time_ms for item in items)
        for item in items:
            visible = offsets_known and (all_visible or not item.outgoing.delivery_time_ms)
            receipt = Receipt(
                message_id(frame.instance, frame.sequence, item.position),
                item.outgoing.topic,
                stored.queue,
                offset if visible else None,
            )
            offset += visible
            if not item.future.done():
                item.future.set_result(receipt)


def _settle_idempotent(frame: Frame, reply: messaging_pb2.PublishReply) -> None:
    (item,), (stored,) = frame.items, reply.batches
    first = (reply.identity.instance, reply.identity.sequence)
    offset = stored.first_offset if stored.visible_count else None
    duplicate = first != (frame.instance, frame.sequence)
    if not item.future.done():
        item.future.set_result(Receipt(message_id(*first, 0), item.outgoing.topic, stored.queue, offset, duplicate))


def _settle_prepare(frame: Frame, reply: messaging_pb2.PrepareReply) -> None:
    for items, half in zip(frame.batches, reply.batches, strict=True):
        for item in items:
            item.handle = HalfHandle(
                message_id(frame.instance, frame.sequence, item.position),
                half.shard,
                half.index,
                half.batch,
                item.position - half.first_position,
                frame.instance,
                frame.sequence,
                half.queue,
            )
            if not item.future.done():
                item.future.set_result(item.handle)
            elif item.on_stored is not None:
                item.on_stored(item)


def _settle_decide(frame: Frame, reply: messaging_pb2.DecideReply) -> None:
    for items, result in zip(frame.batches, reply.results, strict=True):
        if result.HasField("refusal"):
            error = error_of_refusal(result.refusal)
            fail(items, after_unknown_outcome(error) if frame.maybe_stored else error)
            continue
        committed = int.from_bytes(result.already_committed_bits, "little")
        rolled_back = int.from_bytes(result.already_rolled_back_bits, "little")
        chosen = 0
        for item in items:
            chosen |= item.commit << item.handle.bit
        for item in items:
            if item.future.done():
                continue
            bit = 1 << item.handle.bit
            if item.commit and rolled_back & bit:
                item.future.set_exception(AlreadyRolledBack(f"Transaction {item.handle.id} was rolled back before."))
            elif not item.commit and (committed | chosen & ~rolled_back) & bit:
                item.future.set_exception(AlreadyCommitted(f"Transaction {item.handle.id} was committed before."))
            else:
                item.future.set_result(None)


def log_decision(handle: HalfHandle, done: asyncio.Future[Any]) -> None:
    """Log the failure of a decision that no caller waits for."""
    if not done.cancelled() and done.exception() is not None:
        log.warning("Decision of transaction %s was not taken: %s", handle.id, done.exception())
