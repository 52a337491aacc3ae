"""Records what an ORM's listeners publish, so that the guard can refuse a message that they publish twice."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from tallymq._base.records import Outgoing
from tallymq.proto import messaging_pb2
from tallymq.proto.request_ids import fingerprint

_published: ContextVar[set[bytes] | None] = ContextVar("tallymq messages of listeners", default=None)


@contextmanager
def recording() -> Iterator[set[bytes]]:
    """Collect the fingerprints of what the calling code publishes in transactions."""
    published: set[bytes] = set()
    token = _published.set(published)
    try:
        yield published
    finally:
        _published.reset(token)


def record(message: Outgoing) -> None:
    """Record a transaction's message as the program gave it, before it gets an id or a trace context."""
    if (published := _published.get()) is not None:
        published.add(fingerprint("", [(message.topic, messaging_pb2.Record.FromString(message.record))]))
