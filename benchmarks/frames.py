"""Build a load generator's frames, serializing their constant part only once.

Protobuf fields can be serialized separately and concatenated, so a frame is its changing identity followed by its
constant batch.
"""

import os
import time
from collections.abc import Callable, Sequence

from tallymq.proto import frames_pb2, messaging_pb2

# How long a frame may be in flight before the service must reject it.
DEADLINE_MS = 60_000
LENGTH_DELIMITED = 2


def varint(number: int) -> bytes:
    """Encode a protobuf varint."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def field_head(number: int, length: int) -> bytes:
    """Encode the tag and length of a length-delimited field."""
    return varint(number << 3 | LENGTH_DELIMITED) + varint(length)


def field(number: int, content: bytes) -> bytes:
    """A length-delimited field."""
    return field_head(number, len(content)) + content


def unix_ms() -> int:
    """Milliseconds since 1970, by this machine's clock."""
    return int(time.time() * 1000)


class FrameMaker:
    """Builds encoded publish, prepare and decide frames of one batch for one queue.

    `wall_ms` is the clock for their deadlines. Pass the service's clock if it runs on virtual time.
    """

    def __init__(
        self,
        topic: str,
        queue: int,
        queue_count: int,
        bodies: Sequence[bytes],
        group: str,
        wall_ms: Callable[[], int] = unix_ms,
        key: bytes = b"",
    ) -> None:
        self._group = group
        self._wall_ms = wall_ms
        self._instance = int.from_bytes(os.urandom(8), "little") | 1
        self._sequence = 0
        batch = messaging_pb2.RecordBatch(records=[messaging_pb2.Record(key=key, body=body) for body in bodies])
        header = messaging_pb2.BatchHeader(
            topic=topic,
            queue=queue,
            queue_count=queue_count,
            record_lengths=[record.ByteSize() for record in batch.records],
        )
        raw = frames_pb2.Batch(header=header, records=batch.SerializeToString())
        constant = frames_pb2.PublishRequest(producer_group=group, batches=[raw])
        self._constant = constant.SerializeToString()
        self._all_bits = ((1 << len(bodies)) - 1).to_bytes((len(bodies) + 7) // 8, "little")

    def _frame(self, field_number: int, correlation: int) -> bytes:
        self._sequence += 1
        identity = messaging_pb2.FrameIdentity(
            instance=self._instance,
            sequence=self._sequence,
            deadline_ms=self._wall_ms() + DEADLINE_MS,
        )
        first = field(1, identity.SerializeToString())
        head = b"\x08" + varint(correlation) + field_head(field_number, len(first) + len(self._constant))
        return head + first + self._constant

    def publish(self, correlation: int) -> bytes:
        """A publish frame."""
        return self._frame(2, correlation)

    def prepare(self, correlation: int) -> bytes:
        """A prepare frame: each record a transaction of its own."""
        return self._frame(3, correlation)

    def commit_all(self, correlation: int, reply: messaging_pb2.PrepareReply) -> bytes:
        """The frame that commits all transactions of a prepared frame."""
        half = reply.batches[0]
        decision = messaging_pb2.Decision(
            shard=half.shard,
            index=half.index,
            batch=half.batch,
            instance=reply.identity.instance,
            sequence=reply.identity.sequence,
            commit_bits=self._all_bits,
        )
        decide = messaging_pb2.DecideRequest(producer_group=self._group, decisions=[decision])
        return messaging_pb2.ProduceRequest(correlation=correlation, decide=decide).SerializeToString()
