"""Sends events and replies from a thread. A worker sends them on its event loop, which must not wait for an outage."""

import logging
import threading
from collections import deque
from collections.abc import Callable

from tallymq.exceptions import TallyError

log = logging.getLogger("tallymq")

WAITING_MAX = 10_000
"""Beyond this many messages, the oldest are dropped."""
BATCH_BYTES = 256 * 1024
FLUSH_S = 2.0


class Background:
    """Joins waiting lines of one topic into one message. Its thread starts with the first."""

    def __init__(self, publish: Callable[[str, bytes], None]) -> None:
        self._publish = publish
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._changed = threading.Condition()
        self._is_sending = False
        self._is_failing = False
        self._thread: threading.Thread | None = None

    def send(self, topic: str, line: bytes) -> None:
        """Queue a line."""
        with self._changed:
            self._waiting.append((topic, line))
            self._changed.notify_all()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="tallymq-celery-events", daemon=True)
                self._thread.start()

    def flush(self, timeout_s: float = FLUSH_S) -> None:
        """Wait until everything is sent, but not during an outage."""
        with self._changed:
            self._changed.wait_for(lambda: self._is_failing or not (self._waiting or self._is_sending), timeout_s)

    def finish(self) -> None:
        """At exit: flush, and drop the rest, for which the client would wait when it closes."""
        self.flush()
        with self._changed:
            self._waiting.clear()

    def _run(self) -> None:
        while True:
            topic, lines = self._next_batch()
            try:
                self._publish(topic, b"\n".join(lines))
                self._is_failing = False
            except TallyError as error:
                if not self._is_failing:
                    log.warning("Celery's events and replies are dropped until they can be sent again: %s", error)
                self._is_failing = True

    def _next_batch(self) -> tuple[str, list[bytes]]:
        with self._changed:
            self._is_sending = False
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._waiting)
            self._is_sending = True
            topic, line = self._waiting.popleft()
            lines, size = [line], len(line)
            while self._waiting and self._waiting[0][0] == topic:
                size += len(self._waiting[0][1])
                if size > BATCH_BYTES:
                    break
                lines.append(self._waiting.popleft()[1])
            return topic, lines
