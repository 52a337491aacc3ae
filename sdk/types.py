"""The client's public value types: messages, receipts, decisions and options."""

import json
import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict, overload

from tallymq.exceptions import ConfigurationError, DecodeError
from tallymq.proto import parsing

Body = bytes | str | object
"""A message body: bytes as they are, a string as UTF-8, anything else as JSON (see docs/guides/bodies.md)."""

Encoder = Callable[[Any], Any]
"""Converts a value that JSON has no type for. It raises TypeError to leave the value to the built-in conversions."""

Headers = dict[str, str | bytes]
"""Names of 1 to 255 bytes; a string value is sent as UTF-8."""


class MessageOptions(TypedDict, total=False):
    """The keyword arguments of publish() and prepare().

    The broker passes `tag`, `keys`, `headers` and `priority` on to the consumer.

    Attributes:
        key: Messages with the same key go to the same queue. At most 1,024 bytes.
        tag: A label of at most 255 bytes.
        keys: Up to 16 strings of at most 255 bytes each.
        headers: Up to 128 headers, 32 KiB in total.
        priority: 0 to 9.
        deliver_at: The earliest delivery time. It must have a time zone and be at most 366 days ahead.
        delay: The earliest delivery time, relative to the call. Give either `deliver_at` or `delay`, not both.

    Example:
        tally.publish("reminders", "Call back", key="customer-7", delay=timedelta(hours=1))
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
    """The answer of an `@check` function: the outcome of the work behind a half message.

    Example:
        answer = Decision.COMMIT if was_debited else Decision.ROLLBACK
    """

    COMMIT = "commit"
    ROLLBACK = "rollback"
    UNKNOWN = "unknown"
    """Not known yet. The check will be repeated."""


class DeliveryPath(Enum):
    """How the messages of a database transaction were sent. OUTBOX occurs only if the client has an outbox.

    Example:
        if tx.delivery_path is DeliveryPath.OUTBOX:
            print("The messages wait in the outbox.")
    """

    SERVICE = "service"
    """Stored in the broker before the database committed."""
    OUTBOX = "outbox"
    """Written to the outbox table in the transaction, and sent once the broker is available."""


@dataclass(frozen=True, slots=True)
class RunningHandler:
    """A call of a handler that has not ended.

    Attributes:
        topic: The topic of its consumer.
        group: The consumer group; empty for a broadcast consumer.
        running_s: For how long it has been running.

    Example:
        if oldest := tally.health().oldest_handler:
            print(oldest.topic, oldest.running_s)
    """

    topic: str
    group: str
    running_s: float


@dataclass(frozen=True, slots=True)
class Health:
    """The state of a client, from `Tally.health`.

    Attributes:
        is_live: False if only a restart helps: the client is closed, a consumer has lost a worker, or it cannot get
            rid of a read-only connection. An outage of the broker or the database leaves it True.
        problems: What keeps the client, or a part of it, from working now. The texts quote no message.
        oldest_handler: The call that has been running longest, or None. It affects neither probe, nor `==`.
        background_problems: Those of `problems` that name a background loop which keeps failing, such as the outbox
            shipper, with its error, messages that another database session blocks, a group that two schemas share,
            or work that another producer group has left behind. They affect neither probe, so alert on them.

    Example:
        status = 200 if tally.health().is_live else 503
    """

    is_live: bool
    problems: tuple[str, ...] = ()
    oldest_handler: RunningHandler | None = field(default=None, compare=False)
    background_problems: tuple[str, ...] = ()

    @property
    def is_ready(self) -> bool:
        """Whether the client has started and has no problems, apart from `background_problems`."""
        return all(each in self.background_problems for each in self.problems)


@dataclass(frozen=True, slots=True)
class Receipt:
    """Confirms that a majority has a message on stable storage.

    Attributes:
        id: The message id, 32 hexadecimal digits.
        topic: The topic.
        queue: The queue within the topic.
        offset: The position in the queue. None while a delayed message waits for its delivery time.
        duplicate: Whether an earlier call with the same `request_id` stored the message. The other fields then describe
            that earlier message.

    Example:
        receipt = tally.publish("greetings", "hello")
        print(receipt.id, receipt.offset)
    """

    id: str
    topic: str
    queue: int
    offset: int | None
    duplicate: bool = False


@dataclass(frozen=True, slots=True)
class Tls:
    """Paths of PEM files. They are read for each new connection, so they can be renewed while the client runs.

    Args:
        ca: The certificate authority to trust.
        certificate: The client's certificate, if the broker requires one.
        key: The private key of that certificate.

    Example:
        Tally(url, tls=Tls("ca.pem", "client.pem", "client.key"))
    """

    ca: str | Path
    certificate: str | Path | None = None
    key: str | Path | None = None


Duration = timedelta | str
"""A length of time: a timedelta, or text such as "500ms", "1.5s", "5 min", "1h30m" or "7d"."""

Time = datetime | timedelta | str | int | float
"""A point in time: a datetime with a zone, a timedelta before now, Unix seconds or milliseconds, or text such as
"2h ago", "2031-05-06 07:08" (local time) or "2031-05-06T07:08:09Z"."""


def _duration_ms(text: str) -> int:
    try:
        return parsing.duration(text)
    except parsing.ParseError as error:
        raise ConfigurationError(str(error)) from None


def duration_ms(name: str, value: object) -> int:
    """Return the milliseconds of the `Duration` argument `name`, at least 1. Raises ConfigurationError."""
    if not isinstance(value, Duration):
        raise ConfigurationError(f'{name} is a timedelta or text such as "30s" or "7d", not {value!r}.')
    found = _duration_ms(value) if isinstance(value, str) else value / timedelta(milliseconds=1)
    if not 1 <= found <= parsing.DURATION_MS_MAX:
        raise ConfigurationError(f"{name} is between 1 ms and 100 years, not {value}.")
    return round(found)


@dataclass(frozen=True, slots=True)
class Retry:
    """A consumer group's retry policy.

    Args:
        attempts_max: Deliveries of a message before it becomes a dead letter, 1 to 1,000.
        backoff: The delay between attempts, as "SHORTEST..LONGEST" within 1ms to 24h. It doubles with each attempt.

    Raises:
        ConfigurationError: An argument is malformed or out of range.

    Example:
        @tally.consumer("transfers", group="bank-b", retry=Retry(5, "1s..5m"))
        def credit(message): ...
    """

    attempts_max: int = 16
    backoff: str = "1s..5m"
    backoff_ms_min: int = field(init=False)
    backoff_ms_max: int = field(init=False)

    def __post_init__(self) -> None:
        given: tuple[object, object] = (self.attempts_max, self.backoff)
        if not (isinstance(given[0], int) and isinstance(given[1], str)):
            raise ConfigurationError(
                f"Retry takes a whole number of attempts and a backoff string, not {given}.",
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


class SubscribeOptions(TypedDict, total=False):
    """The keyword arguments that consumer() and receive() share.

    Attributes:
        retry: The group's retry policy on this topic. By default the stored policy is kept.
        ordered: "key" hands over the messages of one key one after another, and leases several of them at once, with
            one `attempt_token`. Unless the consumer is a broadcast one, the topic must be key-ordered.
        lease_s: How long a message stays with a consumer that has died, 1 to 43,200. The default is 30.
        start_at: Where a new group starts: "earliest" (the default), "latest" for what is published after the start,
            or a `Time` such as "2h ago".
        prefetch: The most unacknowledged messages to hold from a node, 1 to 65,536. By default this follows the
            program's speed.
        tags: The group gets only messages with one of these tags: "paid || refunded", or "*" for any. With `where`,
            this replaces the group's filter on the topic; without either, only an operator's applies. Starting raises
            `FilterConflict` if an operator has set another filter or a live consumer of the group states one, and
            `IllegalFilter` for bad syntax.
        where: The group gets only messages whose headers meet this SQL-92 condition: "region = 'eu' AND amount > 100".
        broadcast: Get every message, by default from the start of this consumer on, without a group. Nothing is
            acknowledged, retried or remembered, and the filter is this consumer's own.

    Example:
        tally.receive("jobs", group="workers", retry=Retry(5, "1s..1m"), lease_s=120)
    """

    retry: Retry | None
    ordered: Literal["key"] | None
    lease_s: float
    start_at: Time | None
    prefetch: int | None
    tags: str | None
    where: str | None
    broadcast: bool


class Reject(Exception):
    """Raised by a handler to make the message a dead letter at once. The argument is recorded as the reason.

    Example:
        raise Reject("no such account")
    """


class Decline(Reject):
    """Raised by the handler of a saga's action to refuse it. The argument is the reason that the starter gets.

    The handler's changes are rolled back, the message is acknowledged, and the saga's earlier steps are compensated.
    For any other message it is a `Reject`.

    Example:
        raise Decline("account closed")
    """


class RetryLater(Exception):
    """Raised by a handler to have the message delivered again after a delay.

    It uses an attempt, so after the last one the message becomes a dead letter. `Postpone` uses none.

    Args:
        delay_s: The delay, in seconds or as a timedelta. The attribute `delay_s` is always in seconds.
        reason: Recorded with the attempt.
        delay: Another name for `delay_s`, to match `publish(delay=...)`.

    Raises:
        TypeError: There is not exactly one delay, or it is neither a finite number nor a timedelta.

    Example:
        raise RetryLater(30, "rate limited")
    """

    def __init__(
        self,
        delay_s: float | timedelta | None = None,
        reason: str = "handler asked for a later attempt",
        *,
        delay: timedelta | None = None,
    ) -> None:
        given = [each for each in (delay_s, delay) if each is not None]
        if len(given) != 1 or (seconds := _seconds(given[0])) is None:
            raise TypeError(f"RetryLater takes one delay, as a timedelta or a finite number of seconds, not {given}.")
        self.delay_s = seconds
        super().__init__(reason)

    def __reduce__(self) -> tuple[object, ...]:
        # The default would pass the reason as the delay when the exception is copied or sent between processes.
        return type(self).__new__, (type(self), *self.args), self.__dict__


class Postpone(Exception):
    """Raised by a handler to have the message delivered again after a delay, without using an attempt.

    The handler's changes are rolled back. Nothing limits how often a message is postponed, so the handler must set its
    own deadline.

    Args:
        delay: In seconds or as a timedelta. It is clamped to between 1 ms and 24 hours. The attribute `delay_s` has it
            in seconds.

    Raises:
        TypeError: The delay is neither a finite number nor a timedelta.

    Example:
        raise Postpone(30)
    """

    def __init__(self, delay: float | timedelta) -> None:
        if (seconds := _seconds(delay)) is None:
            raise TypeError(f"Postpone takes a timedelta or a finite number of seconds, not {delay!r}.")
        self.delay_s = seconds
        super().__init__(delay)


def _seconds(delay: float | timedelta) -> float | None:
    """Return a delay in seconds, or None if it is no delay."""
    if isinstance(delay, timedelta):
        return delay.total_seconds()
    return delay if hasattr(delay, "__float__") and math.isfinite(delay) else None


@dataclass(frozen=True, slots=True)
class _Readable:
    """The fields that Message and HalfMessage share. Times are in UTC.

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

    def json(self) -> Any:  # noqa: ANN401 - any JSON value
        """Return the body parsed as JSON.

        Raises:
            DecodeError: The body is not JSON.

        Example:
            amount = message.json()["amount"]
        """
        try:
            return json.loads(self.body)
        except (ValueError, RecursionError) as error:
            raise DecodeError(f"The body of message {self.id} is not JSON: {error}.") from error

    def text(self) -> str:
        """Return the body as text.

        Raises:
            DecodeError: The body is not UTF-8.

        Example:
            print(message.text())
        """
        try:
            return self.body.decode("utf-8")
        except UnicodeDecodeError as error:
            raise DecodeError(f"The body of message {self.id} is not UTF-8: {error.reason}.") from error

    @overload
    def as_[Result](self, target: type[Result], /) -> Result: ...

    @overload
    def as_(self, target: object, /) -> Any: ...  # noqa: ANN401 - a union or another annotation that is not a class

    def as_(self, target: Any, /) -> Any:
        """Decode and validate the body.

        Args:
            target: A dataclass, a pydantic model or another type annotation. `bytes` gives the raw body, and `str`
                the text of a body that was not published as JSON.

        Returns:
            An instance of `target`.

        Raises:
            DecodeError: The body does not fit. The error names the field and never quotes the body.
            TypeError: `target` is not a type that JSON can be decoded into.

        Example:
            transfer = message.as_(Transfer)
            prices = message.as_(list[Decimal])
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


class Repeat(NamedTuple):
    """Describes a redrive or a repair, after which a message may be handled again.

    A repair is `tallymq reconcile --repair` or `tallymq group reset --reapply`.

    Attributes:
        is_redriven: Whether a redrive or a repair has appended the message to its queue again.
        repair_ms: Not 0 if a repair delivers the message, or if the handler that published it was running for a repair.
            It is then the earliest time, in Unix milliseconds, at which the first run can have happened.
        skip_held: What the repair does if the handler sends something that could take effect twice. If True, that is
            left out and the handler commits. If False, nothing commits and the message becomes a dead letter.
    """

    is_redriven: bool = False
    repair_ms: int = 0
    skip_held: bool = False


NO_REPEAT = Repeat()


@dataclass(frozen=True, slots=True)
class Message(_Readable):
    """A message delivered to a consumer. Read its body with `json()`, `text()` or `as_()`.

    It also has the `topic`, `key`, `tag`, `keys`, `headers`, `priority` and `body` that it was published with.

    Attributes:
        id: The message id, 32 hexadecimal digits.
        queue: The queue within the topic.
        offset: The position in the queue.
        attempt: The number of this delivery to the group, from 1.
        last_attempt: Whether a failure of this delivery makes the message a dead letter.
        born_time: When it was published, by the producer's clock. For a row that `tallymq relay` has read, it is the
            relay's time. None if the producer gave none, as over HTTP.
        visible_time: When it became visible to consumers.
        attempt_token: On a key-ordered topic, a fencing token that grows with every delivery of any message of the key
            to the group; otherwise 0. To be safe from a paused consumer, store the highest token per key and ignore
            deliveries with a lower token. A handler's `db` does this for you (see `StaleAttempt`).
        key_hash: XXH64 of the key's bytes.
        outbox_id: For a message from an outbox or a handler's transaction, 32 digits that stay the same if it is sent
            twice under two ids; otherwise empty. If set, deduplicate by it rather than `id`, as a handler's `db` does.
        is_derived: Whether a handler published it. Another copy with its `outbox_id` may then have another body.
        replay_epoch: Not 0 if an operator has reset the group to apply this message again. `inbox_id` and `outbox_id`
            change with it.
        original_outbox_id: `outbox_id` as it is without a replay epoch.
        first_copy_time_ms: Not 0 if it is or may be a copy, as after a repair: the time of its first copy, in Unix
            milliseconds. A redrive clears it.
        inherited_time_ms: On a key-ordered topic, not 0 if the group may have finished it before a restore of the
            cluster, or at another site. A redrive clears it.
        skip_horizon_time_ms: With key order, the time up to which the group has passed over messages of the queue.
        returning_time_ms: Not 0 if the message returns by itself: the time that an inbox compares with that horizon.
        skip_horizon_source: A number for the cluster and the epoch in which that horizon has risen.
        may_be_lost: Whether a shipper has sent it again, so that the horizons of that source do not apply.
        rerun_time_ms: Not 0 if its handler may have run before, as before a reset: the earliest time of that run.
        origin: The cluster that a mirror copied it from, with the same `id`; empty if it was published here.
        repeat: Whether the message comes from a redrive or a repair: see `Repeat`.

    Example:
        @tally.consumer("transfers", group="audit")
        def show(message: Message) -> None:
            print(message.key, message.attempt, message.json())
    """

    offset: int
    visible_time: datetime
    attempt_token: int = 0
    key_hash: int = 0
    outbox_id: str = ""
    replay_epoch: int = 0
    origin: str = ""
    is_derived: bool = False
    repeat: Repeat = NO_REPEAT
    last_attempt: bool = field(default=False, kw_only=True)
    original_outbox_id: str = field(default="", kw_only=True)
    first_copy_time_ms: int = field(default=0, kw_only=True)
    inherited_time_ms: int = field(default=0, kw_only=True)
    skip_horizon_time_ms: int = field(default=0, kw_only=True)
    returning_time_ms: int = field(default=0, kw_only=True)
    skip_horizon_source: int = field(default=0, kw_only=True)
    may_be_lost: bool = field(default=False, kw_only=True)
    rerun_time_ms: int = field(default=0, kw_only=True)

    @property
    def inbox_id(self) -> str:
        """The key to deduplicate by, 32 hexadecimal digits: `id`, unless there is a replay epoch."""
        if not self.replay_epoch:
            return self.id
        from tallymq.proto.headers import inbox_id

        return inbox_id(self.id, self.replay_epoch)


@dataclass(frozen=True, slots=True)
class HalfMessage(_Readable):
    """An undecided half message, as passed to an `@check` function. It is read like a `Message`.

    Attributes:
        attempt: The number of this check, from 1.
        prepared_time: When the half message was stored.

    Example:
        @tally.check("transfers")
        def was_debited(half: HalfMessage) -> Decision:
            return Decision.COMMIT if ledger.has(half.key) else Decision.ROLLBACK
    """

    prepared_time: datetime


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def utc_time(unix_ms: int) -> datetime:
    """Convert Unix milliseconds to a UTC time, clamped to the years 1 to 9999.

    Producers choose born times, and an absurd one must not stop a consumer.
    """
    try:
        return _EPOCH + timedelta(milliseconds=unix_ms)
    except OverflowError:
        return datetime.max.replace(tzinfo=UTC) if unix_ms > 0 else datetime.min.replace(tzinfo=UTC)


def jitter(delay_s: float) -> float:
    """Shorten a delay by a random amount of up to half, so that clients do not retry in step."""
    return delay_s * (0.5 + random.random() / 2)  # noqa: S311 - not used for security
