"""Reassembles bodies from chunks on the receiver, and accepts each only after verifying its checksum."""

import google_crc32c
import msgspec

from tallymq.raftlog.snapshot.messages import BodyChunk
from tallymq.raftlog.snapshot.stage import Stage
from tallymq.raftlog.wal.bodies import BodyCopy


class InvalidSnapshot(Exception):
    """The received data is not a valid snapshot, and all of it is discarded."""


class UnsyncedBodies(msgspec.Struct, frozen=True):
    """Bodies appended to the log. The store may refer to them once `group_commit` is synced."""

    group_commit: int
    number: int
    copies: tuple[BodyCopy, ...]
    bodies_after: int

    @property
    def size_bytes(self) -> int:
        """Total size of the bodies."""
        return sum(copy.length for copy in self.copies)


class Assembly:
    """Reassembles one body at a time, by ascending index. Buffers at most one body."""

    def __init__(self, bodies_after: int = 0) -> None:
        self.last_index = bodies_after
        self._parts: list[BodyChunk] = []

    @property
    def is_open(self) -> bool:
        """Whether a body is partly received."""
        return bool(self._parts)

    def take(self, chunk: BodyChunk, stage: Stage) -> bytes | None:
        """Add the next chunk and return the body if it is complete. Raises InvalidSnapshot for an invalid chunk."""
        if not self.last_index < chunk.index <= stage.index:
            raise InvalidSnapshot
        if chunk.damaged:
            # The sender could neither read the body nor repair it in time.
            self.last_index = chunk.index
            self._parts.clear()
            return None
        if chunk.offset == 0:
            # This may be a restart: the sender found damage midway and repaired the body.
            self._parts.clear()
        if not (self._follows(chunk) and chunk.term <= stage.term):
            raise InvalidSnapshot
        self._parts.append(chunk)
        if not chunk.is_last:
            return None
        body = b"".join([part.data for part in self._parts]) if len(self._parts) > 1 else chunk.data
        self._parts.clear()
        if google_crc32c.value(body) != chunk.crc32c:
            raise InvalidSnapshot
        self.last_index = chunk.index
        return body

    def _follows(self, chunk: BodyChunk) -> bool:
        if not self._parts:
            return chunk.offset == 0
        last = self._parts[-1]
        return chunk.offset == last.offset + len(last.data) and _without_data(chunk) == _without_data(last)


def _without_data(chunk: BodyChunk) -> BodyChunk:
    return msgspec.structs.replace(chunk, offset=0, data=b"", crc32c=0)
