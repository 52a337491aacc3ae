"""Gives the messages that a handler publishes ids that are derived from their cause, the incoming message.

If the handler runs again for the same incoming message, its messages get the same ids, and the inbox of their receiver
recognizes them as duplicates.

A derived id is a hash of the consumer group, the incoming message's id, the topic and tag, and the position among the
call's messages of that topic and tag. The key and the body are left out, because they may differ between runs: they may
hold a timestamp or the number of a new row. So is the replay epoch, which concerns only the group's own inbox.

A repair (`reconcile --repair` or `group reset --reapply`) runs handlers again on purpose, so it must not send a message
that no inbox would recognize. In that case the incoming message is *held*: nothing commits, and it becomes a dead
letter. With `reconcile --skip-held`, the handler commits and the outgoing message is left out.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from tallymq._base.records import HEADER_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MAX, Outgoing
from tallymq._db.adapter import unscoped
from tallymq._db.guard.intercept import unwrapped
from tallymq.proto import messaging_pb2
from tallymq.proto.derived_ids import Derivation
from tallymq.proto.headers import REPAIR_HELD
from tallymq.types import NO_REPEAT, Reject, Repeat

SPARE_HEADERS, SPARE_BYTES = 1, 128
"""The room that a message must have left after its derived id is added. The header that a check needs is added later,
and matters more than the id.
"""
HELD_REASON = (
    f"{REPAIR_HELD}: its messages, tasks or sagas may take effect twice. A redrive by its id or this reason sends "
    "them. After a restore, `tallymq reconcile --repair --skip-held` applies it without them"
)

_has_inbox = ContextVar("tallymq receiver has an inbox", default=True)
_causes: dict[int, Cause] = {}
"""The cause of each open handler transaction, by the id() of its connection: not every connection can be hashed."""


class Held(Reject):
    """A repair might double what the handler sends. Nothing commits, and the message becomes a dead letter."""


class Cause:
    """The incoming message that a transaction is handling, from which the ids of its outgoing messages are derived."""

    def __init__(self, *names: str, repeat: Repeat = NO_REPEAT, rerun_ms: int = 0) -> None:
        self.set(*names, repeat=repeat, rerun_ms=rerun_ms)

    def set(self, *names: str, repeat: Repeat = NO_REPEAT, rerun_ms: int = 0) -> None:
        """Begin a handler call whose cause `names` identify. Without names, the call's messages get no derived ids."""
        self._names = names
        self._positions: dict[tuple[str, str], int] = {}
        self.repeat = repeat
        self._rerun_ms = rerun_ms
        self._is_held = self._has_returned = False

    def withhold(self) -> None:
        """Record that a repair has left something unsent.

        Unless the repair has `skip_held`, Held is raised once the handler has returned, where it cannot be caught.
        """
        self._is_held = not self.repeat.skip_held
        if self._has_returned:
            self.end_call()

    def end_call(self) -> None:
        """Raise Held if the transaction must not commit."""
        self._has_returned = True
        if self._is_held:
            raise Held(HELD_REASON)

    @contextmanager
    def on(self, connection: object) -> Iterator[None]:
        """Make this the cause of whatever is published on a connection during the `with` block.

        The block must include the commit, because an ORM's hooks may publish during its final flush.
        """
        key = _key(connection)
        _causes[key] = self
        try:
            yield
        finally:
            _causes.pop(key, None)

    def identified(self, message: Outgoing) -> Outgoing | None:
        """Return the call's next message, with its id if it can have one. Return None if it is withheld."""
        named = self._with_id(message) if self._names else None
        if self.repeat.repair_ms and (named is None or not _has_inbox.get()):
            self.withhold()
            return None
        return named or message

    def _with_id(self, message: Outgoing) -> Outgoing | None:
        record = messaging_pb2.Record.FromString(message.record)
        kind = (message.topic, record.tag)
        self._positions[kind] = self._positions.get(kind, 0) + 1
        derivation = Derivation(self._names, self._positions[kind], self.repeat.repair_ms, self._rerun_ms)
        return with_derived_id(message, record, derivation)


def with_derived_id(message: Outgoing, record: messaging_pb2.Record, derivation: Derivation) -> Outgoing | None:
    """Return a message with its id, or None if it has no room. `record` is its parsed record, and is changed."""
    derivation.add_headers(message.topic, record, message.delivery_time_ms)
    size = sum(len(header.name.encode()) + len(header.value) for header in record.headers)
    spare_bytes = min(HEADER_BYTES_MAX - size, RECORD_BYTES_MAX - record.ByteSize())
    if len(record.headers) + SPARE_HEADERS > HEADERS_MAX or spare_bytes < SPARE_BYTES:
        return None
    return replace(message, record=record.SerializeToString())


def identified(connection: object, message: Outgoing) -> Outgoing | None:
    """Return a message with its derived id if the connection is in a handler's transaction, and otherwise unchanged.

    Returns None if a repair withholds the message.

    The commands and replies of sagas get no derived id. A participant's barrier must see a repeated command in order to
    answer it, so the inbox must not skip the repeat.
    """
    cause = cause_of(connection)
    return message if cause is None else cause.identified(message)


def cause_of(connection: object) -> Cause | None:
    """Return the cause of the connection's transaction, or None if it is not a handler's transaction."""
    return _causes.get(_key(connection)) if _causes else None


@contextmanager
def receiver(*, has_inbox: bool) -> Iterator[None]:
    """Declare whether the messages published in the `with` block go to a receiver that skips duplicates."""
    token = _has_inbox.set(has_inbox)
    try:
        yield
    finally:
        _has_inbox.reset(token)


def _key(connection: Any) -> int:  # noqa: ANN401 - a connection, or any kind of SQLAlchemy's sessions
    connection = unscoped(unwrapped(connection))
    return id(getattr(connection, "sync_session", connection))
