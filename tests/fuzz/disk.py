"""Fuzz targets for data read from disk."""

import contextlib
import struct
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path

import msgspec

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import check_format
from tallymq.raftlog.errors import BodyDamaged, DirectoryFormatUnknown, DirectoryRefused, LogDamaged, LogFull
from tallymq.raftlog.maintenance.entry_locations import first_location
from tallymq.raftlog.maintenance.scrubbing import Scrubbing
from tallymq.raftlog.snapshot.stage import Stage, decode_stage, encode_stage
from tallymq.raftlog.storage.data_directory import DataDirectory
from tallymq.raftlog.storage.keys import applied_key, encode_applied, encode_index, first_location_key, scrub_key
from tallymq.raftlog.storage.locations import Location, decode_location, encode_location
from tallymq.raftlog.storage.starts import STARTS_FILE, count_start, note_duplicate
from tallymq.raftlog.wal import payloads
from tallymq.raftlog.wal.checkpoint import Checkpoint, ShardCheckpoint, decode_checkpoint, encode_checkpoint
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.payloads import Base, Position, SegmentStart
from tallymq.raftlog.wal.records import BLOCK_BYTES, HEADER_BYTES, Kind, Record, encode_header, round_up, verify_next
from tallymq.raftlog.wal.segments import segment_name
from tallymq.txn.model import draft, state
from tests.fuzz.samples import sample
from tests.support.memory_disk import Content, MemoryDisk
from tests.support.memory_store import MemoryStore

Pairs = Sequence[tuple[bytes, bytes]]
SCRUBBED = b"\x00" * 18
SALT = 0x0123_4567_89AB_CDEF
SEGMENT_BYTES = 16 * 1024
KINDS = {int(kind): kind for kind in Kind}
DESCRIBED = struct.Struct("BBBBB")
FAR_FROM, FAR = 240, 4_000
SETTINGS = LogSettings(draw_salt=lambda: SALT, segment_bytes=SEGMENT_BYTES, open_files_max=2)


def read_record(data: bytes) -> None:
    """Parse a log record. The result must be invalid, incomplete, or a record that lies within the input."""
    for salt in (SALT, 0):
        found = verify_next(salt, 4096, 0, data, 0, 1 << 20)
        assert found is None or isinstance(found, Record) or found > len(data)
        if isinstance(found, Record):
            assert len(found.payload) + HEADER_BYTES <= len(data)


def record_seeds() -> list[bytes]:
    """Return valid records."""
    seeds = []
    for salt, kind in ((SALT, Kind.ENTRY), (0, Kind.HARD_STATE)):
        header, _ = encode_header(salt, 0, 4096, kind, (b"payload",), 7, shard=1, term=2, index=3)
        seeds.append(header + b"payload")
    return seeds


def recover_bytes(data: bytes) -> None:
    """Recover a log with overwritten bytes. Recovery must succeed or report damage.

    Every three input bytes describe one change. One extra byte means that no other node has the shards, so none may be
    discarded.
    """
    first = segment_name(1, SALT)
    content = bytearray(_sound_node()[0][first])
    for at in range(0, min(len(data) - 2, 300), 3):
        offset, value = struct.unpack_from("<HB", data, at)
        content[offset % len(content)] = value
    _recover({first: bytes(content)}, may_lose=len(data) % 3 != 1)


def recover_records(data: bytes) -> None:
    """Recover a log of well-formed records with arbitrary contents. Recovery must succeed or fail cleanly."""
    _recover({segment_name(1, SALT): _log_of(data)})


def _recover(files: Mapping[str, bytes], pairs: Pairs = (), *, may_lose: bool = True) -> None:
    disk, store = MemoryDisk({name: Content(content) for name, content in files.items()}), MemoryStore(pairs)
    try:
        check_format(store)
        log = NodeLog.open(disk, store, replace(SETTINGS, may_lose=lambda _: may_lose))
    except LogDamaged, LogFull, DirectoryFormatUnknown:
        return
    for shard in (0, 1, 2):
        known = log.shard_state(shard)
        assert known.last_index <= max(known.base_index, known.last_index)
        if known.last_index > known.base_index:
            with contextlib.suppress(BodyDamaged):
                log.read_entry(shard, known.last_index)
        assert first_location(store, shard, known.storage_id) >= 0
        Replica(shard, store, log)
    Scrubbing(log, store, {})
    log.close()


def _log_of(data: bytes) -> bytes:
    """Build a segment with one group commit of the records in `data`: kind, shard, term, index and payload length.

    An index is one byte, so that indexes often collide. The highest values map to indexes far beyond the others, past
    the applied entries that a log keeps. Group commit numbers are not mapped, because recovery tracks every number up
    to the one it reads, which would take nearly all of the time.
    """
    start = SegmentStart(1, 1, Position(0, 0), 0, Position(0, 0))
    payload = payloads.encode_segment(start)
    header, crc = encode_header(SALT, 0, 0, Kind.SEGMENT, (payload,), len(payload))
    segment = bytearray(header + payload)
    segment += bytes(round_up(len(segment)) - len(segment))
    begin = len(segment)
    described, at = [], 0
    while at + DESCRIBED.size <= len(data) and len(described) < 64:
        kind, shard, term, index, length = DESCRIBED.unpack_from(data, at)
        at += DESCRIBED.size
        if index >= FAR_FROM and kind != Kind.GROUP_COMMIT:
            index += FAR
        described.append((kind, shard, term, index, data[at : at + length]))
        at += length
    length = HEADER_BYTES + payloads.GROUP_COMMIT_PAYLOAD_BYTES + sum(HEADER_BYTES + len(one[4]) for one in described)
    round_payload = payloads.encode_group_commit(length, Position(0, 0))
    header, crc = encode_header(SALT, crc, begin, Kind.GROUP_COMMIT, (round_payload,), len(round_payload), index=1)
    segment += header + round_payload
    for kind, shard, term, index, body in described:
        header, crc = encode_header(
            SALT, crc, len(segment), _any_kind(kind), (body,), len(body), shard=shard, term=term, index=index
        )
        segment += header + body
    return bytes(segment) + bytes(max(SEGMENT_BYTES - len(segment), BLOCK_BYTES))


def _any_kind(kind: int) -> Kind:
    """Return the record kind for a number, passing unknown numbers through."""
    return KINDS.get(kind, kind)  # type: ignore[return-value]  # what a later version may write


@cache
def _sound_node() -> tuple[Mapping[str, bytes], Pairs]:
    """Return the segments and the flushed store of a node with a short valid history."""
    disk = MemoryDisk()
    log = NodeLog.open(disk, MemoryStore(), SETTINGS)
    for shard in (0, 1):
        log.append_hard_state(shard, 1, "node-1")
    for index in range(1, 9):
        log.append_entry(index % 2, (index + 1) // 2, 1, [b"payload %d" % index])
        written = log.write_group_commit()
        log.sync()
        if written is not None:
            log.note_synced(written)
    store = MemoryStore()
    check_format(store)
    store.write([(applied_key(shard), encode_applied(3, 1_700_000_000_000)) for shard in (0, 1)])
    store.write([log.location_pair(shard, index) for shard in (0, 1) for index in range(1, 4)])
    store.write(log.checkpoint_pairs({0: 3, 1: 3}))
    log.close()
    store.write([(scrub_key(), SCRUBBED), (first_location_key(0), encode_index(1))])
    return {name: bytes(content.data) for name, content in disk.files.items()}, store.pairs()


def read_store(data: bytes) -> None:
    """Replace the store value that the first byte selects. Recovery must succeed or fail cleanly."""
    files, pairs = _sound_node()
    place = data[0] % len(pairs) if data else 0
    _recover(files, [*pairs[:place], (pairs[place][0], data[1:]), *pairs[place + 1 :]])


def store_seeds() -> list[bytes]:
    """Return each original value."""
    return [bytes([place]) + value for place, (_, value) in enumerate(_sound_node()[1])]


def log_byte_seeds() -> list[bytes]:
    """Return no change, one in the first block, several, and one in an entry with and without other replicas."""
    several = b"".join(struct.pack("<HB", 4096 * n + 17, n) for n in range(1, 5))
    entry = struct.pack("<HB", _sound_node()[0][segment_name(1, SALT)].index(b"payload 3"), 0)
    return [b"", struct.pack("<HB", 10, 1), several, entry, entry + b"\0"]


def log_record_seeds() -> list[bytes]:
    """One record of each kind."""

    def described(kind: int, shard: int, term: int, index: int, payload: bytes) -> bytes:
        return DESCRIBED.pack(kind, shard, term, index, len(payload)) + payload

    base = payloads.encode_base(Base(5, 2, 1, b"configuration"))
    one_each = [
        described(Kind.HARD_STATE, 0, 1, 0, b"node-1"),
        described(Kind.ENTRY, 0, 1, 1, b"payload"),
        described(Kind.ENTRY, 0, 1, 2, b"payload"),
        described(Kind.TRUNCATE, 0, 0, 2, b""),
        described(Kind.BASE, 1, 2, 5, base),
        described(Kind.ENTRY, 1, 2, 6, b"x"),
        described(Kind.BODY_COPY, 1, 2, 3, b"copy"),
        described(Kind.SEAL, 0, 0, 0, b""),
        described(Kind.REPEAT, 0, 1, 1, b"payload"),
        described(Kind.LOSS, 2, 2, 5, payloads.encode_loss(0x1122334455667788, Base(5, 2, 1, b"configuration"))),
    ]
    # No version writes this: a later generation with a lower base index.
    backwards = described(Kind.BASE, 0, 2, FAR_FROM, payloads.encode_base(Base(generation=1)))
    backwards += described(Kind.BASE, 0, 2, 1, payloads.encode_base(Base(generation=2)))
    backwards += described(Kind.ENTRY, 0, 2, 2, b"payload")
    return [b"".join(one_each), *one_each, backwards]


def read_payload(data: bytes) -> None:
    """Decode the payloads of the log's control records."""
    decoders = (
        payloads.decode_segment,
        payloads.decode_group_commit,
        lambda packed: payloads.decode_base(1, 1, packed),
        lambda packed: payloads.decode_loss(1, 1, packed),
    )
    for decode in decoders:
        try:
            decode(data)
        except struct.error:
            continue


def payload_seeds() -> list[bytes]:
    """Return valid payloads of each kind."""
    return [
        payloads.encode_segment(SegmentStart(1, 2, Position(1, 4096), 7, Position(1, 2048))),
        payloads.encode_group_commit(400, Position(1, 4096)),
        payloads.encode_group_commit(
            400, Position(1, 4096), payloads.encode_counts({0: 3, 5: 1}) + payloads.encode_counts({2: 1})
        ),
        payloads.encode_base(Base(5, 2, 1, b"configuration")),
        payloads.encode_loss(0x1122334455667788, Base(5, 2, 1, b"configuration")),
    ]


def read_mark(data: bytes) -> None:
    """Decode the store's checkpoint. It must be rejected or round-trip."""
    try:
        mark = decode_checkpoint(data)
    except DirectoryFormatUnknown, struct.error, UnicodeDecodeError:
        return
    assert decode_checkpoint(encode_checkpoint(mark)) == mark


def mark_seeds() -> list[bytes]:
    """Return marks with no shards and with two."""
    shards = {0: ShardCheckpoint(7, 3, "node-2", Base()), 5: ShardCheckpoint(9, 4, "", Base(4, 2, 1, b"configuration"))}
    return [
        encode_checkpoint(Checkpoint(Position(2, 8192), 40, 99, Position(2, 4096), known)) for known in ({}, shards)
    ]


def read_location(data: bytes) -> None:
    """Decode an entry's location."""
    try:
        location = decode_location(data)
    except struct.error:
        return
    assert encode_location(location) == data


def location_seeds() -> list[bytes]:
    """Return the locations of an entry and of a copied body."""
    return [encode_location(Location(3, 8192, 700, 5)), encode_location(Location(3, 8192, 700, 5, 40))]


def read_stage(data: bytes) -> None:
    """Decode a snapshot's saved progress. It must be discarded or round-trip."""
    stage = decode_stage(data)
    assert stage is None or encode_stage(stage) == data


def stage_seeds() -> list[bytes]:
    """Return progress in the bodies phase and in the key-value phase."""
    bodies = Stage(900, 4, 1, 77, 1_700_000_000_000, b"configuration")
    return [encode_stage(bodies), encode_stage(msgspec.structs.replace(bodies, bodies_after=900, pairs_after=b"key"))]


@cache
def _shapes() -> tuple[type[msgspec.Struct], ...]:
    """Return every struct type of a shard's state."""
    found = [one for one in vars(state).values() if isinstance(one, type) and issubclass(one, state.Struct)]
    return tuple(sorted((one for one in found if one is not state.Struct), key=lambda one: one.__name__))


def read_state(data: bytes) -> None:
    """Decode a store value as each state struct. It must be rejected or round-trip."""
    for shape in _shapes():
        try:
            value = draft.decode(data, shape)
        except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError:
            continue
        assert draft.decode(msgspec.msgpack.encode(value), shape) == value


def state_seeds() -> list[bytes]:
    """Return one value of each struct type."""
    return [msgspec.msgpack.encode(sample(shape)) for shape in _shapes()]


@cache
def _folder() -> Path:
    """Return a temporary folder, in memory if possible."""
    memory = Path("/dev/shm")
    return Path(tempfile.mkdtemp(prefix="tallymq-fuzz-", dir=memory if memory.is_dir() else None)) / "data"


def read_identity(data: bytes) -> None:
    """Read node.json. It must identify this node or raise DirectoryRefused."""
    folder = _folder()
    folder.mkdir(exist_ok=True)
    (folder / "node.json").write_bytes(data)
    try:
        directory = DataDirectory(folder, node="node-1", cluster="tests", shard_count=4, bootstrap_members=["node-1"])
    except DirectoryRefused:
        return
    assert not directory.is_new
    directory.close()


def read_starts(data: bytes) -> None:
    """Read starts.json. The start must be counted, or raise DirectoryRefused and leave the file unchanged."""
    folder = _folder().parent
    (folder / STARTS_FILE).write_bytes(data)
    try:
        assert count_start(folder).number > 1
    except DirectoryRefused:
        assert (folder / STARTS_FILE).read_bytes() == data


def start_seeds() -> list[bytes]:
    """Return the file after one start, near the maximum count, and in a stale copy of the directory."""
    folder = _folder().parent
    (folder / STARTS_FILE).unlink(missing_ok=True)
    count_start(folder)
    first = (folder / STARTS_FILE).read_bytes()
    note_duplicate(folder, "node-2")
    return [first, first.replace(b": 1", b": %d" % ((1 << 63) - 2)), (folder / STARTS_FILE).read_bytes()]


def identity_seeds() -> list[bytes]:
    """Return a complete identity and two with missing fields."""
    return [
        b'{"format": 1, "cluster": "tests", "node": "node-1", "shard_count": 4, "founders": ["node-1"]}',
        b'{"format": 1, "cluster": "tests", "node": "node-1", "shard_count": 4}',
        b'{"format": 1, "cluster": "tests", "node": "node-1"}',
    ]
