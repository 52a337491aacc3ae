"""The two forms of a message in HTTP: a JSON object, or the bare body with everything else in headers."""

import base64
import re
from collections.abc import Iterator, Sequence
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from aiohttp import web
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from tallymq.proto.broker_logic.validation import check_items
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.model import MESSAGES_MAX, Message, Received, StoredMessage, fields_of
from tallymq.service.fronts.http import cloud_events
from tallymq.service.fronts.http.cloud_events import CONTENT_TYPE, text_of
from tallymq.service.fronts.http.json_text import as_json, media_type
from tallymq.service.fronts.http.problems import malformed
from tallymq.service.fronts.http.routes import FORM_TYPE, IDEMPOTENCY_KEY, Arguments, UInt63, checked_text, header_text
from tallymq.service.fronts.http.server import NO_CONTENT_TYPE

HEADER_PREFIX = "tallymq-header-"
PUBLISH_HEADERS = {
    "Tallymq-Key": "key",
    "Tallymq-Tag": "tag",
    "Tallymq-Delivery-Time-Ms": "delivery_time_ms",
    "Tallymq-Priority": "priority",
    "Tallymq-Derived-From": "derived_from",
    IDEMPOTENCY_KEY: "request_id",
}

Topic = Annotated[str, Meta(description="The topic's name.", examples=["orders"])]
Key = Annotated[str, Meta(description="One key always goes to one queue.")]
DeliveryTime = Annotated[UInt63, Meta(description="Unix ms before which it is not delivered, at most 366 days ahead.")]
Priority = Annotated[int, Meta(ge=0, le=9, description="On a topic with priorities, higher ones are delivered first.")]
DerivedFrom = Annotated[
    str, Meta(description="In a handler: the received `cause`, a colon, and a count from 1 for each topic and tag.")
]
SearchKeys = Annotated[list[str], Meta(description="Up to 16 search keys, such as an order number.")]
RequestId = Annotated[str, Meta(description="A retry with the same value is stored once.")]
EncodedLayout = Annotated[str, Meta(description="With a request id: the topic's layout, the same in every retry.")]
StringForm = Annotated[
    str,
    Meta(pattern="^[0-9]{1,19}$", description="The same number in decimal digits, which JavaScript does not round."),
]

_KNOWN_HEADERS = {name.lower() for name in PUBLISH_HEADERS}
_UNESCAPED = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')
_PRINTABLE = re.compile(r"[ -~]+")


class NewMessage(Arguments):
    """A message to store. Give at most one of `body` (text), `json` (any value) and `body_base64`."""

    topic: Topic
    body: str | None = None
    json: Raw = msgspec.field(default_factory=Raw)
    body_base64: str | None = None
    key: Key = ""
    tag: str = ""
    headers: dict[str, str] | None = None
    delivery_time_ms: DeliveryTime = 0
    priority: Priority = 0
    derived_from: DerivedFrom = ""
    keys: SearchKeys = msgspec.field(default_factory=list)
    layout: EncodedLayout = ""


class PublishParameters(Arguments):
    """What goes with a bare body."""

    topic: Topic
    key: Key = ""
    tag: str = ""
    header: Annotated[list[str], Meta(description="A message header as NAME=VALUE.")] = msgspec.field(
        default_factory=list
    )
    delivery_time_ms: DeliveryTime = 0
    priority: Priority = 0
    request_id: RequestId = ""
    derived_from: DerivedFrom = ""
    keys: SearchKeys = msgspec.field(default_factory=list)
    layout: EncodedLayout = ""


class Content(Struct, kw_only=True):
    """A stored message. It has `body` if that is UTF-8, else `body_base64`; and also `json` if the body is JSON."""

    key: str
    tag: str
    headers: dict[str, str]
    compression: Annotated[str, Meta(description='Empty, or "zstd" or "lz4" if the body is compressed.')]
    body: str | UnsetType = UNSET
    json: Any = UNSET
    body_base64: bytes | UnsetType = UNSET


class CheckedMessage(Content):
    """A message of an undecided transaction."""

    id: str
    topic: str


class ReceivedMessage(CheckedMessage):
    """A leased message. Pass `receipt` to ack, nack, release or extend."""

    receipt: str
    attempt: int
    visible_time_ms: int
    lease_until_ms: int
    queue: int
    offset: int
    key_hash: str
    fencing_token: int
    fencing_token_str: StringForm
    outbox_id: str
    replay_epoch: int
    inbox_id: str
    origin: str
    priority: int
    first_copy_time_ms: int
    suspect: bool
    cause: str
    derived_hash: str
    last_attempt: bool
    original_outbox_id: str
    inherited_time_ms: int
    may_have_returned: bool
    skip_horizon_time_ms: int
    returning_time_ms: int
    skip_horizon_source: int
    may_be_lost: bool


def from_json(messages: Sequence[NewMessage]) -> list[Message]:
    """Return the messages of a JSON request. Raises Refused."""
    check_items(len(messages), 1, MESSAGES_MAX, "messages")
    return [_from_json(each, f"messages[{place}]") for place, each in enumerate(messages)]


def from_request(request: web.Request, given: PublishParameters, body: bytes) -> list[Message]:
    """Return the message that a bare body stands for, or the CloudEvents in it. Raises Refused."""
    content_type = checked_text(request.headers.get("Content-Type", ""), "Content-Type")
    headers = _message_headers(request, given.header)
    events = cloud_events.structured_events(content_type, body)
    if events is None:
        if any(name.lower().startswith(cloud_events.PREFIX) for name in request.headers):
            cloud_events.check_attributes(headers)
        is_declared = media_type(content_type) not in ("", FORM_TYPE)
        events = [(({CONTENT_TYPE: content_type} if is_declared else {}) | headers, body)]
    return [
        Message(
            given.topic,
            data,
            given.key or own.get(cloud_events.PARTITION_KEY, ""),
            given.tag,
            headers | own,
            given.delivery_time_ms,
            given.priority,
            given.keys,
            derived_from=given.derived_from,
            layout=given.layout,
        )
        for own, data in events
    ]


def body_fields(body: bytes) -> dict[str, Any]:
    """Return the fields of `Content` that hold a body."""
    text = text_of(body)
    if text is None:
        return {"body_base64": body}
    parsed = as_json(body)
    return {"body": text} if parsed is None else {"body": text, "json": parsed}


def to_json[Form: "Content"](message: StoredMessage, form: type[Form]) -> Form:
    """Return the JSON form of a message."""
    fields = fields_of(message)
    del fields["body"]
    if isinstance(message, Received):
        fields["fencing_token_str"] = str(message.fencing_token)
    return form(**fields, **body_fields(message.body))


def delivery_headers(message: Received) -> dict[str, str]:
    """Return the response headers that carry a message's fields and headers, percent-encoded."""
    headers = {
        "Tallymq-" + name.replace("_", "-").title(): "true" if value is True else _escaped(str(value))
        for name, value in fields_of(message).items()
        if name not in ("body", "headers") and value != "" and value is not False
    }
    attributes = cloud_events.attributes_of(message)
    for name, value in message.headers.items():
        is_attribute = name.startswith(cloud_events.PREFIX) and attributes.get(name[3:]) == value
        if name != CONTENT_TYPE and not is_attribute:
            headers[HEADER_PREFIX.title() + quote(name, safe="")] = _escaped(value)
    # The body comes from a producer: a browser must not run it as a page of this origin.
    return headers | {"Content-Security-Policy": "sandbox"}


def binary_response(message: Received) -> web.Response:
    """Return a message's bare body, which is also a CloudEvent in binary mode."""
    headers = delivery_headers(message)
    attributes = cloud_events.attributes_of(message)
    headers |= {cloud_events.PREFIX + name: _escaped(value) for name, value in attributes.items()}
    content_type = message.headers.get(CONTENT_TYPE, "")
    headers["Content-Type"] = content_type if _PRINTABLE.fullmatch(content_type) else NO_CONTENT_TYPE
    return web.Response(body=message.body, headers=headers)


def _from_json(given: NewMessage, place: str) -> Message:
    if (given.body is not None) + bool(given.json) + (given.body_base64 is not None) > 1:
        raise malformed(f"{place} has more than one of body, json and body_base64")
    headers = given.headers or {}
    if given.json:
        body, headers = bytes(given.json), {CONTENT_TYPE: "application/json"} | headers
    elif given.body_base64 is not None:
        try:
            # `base64` on the command line breaks its output into lines.
            body = base64.b64decode(given.body_base64.encode().translate(None, b"\r\n"), validate=True)
        except ValueError:
            raise malformed(f"{place}.body_base64 is not base64") from None
    else:
        body = (given.body or "").encode()
    return Message(
        given.topic,
        body,
        given.key,
        given.tag,
        headers,
        given.delivery_time_ms,
        given.priority,
        given.keys,
        derived_from=given.derived_from,
        layout=given.layout,
    )


def _message_headers(request: web.Request, pairs: Sequence[str]) -> dict[str, str]:
    headers: dict[str, str] = {}
    for name, value in _given_headers(request, pairs):
        if headers.setdefault(name, value) != value:
            raise malformed(f"the message header {name!r} is given twice, with different values")
    return headers


def _given_headers(request: web.Request, pairs: Sequence[str]) -> Iterator[tuple[str, str]]:
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals:
            raise malformed("write a message header in the query as header=NAME=VALUE")
        yield name, value
    for written, value in request.headers.items():
        name = written.lower()
        if name.startswith(HEADER_PREFIX):
            yield header_text(name.removeprefix(HEADER_PREFIX), name), header_text(value, name)
        elif name == "ce-datacontenttype":
            raise Refused(Error.INVALID_CLOUD_EVENT, "in binary mode, Content-Type stands for datacontenttype")
        elif name.startswith(cloud_events.PREFIX):
            yield name, header_text(_unquoted(value), name)
        elif name.startswith("tallymq-") and name not in _KNOWN_HEADERS:
            raise malformed(f"unknown header {written}; a message header is written as Tallymq-Header-NAME")


def _unquoted(value: str) -> str:
    """Undo HTTP's quoted string, which the CloudEvents binding allows around an attribute."""
    quoted = re.fullmatch(r'"(.*)"', value)
    return re.sub(r"\\(.)", r"\1", quoted[1]) if quoted else value


def _escaped(text: str) -> str:
    return quote(text, safe=_UNESCAPED)
