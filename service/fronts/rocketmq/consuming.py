"""Receiving and settling messages. A receipt handle is one letter for its kind, followed by the core's receipt."""

import asyncio
from collections.abc import Sequence

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.filters import ANY_TAG, filter_of
from tallymq.proto.broker_logic.validation import WAIT_MS_MAX, check_items
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.core.lifecycle import deadline, time_left_s
from tallymq.service.core.simple.model import MESSAGES_MAX, Received
from tallymq.service.core.simple.records import split_by_plain_size
from tallymq.service.core.transactions.sessions import unless_stalled
from tallymq.service.fronts.grpc.calls import Writer, read_first, serialize
from tallymq.service.fronts.grpc.fields import READ_REQUEST_BYTES_MAX
from tallymq.service.fronts.rocketmq.calls import Call
from tallymq.service.fronts.rocketmq.messages import delivered, milliseconds, timestamp
from tallymq.service.fronts.rocketmq.selectors import filter_for
from tallymq.service.fronts.rocketmq.status import OK, Rejected, status_of

SIMPLE, PUSHED, DEAD = "S", "P", "D"
POLLING_MS_DEFAULT = 20_000
REPLY_MS = 1_000
"""A poll ends this long before the call's deadline."""
PUSHED_DEAD_LETTER_MS = 300_000
"""The lease of a dead letter that a push consumer gets. It is not renewed."""

_FOUND = serialize(pb.ReceiveMessageResponse(status=OK))
_NOT_FOUND = serialize(pb.ReceiveMessageResponse(status=pb.Status(code=pb.MESSAGE_NOT_FOUND, message="No message.")))
_Settling = pb.AckMessageRequest | pb.ChangeInvisibleDurationRequest | pb.ForwardMessageToDeadLetterQueueRequest


class Consuming:
    """Handles the methods of consumers."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._simple = core.simple

    async def receive(self, call: Call, writer: Writer) -> None:
        """Handle ReceiveMessage."""
        request = await read_first(call.context, pb.ReceiveMessageRequest, READ_REQUEST_BYTES_MAX)
        self._simple.renewals.lost(call.principal, call.client_id, request.attempt_id)
        with call.connection(self._core) as connection, deadline(call.context.time_remaining()):
            await connection.try_admit()
            connection.check()
            kind, found = await self._lease(call, request)
        if not found:
            await writer.write(_NOT_FOUND)
            return
        release_soon = self._simple.dead_letters.release_soon if kind == DEAD else self._simple.release_soon
        found, surplus = split_by_plain_size(found)
        release_soon(call.principal, surplus)
        try:
            await unless_stalled(self._write(writer, request.message_queue.topic, kind, found))
        except BaseException:
            # Clients hand over a reply's messages only once they have all of it.
            release_soon(call.principal, found)
            raise
        if kind == PUSHED:
            self._simple.renewals.add(call.principal, call.client_id, found, request.attempt_id)

    async def ack(self, call: Call, request: pb.AckMessageRequest) -> pb.AckMessageResponse:
        """Handle AckMessage. The entries succeed or fail separately."""
        check_items(len(request.entries), 1, MESSAGES_MAX, "entries")
        acks = [self._ack(call, request, each) for each in request.entries]
        entries = [await acks[0]] if len(acks) == 1 else await asyncio.gather(*acks)
        status = entries[0].status
        if any(each.status.code != status.code for each in entries):
            status = pb.Status(code=pb.MULTIPLE_RESULTS, message="The entries have different results.")
        return pb.AckMessageResponse(status=status, entries=entries)

    async def change_invisible(
        self, call: Call, request: pb.ChangeInvisibleDurationRequest
    ) -> pb.ChangeInvisibleDurationResponse:
        """Handle ChangeInvisibleDuration. From a push consumer, it means that the handler has failed."""
        principal, handle = call.principal, request.receipt_handle
        try:
            kind, receipt = self._receipt(call, request, handle)
            invisible_ms = _invisible_ms(request, 0)
            if kind == DEAD:
                await self._simple.dead_letters.extend(principal, receipt, invisible_ms)
            elif kind == PUSHED:
                self._simple.renewals.remove(principal, call.client_id, receipt)
                # Below a second, the group's backoff applies: the Node.js client takes its seconds for milliseconds.
                await self._simple.nack(principal, [receipt], delay_ms=invisible_ms if invisible_ms >= 1_000 else 0)
            elif invisible_ms < LEASE_MS_MIN:
                await self._simple.nack(principal, [receipt], delay_ms=max(invisible_ms, 1))
            else:
                await self._simple.extend(principal, [receipt], lease_ms=invisible_ms)
        except (Refused, Rejected) as error:
            # The Python client takes the handle from the reply even after an error.
            return pb.ChangeInvisibleDurationResponse(status=status_of(error), receipt_handle=handle)
        return pb.ChangeInvisibleDurationResponse(status=OK, receipt_handle=handle)

    async def dead_letter(self, call: Call, request: pb.ForwardMessageToDeadLetterQueueRequest) -> pb.StatusResponse:
        """Handle ForwardMessageToDeadLetterQueue."""
        kind, receipt = self._receipt(call, request, request.receipt_handle)
        self._simple.renewals.remove(call.principal, call.client_id, receipt)
        # Clients repeat this call until it succeeds. The message is a dead letter already, or is delivered again.
        with ignoring(Error.LEASE_LOST, Error.UNKNOWN_GROUP, Error.UNKNOWN_TOPIC):
            if kind != DEAD:
                await self._simple.nack(call.principal, [receipt], reason="rejected by its consumer", dead_letter=True)
        return pb.StatusResponse(status=OK)

    async def terminate(self, call: Call, _request: pb.IgnoredRequest) -> pb.StatusResponse:
        """Handle NotifyClientTermination: what a push consumer has not handled goes to the others."""
        await self._simple.renewals.release(call.principal, call.client_id)
        return pb.StatusResponse(status=OK)

    async def _lease(self, call: Call, request: pb.ReceiveMessageRequest) -> tuple[str, list[Received]]:
        group, topic = call.names.group(request.group), request.message_queue.topic
        if request.batch_size < 1:
            raise Rejected(pb.BAD_REQUEST, "The batch size must be at least 1.")
        count, wait_ms = min(request.batch_size, MESSAGES_MAX), _wait_ms(request)
        lease_ms = 0 if request.auto_renew else _invisible_ms(request, LEASE_MS_MIN)
        tags, where = _filter(request.filter_expression)
        if source := call.names.dead_letter_group(topic):
            if (tags, where) != (ANY_TAG, ""):
                raise Rejected(pb.ILLEGAL_FILTER_EXPRESSION, "Dead letters cannot be filtered: subscribe with *.")
            return DEAD, await self._simple.dead_letters.receive(
                call.principal, source, max_messages=count, wait_ms=wait_ms, lease_ms=lease_ms or PUSHED_DEAD_LETTER_MS
            )
        found = await self._simple.receive(
            call.principal,
            call.names.topic(topic),
            group,
            max_messages=count,
            wait_ms=wait_ms,
            lease_ms=lease_ms,
            tags=tags,
            where=where,
            no_backoff=True,
        )
        return PUSHED if request.auto_renew else SIMPLE, found

    async def _write(self, writer: Writer, topic: pb.Resource, kind: str, found: Sequence[Received]) -> None:
        await writer.write(_FOUND)
        for received in found:
            message = delivered(received, kind + received.receipt)
            if kind == DEAD:
                origin = message.system_properties.dead_letter_queue
                origin.topic, origin.message_id = message.topic.name, message.system_properties.message_id
                message.topic.name = topic.name
            await writer.write(serialize(pb.ReceiveMessageResponse(message=message)))
        now = timestamp(self._core.forwarding.directory.clock_ms())
        await writer.write(serialize(pb.ReceiveMessageResponse(delivery_timestamp=now)))

    async def _ack(self, call: Call, request: _Settling, entry: pb.AckMessageEntry) -> pb.AckMessageResultEntry:
        status = OK
        try:
            kind, receipt = self._receipt(call, request, entry.receipt_handle)
            if kind == DEAD:
                await self._simple.dead_letters.delete(call.principal, receipt)
            else:
                await self._simple.ack_one(call.principal, receipt)
                self._simple.renewals.remove(call.principal, call.client_id, receipt)
        except (Refused, Rejected) as error:
            status = status_of(error)
        return pb.AckMessageResultEntry(message_id=entry.message_id, receipt_handle=entry.receipt_handle, status=status)

    def _receipt(self, call: Call, request: _Settling, handle: str) -> tuple[str, str]:
        """Return the kind of a handle and its receipt, if it is one for the request's topic and group."""
        kind, receipt = handle[:1], handle[1:].strip()
        group, source = call.names.group(request.group), call.names.dead_letter_group(request.topic)
        topic = "" if source else call.names.topic(request.topic)
        if receipt and kind in ((DEAD,) if source else (SIMPLE, PUSHED)):
            named = self._simple.names_in_receipt(receipt)
            if named == ((source, named[1]) if source else (group, topic)):
                return kind, receipt
        raise Rejected(pb.INVALID_RECEIPT_HANDLE, "The receipt handle is not one of this topic and consumer group.")


def _invisible_ms(request: pb.ReceiveMessageRequest | pb.ChangeInvisibleDurationRequest, least_ms: int) -> int:
    invisible_ms = milliseconds(request.invisible_duration)
    if not least_ms <= invisible_ms <= LEASE_MS_MAX:
        raise Rejected(pb.ILLEGAL_INVISIBLE_TIME, f"The invisible time must be {least_ms} to {LEASE_MS_MAX} ms.")
    return invisible_ms


def _wait_ms(request: pb.ReceiveMessageRequest) -> int:
    is_given = request.HasField("long_polling_timeout")
    wait_ms = milliseconds(request.long_polling_timeout) if is_given else POLLING_MS_DEFAULT
    if wait_ms < 0:
        raise Rejected(pb.ILLEGAL_POLLING_TIME, "The polling time is negative.")
    left_s = time_left_s()
    return min(wait_ms, WAIT_MS_MAX, WAIT_MS_MAX if left_s is None else max(int(left_s * 1_000) - REPLY_MS, 0))


def _filter(given: pb.FilterExpression) -> tuple[str, str]:
    """Return the tags and the condition. A consumer always states its filter, so that `*` ends an earlier one."""
    if given.type not in (pb.FILTER_TYPE_UNSPECIFIED, pb.TAG, pb.SQL):
        raise Rejected(pb.ILLEGAL_FILTER_EXPRESSION, f"The filter type {given.type} is unknown.")
    try:
        selected = filter_for(given.expression, is_sql=given.type == pb.SQL)
        stated = selected.tags or ANY_TAG, selected.where
        filter_of(*stated)
    except Refused as error:
        raise Rejected(pb.ILLEGAL_FILTER_EXPRESSION, status_of(error).message) from None
    return stated
