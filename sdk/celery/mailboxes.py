"""Queues that live in the process that consumes them, and are filled from broadcasts."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from tallymq.celery import payloads
from tallymq.celery.options import legal_name
from tallymq.celery.payloads import Delivery, Outcome, Payload
from tallymq.celery.routing import Routing
from tallymq.exceptions import DecodeError
from tallymq.receiving import Receiver

log = logging.getLogger("tallymq")

WAITING_MAX = 10_000
"""Beyond this many messages in a mailbox, the oldest are dropped."""
UNUSED_S_MAX = 86_400.0
"""How long a mailbox without a consumer is kept, unless its queue expires sooner."""

Read = Callable[[str, str | None], Receiver]
"""Begins to read an exchange's broadcasts, all or those with a tag."""


class Mailbox:
    """One queue, with a thread for each exchange that it is bound to."""

    def __init__(self, queue: str, routing: Routing, read: Read) -> None:
        self._queue = queue
        self._routing = routing
        self._read = read
        self._receivers: dict[str, Receiver] = {}
        self._waiting: deque[Payload] = deque(maxlen=WAITING_MAX)
        self._has_warned = False
        self.wakes: set[Callable[[], None]] = set()
        """One function for each consumer, called when a message arrives."""
        self.used_time = time.monotonic()

    def listen(self, exchange: str) -> None:
        """Receive what is published on an exchange from now on. Raises TallyError."""
        if exchange not in self._receivers:
            receiver = self._receivers[exchange] = self._read(exchange, None if exchange else legal_name(self._queue))
            threading.Thread(target=self._fill, args=(receiver,), name="tallymq-celery-mailbox", daemon=True).start()

    def _fill(self, receiver: Receiver) -> None:
        for message in receiver:
            for line in message.body.split(b"\n"):
                try:
                    payload = payloads.decode(line)
                except DecodeError as error:
                    log.warning("Message %s of %s is skipped: %s", message.id, message.topic, error.message)
                    break
                if self._routing.accepts(self._queue, **payload["properties"]["delivery_info"]):
                    self._add(payload)

    def _add(self, payload: Payload) -> None:
        if len(self._waiting) == WAITING_MAX and not self._has_warned:
            self._has_warned = True
            log.warning("Queue %s has %d unread messages, so its oldest are dropped", self._queue, WAITING_MAX)
        self._waiting.append(payload)
        for wake in list(self.wakes):
            wake()

    def take(self) -> Delivery | None:
        """Return the next message, if one has arrived."""
        with suppress(IndexError):
            payload = self._waiting.popleft()

            def settle(outcome: Outcome) -> None:
                if outcome == "requeue":
                    self._add(payload)

            return Delivery(payload, settle)
        return None

    def close(self) -> None:
        """Stop receiving."""
        for receiver in self._receivers.values():
            receiver.stop()


class Mailboxes:
    """Those of a process. One connection may declare a queue, another cause a reply, and a third consume it."""

    def __init__(self, routing: Routing, read: Read) -> None:
        self._routing = routing
        self._read = read
        self._open: dict[str, Mailbox] = {}
        self._lock = threading.Lock()

    def open(self, queue: str) -> Mailbox:
        """Return a queue's mailbox, listening to all its bindings. Raises TallyError."""
        with self._lock:
            if queue not in self._open:
                self._close_unused()
                self._open[queue] = Mailbox(queue, self._routing, self._read)
            mailbox = self._open[queue]
            mailbox.used_time = time.monotonic()
            for exchange in {exchange for exchange, _key in self._routing.bindings_of(queue)} or {""}:
                mailbox.listen(exchange)
            return mailbox

    def leave(self, queue: str, wake: Callable[[], None]) -> None:
        """Remove a consumer. A queue without bindings stays, since results arrive between two waits for them."""
        if (mailbox := self._open.get(queue)) is not None:
            mailbox.wakes.discard(wake)
            mailbox.used_time = time.monotonic()
            if not mailbox.wakes and self._routing.bindings_of(queue):
                self.close(queue)

    def close(self, queue: str) -> None:
        """Close a queue's mailbox, if it has one."""
        if (mailbox := self._open.pop(queue, None)) is not None:
            mailbox.close()

    def _close_unused(self) -> None:
        for queue, mailbox in list(self._open.items()):
            declared = self._routing.queues.get(queue)
            unused_s_max = (declared and declared.expires_s) or UNUSED_S_MAX
            if not mailbox.wakes and time.monotonic() - mailbox.used_time > unused_s_max:
                self.close(queue)
