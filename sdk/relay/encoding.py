"""Turns the values of a source row into a message, or says why that is impossible."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

import msgspec

from tallymq._base.records import RECORD_BYTES_MAX, Outgoing, numbered, outgoing
from tallymq.exceptions import TallyError
from tallymq.proto.headers import RESERVED_HEADERS
from tallymq.proto.refusals import Error
from tallymq.relay.table import MESSAGES
from tallymq.types import CONTENT_TYPE, JSON_TYPE, TEXT_TYPE

REASON_CHARACTERS_MAX = 300
UNIX_S_MAX = 1e11
"""A larger Unix time is in milliseconds. As seconds it would be in the year 5138."""
_check_json = msgspec.json.Decoder(msgspec.Raw).decode


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why a row is set aside: the name of an error, and a sentence that quotes no body."""

    refusal: str
    reason: str


TOO_LARGE = Rejection(Error.BATCH_TOO_LARGE.name, f"The row has more than {RECORD_BYTES_MAX} bytes.")


def encode_rows(table: str, rows: Sequence[tuple[object, Mapping[str, bytes] | None]]) -> list[Outgoing | Rejection]:
    """Encode the rows of a batch. Those of a user's own table carry their id in the header `id`, as with Debezium."""
    return [TOO_LARGE if values is None else _encode(values, with_id=table != MESSAGES) for _id, values in rows]


def _encode(values: Mapping[str, bytes], *, with_id: bool) -> Outgoing | Rejection:
    try:
        if "body" in values and "body_bytes" in values:
            raise ValueError("The row has both a body and body_bytes.")
        headers = _headers(values.get("headers", b""))
        if with_id:
            headers.setdefault("id", values.get("source_id", b""))
        if content_type := _content_type(values.get("body", b"")):
            headers.setdefault(CONTENT_TYPE, content_type)
        message = outgoing(
            values.get("topic", b"").decode(errors="replace"),
            values.get("body") or values.get("body_bytes", b""),
            key=values.get("message_key") or values.get("key_bytes", b""),
            tag=_tag(values.get("tag", b"")),
            headers=headers,
            deliver_at=_delivery_time(values.get("deliver_at", b"")),
        )
    except TallyError as error:
        return Rejection(error.name, error.message[:REASON_CHARACTERS_MAX])
    except ValueError as error:
        return Rejection(Error.ILLEGAL_RECORD.name, str(error))
    return numbered(message)


def time_of(value: str) -> datetime | None:
    """Parse a Unix time in seconds or milliseconds, or ISO 8601, by default in UTC. Return None for anything else."""
    try:
        if value.replace(".", "", 1).removeprefix("-").isdecimal():
            seconds = float(value)
            return datetime.fromtimestamp(seconds / 1000 if seconds > UNIX_S_MAX else seconds, UTC)
        time = datetime.fromisoformat(value)
        return (time if time.tzinfo else time.replace(tzinfo=UTC)).astimezone(UTC)
    except (ValueError, OverflowError, OSError):
        return None


def _delivery_time(value: bytes) -> datetime | None:
    time = time_of(value.decode(errors="replace"))
    if value and time is None:
        raise ValueError("The delivery time is neither a timestamp, a Unix time nor in ISO 8601.")
    return time if time is not None and time > datetime.now(UTC) else None


def _tag(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeError:
        raise ValueError("The tag is not UTF-8.") from None


def _headers(value: bytes) -> dict[str, str | bytes]:
    """Parse a JSON object. A string is taken as it is, null is left out, and any other value stays JSON."""
    if value in {b"", b"null"}:
        return {}
    try:
        return {
            name: json.loads(raw).encode() if raw.startswith(b'"') else raw
            for name, each in msgspec.json.decode(value, type=dict[str, msgspec.Raw]).items()
            # A service that propagates headers may have copied the reserved ones from another message.
            if (raw := bytes(each)) != b"null" and name not in RESERVED_HEADERS
        }
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise ValueError("The headers are not a JSON object.") from None


def _content_type(body: bytes) -> bytes:
    try:
        body.decode()
        _check_json(body)
    except UnicodeError:
        return b""
    except (msgspec.DecodeError, RecursionError):
        return TEXT_TYPE if body else b""
    return JSON_TYPE
