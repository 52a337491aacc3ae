"""Publishing from the command line: one message, or one for each line of a stream."""

from __future__ import annotations

import codecs
from collections.abc import Callable, Iterator
from dataclasses import replace

from tallymq._consume.received import credit_bytes
from tallymq.admin._publishing import Publisher
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, refused_here
from tallymq.cli.printer import Column
from tallymq.proto.refusals import Error
from tallymq.types import Receipt

BATCH_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
CHUNK_BYTES = 256 * 1024
"""How much input is read at a time, and the size at which a batch is sent."""
BATCH_RECORDS_MAX = 1_024

LINES_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue"),
    Column("STORED", "stored"),
    Column("BLANK LINES", "blank_lines"),
)


def publish_one(run: Run, publisher: Publisher, body: bytes, *, is_routed: bool) -> Receipt:
    """Store one message. Unless it `is_routed` by a key or a request id, it may take any queue that has a leader."""
    publisher.batch.append(record := publisher.record(body))
    _check_size(record.ByteSize())
    if is_routed:
        _choose_queue(run, publisher)
    else:
        # If the topic is not found, the broker chooses the queue or says what is wrong.
        run.reader.choose_queue(publisher)
    return run.writer.publish(publisher)


def _check_size(record_bytes: int) -> None:
    if record_bytes + 16 > BATCH_BYTES_MAX:
        raise refused_here(Error.BATCH_TOO_LARGE)


def _choose_queue(run: Run, publisher: Publisher) -> None:
    if not run.reader.choose_queue(publisher):
        raise refused_here(Error.UNKNOWN_TOPIC)


def read_lines(read: Callable[[int], bytes]) -> Iterator[list[bytes]]:
    """Yield the lines that each `read` completes, without their endings. Raises Failure.

    Holds at most one message's worth of an unfinished line.
    """
    unfinished = b""
    for chunk in _chunks(read):
        *lines, unfinished = (unfinished + chunk).split(b"\n")
        yield [line.removesuffix(b"\r") for line in lines]
        if len(unfinished) > BATCH_BYTES_MAX:
            raise refused_here(Error.BATCH_TOO_LARGE)
    if unfinished:
        yield [unfinished.removesuffix(b"\r")]


def _chunks(read: Callable[[int], bytes]) -> Iterator[bytes]:
    """Yield the input as it arrives, without a byte order mark. UTF-16, which PowerShell writes, becomes UTF-8."""
    marks = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    try:
        head = b""
        while any(mark.startswith(head) for mark in marks) and (more := read(CHUNK_BYTES)):
            head += more
        if not head.startswith(marks[1:]):
            if head:
                yield head.removeprefix(codecs.BOM_UTF8)
                yield from iter(lambda: read(CHUNK_BYTES), b"")
            return
        decoder = codecs.getincrementaldecoder("utf-16")()
        while head:
            yield decoder.decode(head).encode()
            head = read(CHUNK_BYTES)
        decoder.decode(b"", final=True)
    except UnicodeDecodeError as error:
        raise Failure(Exit.FAILURE, f"The input is not valid UTF-16: {error.reason}.", definite=True) from error
    except OSError as error:
        raise Failure(Exit.FAILURE, f"The input cannot be read: {error.strerror}.", definite=True) from error


class LinePublisher:
    """Publishes each line as a message, and counts what is stored."""

    def __init__(self, run: Run, publisher: Publisher) -> None:
        self._run = run
        self._publisher = publisher
        self._batch_bytes = 0
        self._lines_read = 0
        self._lines_done = 0
        """Every line up to this one is stored or blank."""
        self._stored = 0
        self._queue: object = None

    def publish(self, read: Callable[[int], bytes]) -> None:
        """Publish until the input ends, and print the counts, also after a failure or Ctrl-C. Raises Failure."""
        try:
            _choose_queue(self._run, self._publisher)
            for lines in read_lines(read):
                for line in lines:
                    self._add(line)
                # Send before the next read, which may wait for a slow writer.
                self._flush()
        except Failure as failure:
            message = f"{failure.message} {self._report(in_doubt=failure.definite is False)}"
            if not self._stored:
                raise replace(failure, message=message) from failure
            # `definite` would claim that nothing happened.
            raise replace(failure, message=message, exit=Exit.PARTLY_DONE, definite=None) from failure
        except KeyboardInterrupt:
            self._run.printer.say(self._report(in_doubt=bool(self._publisher.batch)))
            raise
        self._report(in_doubt=False)

    def _add(self, line: bytes) -> None:
        if line.strip():
            record = self._publisher.record(line)
            size = credit_bytes(record)
            if len(self._publisher.batch) == BATCH_RECORDS_MAX or self._batch_bytes + size > CHUNK_BYTES:
                self._flush()
            _check_size(record.ByteSize())
            self._publisher.batch.append(record)
            self._batch_bytes += size
        self._lines_read += 1

    def _flush(self) -> None:
        if count := len(self._publisher.batch):
            self._queue = self._run.writer.publish(self._publisher).queue
        self._stored, self._lines_done, self._publisher.batch = self._stored + count, self._lines_read, []
        self._batch_bytes = 0

    def _report(self, *, in_doubt: bool) -> str:
        """Print the counts, and return them as a sentence for an error message."""
        unknown = len(self._publisher.batch) if in_doubt else 0
        item = {
            "topic": self._publisher.topic,
            "queue": self._queue,
            "stored": self._stored,
            "blank_lines": self._lines_done - self._stored,
            "next_line": self._lines_done + 1,
            "in_doubt": unknown,
        }
        self._run.printer.one(item, LINES_COLUMNS)
        stopped = f"Stopped at line {self._lines_done + 1}; messages stored before it: {self._stored}."
        return f"{stopped} The next {unknown} may have been stored, all or none." if unknown else stopped
