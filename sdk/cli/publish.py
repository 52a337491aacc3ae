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
from tallymq.proto.utf8 import NotUtf8, utf8_text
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


def read_lines(read: Callable[[int], bytes], name: str) -> Iterator[list[bytes]]:
    """Yield the lines that each `read` completes, without their endings. `name` names the input. Raises Failure.

    Holds at most one message's worth of an unfinished line.
    """
    unfinished = b""
    next_line = 1
    try:
        while chunk := read(CHUNK_BYTES):
            content = unfinished + chunk
            *lines, unfinished = content.split(b"\n")
            # An unfinished line may end within a character, so it is checked later. A zero byte cannot wait, because
            # in UTF-16 it belongs to the line end before it.
            utf8_text(content if b"\0" in unfinished else content.removesuffix(unfinished), name, next_line)
            next_line += len(lines)
            yield [_body_of(line) for line in lines]
            if len(unfinished) > BATCH_BYTES_MAX:
                raise refused_here(Error.BATCH_TOO_LARGE)
        if utf8_text(unfinished, name, next_line):
            yield [_body_of(unfinished)]
    except NotUtf8 as error:
        raise Failure(Exit.FAILURE, f"{error}.", definite=True) from None
    except OSError as error:
        raise Failure(Exit.FAILURE, f"The input cannot be read: {error.strerror}.", definite=True) from error


def _body_of(line: bytes) -> bytes:
    # Where files were concatenated, any line may begin with a byte order mark.
    return line.removeprefix(codecs.BOM_UTF8).removesuffix(b"\r")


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

    def publish(self, read: Callable[[int], bytes], name: str) -> None:
        """Publish until the input ends, and print the counts, also after a failure or Ctrl-C. Raises Failure."""
        try:
            _choose_queue(self._run, self._publisher)
            for lines in read_lines(read, name):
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
