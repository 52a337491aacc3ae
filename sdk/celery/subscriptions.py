"""Consumes a stored queue. The SDK extends the leases and reconnects, so Celery never sees a connection fail."""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from tallymq._consume.leases import Nack
from tallymq._inbox.causes import HELD_REASON
from tallymq._inbox.horizon import REASON
from tallymq.celery import payloads
from tallymq.celery.payloads import BLOCKED_DELAY_MS, PLACE, Delivery, Outcome, Payload, Place
from tallymq.celery.window import ENTER_S_MAX, Window
from tallymq.exceptions import ClosedError, DecodeError
from tallymq.receiving import ReceivedMessage, Receiver


class Subscription:
    """A thread that takes messages from a receiver while the window has room, and calls `wake` for each."""

    def __init__(self, receiver: Receiver, window: Window, wake: Callable[[], None]) -> None:
        self._receiver = receiver
        self._window = window
        self._wake = wake
        self._ready: deque[Delivery] = deque()
        self._asked = threading.Event()
        self._offered = threading.Event()
        self._is_cancelled = False
        self._error: Exception | None = None
        self._thread = threading.Thread(target=self._run, name="tallymq-celery-queue", daemon=True)
        self._thread.start()

    def take(self) -> Delivery | None:
        """Return the next message, if one has arrived. Raises the error that ended the thread."""
        if self._error is not None:
            raise self._error
        try:
            return self._ready.popleft()
        except IndexError:
            return None
        finally:
            self._asked.set()

    def take_soon(self, timeout_s: float) -> Delivery | None:
        """Like `take`, but give the thread time to hand over a message that the receiver has prefetched."""
        self._offered.clear()
        return self.take() or (self.take() if self._offered.wait(timeout_s) else None)

    def cancel(self) -> None:
        """Stop, and give back what Celery has not seen. The messages that it has can still be settled."""
        self._is_cancelled = True
        self._asked.set()
        self._receiver.stop()
        self._release_ready()

    def close(self) -> None:
        """After `cancel`, and once all messages are settled: wait until their outcomes are sent."""
        self._thread.join()
        self._receiver.close()

    def _run(self) -> None:
        try:
            while not self._is_cancelled:
                if self._window.wait_for_room():
                    if (message := next(self._receiver, None)) is None:
                        break
                    self._admit(message)
        except Exception as error:  # noqa: BLE001 - `take` raises it, or the worker would idle for good
            self._error = error
            self._wake()
        if self._is_cancelled:
            self._release_ready()

    def _admit(self, message: ReceivedMessage) -> None:
        if (payload := _payload_of(message)) is None:
            return
        key = object()
        if not self._window.enter(key, alone=message.is_suspect and message.attempt > 1):
            message.release()
            return
        self._offer(Delivery(payload, partial(self._settle, message, key)))

    def _offer(self, delivery: Delivery) -> None:
        """Wait until Celery takes a message. If its loop is busy, as in the solo pool, other workers get it."""
        self._ready.append(delivery)
        self._asked.clear()
        self._offered.set()
        self._wake()
        if self._ready and not self._is_cancelled and not self._asked.wait(ENTER_S_MAX):
            self._release_ready()
            self._asked.wait()

    def _settle(self, message: ReceivedMessage, key: object, outcome: Outcome) -> None:
        _report(message, outcome)
        self._window.leave(key)

    def _release_ready(self) -> None:
        with suppress(IndexError):
            while True:
                self._ready.popleft().settle("release")


def poll(receiver: Receiver) -> Delivery | None:
    """Return the message of a receiver with `limit=1`. Settling it waits for the broker, for the next poll's sake.

    Raises DecodeError if the message has become a dead letter instead.
    """
    message = next(receiver, None)
    if message is None or (payload := _payload_of(message)) is None:
        receiver.close()
        if message is not None:
            raise DecodeError(f"Message {message.id} is not one of kombu.")
        return None

    def settle(outcome: Outcome) -> None:
        # A program that polls sets its own pace, and often requeues only to look at a queue.
        _report(message, "release" if outcome == "requeue" else outcome)
        receiver.close()

    return Delivery(payload, settle)


def _payload_of(message: ReceivedMessage) -> Payload | None:
    """Decode a message, or make it a dead letter."""
    try:
        payload = payloads.decode(message.body)
    except DecodeError as error:
        message.reject(error.message)
        return None
    properties = payload["properties"]
    properties["delivery_info"]["redelivered"] = message.is_suspect or message.attempt > 1
    properties[PLACE] = list(Place.of(message))
    return payload


def _report(message: ReceivedMessage, outcome: Outcome) -> None:
    # At exit the client may be closed first. It has then given the message back.
    with suppress(ClosedError):
        match outcome:
            case "ack":
                message.ack()
            case "requeue":
                message.nack(reason="requeued by Celery: its process was lost or timed out, or it raised Reject")
            case "reject":
                message.reject("rejected by Celery: it is unknown or invalid, failed, or raised Reject")
            case "pruned":
                message.reject(REASON)
            case "held":
                message.reject(HELD_REASON)
            case "blocked":
                message._settle(Nack(delay_ms=BLOCKED_DELAY_MS, keeps_attempt=True))
            case "release":
                message.release()
