"""Peer messages for snapshot transfer and body repair. `codec` defines their wire format."""

from tallymq.raftlog.apply.state_format import STATE_FORMAT
from tallymq.raftlog.raft.messages import Struct


class Offer(Struct, frozen=True):
    """Leader to follower: offers the state after entry `index` of term `base_term`.

    Attributes:
        configuration: The shard's encoded membership at that index.
        stamped_ms: The latest timestamp up to that index.
        state_format: The state's format version (`state_format.STATE_FORMAT`).
        size_bytes: The estimated size, or 0 if unknown.
    """

    attempt: int
    index: int
    base_term: int
    configuration: bytes = b""
    stamped_ms: int = 0
    state_format: int = STATE_FORMAT
    size_bytes: int = 0


class Resume(Struct, frozen=True):
    """Follower to leader: resume after this body index and this key (empty for none), which are already stored."""

    attempt: int
    bodies_after: int = 0
    pairs_after: bytes = b""


class BodyChunk(Struct, frozen=True):
    """A chunk of a body. `data` is at `offset` in the body, and the body is at `start` in the entry's payload.

    `crc32c` covers the whole body and is valid only in the last chunk. `damaged` cancels the body's earlier chunks.
    """

    index: int
    term: int
    start: int
    total_length: int
    offset: int
    data: bytes
    crc32c: int = 0
    damaged: bool = False

    @property
    def is_last(self) -> bool:
        """Whether this is the body's last chunk."""
        return self.offset + len(self.data) == self.total_length


class Chunk(Struct, frozen=True):
    """Leader to follower: either bodies by ascending index or state pairs by ascending key, never both."""

    attempt: int
    number: int
    bodies: tuple[BodyChunk, ...] = ()
    pairs: tuple[tuple[bytes, bytes], ...] = ()


class Ending(Struct, frozen=True):
    """Leader to follower: ends the transfer, with the count and digest of the state's pairs."""

    attempt: int
    number: int
    pairs: int
    digest: bytes


class Ack(Struct, frozen=True):
    """Follower to leader: all messages through `number` are stored."""

    attempt: int
    number: int


class Installed(Struct, frozen=True):
    """Follower to leader: the follower has applied through `index`, from this snapshot or earlier."""

    attempt: int
    index: int


class Refused(Struct, frozen=True):
    """Follower to leader: the snapshot is invalid, or cannot be accepted now."""

    attempt: int


class BodyRequest(Struct, frozen=True):
    """Requests the bytes of an entry from any member."""

    index: int


class BodyReply(Struct, frozen=True):
    """Reply to `BodyRequest`: the payload bytes from `start`. `found` is False if the peer cannot supply them."""

    index: int
    entry_term: int = 0
    start: int = 0
    data: bytes = b""
    found: bool = False


def size_bytes(message: Chunk | Ending) -> int:
    """Return the size of a message's raw bytes."""
    if isinstance(message, Ending):
        return 0
    bodies = sum(len(body.data) for body in message.bodies)
    return bodies + sum(len(key) + len(value) for key, value in message.pairs)


SnapshotMessage = Offer | Resume | Chunk | Ending | Ack | Installed | Refused | BodyRequest | BodyReply


class Envelope(Struct, frozen=True):
    """A message with its shard, the member IDs of its sender and recipient, and the term."""

    shard: int
    from_member: str
    to_member: str
    term: int
    message: SnapshotMessage
