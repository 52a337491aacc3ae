"""Recognises the messages that an ORM's listeners publish again when the guard runs them once more."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from tallymq._base.records import Outgoing
from tallymq.proto import messaging_pb2
from tallymq.proto.request_ids import fingerprint

_running: ContextVar[ListenerRun | None] = ContextVar("tallymq run of listeners", default=None)


def is_dropped(message: Outgoing) -> bool:
    """Record a message if a listener is publishing it. Return whether it is a repeat that must not be sent."""
    run = _running.get()
    return run is not None and run.note(message)


class ListenerRun:
    """The messages of one run. Each message of the previous run matches at most one of them."""

    def __init__(self, previous: ListenerRun | None, *, drops_repeats: bool) -> None:
        self._earlier: Counter[bytes] = Counter() if previous is None else previous.published
        self._drops_repeats = drops_repeats
        self.published: Counter[bytes] = Counter()
        self._has_ended = False

    @property
    def has_repeats(self) -> bool:
        """Whether a message equals one of the previous run."""
        return bool(self.published & self._earlier)

    @property
    def has_further_messages(self) -> bool:
        """Whether both runs have published, and this one something else. That may be a repeat with a new id."""
        return bool(self._earlier and self.published - self._earlier)

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record what the calling code publishes in transactions."""
        token = _running.set(self)
        try:
            yield
        finally:
            _running.reset(token)
            # A task that a listener has started keeps this run in its context.
            self._has_ended = True

    def note(self, message: Outgoing) -> bool:
        """See `is_dropped`."""
        if self._has_ended:
            return False
        key = fingerprint("", [(message.topic, messaging_pb2.Record.FromString(message.record))])
        self.published[key] += 1
        return self._drops_repeats and self.published[key] <= self._earlier[key]
