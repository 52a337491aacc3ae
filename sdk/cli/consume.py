"""Consuming from the command line. A message is acknowledged only after its line is written."""

from __future__ import annotations

import os
import queue
from contextlib import suppress

from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.interruption import terminated_as_interrupted
from tallymq.cli.record import message_item, show_body
from tallymq.types import Message, SubscribeOptions

PREFETCH = 256


class Consumption:
    """Passes messages from the SDK's handler thread to the main thread, where Ctrl-C can interrupt a blocked write.

    The SDK extends the leases meanwhile, and on close releases the messages that were not written.
    """

    def __init__(self, run: Run, *, raw: bool) -> None:
        self._run = run
        self._raw = raw
        self._messages: queue.SimpleQueue[Message] = queue.SimpleQueue()
        self._written: queue.SimpleQueue[bool] = queue.SimpleQueue()

    def consume(
        self, topic: str, group: str, options: SubscribeOptions, count: int | None, idle_s: float | None
    ) -> None:
        """Print messages until `count` are printed or none arrives for `idle_s`. Raises Failure."""
        undo = terminated_as_interrupted()
        try:
            with self._run.client() as tally:
                options["prefetch"] = min(count or PREFETCH, PREFETCH)
                tally.consumer(topic, group=group, concurrency=1, **options)(self._handle)
                try:
                    tally.start()
                    self._print_all(count, idle_s)
                finally:
                    self._written.put(False)
        finally:
            undo()

    def _handle(self, message: Message) -> None:
        self._messages.put(message)
        if not self._written.get():
            self._written.put(False)
            # Unlike other exceptions, this one does not use up an attempt.
            from tallymq._consume.inbox_outage import HandlingCancelled

            raise HandlingCancelled

    def _print_all(self, count: int | None, idle_s: float | None) -> None:
        printed = 0
        with suppress(queue.Empty):
            while printed != count:
                self._write(self._line(self._messages.get(timeout=idle_s)))
                self._written.put(True)
                printed += 1

    def _line(self, message: Message) -> bytes:
        if self._raw:
            return message.body + b"\n"
        printer, item = self._run.printer, message_item(message)
        return (printer.entry_line(item, show_body(item)) + "\n").encode(printer.out.encoding, "backslashreplace")

    def _write(self, line: bytes) -> None:
        # Unbuffered: a line left in a buffer would be written at exit, after its message was released.
        rest = memoryview(line)
        try:
            while rest:
                rest = rest[os.write(self._run.printer.out.fileno(), rest) :]
        except BrokenPipeError:
            raise
        except OSError as error:
            raise Failure(Exit.FAILURE, f"The output cannot be written: {error.strerror}.") from error
