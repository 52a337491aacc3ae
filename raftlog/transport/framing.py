"""Parses and queues the frames exchanged between nodes. This module does no I/O.

A frame is `u32 payload length, u8 kind, u16 shard` (little-endian), followed by the payload.
"""

import struct
from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

HEADER = struct.Struct("<IBH")
KIND_HELLO = 1
KIND_PING = 2
KIND_REJECTION = 3
"""The reason for rejecting a cluster node, sent as the last frame. Older versions close without it."""
KIND_MESSAGE = 16
"""A Raft message, encoded by `codec`."""
KIND_SNAPSHOT = 17
"""A snapshot chunk or control message, encoded by `snapshot.codec`. Has the lowest priority unless marked urgent."""
KIND_SERVICE = 18
"""A message between the services of two nodes. Sent only to peers whose hello announces support for it."""
KIND_HEARTBEATS = 19
"""The merged heartbeats of idle shards, or the reply. Sent only to peers whose hello announces support for it."""
KINDS_PASSED_ON = frozenset({KIND_MESSAGE, KIND_SNAPSHOT, KIND_SERVICE, KIND_HEARTBEATS})
KINDS = KINDS_PASSED_ON | {KIND_HELLO, KIND_PING, KIND_REJECTION}

RECEIVE_BYTES = 256 * 1024
"""Size of the shared receive buffer. A large frame gets its own buffer."""
JOIN_BYTES_MAX = 64 * 1024
"""Buffers up to this size are joined before sending, because copying them is cheaper than a TLS record each."""

SNAPSHOT_BYTES_MAX = 4 * 1024 * 1024
"""Limit on queued snapshot data per peer. The sender's flow control stays well below it."""
SERVICE_BYTES_MAX = 8 * 1024 * 1024
"""Limit on queued service messages per peer. The service is told when the queue is full."""

Bytes = bytes | bytearray | memoryview


class FrameRefused(Exception):
    """The peer sent an invalid or unexpected frame. The connection must be closed."""


class Frame(NamedTuple):
    """A received frame. The receiver may keep the payload, because its memory is never reused."""

    kind: int
    shard: int
    payload: bytes | memoryview


class FrameReader:
    """Splits a byte stream into frames.

    Receive into `space()`, then call `received(count)`. `payload_bytes_max` may be raised between calls. A small
    payload is copied once; a large one is received directly into its own buffer.
    """

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        self._buffer = bytearray(RECEIVE_BYTES)
        self._view = memoryview(self._buffer)
        self._start = 0
        self._end = 0
        self._large: memoryview | None = None
        self._large_header = (0, 0)
        self._large_filled = 0

    def space(self) -> memoryview:
        """Return the buffer for the next bytes. It is never empty."""
        if self._large is not None:
            return self._large[self._large_filled :]
        return self._view[self._end :]

    def received(self, count: int, *, only_first: bool = False) -> list[Frame]:
        """Consume `count` bytes written into `space()` and return the completed frames. Raises FrameRefused.

        With `only_first`, bytes after the first frame stay unparsed until the next call, whose `count` may be 0.
        """
        if self._large is not None:
            self._large_filled += count
            return self._take_large()
        self._end += count
        frames = []
        while (frame := self._cut()) is not None:
            frames.append(frame)
            if only_first:
                break
        return frames

    def _take_large(self) -> list[Frame]:
        large = self._large
        if large is None or self._large_filled < len(large):
            return []
        self._large = None
        kind, shard = self._large_header
        return [Frame(kind, shard, large.toreadonly())]

    def _cut(self) -> Frame | None:
        held = self._end - self._start
        if held < HEADER.size:
            self._compact(HEADER.size)
            return None
        length, kind, shard = HEADER.unpack_from(self._buffer, self._start)
        if kind not in KINDS:
            raise FrameRefused(f"unknown frame kind {kind}")
        if length > self.payload_bytes_max:
            raise FrameRefused(f"a frame of {length} bytes, at most {self.payload_bytes_max} are allowed here")
        body = self._start + HEADER.size
        if held < HEADER.size + length:
            if HEADER.size + length > RECEIVE_BYTES // 2:
                self._begin_large(length, kind, shard, body)
            else:
                self._compact(HEADER.size + length)
            return None
        self._start = body + length
        frame = Frame(kind, shard, bytes(self._view[body : self._start]))
        if self._start == self._end:
            self._start = self._end = 0
        return frame

    def _begin_large(self, length: int, kind: int, shard: int, body: int) -> None:
        have = self._end - body
        self._large = memoryview(bytearray(length))
        self._large[:have] = self._view[body : self._end]
        self._large_header = (kind, shard)
        self._large_filled = have
        self._start = self._end = 0

    def _compact(self, wanted: int) -> None:
        """Move a partial frame to the front of the buffer if its remainder would not fit."""
        if self._start and RECEIVE_BYTES - self._start < wanted + HEADER.size:
            held = bytes(self._view[self._start : self._end])
            self._view[: len(held)] = held
            self._start, self._end = 0, len(held)


class SendQueue:
    """The frames waiting to be sent to one peer.

    There are four queues, each with its own byte limit. In priority order: urgent, ordinary, service and snapshot.
    """

    def __init__(
        self,
        bytes_max: int,
        urgent_bytes_max: int = 1024 * 1024,
        snapshot_bytes_max: int = SNAPSHOT_BYTES_MAX,
    ) -> None:
        self._bytes_max = bytes_max
        self._urgent_bytes_max = urgent_bytes_max
        self._snapshot_bytes_max = snapshot_bytes_max
        self._queue: deque[tuple[int, list[Bytes]]] = deque()
        self._urgent: deque[tuple[int, list[Bytes]]] = deque()
        self._service: deque[tuple[int, list[Bytes]]] = deque()
        self._snapshots: deque[tuple[int, list[Bytes]]] = deque()
        self.queued_bytes = 0
        self.urgent_bytes = 0
        self.service_bytes = 0
        self.snapshot_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._queue or self._urgent or self._service or self._snapshots)

    def put(self, kind: int, shard: int, payload: Sequence[Bytes], urgent: bool = False) -> bool:
        """Queue a frame. Return False, without queuing it, if its queue is full."""
        length = sum(map(len, payload))
        size = HEADER.size + length
        buffers: list[Bytes] = [HEADER.pack(length, kind, shard), *payload]
        if urgent:
            if self.urgent_bytes + size > self._urgent_bytes_max:
                return False
            self.urgent_bytes += size
            self._urgent.append((size, buffers))
            return True
        if kind == KIND_SNAPSHOT:
            # A single body may exceed the limit, so an empty queue accepts any frame.
            if self._snapshots and self.snapshot_bytes + size > self._snapshot_bytes_max:
                return False
            self.snapshot_bytes += size
            self._snapshots.append((size, buffers))
            return True
        if kind == KIND_SERVICE:
            if self.service_bytes + size > SERVICE_BYTES_MAX:
                return False
            self.service_bytes += size
            self._service.append((size, buffers))
            return True
        if self.queued_bytes + size > self._bytes_max:
            return False
        self.queued_bytes += size
        self._queue.append((size, buffers))
        return True

    def take(self, bytes_max: int) -> list[Bytes]:
        """Dequeue whole frames by priority until `bytes_max` is reached. Return the buffers to write, in order."""
        buffers: list[Bytes] = []
        taken = 0
        while taken < bytes_max:
            if self._urgent:
                size, frame = self._urgent.popleft()
                self.urgent_bytes -= size
            elif self._queue:
                size, frame = self._queue.popleft()
                self.queued_bytes -= size
            elif self._service:
                size, frame = self._service.popleft()
                self.service_bytes -= size
            elif self._snapshots:
                size, frame = self._snapshots.popleft()
                self.snapshot_bytes -= size
            else:
                break
            taken += size
            buffers += frame
        return [b"".join(buffers)] if 0 < taken <= JOIN_BYTES_MAX else join_small(buffers)

    def clear(self) -> None:
        """Drop all queued frames."""
        self._queue.clear()
        self._urgent.clear()
        self._service.clear()
        self._snapshots.clear()
        self.queued_bytes = self.urgent_bytes = self.service_bytes = self.snapshot_bytes = 0


def join_small(buffers: Iterable[Bytes]) -> list[Bytes]:
    """Return the same bytes with consecutive small buffers joined."""
    joined: list[Bytes] = []
    run: list[Bytes] = []
    run_bytes = 0
    for buffer in buffers:
        if run and run_bytes + len(buffer) > JOIN_BYTES_MAX:
            joined.append(b"".join(run))
            run, run_bytes = [], 0
        if len(buffer) > JOIN_BYTES_MAX:
            joined.append(buffer)
        else:
            run.append(buffer)
            run_bytes += len(buffer)
    if run:
        joined.append(b"".join(run))
    return joined
