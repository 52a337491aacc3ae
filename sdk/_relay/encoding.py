"""Turns the values of a source row into a message, or says why that is impossible."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import msgspec

from tallymq._base.records import RECORD_BYTES_MAX, Outgoing, numbered, outgoing
from tallymq._db.source_tables import MESSAGES
from tallymq._inbox.causes import with_derived_id
from tallymq._relay.identity import Numbering
from tallymq._relay.layout import UNIX_S_MIN
from tallymq.exceptions import TallyError
from tallymq.proto import timestamps
from tallymq.proto.derived_ids import REPEATED, derivation_of
from tallymq.proto.headers import DERIVED_HEADER, KEYS_HEADER, PRIORITY_HEADER, RESERVED_HEADERS, derived_id
from tallymq.proto.messaging_pb2 import Record
from tallymq.proto.refusals import Error
from tallymq.types import CONTENT_TYPE, JSON_TYPE, TEXT_TYPE

REASON_CHARACTERS_MAX = 300
UNIX_S_MAX = 1e11
"""A larger Unix time is in milliseconds. As seconds it would be in the year 5138."""
_JULIAN_DAY_OF_EPOCH = 2_440_587.5
_JULIAN_DAY = re.compile(r"2[45]\d{5}(\.\d*)?")
_BASIC_DATE = re.compile(r"((?:19|20)\d{6})(\d{4}|\d{6})?")
"""Matches a date such as 20310506, with an optional time. Read as a Unix time, such a number of 8, 12 or 14 digits
would be before 1977 or after 2500.
"""
_check_json = msgspec.json.Decoder(msgspec.Raw).decode


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why a row is set aside: the name of an error, and a sentence that quotes no body."""

    refusal: str
    reason: str


TOO_LARGE = Rejection(Error.BATCH_TOO_LARGE.name, f"The row has more than {RECORD_BYTES_MAX} bytes.")


def encode_rows(
    table: str,
    rows: Sequence[tuple[object, Mapping[str, bytes] | None]],
    numbering: Numbering | None = None,
    *,
    may_be_restored: bool = False,
) -> list[Outgoing | Rejection]:
    """Encode the rows of a batch. Rows of a user's own table carry their id in the header `id`, as with Debezium.

    Without `numbering`, the outbox ids are random. With `may_be_restored`, a message has the time of its row, so that
    the outbox shipper can tell which may be copies. Other rows are new, whatever time zone their column has.
    """
    derived_ids: set[str] = set()

    def encode(values: Mapping[str, bytes]) -> Outgoing | Rejection:
        number = numbering.number_of(values) if numbering else ""
        result = _encode(values, number, derived_ids, with_id=table != MESSAGES)
        return _dated(result, values) if may_be_restored and isinstance(result, Outgoing) else result

    return [TOO_LARGE if values is None else encode(values) for _id, values in rows]


def _dated(message: Outgoing, values: Mapping[str, bytes]) -> Outgoing:
    """Return the message with the time of its row, if the row has one and the record has room."""
    if (time := time_of(values.get("inserted_at", b"").decode(errors="replace"))) is None:
        return message
    record = message.record + Record(written_time_ms=int(time.timestamp() * 1000)).SerializeToString()
    return replace(message, record=record) if len(record) <= RECORD_BYTES_MAX else message


def _encode(values: Mapping[str, bytes], number: str, derived_ids: set[str], *, with_id: bool) -> Outgoing | Rejection:
    try:
        if "body" in values and "body_bytes" in values:
            raise ValueError("The row has both a body and body_bytes.")
        headers = _headers(values.get("headers", b""))
        derived_from = headers.pop(DERIVED_HEADER, b"")
        search_keys = _field(headers, KEYS_HEADER, list[str], "a JSON array of strings") or []
        priority = _field(headers, PRIORITY_HEADER, int, "a whole number") or 0
        if with_id:
            headers.setdefault("id", values.get("source_id", b""))
        if content_type := _content_type(values.get("body", b"")):
            headers.setdefault(CONTENT_TYPE, content_type)
        message = outgoing(
            values.get("topic", b"").decode(errors="replace"),
            values.get("body") or values.get("body_bytes", b""),
            key=values.get("message_key") or values.get("key_bytes", b""),
            tag=_tag(values.get("tag", b"")),
            keys=search_keys,
            headers=dict(headers),
            priority=priority,
            deliver_at=_delivery_time(values.get("deliver_at", b"")),
        )
        # A value without a colon was copied from another message, like the other reserved headers.
        if b":" in derived_from:
            message = _derived(message, derived_from.decode(errors="replace"), derived_ids)
    except TallyError as error:
        return Rejection(error.name, error.message[:REASON_CHARACTERS_MAX])
    except ValueError as error:
        return Rejection(Error.ILLEGAL_RECORD.name, str(error))
    return numbered(message, number)


def _derived(message: Outgoing, derived_from: str, earlier_ids: set[str]) -> Outgoing:
    """Return a handler's message with its derived id, and add that to the batch's `earlier_ids`. Raises ValueError."""
    derivation = derivation_of(derived_from, f"The header {DERIVED_HEADER}")
    if derivation is None:
        return message
    record = Record.FromString(message.record)
    identified = with_derived_id(message, record, derivation)
    if identified is None:
        raise ValueError("The message has no room for the headers of its derived id.")
    identity = derived_id(message.topic, record)
    if identity in earlier_ids:
        raise ValueError(f"The row {REPEATED}.")
    earlier_ids.add(identity)
    return identified


def time_of(value: str) -> datetime | None:
    """Parse a Unix time in seconds or milliseconds, a Julian day, or a date, by default in UTC; or return None."""
    try:
        if basic := _BASIC_DATE.fullmatch(value):
            value = f"{basic[1]}T{basic[2] or '00'}"
        elif _JULIAN_DAY.fullmatch(value):
            return datetime.fromtimestamp(round((float(value) - _JULIAN_DAY_OF_EPOCH) * 86_400, 3), UTC)
        elif value.replace(".", "", 1).removeprefix("-").isdecimal():
            seconds = float(value) / (1000 if float(value) > UNIX_S_MAX else 1)
            # Numbers such as 0 mean "now". A larger number below UNIX_S_MIN is refused: it may be a delay, or a date in
            # some other form.
            return None if 1 < seconds < UNIX_S_MIN else datetime.fromtimestamp(seconds, UTC)
        return timestamps.of_column(value).astimezone(UTC)
    except ValueError, OverflowError, OSError:
        return None


def _delivery_time(value: bytes) -> datetime | None:
    time = time_of(value.decode(errors="replace"))
    if value and time is None:
        raise ValueError("The delivery time is no timestamp, Unix time after 2001, Julian day or ISO 8601 text.")
    return time if time is not None and time > datetime.now(UTC) else None


def _tag(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeError:
        raise ValueError("The tag is not UTF-8.") from None


def _headers(value: bytes) -> dict[str, bytes]:
    """Parse a JSON object. A string is taken as it is, null is left out, and any other value stays JSON."""
    if value in {b"", b"null"}:
        return {}
    try:
        return {
            name: json.loads(raw).encode() if raw.startswith(b'"') else raw
            for name, each in msgspec.json.decode(value, type=dict[str, msgspec.Raw]).items()
            # A service that propagates headers may have copied the reserved ones from another message.
            if (raw := bytes(each)) != b"null" and (name == DERIVED_HEADER or name not in RESERVED_HEADERS)
        }
    except msgspec.DecodeError, ValueError, RecursionError:
        raise ValueError("The headers are not a JSON object.") from None


def _field[Value](headers: dict[str, bytes], name: str, kind: type[Value], expected: str) -> Value | None:
    """Take a field of the message out of the headers. Raises ValueError."""
    if name not in headers:
        return None
    try:
        return msgspec.json.decode(headers.pop(name), type=kind)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise ValueError(f"The header {name} is not {expected}.") from None


def _content_type(body: bytes) -> bytes:
    try:
        body.decode()
        _check_json(body)
    except UnicodeError:
        return b""
    except msgspec.DecodeError, RecursionError:
        return TEXT_TYPE if body else b""
    return JSON_TYPE
