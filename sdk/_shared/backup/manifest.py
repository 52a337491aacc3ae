"""A manifest lists all chunks of one backup. Its file is JSON, with a format version and a checksum."""

import hashlib
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from tallymq._shared.backup.errors import BackupError
from tallymq.proto.refusals import Error

FORMAT_VERSION = 1
MANIFEST_BYTES_MAX = 1 << 30
"""Enough for about 40 TB of chunks."""
CHUNK_BYTES_MAX = 32 << 20
ID_PATTERN = r"\d{8}-\d{6}-\d{3}"
DIGEST_PATTERN = "[0-9a-f]{64}"

_Number = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Time = Annotated[int, Meta(ge=0, le=1 << 47)]


def id_at(time_ms: int) -> str:
    """Return the ID of a backup taken at this time. It is the time in UTC, so IDs sort by age."""
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y%m%d-%H%M%S}-{time_ms % 1000:03}"


def time_of(backup_id: str) -> int:
    """Return the time in an ID. Raises ValueError if the ID has no valid time."""
    return round(datetime.strptime(backup_id, "%Y%m%d-%H%M%S-%f").replace(tzinfo=UTC).timestamp() * 1000)


class Chunk(Struct, frozen=True):
    """A file of records (`proto.backup_records`), named by its SHA-256."""

    sha256: Annotated[str, Meta(pattern=rf"^{DIGEST_PATTERN}\Z")]
    size: Annotated[int, Meta(ge=1, le=CHUNK_BYTES_MAX)]


class BodyChunk(Chunk, frozen=True):
    """The needed bodies after those of the previous chunk, through index `until`, and a node's fingerprint of them."""

    until: _Number
    fingerprint: str


class ShardBackup(Struct, frozen=True):
    """A shard after the entry with this index, term and timestamp."""

    index: _Number
    term: _Number
    time_ms: _Number
    state_format: _Number
    state: list[Chunk]
    bodies: list[BodyChunk]


class Clock(Struct, frozen=True):
    """The clock of the machine that took a backup.

    `ahead_ms` is how far it was ahead of the cluster's time without its recent jumps, or 0 if no node told that.
    """

    time_ms: _Time
    ahead_ms: int


class Manifest(Struct, frozen=True, omit_defaults=True):
    """One backup. `shards` has every shard, in order, and `version` is the software version of a node."""

    cluster: str
    version: str
    time_ms: _Time
    """The time in the ID. It is later than that of all earlier backups, even if a clock was wrong."""
    shards: Annotated[list[ShardBackup], Meta(min_length=1)]
    clock: Clock | None = None
    """Stored data: a backup from before 0.5.0 lacks this field. Its `time_ms` is the clock's time."""

    @property
    def taken_ms(self) -> int:
        """When the backup was taken, by the clock of the machine that took it."""
        return self.clock.time_ms if self.clock else self.time_ms

    @property
    def id(self) -> str:
        """The name by which operators choose it."""
        return id_at(self.time_ms)

    @property
    def size_bytes(self) -> int:
        """The size of all its chunks, including those that it shares."""
        return sum(chunk.size for chunk in self.chunks())

    def chunks(self) -> Iterator[Chunk]:
        """Yield all chunks."""
        for shard in self.shards:
            yield from shard.state
            yield from shard.bodies


class _File(Struct):
    format: int
    sha256: str = ""
    backup: msgspec.Raw = msgspec.Raw()


def encode_manifest(manifest: Manifest) -> bytes:
    """Return the content of a manifest's file."""
    content = msgspec.json.encode(manifest)
    return msgspec.json.encode(_File(FORMAT_VERSION, hashlib.sha256(content).hexdigest(), msgspec.Raw(content)))


def decode_manifest(content: bytes, backup_id: str) -> Manifest:
    """Return the manifest in the file of a backup. Raises BackupError."""
    try:
        file = msgspec.json.decode(content, type=_File)
        if file.format > FORMAT_VERSION:
            message = f"Backup {backup_id} has format {file.format}, and this version reads format {FORMAT_VERSION}."
            raise BackupError(Error.BACKUP_TOO_NEW, message)
        if file.format != FORMAT_VERSION or hashlib.sha256(bytes(file.backup)).hexdigest() != file.sha256:
            raise ValueError("its checksum does not match")
        manifest = msgspec.json.decode(file.backup, type=Manifest)
        if manifest.id != backup_id:
            raise ValueError(f"it describes backup {manifest.id}")
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise BackupError(Error.BACKUP_DAMAGED, f"The manifest of backup {backup_id} is damaged: {error}.") from None
    return manifest
