"""Listing and cancelling delayed messages: the paging and encoding that the server and `memory://` share."""

import struct
from collections.abc import Sequence

from msgspec import Struct

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT, LIMIT_MAX, TIME_MS_MAX, check_name, check_range
from tallymq.txn.model.answers import DelayedInfo
from tallymq.txn.model.outcomes import Cancelled

PLACE = struct.Struct(">QIQII")


class DelayedPage(Struct, frozen=True):
    """Delayed messages, soonest first. `next` is empty on the last page."""

    messages: Sequence[DelayedInfo]
    next: bytes
    missing_shards: Sequence[int] = ()


def check_listing(topic: str, after: bytes, limit: int) -> tuple[DelayedInfo, int]:
    """Validate a request for a page, and return where the page starts and its size. Raises Refused."""
    check_name(topic, "topic")
    check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
    after = after or bytes(PLACE.size)
    if len(after) != PLACE.size or PLACE.unpack(after)[0] > TIME_MS_MAX:
        raise Refused(Error.OUT_OF_RANGE, "after is not the `next` of a page")
    return DelayedInfo(*PLACE.unpack(after)), limit or LIMIT_DEFAULT


def page_of(found: Sequence[DelayedInfo], limit: int, missing_shards: Sequence[int] = ()) -> DelayedPage:
    """Return the first `limit` of these sorted messages. The one after them, if any, starts the next page."""
    if len(found) <= limit:
        return DelayedPage(found, b"", missing_shards)
    first = found[limit]
    place = PLACE.pack(first.due_ms, first.queue, first.index, first.batch, first.record)
    return DelayedPage(found[:limit], place, missing_shards)


def page_message(page: DelayedPage) -> pb.ListDelayedMessagesReply:
    """Encode a page."""
    messages = [
        pb.DelayedMessage(message_id=each.message_id, queue=each.queue, delivery_time_ms=each.due_ms)
        for each in page.messages
    ]
    return pb.ListDelayedMessagesReply(messages=messages, next=page.next, missing_shards=page.missing_shards)


def cancelled_message(result: Cancelled) -> pb.CancelMessageReply:
    """Encode a cancellation."""
    return pb.CancelMessageReply(topic=result.topic, delivery_time_ms=result.due_ms, already_cancelled=result.repeated)
