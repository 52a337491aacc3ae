"""A kombu message as the body of a TallyMQ message: one line of JSON, in the format of kombu's virtual transports."""

import base64
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, NamedTuple

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json

from tallymq.exceptions import DecodeError
from tallymq.types import NO_REPEAT, Message, MessageOptions, Repeat

Payload = dict[str, Any]
"""`body`, `content-type`, `content-encoding`, `headers` and `properties`."""

Outcome = Literal["ack", "requeue", "reject", "pruned", "held", "blocked", "release"]
BLOCKED_REASON = "another database session holds its inbox row"
BLOCKED_DELAY_MS = 10_000
"""How long such a task is postponed. Each try keeps a process of the pool waiting for two seconds."""

PLACE = "tallymq"
"""The property of a received message that holds its `Place`, as a list."""
STORED_IN = "tallymq_stored_in"
"""The property of a broadcast that lists the queues in which the message is stored too."""
EXPIRES = "tallymq_expires_s"
"""The property that holds the Unix time at which a message expires. Celery's workers expire tasks themselves."""
PRIORITY_MAX = 9
DELAY_MAX = timedelta(days=365)
"""Within the broker's limit. The worker waits for the rest of a longer delay."""


class Delivery(NamedTuple):
    """A received message, and the function that reports its outcome."""

    payload: Payload
    settle: Callable[[Outcome], None]


class SentTask(NamedTuple):
    """The fields of a task that the broker uses."""

    id: str
    eta: str | None


class Place(NamedTuple):
    """What the inbox needs of a stored message, in values that Celery can pass to a pool process."""

    id: str
    inbox_id: str
    topic: str
    queue: int
    offset: int
    replay_epoch: int
    visible_s: float
    derived_id: str = ""
    repeat_fields: tuple[bool, int, bool] = NO_REPEAT
    first_copy_time_ms: int = 0
    rerun_time_ms: int = 0

    @classmethod
    def of(cls, message: Message) -> Place:
        """Return a message's place."""
        return cls(
            id=message.id,
            inbox_id=message.inbox_id,
            topic=message.topic,
            queue=message.queue,
            offset=message.offset,
            replay_epoch=message.replay_epoch,
            visible_s=message.visible_time.timestamp(),
            derived_id=message.original_outbox_id if message.is_derived else "",
            repeat_fields=message.repeat[:],
            first_copy_time_ms=message.first_copy_time_ms,
            rerun_time_ms=message.rerun_time_ms,
        )

    @property
    def repeat(self) -> Repeat:
        """See `Message`."""
        return Repeat(*self.repeat_fields)

    @property
    def visible_time(self) -> datetime:
        """When it became visible."""
        return datetime.fromtimestamp(self.visible_s, UTC)


def encode(payload: Payload) -> bytes:
    """Return a line without its end. A text body stays readable in a dead letter."""
    if not isinstance(payload["body"], str):
        properties = {**payload["properties"], "body_encoding": "base64"}
        payload = {**payload, "body": base64.b64encode(payload["body"]).decode(), "properties": properties}
    text: str = json.dumps(payload)
    return text.encode()


def decode(line: bytes) -> Payload:
    """Reverse `encode`. Raises DecodeError."""
    try:
        payload: Payload = json.loads(line)
        properties = payload["properties"]
        is_binary = properties.pop("body_encoding", None) == "base64"
        payload["body"] = base64.b64decode(payload["body"]) if is_binary else payload["body"].encode()
        payload["headers"] = {**payload["headers"]}
        if STORED_IN in properties:
            properties[STORED_IN] = list(properties[STORED_IN])
        properties["delivery_info"] = {name: str(properties["delivery_info"][name]) for name in _ADDRESS}
    except (ValueError, TypeError, KeyError, AttributeError, ArithmeticError, RecursionError) as error:
        raise DecodeError(f"This is not a message of Celery ({type(error).__name__}).") from None
    return payload


_ADDRESS = ("exchange", "routing_key")


def has_expired(payload: Payload) -> bool:
    """Return whether a message's `expiration` has passed."""
    expires_s = payload["properties"].get(EXPIRES)
    return isinstance(expires_s, float) and expires_s <= time.time()


def message_options(payload: Payload, task: SentTask | None, *, reverse_priorities: bool) -> MessageOptions:
    """Return the priority, the delivery time and the key by which `tallymq message find` finds a task."""
    priority = max(0, min(int(payload["properties"].get("priority") or 0), PRIORITY_MAX))
    options = MessageOptions(priority=PRIORITY_MAX - priority if reverse_priorities else priority)
    if task is not None:
        if 0 < len(task.id.encode()) <= 255:
            options["keys"] = [task.id]
        if task.eta:
            eta, now = maybe_make_aware(maybe_iso8601(task.eta)), datetime.now(UTC)
            if eta > now:
                options["deliver_at"] = min(eta, now + DELAY_MAX)
    return options
