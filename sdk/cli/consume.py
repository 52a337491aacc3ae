"""Consuming from the command line. A message is acknowledged only after its line is written."""

import os
import queue
import threading
from collections.abc import Sequence
from contextlib import suppress

from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.interruption import terminated_as_interrupted
from tallymq.cli.record import message_item, show_plain_body
from tallymq.types import Message, Postpone, SubscribeOptions

BATCH_MAX = 500
"""Passing a batch between the threads costs as much as writing dozens of lines."""
PREFETCH = 4 * BATCH_MAX


class _Batch:
    """The messages of one handler call, and how much of their lines is written."""

    def __init__(self, messages: Sequence[Message]) -> None:
        self.messages = messages
        self._ends: list[int] = []
        """Where each line that was begun ends, in bytes from the start of the first."""
        self._write_sizes: list[int] = []

    @property
    def written(self) -> Sequence[Message]:
        """The messages whose lines are written whole."""
        is_cut = bool(self._ends) and sum(self._write_sizes) < self._ends[-1]
        return self.messages[: len(self._ends) - is_cut]

    def write_next(self, descriptor: int, line: bytes) -> None:
        """Write the line of the next message. Raises OSError."""
        self._ends.append(len(line) + (self._ends[-1] if self._ends else 0))
        # Unbuffered: a line left in a buffer would be written at exit, after its message was released.
        while line:
            # No Python code runs between the write and its count, so Ctrl-C cannot part them and repeat a message.
            self._write_sizes.extend(map(os.write, [descriptor], [line], strict=False))
            line = line[self._write_sizes[-1] :]


class Consumption:
    """Passes batches from the SDK's handler thread to the main thread, where Ctrl-C can interrupt a blocked write.

    The SDK extends the leases meanwhile, and on close releases the messages that were not written. A batch is
    acknowledged whole, so one that was written in part fails. The SDK then hands over each of its messages alone, and
    only the written ones succeed.
    """

    def __init__(self, run: Run, *, raw: bool) -> None:
        self._run = run
        self._raw = raw
        self._batches: queue.SimpleQueue[_Batch] = queue.SimpleQueue()
        self._goes_on: queue.SimpleQueue[bool] = queue.SimpleQueue()
        """True once a batch is written, and False for ever once the command stops."""
        self._last = _Batch([])
        """The latest batch that the main thread has begun."""
        self._unacknowledged: set[tuple[int, int]] = set()
        """The queues and offsets of the written part of a failed batch."""
        self._acknowledged = threading.Event()

    def consume(
        self, topic: str, group: str, options: SubscribeOptions, count: int | None, idle_s: float | None
    ) -> None:
        """Print messages until `count` are printed or none arrives for `idle_s`. Raises Failure."""
        undo = terminated_as_interrupted()
        try:
            with self._run.client() as tally:
                options["prefetch"] = min(count or PREFETCH, PREFETCH)
                batch = min(count or BATCH_MAX, BATCH_MAX)
                tally.consumer(topic, group=group, concurrency=1, batch=batch, **options)(self._handle)
                try:
                    tally.start()
                    self._print_all(count, idle_s)
                finally:
                    self._stop()
        finally:
            undo()

    def _stop(self) -> None:
        """Let no further message succeed, and wait until the written ones have. Closing would release those too."""
        written = self._last.written
        is_partial = 0 < len(written) < len(self._last.messages)
        if is_partial:
            self._unacknowledged = {(each.queue, each.offset) for each in written}
        self._goes_on.put(False)
        if is_partial:
            # A message whose lease is lost never comes again.
            self._acknowledged.wait(self._run.timeout_ms / 1000)

    def _handle(self, messages: list[Message]) -> None:
        self._batches.put(batch := _Batch(messages))
        if self._goes_on.get():
            return
        self._goes_on.put(False)
        if len(batch.written) == len(messages):
            return
        if batch.written:
            # After this exception, the messages stay with the worker until it has tried each of them.
            raise Postpone(1)
        if len(messages) > 1 or (place := (messages[0].queue, messages[0].offset)) not in self._unacknowledged:
            # Unlike other exceptions, this one does not use up an attempt.
            from tallymq._consume.inbox_outage import HandlingCancelled

            raise HandlingCancelled
        self._unacknowledged.remove(place)
        if not self._unacknowledged:
            self._acknowledged.set()

    def _print_all(self, count: int | None, idle_s: float | None) -> None:
        printed = 0
        with suppress(queue.Empty):
            while True:
                self._last = self._batches.get(timeout=idle_s)
                wanted = self._last.messages[: None if count is None else count - printed]
                self._write(wanted)
                printed += len(wanted)
                if printed == count:
                    return
                self._goes_on.put(True)

    def _line(self, message: Message) -> bytes:
        if self._raw:
            return message.body + b"\n"
        printer = self._run.printer
        text = printer.entry_line(message_item(message), "") if printer.for_programs else show_plain_body(message.body)
        return (text + "\n").encode(printer.out.encoding, "backslashreplace")

    def _write(self, messages: Sequence[Message]) -> None:
        try:
            descriptor = self._run.printer.out.fileno()
            for message in messages:
                self._last.write_next(descriptor, self._line(message))
        except BrokenPipeError:
            raise
        except OSError as error:
            raise Failure(Exit.FAILURE, f"The output cannot be written: {error.strerror}.") from error
