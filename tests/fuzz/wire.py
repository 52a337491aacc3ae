"""Fuzz targets for data received on a peer link."""

from contextlib import suppress
from dataclasses import replace
from itertools import product

import google_crc32c

from tallymq.proto.raft_pb2 import Heartbeats
from tallymq.raftlog.membership import (
    Configuration,
    ConfigurationDamaged,
    Place,
    decode_configuration,
    encode_configuration,
    initial_configuration,
)
from tallymq.raftlog.node.heartbeats import MergedHeartbeats
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry, RequestVote, VoteReply
from tallymq.raftlog.snapshot.codec import decode_snapshot, encode_snapshot
from tallymq.raftlog.snapshot.messages import (
    Ack,
    BodyChunk,
    BodyReply,
    BodyRequest,
    Chunk,
    Ending,
    Envelope,
    Installed,
    Offer,
    Refused,
    Resume,
    SnapshotMessage,
)
from tallymq.raftlog.transport import codec
from tallymq.raftlog.transport.framing import (
    KIND_HELLO,
    KIND_MESSAGE,
    KIND_PING,
    Frame,
    FrameReader,
    FrameRefused,
    SendQueue,
)
from tallymq.raftlog.transport.handshake import (
    BootstrapMismatch,
    HelloRefused,
    Identity,
    OtherDirectory,
    encode_rejection,
    reason_of,
)
from tallymq.txn.model import commands
from tallymq.txn.model.types import Batch
from tallymq.txn.model.types import Identity as FrameIdentity

FRAME_PAYLOAD_MAX = 256 * 1024
IDENTITY = Identity("tests", "node-1", 4, "1", ("node-2", "node-3"))
BOOTSTRAP_MEMBER = replace(IDENTITY, replication_factor=3, bootstrap_digest=b"these founded it")


def read_frames(data: bytes) -> None:
    """Read a stream in chunks whose size the first byte selects. The frames must not depend on the chunking."""
    size = data[0] * 16 + 1 if data else 1
    whole, pieces = _frames(data[1:], len(data) + 1), _frames(data[1:], size)
    assert (whole is None) == (pieces is None), "whether a stream is refused depends on how it was cut"
    assert whole == pieces, "frames depend on how the stream was cut"


def _frames(data: bytes, size: int) -> list[tuple[int, int, bytes]] | None:
    """Return the frames of a stream, or None if it is rejected."""
    reader = FrameReader(FRAME_PAYLOAD_MAX)
    frames: list[Frame] = []
    at = 0
    try:
        while at < len(data):
            space = reader.space()
            assert len(space) > 0, "no room to receive into"
            count = min(len(space), size, len(data) - at)
            space[:count] = data[at : at + count]
            at += count
            frames += reader.received(count)
    except FrameRefused:
        return None
    return [(frame.kind, frame.shard, bytes(frame.payload)) for frame in frames]


def frame_seeds() -> list[bytes]:
    """Streams of one frame and of several, one of them large."""
    queue = SendQueue(1 << 20)
    queue.put(KIND_HELLO, 0, [b"hello"])
    one = b"".join(bytes(piece) for piece in queue.take(1 << 20))
    queue.put(KIND_PING, 0, [b""], urgent=True)
    queue.put(KIND_MESSAGE, 3, [b"x" * 300, b"y" * 70_000])
    queue.put(KIND_MESSAGE, 1, [b"z" * 200_000])
    return [b"\x00" + one, b"\xff" + b"".join(bytes(piece) for piece in queue.take(1 << 20))]


def read_message(data: bytes) -> None:
    """Decode a Raft message. It must be rejected or round-trip."""
    try:
        shard, message = codec.decode_addressed(data)[:2]
    except codec.DecodeError:
        return
    again = b"".join(bytes(piece) for piece in codec.encode_message(shard, message))
    assert codec.decode_addressed(again)[:2] == (shard, message)


def message_seeds() -> list[bytes]:
    """One of each kind."""
    entries = (LogEntry(3, b"first"), LogEntry(4, b""), LogEntry(4, b"third" * 20))
    messages = [
        AppendEntries(4, 9, 17, 3, 16, entries),
        AppendEntries(4, 10, 20, 4, 19),
        AppendReply(4, 9, 20, 18, 0, 1_700_000_000_000, lacks_space=True, rejects_new_replicas=True, has_backlog=True),
        RequestVote(5, 20, 4, pre_vote=True),
        VoteReply(5, granted=True, pre_vote=True),
    ]
    return [b"".join(bytes(piece) for piece in codec.encode_message(2, one)) for one in messages]


def read_entry(data: bytes) -> None:
    """Decode an entry's payload, as received from a peer or read from the log."""
    try:
        codec.decode_entry(7, data)
    except codec.DecodeError, codec.UnknownEntry:
        return


def entry_seeds() -> list[bytes]:
    """Return entries with a publish, a prepare, a decision and other commands without bodies."""
    identity = FrameIdentity(0x1122334455667788, 5, 1_700_000_060_000)
    batch = Batch("orders", 1, 4, 2, 0, 6, 99, (0, 1_700_000_090_000))
    publish = commands.Publish(identity, "", "", (batch, Batch("orders", 2, 4, 1, 0, 3, 98)))
    prepare = commands.Prepare(identity, "bank", "alice", (batch,), 6_000)
    decision = commands.Decision(12, 0, 0x1122334455667788, 5, 0b101, 0b10)
    decide = commands.Decide("bank", "alice", "call", (decision,))
    lease = commands.Lease("workers", "orders", 1, 77, 100, 1 << 20, 30_000, False)
    joined = [
        [(publish, (b"abcdef", b"ghi"))],
        [(prepare, (b"abcdef",)), (decide, ()), (lease, ()), (commands.Barrier(), ())],
    ]
    entries = [codec.encode_entry(1_700_000_000_000, one) for one in joined]
    entries.append(codec.encode_entry(1_700_000_000_000, [*joined[0], *joined[1][:3]], may_pack=True))
    return [b"".join(pieces) for pieces in entries]


def read_hello(data: bytes) -> None:
    """Check a peer's handshake. It must be rejected, or name another node that matches its certificate."""
    for identity, certified in product((IDENTITY, BOOTSTRAP_MEMBER), (None, "node-2")):
        try:
            node = identity.check(data, certified, None).node
        except HelloRefused:
            continue
        assert node != identity.node
        assert certified in (None, node)


def hello_seeds() -> list[bytes]:
    """Return handshakes of a member, a non-member, a bootstrap member with partial placement, and another cluster."""
    return [
        Identity("tests", "node-2", 4, "1", ("node-1",)).hello("node-1"),
        Identity("tests", "node-9", 4, "1", ("node-1",)).hello("node-1"),
        replace(BOOTSTRAP_MEMBER, node="node-2", peers=("node-1",), earlier_runs=(bytes(16),) * 2).hello("node-1"),
        Identity("others", "node-9", 8, "2", ("node-1",)).hello("node-1"),
    ]


def read_turned_away(data: bytes) -> None:
    """Decode a handshake rejection. It must yield a reason or raise HelloRefused."""
    with suppress(HelloRefused):
        reason_of(data)


def turned_away_seeds() -> list[bytes]:
    """Return rejections for a wrong data directory, for different bootstrap members, and for an unknown reason."""
    directory = encode_rejection(OtherDirectory())
    assert reason_of(directory) == OtherDirectory.reason
    return [directory, encode_rejection(BootstrapMismatch()), directory.replace(b"\x01", b"\x63")]


def read_heartbeats(data: bytes) -> None:
    """Decode merged heartbeats. They must name only known shards, or raise DecodeError."""
    with suppress(codec.DecodeError):
        frame = MergedHeartbeats(dict.fromkeys(range(4)), None, None, None, None)._decode(data)
        assert all(shard < 4 for shard, _, _ in zip(frame.shards, frame.terms, frame.indexes, strict=True))


def heartbeat_seeds() -> list[bytes]:
    """Return heartbeats and a reply."""
    listed = {"shards": [0, 3], "terms": [2, 7], "indexes": [10, 1 << 40]}
    frames = Heartbeats(**listed), Heartbeats(**listed, is_reply=True, declined=[3], clock_ms=1_700_000_000_000)
    return [frame.SerializeToString() for frame in frames]


def read_snapshot(data: bytes) -> None:
    """Decode a snapshot frame with a valid checksum. It must be rejected or round-trip."""
    try:
        envelope = decode_snapshot(google_crc32c.value(data).to_bytes(4, "little") + data)
    except codec.DecodeError:
        return
    assert decode_snapshot(b"".join(encode_snapshot(envelope))) == envelope


def snapshot_seeds() -> list[bytes]:
    """One of each kind, without its checksum."""
    part, last = BodyChunk(5, 2, 10, 300, 0, b"x" * 100), BodyChunk(6, 2, 0, 3, 0, b"abc", 99)
    messages: tuple[SnapshotMessage, ...] = (
        Offer(1, 900, 4, b"configuration", 1_700_000_000_000, size_bytes=1 << 40),
        Resume(3, 77, b"key"),
        Chunk(1, 1, bodies=(part, last, BodyChunk(7, 2, 10, 300, 100, b"", damaged=True))),
        Chunk(1, 3, pairs=((b"a", b"1"), (b"a\0", b""), (b"b", b"2" * 40))),
        Ending(1, 4, 3, bytes(range(32))),
        Ack(1, 4),
        Installed(1, 900),
        Refused(9),
        BodyRequest(5),
        BodyReply(5, 2, 30, b"bytes", found=True),
    )
    return [b"".join(encode_snapshot(Envelope(3, "node-1", "node-2+5", 7, each)))[4:] for each in messages]


def read_configuration(data: bytes) -> None:
    """Decode a shard configuration from a peer or the disk. It must be rejected or round-trip."""
    try:
        configuration = decode_configuration(data)
    except ConfigurationDamaged:
        return
    assert decode_configuration(encode_configuration(configuration)) == configuration


def configuration_seeds() -> list[bytes]:
    """Return a single-node configuration and one in the middle of a membership change."""
    alone, other = Place("node-1", "node-1", "10.0.0.1", 7071), Place("node-2", "node-2", "db.example", 7071)
    came = Place("node-3+17", "node-3", "10.0.0.3", 7071, 0x1122334455667788, returning=True, directory=bytes(16))
    return [
        encode_configuration(each) for each in (initial_configuration((alone,)), Configuration((alone, other), (came,)))
    ]
