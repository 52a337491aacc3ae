"""Queues that live in the process that consumes them, and are filled from broadcasts."""

import logging
import threading
import time
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress

from tallymq.celery import payloads
from tallymq.celery.notices import warn_once
from tallymq.celery.options import legal_name
from tallymq.celery.payloads import STORED_IN, Delivery, Outcome, Payload
from tallymq.celery.routing import Routing
from tallymq.exceptions import DecodeError
from tallymq.receiving import Receiver

log = logging.getLogger("tallymq")

WAITING_MAX = 10_000
"""Beyond this many messages in a mailbox, the oldest are dropped."""
UNUSED_S_MAX = 86_400.0
"""How long a mailbox without a consumer is kept, unless its queue expires sooner."""
MAILBOXES_MAX = 10_000
"""Beyond this many, the least recently used one without a consumer is closed."""
OWN_READERS_MAX = 16
"""`rpc://` declares a queue for each thread or greenlet. Beyond this many mailboxes, new ones share one reader. That
gets the results of all processes, whereas the broker filters for the others."""

Read = Callable[[str, str | None], Receiver]
"""Begins to read an exchange's broadcasts, all or those with a tag."""


def _start_reader(receiver: Receiver, offer: Callable[[Payload], None]) -> Receiver:
    def run() -> None:
        for message in receiver:
            for line in message.body.split(b"\n"):
                try:
                    offer(payloads.decode(line))
                except DecodeError as error:
                    log.warning("Message %s of %s is skipped: %s", message.id, message.topic, error.message)
                    break

    threading.Thread(target=run, name="tallymq-celery-mailbox", daemon=True).start()
    return receiver


class Mailbox:
    """One queue, with a thread for each exchange that it is bound to."""

    def __init__(self, queue: str, routing: Routing, read: Read) -> None:
        self._queue = queue
        self._routing = routing
        self._read = read
        self._receivers: dict[str, Receiver] = {}
        self._waiting: deque[Payload] = deque(maxlen=WAITING_MAX)
        self._has_warned = False
        self.wakes: set[weakref.ref[Callable[[], None]]] = set()
        """One function for each consumer, called when a message arrives. `rpc://` may drop a consumer uncancelled."""
        self.used_time = time.monotonic()
        self.shares_reader = False

    @property
    def size(self) -> int:
        """How many messages wait."""
        return len(self._waiting)

    def listen(self, exchange: str) -> None:
        """Receive what is published on an exchange from now on. Raises TallyError."""
        if exchange not in self._receivers and (exchange or not self.shares_reader):
            receiver = self._read(exchange, None if exchange else legal_name(self._queue))
            self._receivers[exchange] = _start_reader(receiver, self.offer)

    def offer(self, payload: Payload) -> None:
        """Keep a broadcast if it is for this queue, and is not stored in its topic."""
        queue, properties = self._queue, payload["properties"]
        if queue in properties.get(STORED_IN, ()) or not self._routing.accepts(queue, **properties["delivery_info"]):
            return
        if not self._routing.is_temporary(queue):
            warn_once(
                f"A sender does not know the queue {queue!r}, so its messages are not stored, and every running"
                " consumer gets a copy. Declare the queue in the sender too, as in its task_queues"
            )
        self._add(payload)

    def _add(self, payload: Payload) -> None:
        if len(self._waiting) == WAITING_MAX and not self._has_warned:
            self._has_warned = True
            log.warning("Queue %s has %d unread messages, so its oldest are dropped", self._queue, WAITING_MAX)
        self._waiting.append(payload)
        for reference in list(self.wakes):
            if (wake := reference()) is not None:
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
        self._open: OrderedDict[str, Mailbox] = OrderedDict()
        """The least recently used comes first."""
        self._shared_reader: Receiver | None = None
        self._lock = threading.RLock()

    def open(self, queue: str) -> Mailbox:
        """Return a queue's mailbox, listening to all its bindings. Raises TallyError."""
        with self._lock:
            if queue not in self._open:
                self._close_unused()
                self._open[queue] = self._create(queue)
            mailbox = self._touch(queue)
            for exchange in {exchange for exchange, _key in self._routing.bindings_of(queue)} or {""}:
                mailbox.listen(exchange)
            return mailbox

    def leave(self, queue: str, wake: Callable[[], None]) -> None:
        """Remove a consumer. A queue without bindings stays, since results arrive between two waits for them."""
        # Without the lock: the finalizer of a result calls this, in any thread.
        if (mailbox := self.find(queue)) is not None:
            mailbox.wakes.discard(weakref.ref(wake))
            mailbox.used_time = time.monotonic()
            if not mailbox.wakes and self._routing.bindings_of(queue):
                self.close(queue)

    def close(self, queue: str) -> None:
        """Close a queue's mailbox, if it has one."""
        with self._lock:
            if (mailbox := self._open.pop(queue, None)) is not None:
                mailbox.close()

    def find(self, queue: str) -> Mailbox | None:
        """Return a queue's mailbox, if it is open."""
        return self._open.get(queue)

    def _create(self, queue: str) -> Mailbox:
        mailbox = Mailbox(queue, self._routing, self._read)
        if len(self._open) >= OWN_READERS_MAX and not self._routing.bindings_of(queue):
            self._shared_reader = self._shared_reader or _start_reader(self._read("", None), self._dispatch)
            mailbox.shares_reader = True
        return mailbox

    def _dispatch(self, payload: Payload) -> None:
        mailbox = self.find(payload["properties"]["delivery_info"]["routing_key"])
        if mailbox is not None and mailbox.shares_reader:
            mailbox.offer(payload)

    def _touch(self, queue: str) -> Mailbox:
        self._open.move_to_end(queue)
        self._open[queue].used_time = time.monotonic()
        return self._open[queue]

    def _close_unused(self) -> None:
        for _ in range(len(self._open)):
            queue, mailbox = next(iter(self._open.items()))
            if mailbox.wakes:
                self._touch(queue)
                continue
            declared = self._routing.queues.get(queue)
            if time.monotonic() - mailbox.used_time <= ((declared and declared.expires_s) or UNUSED_S_MAX):
                if len(self._open) < MAILBOXES_MAX:
                    return
                if mailbox.size:
                    warn_once(f"Unread results are dropped, because the process has {MAILBOXES_MAX:,} temporary queues")
            self.close(queue)
            if not self._routing.bindings_of(queue):
                self._routing.forget(queue)
