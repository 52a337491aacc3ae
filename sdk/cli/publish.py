"""Publishing from the command line: one message, or one for each line of a stream."""

import codecs
import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace

from tallymq._base.formats import plain_text
from tallymq._consume.received import credit_bytes
from tallymq.admin._publishing import Publisher
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, refused_here
from tallymq.cli.printer import Column
from tallymq.cli.progress import ProgressBar
from tallymq.exceptions import Refused
from tallymq.proto.refusals import Error
from tallymq.proto.utf8 import NotUtf8, utf8_text
from tallymq.types import Receipt

BATCH_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
CHUNK_BYTES = 256 * 1024
"""How much input is read at a time, and the size at which a batch is sent."""
BATCH_RECORDS_MAX = 1_024
BULK_BYTES = 8 * 1024
"""A batch of this size is a part of an import. Lines that trickle in, as from `tail -f`, show no progress."""
WAIT_S_MAX = 3_600.0
"""How long one batch waits for the broker. At one message a second, the batch before it takes 17 minutes."""
PAUSE_S_MIN = 0.05
_RATE_QUOTA = re.compile(r" (messages|bytes)/s\b")
"""Only its text tells a quota on a rate from one on storage."""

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


def _pause_s(failure: Failure) -> float | None:
    """Return when to send a refused batch again, or None if it may be stored, or if only an operator can help."""
    error = failure.__cause__
    if not isinstance(error, Refused) or not error.definite:
        return None
    is_rate_quota = error.name == Error.QUOTA_EXCEEDED and _RATE_QUOTA.search(error.message)
    if is_rate_quota or error.name in (Error.TOPIC_THROTTLED, Error.LOAD_SHED, Error.OVERLOADED):
        return max(error.retry_after_s, PAUSE_S_MIN)
    return None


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
        self._is_in_doubt = False
        """Whether the batch was sent, and neither refused nor counted."""
        self._reasons_to_wait: set[str] = set()
        self._bar = ProgressBar(run.printer, "Publishing the lines")

    def publish(self, read: Callable[[int], bytes], name: str) -> None:
        """Publish until the input ends, and print the counts, also after a failure or Ctrl-C. Raises Failure."""
        try:
            _choose_queue(self._run, self._publisher)
            with closing(self._bar):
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
            self._run.printer.say(self._report(in_doubt=self._is_in_doubt))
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
            self._queue = self._store().queue
        self._stored, self._lines_done, self._publisher.batch = self._stored + count, self._lines_read, []
        self._is_in_doubt = False
        if self._batch_bytes >= BULK_BYTES:
            self._bar.advance(self._lines_done)
        self._batch_bytes = 0

    def _store(self) -> Receipt:
        """Publish the batch, and wait while the broker asks producers to slow down. Raises Failure."""
        until_s = time.monotonic() + WAIT_S_MAX
        while True:
            self._is_in_doubt = True
            try:
                return self._run.writer.publish(self._publisher)
            except Failure as failure:
                pause_s = _pause_s(failure)
                if pause_s is None or time.monotonic() >= until_s:
                    raise
                self._is_in_doubt = False
                self._say_waiting(failure)
            time.sleep(pause_s)

    def _say_waiting(self, failure: Failure) -> None:
        if failure.name not in self._reasons_to_wait:
            self._reasons_to_wait.add(failure.name)
            self._bar.close()
            self._run.printer.say(f"Slowing down: {plain_text(failure.message)}")
        self._bar.advance(self._lines_done)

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
