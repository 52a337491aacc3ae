"""The routes that produce and consume. Each translates one call of `SimpleBroker`."""

from functools import partial
from typing import Annotated, Any, Literal

import msgspec
from aiohttp import web
from msgspec import Meta, Struct

from tallymq.proto.broker_logic.validation import TIME_MS_MAX
from tallymq.service.core.simple.errors import check_transaction_size
from tallymq.service.core.simple.model import Prepared, Received, Sent, TransactionCheck
from tallymq.service.fronts.http import cloud_events, messages
from tallymq.service.fronts.http.json_text import media_type
from tallymq.service.fronts.http.messages import (
    PUBLISH_HEADERS,
    CheckedMessage,
    NewMessage,
    PublishParameters,
    ReceivedMessage,
    RequestId,
    Topic,
)
from tallymq.service.fronts.http.problems import malformed
from tallymq.service.fronts.http.routes import IDEMPOTENCY_KEY, MESSAGES_BODY_BYTES_MAX, Arguments, Call, Route, UInt32

ProducerGroup = Annotated[str, Meta(description="The group that is asked if no decision arrives.", examples=["shop"])]
CheckAfter = Annotated[UInt32, Meta(description="Delay before the first check: 1,000 to 86,400,000; 0 = default.")]
Database = Annotated[str, Meta(description="The id of the database that gets the marker row: 32 hex digits.")]
Wait = Annotated[UInt32, Meta(description="How long to wait for the first result, up to 60,000.")]
Count = Annotated[UInt32, Meta(description="The most to return, up to 1,000.")]
Lease = Annotated[UInt32, Meta(description="Duration of the lease from now: 1,000 to 43,200,000; 0 = default.")]
Delay = Annotated[UInt32, Meta(description="Delay before redelivery, up to 86,400,000; 0 = the group's backoff.")]
Tags = Annotated[str, Meta(description="Only messages with one of these tags: `a || b`, or `*` for any.")]
Where = Annotated[str, Meta(description="Only messages whose headers meet this SQL-92 condition: `amount > 100`.")]
Decompress = Annotated[bool, Meta(description="Return bodies decompressed, unless they are damaged or too large.")]

_FORMATS = {
    "application/json": "json",
    cloud_events.STRUCTURED_TYPE: "cloudevents",
    cloud_events.BATCH_TYPE: "cloudevents-batch",
}


class RequestIdParameter(Arguments):
    """The request id of a call with a JSON body."""

    request_id: RequestId = ""


class SendRequest(Arguments):
    """1 to 1,000 messages over any topics."""

    messages: list[NewMessage]
    request_id: RequestId = ""


class LayoutReply(Struct):
    """Pass `layout` with the topic's new messages for a few seconds. It is empty if the topic needs none."""

    layout: str


class PrepareRequest(Arguments):
    """1 to 1,000 messages over any topics that form one transaction."""

    producer_group: ProducerGroup
    messages: list[NewMessage]
    request_id: RequestId = ""
    check_after_ms: CheckAfter = 0
    database: Database = ""


class PrepareParameters(PublishParameters, kw_only=True):
    """What goes with the bare body of a transaction's only message."""

    producer_group: ProducerGroup
    check_after_ms: CheckAfter = 0
    database: Database = ""


class TransactionParameter(Arguments):
    """The transaction to decide."""

    transaction_id: Annotated[str, Meta(description="The `transaction_id` of a prepare reply or a check.")]


class ChecksParameters(Arguments):
    """A long poll for checks."""

    producer_group: ProducerGroup
    max_checks: Count = 1
    wait_ms: Wait = 0


class Check(Struct):
    """Asks to commit or roll back a transaction. If its outcome is not known yet, do nothing."""

    transaction_id: str
    id: str
    request_id: str
    messages: list[CheckedMessage]
    truncated: bool
    prepare_time_ms: int
    attempt: int
    database: Database


class ChecksReply(Struct):
    """Empty if the wait ended."""

    checks: list[Check]


class PollParameters(Arguments):
    """A long poll for one message."""

    topic: Topic
    consumer_group: Annotated[str, Meta(description="Created on first use.", examples=["billing"])]
    wait_ms: Wait = 0
    lease_ms: Lease = 0
    start_at_latest: Annotated[bool, Meta(description="A new group skips the messages already stored.")] = False
    start_at_time_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX, description="A new group starts at this time.")] = 0
    tags: Tags = ""
    where: Where = ""
    decompress: Decompress = False
    manual_attempts: Annotated[
        bool, Meta(description="The consumer runs a suspect alone by itself, after an extend with `begin_attempt`.")
    ] = False


class ReceiveParameters(PollParameters):
    """A long poll for messages."""

    max_messages: Count = 1
    max_per_key: Annotated[
        UInt32, Meta(description="On a key-ordered topic: the most of one key, up to 1,000. Handle them in order.")
    ] = 1
    format: Annotated[
        Literal["auto", "json", "cloudevents", "cloudevents-batch"],
        Meta(description="`auto` follows the Accept header. `cloudevents` returns one message, or 204."),
    ] = "auto"


class ReceiveReply(Struct):
    """Empty if the wait ended."""

    messages: list[ReceivedMessage]


class TopicParameter(Arguments):
    """The topic to read."""

    topic: Topic


class BroadcastRequest(Arguments):
    """A long poll for the messages after a cursor."""

    cursor: Annotated[str, Meta(description="From the previous reply. Empty: start after the newest message.")] = ""
    max_messages: Count = 1
    wait_ms: Wait = 0
    start_at_earliest: Annotated[bool, Meta(description="Without a cursor, start at the oldest message.")] = False
    start_at_time_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX, description="Or start at this time.")] = 0
    tags: Tags = ""
    where: Where = ""
    decompress: Decompress = False


class BroadcastReply(Struct):
    """The messages have no receipts. Pass `cursor` in the next request, even if there are none."""

    messages: list[ReceivedMessage]
    cursor: str
    missed: Annotated[int, Meta(description="Messages passed over because they are past retention, or damaged.")]
    more: Annotated[bool, Meta(description="The read stopped before the end of the topic.")]


class AckRequest(Arguments):
    """1 to 1,000 receipts."""

    receipts: list[str]


class NackRequest(AckRequest):
    """1 to 1,000 receipts, and what to do with their messages."""

    delay_ms: Delay = 0
    reason: Annotated[str, Meta(description="Stored with the dead letter, clipped to 1,024 bytes.")] = ""
    dead_letter: bool = False


class ReleaseRequest(AckRequest):
    """1 to 1,000 receipts, and when their messages are due again."""

    delay_ms: Annotated[UInt32, Meta(description="Delay before redelivery, up to 86,400,000.")] = 0


class ExtendRequest(AckRequest):
    """1 to 1,000 receipts, and their new lease."""

    lease_ms: Lease = 0
    begin_attempt: Annotated[bool, Meta(description="If these leases now run out, they use an attempt.")] = False


def _request_id(call: Call) -> str:
    given: set[str] = {call.parameters.request_id, call.body.request_id} - {""}
    if len(given) > 1:
        raise malformed(f"request_id and {IDEMPOTENCY_KEY} differ")
    return next(iter(given), "")


async def _publish(call: Call) -> Sent:
    found = messages.from_request(call.request, call.parameters, call.body)
    return await call.core.simple.send(call.principal, found, request_id=call.parameters.request_id)


async def _send(call: Call) -> Sent:
    found = messages.from_json(call.body.messages)
    return await call.core.simple.send(call.principal, found, request_id=_request_id(call))


async def _layout(call: Call) -> LayoutReply:
    return LayoutReply(await call.core.simple.layout(call.principal, call.parameters.topic))


async def _prepare_message(call: Call) -> Prepared:
    given = call.parameters
    found = messages.from_request(call.request, given, call.body)
    return await call.core.simple.prepare(
        call.principal,
        given.producer_group,
        found,
        request_id=given.request_id,
        check_after_ms=given.check_after_ms,
        database=given.database,
    )


async def _prepare(call: Call) -> Prepared:
    given = call.body
    check_transaction_size(len(given.messages))
    found = messages.from_json(given.messages)
    return await call.core.simple.prepare(
        call.principal,
        given.producer_group,
        found,
        request_id=_request_id(call),
        check_after_ms=given.check_after_ms,
        database=given.database,
    )


async def _commit(call: Call) -> None:
    await call.core.simple.commit(call.principal, call.parameters.transaction_id)


async def _rollback(call: Call) -> None:
    await call.core.simple.rollback(call.principal, call.parameters.transaction_id)


async def _checks(call: Call) -> ChecksReply:
    given = call.parameters
    checks = await call.core.simple.poll_checks(
        call.principal, given.producer_group, max_checks=given.max_checks, wait_ms=given.wait_ms, client="HTTP"
    )
    return ChecksReply([check_to_json(each) for each in checks])


def check_to_json(check: TransactionCheck) -> Check:
    """Return the JSON form of a check."""
    found = [messages.to_json(each, CheckedMessage) for each in check.messages]
    fields = {name: getattr(check, name) for name in Check.__struct_fields__}
    return Check(**dict[str, Any](fields, messages=found))


async def _lease(call: Call, max_messages: int, max_per_key: int = 1) -> list[Received]:
    given = call.parameters
    return await call.core.simple.receive(
        call.principal,
        given.topic,
        given.consumer_group,
        max_messages=max_messages,
        max_per_key=max_per_key,
        wait_ms=given.wait_ms,
        lease_ms=given.lease_ms,
        start_at_latest=given.start_at_latest,
        start_at_time_ms=given.start_at_time_ms,
        tags=given.tags,
        where=given.where,
        manual_attempts=given.manual_attempts,
        decompress=given.decompress,
    )


async def _receive_binary(call: Call) -> web.Response | None:
    received = await _lease(call, 1)
    return messages.binary_response(received[0]) if received else None


async def _receive(call: Call) -> ReceiveReply | web.Response | None:
    given = call.parameters
    form = _accepted_format(call.request) if given.format == "auto" else given.format
    if form == "cloudevents" and given.max_messages > 1:
        raise malformed("the format cloudevents holds one message; use cloudevents-batch with max_messages")
    received = await _lease(call, given.max_messages, given.max_per_key)
    if form == "json":
        return ReceiveReply([messages.to_json(each, ReceivedMessage) for each in received])
    if form == "cloudevents-batch":
        events = [_batched_event(each) for each in received]
        return web.Response(body=msgspec.json.encode(events), content_type=cloud_events.BATCH_TYPE)
    return _structured_response(received[0]) if received else None


def _batched_event(message: Received) -> dict[str, object]:
    """Return an event with what a single one has in its response's headers."""
    event = cloud_events.structured(message) | {"tallymqreceipt": message.receipt, "tallymqcause": message.cause}
    event["tallymqdedupid"] = message.outbox_id or message.inbox_id
    event |= {"tallymqsuspect": True} if message.suspect else {}
    return event | ({"tallymqfencingtoken": str(message.fencing_token)} if message.fencing_token else {})


def _structured_response(message: Received) -> web.Response:
    event = msgspec.json.encode(cloud_events.structured(message))
    return web.Response(
        body=event, content_type=cloud_events.STRUCTURED_TYPE, headers=messages.delivery_headers(message)
    )


def _accepted_format(request: web.Request) -> str:
    """Return the format of the first listed media type that has one."""
    accepted = map(media_type, request.headers.get("Accept", "").split(","))
    return next((_FORMATS[each] for each in accepted if each in _FORMATS), "json")


async def _read(call: Call) -> BroadcastReply:
    found = await call.core.simple.read(call.principal, call.parameters.topic, **msgspec.structs.asdict(call.body))
    received = [messages.to_json(each, ReceivedMessage) for each in found.messages]
    return BroadcastReply(received, found.cursor, found.missed, found.more)


async def _ack(call: Call) -> None:
    await call.core.simple.ack(call.principal, call.body.receipts)


async def _nack(call: Call) -> None:
    await call.core.simple.nack(call.principal, **msgspec.structs.asdict(call.body))


async def _release(call: Call) -> None:
    await call.core.simple.release(call.principal, call.body.receipts, delay_ms=call.body.delay_ms)


async def _extend(call: Call) -> None:
    await call.core.simple.extend(call.principal, **msgspec.structs.asdict(call.body))


_post = partial(Route, "POST")
_bare = partial(_post, body=bytes, headers=PUBLISH_HEADERS, body_bytes_max=MESSAGES_BODY_BYTES_MAX)
_batch = partial(
    _post,
    parameters=RequestIdParameter,
    headers={IDEMPOTENCY_KEY: "request_id"},
    body_bytes_max=MESSAGES_BODY_BYTES_MAX,
)

MESSAGING_ROUTES = (
    _bare(
        "/v1/topics/{topic}/messages",
        "SendMessage",
        "Stores the request's body as one message, or the CloudEvents in it.",
        _publish,
        PublishParameters,
        reply=Sent,
        call="Broker.Send",
    ),
    _batch(
        "/v1/messages", "Send", "Stores a batch of messages.", _send, body=SendRequest, reply=Sent, call="Broker.Send"
    ),
    Route(
        "GET",
        "/v1/topics/{topic}/layout",
        "GetLayout",
        "Returns the layout that lets a call with a request id use added shards and avoid those without a leader.",
        _layout,
        TopicParameter,
        reply=LayoutReply,
        call="Broker.GetLayout",
    ),
    _bare(
        "/v1/topics/{topic}/transactions",
        "PrepareMessage",
        "Prepares the request's body, or the CloudEvents in it, as one transaction.",
        _prepare_message,
        PrepareParameters,
        reply=Prepared,
        call="Broker.Prepare",
    ),
    _batch(
        "/v1/transactions",
        "Prepare",
        "Stores messages that stay invisible until their transaction is committed.",
        _prepare,
        body=PrepareRequest,
        reply=Prepared,
        call="Broker.Prepare",
    ),
    _post(
        "/v1/transactions/{transaction_id}/commit",
        "Commit",
        "Commits a transaction, which also answers its check. A repeat succeeds.",
        _commit,
        TransactionParameter,
    ),
    _post(
        "/v1/transactions/{transaction_id}/rollback",
        "Rollback",
        "Rolls back a transaction, which also answers its check. A repeat succeeds.",
        _rollback,
        TransactionParameter,
    ),
    _post(
        "/v1/producer-groups/{producer_group}/checks",
        "Checks",
        "Waits for undecided transactions of a producer group.",
        _checks,
        ChecksParameters,
        reply=ChecksReply,
    ),
    _post(
        "/v1/topics/{topic}/groups/{consumer_group}/receive",
        "Receive",
        "Leases messages, waiting up to wait_ms for the first.",
        _receive,
        ReceiveParameters,
        reply=ReceiveReply,
        message_types=(cloud_events.STRUCTURED_TYPE, cloud_events.BATCH_TYPE),
        call="Broker.Receive",
    ),
    _post(
        "/v1/topics/{topic}/groups/{consumer_group}/receive/binary",
        "ReceiveBinary",
        "Leases one message and returns its bare body, with its other fields in headers: a CloudEvent in binary mode.",
        _receive_binary,
        PollParameters,
        message_types=("*/*",),
        call="Broker.Receive",
    ),
    _post(
        "/v1/topics/{topic}/read",
        "Read",
        "Broadcast: returns the messages after a cursor, without a group or leases.",
        _read,
        TopicParameter,
        body=BroadcastRequest,
        reply=BroadcastReply,
    ),
    _post("/v1/ack", "Ack", "Marks messages as handled. A repeat succeeds.", _ack, body=AckRequest),
    _post(
        "/v1/nack",
        "Nack",
        "Schedules messages for redelivery, or dead-letters them.",
        _nack,
        body=NackRequest,
        body_bytes_max=MESSAGES_BODY_BYTES_MAX,
        repairs_text=True,
    ),
    _post("/v1/release", "Release", "Gives messages back without using an attempt.", _release, body=ReleaseRequest),
    _post("/v1/extend", "Extend", "Extends leases. The receipts stay valid.", _extend, body=ExtendRequest),
)
