"""Sending, recalling and ending transactions.

Checks go first to the instance that prepared a frame, but a RocketMQ producer may send to one node and hold its
Telemetry stream on another. The upper half of such a frame's instance is therefore a hash of the client id, and the
lower half is the server's, which keeps message ids unique. A collision only sends a check to another producer.

The reserved group `TOPIC%rocketmq` is not a valid name, so no other client can prepare in it or receive its checks.
"""

import re
from collections.abc import Callable, Sequence

import xxhash

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.broker_logic.reserved_groups import reserved_group
from tallymq.proto.broker_logic.rocketmq_properties import ID
from tallymq.proto.broker_logic.validation import CHECK_AFTER_MS_MAX, CHECK_AFTER_MS_MIN, RECORDS_MAX, check_items
from tallymq.service.core.api import Core
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.reserved_decisions import Verdict
from tallymq.service.fronts.rocketmq.calls import Call
from tallymq.service.fronts.rocketmq.messages import CHECK_MARK, MESSAGE_ID, decoded, milliseconds
from tallymq.service.fronts.rocketmq.status import OK, Rejected
from tallymq.service.fronts.rocketmq.topics import QUEUES_DEFAULT, ensure_topic

_RECALL_HANDLE = re.compile(rf"([0-9a-f]{{32}}):([^:]+):({MESSAGE_ID.pattern})")
"""The core's id of the message, its topic, and the client's id of it."""
_COMMITS: dict[int, bool | None] = {0: None, pb.COMMIT: True, pb.ROLLBACK: False}


class Producing:
    """Handles SendMessage, RecallMessage and EndTransaction. `on_prepare` gets the topic of each half message."""

    def __init__(self, core: Core, on_prepare: Callable[[Call, str], None], *, creates_topics: bool) -> None:
        self._core = core
        self._creates_topics = creates_topics
        self._simple = core.simple
        self._on_prepare = on_prepare

    async def send(self, call: Call, request: pb.SendMessageRequest) -> pb.SendMessageResponse:
        """Handle SendMessage. A client's retry is stored once, by its first message id."""
        given = request.messages
        check_items(len(given), 1, RECORDS_MAX, "messages")
        messages, slices = [], TimeSlices(SLICE_S)
        for each in given:
            messages.append(decoded(each, call.names.topic(each.topic)))
            await slices.pause()
        is_transaction = any(each.system_properties.message_type == pb.TRANSACTION for each in given)
        if len(messages) > 1 and (is_transaction or len({each.topic for each in messages}) > 1):
            raise Rejected(
                pb.BAD_REQUEST, "The messages of a batch must have one topic, and must not be transactional."
            )
        await self._admit(call, messages)
        # Clients make ids from their MAC address and process id, which containers can share.
        request_id = f"rocketmq:{xxhash.xxh64_hexdigest(call.client_id.encode())}:{messages[0].headers[ID]}"
        if is_transaction:
            entry = await self._prepare(call, messages[0], request_id, given[0].system_properties)
            return pb.SendMessageResponse(status=OK, entries=[entry])
        if len(messages) == 1:
            ids: Sequence[str] = [await self._simple.send_one(call.principal, messages[0], request_id=request_id)]
        else:
            ids = (await self._simple.send(call.principal, messages, request_id=request_id)).message_ids
        return pb.SendMessageResponse(status=OK, entries=map(_entry, messages, ids, strict=False))

    async def recall(self, call: Call, request: pb.RecallMessageRequest) -> pb.RecallMessageResponse:
        """Handle RecallMessage."""
        topic, handle = call.names.topic(request.topic), _RECALL_HANDLE.fullmatch(request.recall_handle.strip())
        if handle is None or handle[2] != topic:
            raise Rejected(pb.BAD_REQUEST, f"The recall handle is not that of a delayed message of {topic}.")
        await self._simple.cancel(call.principal, handle[1])
        return pb.RecallMessageResponse(status=OK, message_id=handle[3])

    async def end_transaction(self, call: Call, request: pb.EndTransactionRequest) -> pb.StatusResponse:
        """Handle EndTransaction. Without a resolution, the transaction stays in doubt and is checked again."""
        topic, identifier = call.names.topic(request.topic), request.transaction_id.removesuffix(CHECK_MARK)
        if not identifier.strip() or self._simple.group_of_transaction(identifier) != reserved_group(topic):
            raise Rejected(pb.INVALID_TRANSACTION_ID, f"The transaction id is not that of a half message of {topic}.")
        if request.resolution not in _COMMITS:
            raise Rejected(pb.BAD_REQUEST, f"The resolution {request.resolution} is unknown.")
        is_from_check = request.source == pb.SOURCE_SERVER_CHECK or request.transaction_id.endswith(CHECK_MARK)
        verdict = Verdict(_COMMITS[request.resolution], is_from_check, request.message_id)
        await self._simple.reserved_decisions.decide(call.principal, identifier, verdict)
        return pb.StatusResponse(status=OK)

    async def _admit(self, call: Call, messages: Sequence[Message]) -> None:
        if call.principal.name:
            with call.connection(self._core) as connection:
                await connection.try_admit()
                connection.check()
        name, is_fifo = messages[0].topic, bool(messages[0].key)
        if self._creates_topics:
            topic = await ensure_topic(self._core, call.principal, name, QUEUES_DEFAULT, ordered_by_key=is_fifo)
        else:
            topic = await self._core.forwarding.topic(call.principal, name)
        if any(bool(each.key) != topic.ordered_by_key for each in messages):
            rule = "is ordered by key, so every message needs a message group"
            if not topic.ordered_by_key:
                rule = "does not keep the order of message groups; FIFO messages need a topic with --order key"
            raise Rejected(pb.MESSAGE_PROPERTY_CONFLICT_WITH_TYPE, f"The topic {topic.name} {rule}.")

    async def _prepare(
        self, call: Call, message: Message, request_id: str, system: pb.SystemProperties
    ) -> pb.SendResultEntry:
        check_after_ms = 0
        if system.HasField("orphaned_transaction_recovery_duration"):
            wanted_ms = milliseconds(system.orphaned_transaction_recovery_duration)
            check_after_ms = min(max(wanted_ms, CHECK_AFTER_MS_MIN), CHECK_AFTER_MS_MAX) if wanted_ms > 0 else 0
        self._on_prepare(call, message.topic)
        transaction_id = await self._simple.prepare_reserved(
            call.principal, call.client_id, message, request_id=request_id, check_after_ms=check_after_ms
        )
        return pb.SendResultEntry(status=OK, message_id=message.headers[ID], transaction_id=transaction_id)


def _entry(message: Message, stored_id: str) -> pb.SendResultEntry:
    given_id = message.headers[ID]
    handle = f"{stored_id}:{message.topic}:{given_id}" if message.delivery_time_ms else None
    return pb.SendResultEntry(status=OK, message_id=given_id, recall_handle=handle)
