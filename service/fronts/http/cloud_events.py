"""CloudEvents 1.0 over HTTP, in binary, structured and batched mode.

An event is stored the same way whichever mode it arrives in: its data is the body, `datacontenttype` is the header
`content-type`, and every other attribute is a header with the prefix `ce-`.
"""

import base64
import re
from collections.abc import Mapping
from datetime import UTC, datetime

import msgspec
from msgspec import Raw

from tallymq.proto.broker_logic.batches import HEADERS_MAX
from tallymq.proto.broker_logic.validation import check_items
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.model import MESSAGES_MAX, Received
from tallymq.service.fronts.http.json_text import as_json, is_json_type, media_type, parse_json

STRUCTURED_TYPE = "application/cloudevents+json"
BATCH_TYPE = "application/cloudevents-batch+json"
PREFIX = "ce-"
CONTENT_TYPE = "content-type"
PARTITION_KEY = "ce-partitionkey"

_REQUIRED = ("specversion", "id", "source", "type")
_DEFINED = (*_REQUIRED, "datacontenttype", "dataschema", "subject", "time")
_NAME = re.compile(r"(?!data$)[a-z0-9]+")
_TIMESTAMP = re.compile(r".{10}T.*(Z|[+-][0-9]{2}:[0-9]{2})", re.IGNORECASE)
_NULL = Raw(b"null")

Event = tuple[dict[str, str], bytes]
"""The headers and the body of a message."""


def structured_events(content_type: str, body: bytes) -> list[Event] | None:
    """Return the events of a request in structured or batched mode, or None for another mode. Raises Refused."""
    kind = media_type(content_type)
    if kind == STRUCTURED_TYPE:
        return [_event(parse_json(body, dict[str, Raw]))]
    if kind == BATCH_TYPE:
        events = parse_json(body, list[Raw])
        check_items(len(events), 1, MESSAGES_MAX, "the batch")
        return [_event(parse_json(bytes(each), dict[str, Raw])) for each in events]
    if kind.startswith("application/cloudevents"):
        raise Refused(Error.UNSUPPORTED_MEDIA_TYPE, "the only supported format of CloudEvents is JSON")
    return None


def check_attributes(headers: Mapping[str, str]) -> None:
    """Raise Refused INVALID_CLOUD_EVENT unless the `ce-` headers describe a valid event."""
    if fault := _fault(_attributes(headers)):
        raise Refused(Error.INVALID_CLOUD_EVENT, fault)


def attributes_of(message: Received) -> dict[str, str]:
    """Return the attributes of a message, except `datacontenttype`. A message that is no event gets its own."""
    attributes = _attributes(message.headers)
    if _fault(attributes):
        time = datetime.fromtimestamp(message.visible_time_ms / 1_000, UTC).isoformat(timespec="milliseconds")
        attributes = {"specversion": "1.0", "id": message.id, "source": f"/v1/topics/{message.topic}"}
        attributes |= {"type": "tallymq.message", "time": time} | ({"partitionkey": message.key} if message.key else {})
    return attributes | ({"tallymqcompression": message.compression} if message.compression else {})


def structured(message: Received) -> dict[str, object]:
    """Return a message as an event in the JSON format."""
    event: dict[str, object] = {**attributes_of(message)}
    if content_type := message.headers.get(CONTENT_TYPE, ""):
        event["datacontenttype"] = content_type
    if not message.body:
        return event
    data: object = None
    if not content_type or is_json_type(content_type):
        data = as_json(message.body)
    elif media_type(content_type).startswith("text/") or media_type(content_type).endswith(("/xml", "+xml")):
        data = text_of(message.body)
    return event | ({"data_base64": message.body} if data is None else {"data": data})


def text_of(body: bytes) -> str | None:
    """Return a body as text, or None if it is not UTF-8."""
    try:
        return body.decode()
    except UnicodeDecodeError:
        return None


def _attributes(headers: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix(PREFIX): value for name, value in headers.items() if name.startswith(PREFIX)}


def _fault(attributes: Mapping[str, str]) -> str:
    """Return what makes these attributes invalid, or an empty string."""
    if missing := [name for name in _REQUIRED if not attributes.get(name)]:
        return f"missing: {', '.join(missing)}"
    if attributes["specversion"] != "1.0":
        return "specversion must be 1.0"
    for name in attributes:
        if not _NAME.fullmatch(name):
            return f"{name!r} cannot be the name of an attribute"
    if "time" in attributes and not _is_timestamp(attributes["time"]):
        return "time is not an RFC 3339 timestamp, such as 2031-05-06T07:08:09Z"
    return ""


def _is_timestamp(text: str) -> bool:
    try:
        msgspec.convert(text, datetime)
    except msgspec.ValidationError:
        return False
    # msgspec also accepts forms that consumers may not: a space for the T, and an offset that is short or missing.
    return _TIMESTAMP.fullmatch(text) is not None


def _event(members: dict[str, Raw]) -> Event:
    data, encoded = members.pop("data", _NULL), members.pop("data_base64", _NULL)
    if len(members) > HEADERS_MAX:
        raise Refused(Error.TOO_MANY_HEADERS, f"the event has {len(members)} attributes")
    headers = {PREFIX + name: _attribute_text(name, value) for name, value in members.items() if value != _NULL}
    content_type = headers.pop(PREFIX + "datacontenttype", "")
    check_attributes(headers)
    if data == _NULL:
        body = b"" if encoded == _NULL else _from_base64(_string("data_base64", encoded))
    elif encoded != _NULL:
        raise Refused(Error.INVALID_CLOUD_EVENT, "it has both data and data_base64")
    elif not content_type or is_json_type(content_type):
        body, content_type = bytes(data), content_type or "application/json"
    else:
        body = _string("data, whose datacontenttype is not JSON,", data).encode()
    return headers | ({CONTENT_TYPE: content_type} if content_type else {}), body


def _attribute_text(name: str, value: Raw) -> str:
    """Return the canonical string of a value. Only an extension may be a boolean or an integer."""
    if name not in _DEFINED and re.fullmatch(rb"true|false|-?[0-9]+", bytes(value)):
        return bytes(value).decode()
    return _string(name, value)


def _string(name: str, value: Raw) -> str:
    try:
        return msgspec.json.decode(value, type=str)
    except msgspec.DecodeError:
        raise Refused(Error.INVALID_CLOUD_EVENT, f"{name} must be a string") from None


def _from_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise Refused(Error.INVALID_CLOUD_EVENT, "data_base64 is not base64") from None
