"""Shapes a user of the client sees: messages, receipts, decisions, settings."""

from __future__ import annotations

import json
import math
import random
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any, TypedDict, TypeVar, overload

from tallymq.exceptions import ConfigurationError, DecodeError

Result = TypeVar("Result")

Body = bytes | str | object
"""A message body: bytes as they are, a string as UTF-8, anything else as JSON (see docs/guides/bodies.md)."""

Encoder = Callable[[Any], Any]
"""Converts a value that JSON has no type for. It raises TypeError to leave the value to the built-in conversions."""

Headers = dict[str, str | bytes]
"""Names of 1 to 255 bytes; a string value is sent as UTF-8."""


class MessageOptions(TypedDict, total=False):
    """What may be said of a message besides topic and body.

    `key` (at most 1,024 bytes): messages of one key go to one queue. `tag` (255 bytes), `keys` (16 of 255 bytes),
    `headers` (128, 32 KiB) and `priority` (0 to 9) are carried to the consumer; the service neither filters nor looks
    up by them. `deliver_at` (aware, at most 40 days ahead): not before. `delay`: the same, counted from the call.
    """

    key: str | bytes
    tag: str
    keys: Sequence[str]
    headers: Headers
    priority: int
    deliver_at: datetime
    delay: timedelta


JSON_TYPE = b"application/json"
TEXT_TYPE = b"text/plain; charset=utf-8"
CONTENT_TYPE = "content-type"


class Decision(Enum):
    """What became of the work a half message stands for."""

    COMMIT = "commit"
    ROLLBACK = "rollback"
    UNKNOWN = "unknown"
    """Not known now; asked again later."""


class Way(Enum):
    """Which way the messages of a database transaction went, of a client with `fallback="outbox"`."""

    SERVICE = "service"
    """Stored in the service before the database committed."""
    OUTBOX = "outbox"
    """Into the outbox of the database, with the transaction; they are sent once the service can be reached."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """A message is on stable storage of a majority.

    `id` is 32 hexadecimal digits. `offset` is its place in the queue, or None while it waits for its delivery time.
    """

    id: str
    topic: str
    queue: int
    offset: int | None


@dataclass(frozen=True, slots=True)
class Tls:
    """Paths of PEM files: the CA to trust; `certificate` and `key` together where the service asks for them.

    They may be renewed in their place while the client lives: each new connection is made with what they say then.
    """

    ca: str | Path
    certificate: str | Path | None = None
    key: str | Path | None = None


_DURATION = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h)")
_UNIT_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000}


def _duration_ms(text: str) -> int:
    match = _DURATION.fullmatch(text.strip())
    if match is None:
        raise ConfigurationError(f"{text!r} is not a duration.", hint="Write for example 500ms, 1s, 5m or 2h.")
    return round(float(match[1]) * _UNIT_MS[match[2]])


@dataclass(frozen=True, slots=True)
class Retry:
    """How often a message is delivered before it goes to the dead letters, and the wait before each further attempt.

    `attempts_max` is 1 to 1,000. `backoff` is "SHORTEST..LONGEST", for example "1s..5m"; it doubles with each attempt.
    """

    attempts_max: int = 16
    backoff: str = "1s..5m"
    backoff_ms_min: int = field(init=False)
    backoff_ms_max: int = field(init=False)

    def __post_init__(self) -> None:
        given: tuple[object, object] = (self.attempts_max, self.backoff)
        if not (isinstance(given[0], int) and isinstance(given[1], str)):
            raise ConfigurationError(
                f"A Retry has a whole number of attempts and a text of waits, not {given}.",
                hint='Write for example Retry(16, "1s..5m").',
            )
        shortest, separator, longest = self.backoff.partition("..")
        low, high = _duration_ms(shortest), _duration_ms(longest if separator else shortest)
        if not 1 <= self.attempts_max <= 1_000:
            raise ConfigurationError(f"attempts_max is 1 to 1,000, not {self.attempts_max}.")
        if not 1 <= low <= high <= 86_400_000:
            raise ConfigurationError(f"backoff {self.backoff!r} is not between 1ms and 24h, shortest first.")
        object.__setattr__(self, "backoff_ms_min", low)
        object.__setattr__(self, "backoff_ms_max", high)


class Reject(Exception):
    """Raised by a handler: this message can never be handled; to the dead letters at once, with this reason."""


class RetryLater(Exception):
    """Raised by a handler to have the message delivered again after a delay.

    Args:
        delay_s: The delay, in seconds or as a timedelta. The attribute `delay_s` is always in seconds.
        reason: Recorded with the attempt.
        delay: Another name for `delay_s`, to match `publish(delay=...)`.

    Raises:
        TypeError: There is not exactly one delay, or it is neither a finite number nor a timedelta.
    """

    def __init__(
        self,
        delay_s: float | timedelta | None = None,
        reason: str = "handler asked for a later attempt",
        *,
        delay: timedelta | None = None,
    ) -> None:
        given = [each for each in (delay_s, delay) if each is not None]
        seconds = [each.total_seconds() if isinstance(each, timedelta) else each for each in given]
        if len(seconds) != 1 or not hasattr(seconds[0], "__float__") or not math.isfinite(seconds[0]):
            raise TypeError(f"RetryLater takes one delay, as a timedelta or a finite number of seconds, not {given}.")
        self.delay_s = seconds[0]
        super().__init__(reason)

    def __reduce__(self) -> tuple[object, ...]:
        # The default would pass the reason as the delay when the exception is copied or sent between processes.
        return type(self).__new__, (type(self), *self.args), self.__dict__


@dataclass(frozen=True, slots=True)
class _Readable:
    """What can be read of any message. Times are aware and UTC.

    `key_bytes` is the key exactly as published. `key` is its text, with U+FFFD in place of bytes that are not UTF-8.
    """

    id: str
    topic: str
    queue: int
    key: str
    tag: str
    keys: tuple[str, ...]
    headers: dict[str, bytes]
    body: bytes
    priority: int
    born_time: datetime | None
    attempt: int
    key_bytes: bytes = field(default=b"", kw_only=True)

    def __post_init__(self) -> None:
        if not self.key_bytes and self.key:
            object.__setattr__(self, "key_bytes", self.key.encode("utf-8", "surrogateescape"))

    @property
    def content_type(self) -> str:
        """The content-type header, or an empty string."""
        return self.headers.get(CONTENT_TYPE, b"").decode("utf-8", "replace")

    def json(self) -> Any:  # noqa: ANN401 - JSON is anything
        """Return the body read as JSON. Raises DecodeError."""
        try:
            return json.loads(self.body)
        except ValueError as error:
            raise DecodeError(f"The body of message {self.id} is not JSON: {error}.") from error

    def text(self) -> str:
        """Return the body as text. Raises DecodeError if it is not UTF-8."""
        try:
            return self.body.decode("utf-8")
        except UnicodeDecodeError as error:
            raise DecodeError(f"The body of message {self.id} is not UTF-8: {error.reason}.") from error

    @overload
    def as_(self, target: type[Result], /) -> Result: ...

    @overload
    def as_(self, target: object, /) -> Any: ...  # noqa: ANN401 - a union or another annotation that is not a class

    def as_(self, target: Any, /) -> Any:
        """Decode and validate the body, for example `message.as_(Transfer)` or `message.as_(list[Decimal])`.

        Args:
            target: A dataclass, a pydantic model or another type annotation. `bytes` gives the raw body, and `str`
                the text of a body that was not published as JSON.

        Returns:
            An instance of `target`.

        Raises:
            DecodeError: The body does not fit. The error names the field and never quotes the body.
            TypeError: `target` is not a type that JSON can be decoded into.
        """
        from tallymq._base.decoding import Mismatch, decode

        if target is bytes:
            return self.body
        body = self.body
        if isinstance(target, type) and issubclass(target, str) and "json" not in self.content_type:
            # A string, which includes a member of a str Enum, is published as plain text.
            body = json.dumps(self.text()).encode()
        try:
            return decode(body, target)
        except Mismatch as mismatch:
            name = target.__name__ if isinstance(target, type) else target
            raise DecodeError(f"The body of message {self.id} is not a valid {name}: {mismatch}.") from None


@dataclass(frozen=True, slots=True)
class Message(_Readable):
    """A delivered message. `attempt` counts deliveries to the group from 1, `offset` is its place in the queue.

    `attempt_token`: on a topic that is ordered by key, a number that grows with every delivery of the key to the group,
    whichever message of the key it is; 0 on others. What keeps the highest it has seen of a key, and changes nothing
    for a lower one, is safe from a consumer that was paused and comes late: a handler's `db` is (StaleAttempt).
    `key_hash`: XXH64 of the key's bytes.
    `outbox_id`: of a message that waited in an outbox, 32 digits that it keeps where it goes out twice, with two ids;
    else empty. A handler's `db` knows it by them: remember them, and not `id`, where you do that yourself.
    """

    offset: int
    visible_time: datetime
    attempt_token: int = 0
    key_hash: int = 0
    outbox_id: str = ""


@dataclass(frozen=True, slots=True)
class HalfMessage(_Readable):
    """A half message in question, for check code written by hand. `attempt` counts the checks from 1."""

    prepared_time: datetime


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def utc_time(unix_ms: int) -> datetime:
    """Return an aware UTC time from Unix milliseconds; the nearest there is where that is before year 1 or after 9999.

    Born times come from whoever sent the message: none of them may stop a consumer.
    """
    try:
        return _EPOCH + timedelta(milliseconds=unix_ms)
    except OverflowError:
        return datetime.max.replace(tzinfo=UTC) if unix_ms > 0 else datetime.min.replace(tzinfo=UTC)


def jitter(delay_s: float) -> float:
    """Return the delay made shorter by up to half, so that many who wait do not return together."""
    return delay_s * (0.5 + random.random() / 2)  # noqa: S311 - spreads load, keeps no secret
