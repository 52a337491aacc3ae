"""Derives the ids of a handler's messages from their cause, so that the next inbox knows them if it runs again.

An id stands for the group, the incoming message, and the position among the messages of one topic and tag. The key and
the body are no part of it: they may hold a timestamp or a new row's number.

What no inbox would recognize is not sent in a repair: the incoming message is held, or the operator has it left out.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from tallymq._base.records import HEADER_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MAX, Outgoing
from tallymq._db.intercept import unwrapped
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import DERIVED_HEADER, REPAIR_HEADER, REPAIR_HELD, derived_value
from tallymq.types import NO_REPEAT, Reject, Repeat

SPARE_HEADERS, SPARE_BYTES = 1, 128
"""Space for the header that a check needs, which is added later and matters more."""
HELD_REASON = (
    f"{REPAIR_HELD}: its messages, tasks or sagas may take effect twice. `tallymq reconcile --repair --skip-held` "
    "applies it without them, and a redrive by its id or this reason with them"
)

_has_inbox = ContextVar("tallymq receiver has an inbox", default=True)
_causes: dict[int, Cause] = {}
"""By the id() of the connection, because not every connection can be hashed."""


class Held(Reject):
    """A repair would double what the handler sends. Nothing commits, and the message becomes a dead letter."""


class Cause:
    """What a transaction is handling."""

    def __init__(self, *names: str, repeat: Repeat = NO_REPEAT) -> None:
        self.set(*names, repeat=repeat)

    def set(self, *names: str, repeat: Repeat = NO_REPEAT) -> None:
        """Begin a call for what these names identify. Without names, its messages get no ids."""
        self._names = names
        self._positions: dict[tuple[str, str], int] = {}
        self.repeat = repeat
        self._is_held = self._has_returned = False

    def withhold(self) -> None:
        """Note that a repair does not send something. Held is raised after the call, where no handler can catch it."""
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
        """Apply to what is published on a connection. Include the commit: an ORM's hooks publish during its flush."""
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
        # Clients of different versions must agree on this.
        identity = hashlib.sha256(json.dumps([*self._names, *kind, self._positions[kind]]).encode()).hexdigest()[:32]
        record.headers.add(name=DERIVED_HEADER, value=derived_value(identity, message.topic, record).encode())
        if self.repeat.repair_ms:
            record.headers.add(name=REPAIR_HEADER, value=b"%d" % self.repeat.repair_ms)
        size = sum(len(header.name.encode()) + len(header.value) for header in record.headers)
        spare_bytes = min(HEADER_BYTES_MAX - size, RECORD_BYTES_MAX - record.ByteSize())
        if len(record.headers) + SPARE_HEADERS > HEADERS_MAX or spare_bytes < SPARE_BYTES:
            return None
        return replace(message, record=record.SerializeToString())


def identified(connection: object, message: Outgoing) -> Outgoing | None:
    """Return an application's message, or in a handler's transaction the result of `Cause.identified`.

    The commands and replies of sagas get none: a barrier must see a repeat, in order to answer it.
    """
    cause = cause_of(connection)
    return message if cause is None else cause.identified(message)


def cause_of(connection: object) -> Cause | None:
    """Return what the connection's transaction is handling."""
    return _causes.get(_key(connection)) if _causes else None


@contextmanager
def receiver(*, has_inbox: bool) -> Iterator[None]:
    """Declare whether the receiver of the block's messages skips a second copy."""
    token = _has_inbox.set(has_inbox)
    try:
        yield
    finally:
        _has_inbox.reset(token)


def _key(connection: Any) -> int:  # noqa: ANN401 - a connection, or any kind of SQLAlchemy's sessions
    connection = unwrapped(connection)
    if hasattr(connection, "session_factory") and callable(connection):
        connection = connection()
    return id(getattr(connection, "sync_session", connection))
