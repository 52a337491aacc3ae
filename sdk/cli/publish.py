"""Publishing from the command line: one message, or one for each line of a stream."""

from __future__ import annotations

import codecs
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from tallymq._base.records import message_id, queue_of_key
from tallymq._consume.received import credit_bytes
from tallymq._produce.sequences import Shuffle
from tallymq._transport.attempts import STORES_AGAIN
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, refused_here
from tallymq.cli.printer import Column, Item
from tallymq.proto import messaging_pb2 as messaging
from tallymq.proto.refusals import Error
from tallymq.proto.request_ids import fingerprint, queue_of_request

BATCH_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
STORED_ONCE_MS = 55_000
"""A retry within this time is stored once: the service de-duplicates a frame without a deadline for 60 s."""
ROUTE_TRIES = 3
"""Attempts to choose a queue if the topic's queue count changes meanwhile."""
CHUNK_BYTES = 256 * 1024
"""How much input is read at a time, and the size at which a batch is sent."""
BATCH_RECORDS_MAX = 1_024

LINES_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue"),
    Column("STORED", "stored"),
    Column("BLANK LINES", "blank_lines"),
)


def check_size(record: messaging.Record) -> None:
    """Raise Failure if no frame can hold the record."""
    if record.ByteSize() + 16 > BATCH_BYTES_MAX:
        raise refused_here(Error.BATCH_TOO_LARGE)


class Publisher:
    """Stores batches in one queue of a topic, one after another, so that they keep their order."""

    def __init__(self, run: Run, topic: str, key: bytes, delay_ms: int, request_id: str = "") -> None:
        self.topic = topic
        self._run = run
        self._key = key
        self._delay_ms = delay_ms
        self._request_id = request_id
        self._instance = secrets.randbits(64) or 1
        self._queue = 0
        self._sequence = 0
        self._shuffle = Shuffle()
        self._queue_count = 0
        """0 lets the service choose the queue."""
        run.repeat_hint = "" if request_id else STORES_AGAIN
        self._timeout_s = min(run.timeout_ms, STORED_ONCE_MS) / 1000

    def choose_queue(self) -> None:
        """Fix the queue: that of the request id or the key, or else a random one. Raises Failure."""
        request = messaging.RouteRequest(topics=[self.topic])
        reply = self._run.reader.call(request, messaging.RouteReply)
        found = next((each for each in reply.topics if each.topic == self.topic and each.queue_shards), None)
        if found is None:
            raise refused_here(Error.UNKNOWN_TOPIC)
        shards = found.queue_shards
        self._queue_count = len(shards)
        if self._request_id:
            self._queue = queue_of_request(self.topic, self._key, self._request_id, shards, found.first_queue_count)
        else:
            self._queue = queue_of_key(self._key, len(shards)) if self._key else self._instance % len(shards)

    def publish(self, records: Sequence[messaging.Record]) -> Item:
        """Store all the records or none, and return where the first one is. Raises Failure."""
        if (self._key or self._request_id) and not self._queue_count:
            self.choose_queue()
        for _ in range(ROUTE_TRIES - 1):
            try:
                return self._send(records)
            except Failure as failure:
                if failure.name != Error.QUEUE_COUNT_CHANGED or not failure.definite:
                    raise
            self.choose_queue()
        return self._send(records)

    def _send(self, records: Sequence[messaging.Record]) -> Item:
        header = messaging.BatchHeader(topic=self.topic, record_lengths=[record.ByteSize() for record in records])
        if self._delay_ms:
            header.delivery_times_ms.extend([time.time_ns() // 1_000_000 + self._delay_ms] * len(records))
        header.queue_count, header.queue = self._queue_count, self._queue
        identity = messaging.FrameIdentity(instance=self._instance, sequence=self._shuffle.of(self._sequence))
        batch = messaging.Batch(header=header, records=messaging.RecordBatch(records=records))
        self._sequence += 1
        if self._request_id:
            reply = self._send_once(identity, batch)
        else:
            request = messaging.PublishRequest(identity=identity, batches=[batch])
            reply = self._run.writer.call(request, messaging.PublishReply, timeout_s=self._timeout_s)
        stored = reply.batches[0]
        return {
            "message_id": message_id(reply.identity.instance, reply.identity.sequence, 0),
            "topic": self.topic,
            "queue": stored.queue,
            "offset": stored.first_offset if stored.visible_count else None,
            **({"duplicate": reply.identity.instance != self._instance} if self._request_id else {}),
        }

    def _send_once(self, identity: messaging.FrameIdentity, batch: messaging.Batch) -> messaging.PublishReply:
        content = fingerprint("", [(self.topic, record) for record in batch.records.records])
        once = messaging.IdempotentBatch(request_id=self._request_id, fingerprint=content, batch=batch)
        request = messaging.PublishRequest(identity=identity, idempotent=once)
        try:
            return self._run.writer.call(request, messaging.PublishReply, timeout_s=self._timeout_s)
        except Failure as failure:
            if failure.name == Error.WRONG_BATCH_COUNT:
                raise refused_here(Error.UPGRADE_UNFINISHED) from failure
            raise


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
    """Publishes each line as a copy of `template` with that body, and counts what is stored."""

    def __init__(self, run: Run, publisher: Publisher, template: messaging.Record) -> None:
        self._run = run
        self._publisher = publisher
        self._template = template
        self._batch: list[messaging.Record] = []
        self._batch_bytes = 0
        self._lines_read = 0
        self._lines_done = 0
        """Every line up to this one is stored or blank."""
        self._stored = 0
        self._queue: object = None

    def publish(self, read: Callable[[int], bytes]) -> None:
        """Publish until the input ends, and print the counts, also after a failure or Ctrl-C. Raises Failure."""
        try:
            self._publisher.choose_queue()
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
            self._run.printer.say(self._report(in_doubt=bool(self._batch)))
            raise
        self._report(in_doubt=False)

    def _add(self, line: bytes) -> None:
        if line.strip():
            record = messaging.Record()
            record.CopyFrom(self._template)
            record.body, record.born_time_ms = line, time.time_ns() // 1_000_000
            size = credit_bytes(record)
            if len(self._batch) == BATCH_RECORDS_MAX or self._batch_bytes + size > CHUNK_BYTES:
                self._flush()
            check_size(record)
            self._batch.append(record)
            self._batch_bytes += size
        self._lines_read += 1

    def _flush(self) -> None:
        if self._batch:
            self._queue = self._publisher.publish(self._batch)["queue"]
        self._stored, self._lines_done, self._batch = self._stored + len(self._batch), self._lines_read, []
        self._batch_bytes = 0

    def _report(self, *, in_doubt: bool) -> str:
        """Print the counts, and return them as a sentence for an error message."""
        unknown = len(self._batch) if in_doubt else 0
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
