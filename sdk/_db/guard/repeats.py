"""Recognises the messages that an ORM's listeners publish again when the guard runs them once more."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from tallymq._base.records import Outgoing
from tallymq.proto import messaging_pb2
from tallymq.proto.request_ids import fingerprint

Queue = Callable[[Outgoing], None]

_running: ContextVar[ListenerRun | None] = ContextVar("tallymq run of listeners", default=None)


def queue_or_hold(message: Outgoing, queue: Queue) -> None:
    """Queue a transaction's message. If a listener publishes it, the listener's run may hold it back."""
    run = _running.get()
    # A task that a listener has started keeps the run in its context.
    if run is not None and run.is_recording:
        run.add(message, queue)
    else:
        queue(message)


class ListenerRun:
    """The messages of one run. A *repeat* equals a message of the previous run, and each of those has at most one."""

    def __init__(self, previous: ListenerRun | None, *, holds_repeats: bool) -> None:
        self._earlier: Counter[bytes] = Counter() if previous is None else previous.published
        self._holds_repeats = holds_repeats
        self._held: list[tuple[Outgoing, Queue, bool]] = []
        self.published: Counter[bytes] = Counter()
        self.is_recording = False

    @property
    def has_repeats(self) -> bool:
        """Whether a message equals one of the previous run."""
        return bool(self.published & self._earlier)

    @property
    def has_further_messages(self) -> bool:
        """Whether both runs have published, and this one something else. That may be the same event with a new id."""
        return bool(self._earlier and self.published - self._earlier)

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record what the calling code publishes in transactions."""
        token = _running.set(self)
        self.is_recording = True
        try:
            yield
        finally:
            self.is_recording = False
            _running.reset(token)

    def add(self, message: Outgoing, queue: Queue) -> None:
        """Record a message. Those that follow a held repeat are held too, to keep their order."""
        key = fingerprint("", [(message.topic, messaging_pb2.Record.FromString(message.record))])
        self.published[key] += 1
        is_repeat = self.published[key] <= self._earlier[key]
        if self._held or (is_repeat and self._holds_repeats):
            self._held.append((message, queue, is_repeat))
        else:
            queue(message)

    def release(self, *, with_repeats: bool) -> None:
        """Queue the messages that were held back."""
        for message, queue, is_repeat in self._held:
            if with_repeats or not is_repeat:
                queue(message)
        self._held.clear()
