"""Derives the ids of a handler's messages from their cause, so that the next inbox knows them if it runs again.

An id stands for the group, the incoming message, and the position among the messages of one topic and tag. The key and
the body are no part of it: they may hold a timestamp or a new row's number.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from tallymq._base.records import HEADER_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MAX, Outgoing
from tallymq._db.intercept import unwrapped
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import DERIVED_HEADER, derived_value

SPARE_HEADERS, SPARE_BYTES = 1, 128
"""Space for the header that a check needs, which is added later and matters more."""

_causes: dict[int, Cause] = {}
"""By the id() of the connection, because not every connection can be hashed."""


class Cause:
    """What a transaction is handling."""

    def __init__(self, *names: str) -> None:
        self.set(*names)

    def set(self, *names: str) -> None:
        """Begin a call for what these names identify. Without names, its messages get no ids."""
        self._names = names
        self._positions = Counter[tuple[str, str]]()

    @contextmanager
    def on(self, connection: object) -> Iterator[None]:
        """Apply to what is published on a connection. Include the commit: an ORM's hooks publish during its flush."""
        key = _key(connection)
        _causes[key] = self
        try:
            yield
        finally:
            _causes.pop(key, None)

    def identified(self, message: Outgoing) -> Outgoing:
        """Return the call's next message with its id. One that has no space for the header is unchanged."""
        if not self._names:
            return message
        record = messaging_pb2.Record.FromString(message.record)
        kind = (message.topic, record.tag)
        self._positions[kind] += 1
        # Clients of different versions must agree on this.
        identity = hashlib.sha256(json.dumps([*self._names, *kind, self._positions[kind]]).encode()).hexdigest()[:32]
        record.headers.add(name=DERIVED_HEADER, value=derived_value(identity, message.topic, record).encode())
        size = sum(len(header.name.encode()) + len(header.value) for header in record.headers)
        spare_bytes = min(HEADER_BYTES_MAX - size, RECORD_BYTES_MAX - record.ByteSize())
        if len(record.headers) + SPARE_HEADERS > HEADERS_MAX or spare_bytes < SPARE_BYTES:
            return message
        return replace(message, record=record.SerializeToString())


def identified(connection: object, message: Outgoing) -> Outgoing:
    """Return an application's message, with a derived id if the connection is in a handler's transaction.

    The commands and replies of sagas get none: a barrier must see a repeat, in order to answer it.
    """
    cause = _causes.get(_key(connection)) if _causes else None
    return message if cause is None else cause.identified(message)


def _key(connection: Any) -> int:  # noqa: ANN401 - a connection, or any kind of SQLAlchemy's sessions
    connection = unwrapped(connection)
    if hasattr(connection, "session_factory") and callable(connection):
        connection = connection()
    return id(getattr(connection, "sync_session", connection))
