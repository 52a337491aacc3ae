"""The backups at one URL. A manifest is written after its chunks and deleted before them, so each is complete.

A chunk of bodies is reused if the needed indexes in its range, and the last of those bodies, are unchanged. Indexes
alone would not do, because a restored cluster uses them again.
"""

import hashlib
import re
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from tallymq._shared.backup import ordering
from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.lock import Lock
from tallymq._shared.backup.manifest import (
    DIGEST_PATTERN,
    ID_PATTERN,
    MANIFEST_BYTES_MAX,
    Chunk,
    Manifest,
    decode_manifest,
    encode_manifest,
    id_at,
)
from tallymq._shared.backup.progress import Progress
from tallymq._shared.backup.storage import DRAFT_SUFFIX, Storage
from tallymq.proto.refusals import Error

READS_AHEAD = 3
_CHUNK_FILE = re.compile(rf"{DIGEST_PATTERN}(\.\w+{re.escape(DRAFT_SUFFIX)})?")


class Repository:
    """Reads and writes manifests and chunks. Every method raises BackupError."""

    def __init__(self, storage: Storage) -> None:
        self.storage = storage

    def ids(self) -> list[str]:
        """Return the IDs of the backups, oldest first."""
        names = self.storage.sizes("backups")
        ids = sorted(name.removesuffix(".json") for name in names if re.fullmatch(rf"{ID_PATTERN}\.json", name))
        now_ms = time.time_ns() // 1_000_000
        return ordering.corrected(ids, self._readable(ids), now_ms) if ids and ids[-1] > id_at(now_ms) else ids

    def _readable(self, ids: Iterable[str]) -> Iterator[Manifest]:
        for backup_id in ids:
            try:
                yield self.read_manifest(backup_id)
            except BackupError as error:
                if error.name not in (Error.BACKUP_DAMAGED, Error.BACKUP_TOO_NEW, Error.UNKNOWN_BACKUP):
                    raise

    def find(self, wanted: str = "latest") -> str:
        """Return the ID of an existing backup, given its ID or "latest"."""
        ids, wanted = self.ids(), wanted.strip().lower().removesuffix(".json")
        if not ids:
            raise BackupError(Error.UNKNOWN_BACKUP, f"There are no backups at {self.storage.url}.")
        if wanted != "latest" and wanted not in ids:
            raise BackupError(Error.UNKNOWN_BACKUP, f"There is no backup {wanted!r}; the latest is {ids[-1]}.")
        return ids[-1] if wanted == "latest" else wanted

    def read_manifest(self, backup_id: str) -> Manifest:
        """Return a verified manifest."""
        content = self.storage.read(f"backups/{backup_id}.json", MANIFEST_BYTES_MAX)
        if content is None:
            raise BackupError(Error.UNKNOWN_BACKUP, f"Backup {backup_id} has been deleted.")
        return decode_manifest(content, backup_id)

    def write_manifest(self, manifest: Manifest) -> None:
        """Complete a backup."""
        self.check_present(manifest)
        self.storage.write(f"backups/{manifest.id}.json", encode_manifest(manifest))

    def chunk_sizes(self) -> dict[str, int]:
        """Return the size of each stored chunk and unfinished draft, by name."""
        return {name: size for name, size in self.storage.sizes("chunks").items() if _CHUNK_FILE.fullmatch(name)}

    def check_present(self, manifest: Manifest) -> None:
        """Check that a backup's chunks exist and have the right sizes, without reading them."""
        sizes = self.chunk_sizes()
        for chunk in manifest.chunks():
            if sizes.get(chunk.sha256) != chunk.size:
                raise self._damaged(chunk, "has the wrong size" if chunk.sha256 in sizes else "is missing")

    def write_chunk(self, chunk: Chunk, content: bytes) -> None:
        """Store or replace a chunk."""
        self.storage.write(f"chunks/{chunk.sha256}", content)

    def read_chunks(self, chunks: Iterable[Chunk]) -> Iterator[bytes]:
        """Yield the verified content of each chunk, reading a few ahead."""
        reads = deque[Future[bytes]]()
        with ThreadPoolExecutor(READS_AHEAD) as pool:
            for chunk in chunks:
                reads.append(pool.submit(self._read_chunk, chunk))
                if len(reads) >= READS_AHEAD:
                    yield reads.popleft().result()
            while reads:
                yield reads.popleft().result()

    def verify(self, backup_id: str, intact: set[str], say: Callable[[str], object]) -> Manifest:
        """Read a backup's chunks, except those in `intact`, and add them to it. `say` gets the progress."""
        manifest = self.read_manifest(backup_id)
        chunks = [chunk for chunk in manifest.chunks() if chunk.sha256 not in intact]
        progress = Progress(say, "Verified", sum(chunk.size for chunk in chunks))
        for chunk, _ in zip(chunks, self.read_chunks(chunks), strict=True):
            intact.add(chunk.sha256)
            progress.add(chunk.size)
        return manifest

    def _read_chunk(self, chunk: Chunk) -> bytes:
        content = self.storage.read(f"chunks/{chunk.sha256}", chunk.size + 1)
        if content is None or hashlib.sha256(content).hexdigest() != chunk.sha256:
            raise self._damaged(chunk, "is missing" if content is None else "does not match its checksum")
        return content

    def _damaged(self, chunk: Chunk, problem: str) -> BackupError:
        return BackupError(Error.BACKUP_DAMAGED, f"The file {self.storage.url}/chunks/{chunk.sha256} {problem}.")

    def select_old(self, wanted: Iterable[str], keep: int, keep_within_ms: int | None) -> list[str]:
        """Return the `wanted` backups or, without any, those that are neither among the latest nor young enough."""
        # Without any manifest, the URL may be a mistake, and its files another program's.
        latest_id = self.find()
        old = sorted(set(map(self.find, wanted))) or self.ids()[:-keep]
        if keep_within_ms is None:
            return old
        now_ms = time.time_ns() // 1_000_000
        latest = self.read_manifest(latest_id)
        is_old = {each.id: ordering.age_ms(each, latest, now_ms) > keep_within_ms for each in self._readable(old)}
        # Only its ID tells the age of a backup whose manifest cannot be read.
        return [each for each in old if is_old.get(each, each < id_at(max(now_ms - keep_within_ms, 0)))]

    def unused_chunks(self, without: Collection[str]) -> dict[str, int]:
        """Return the sizes of the chunks that only these backups need, or none. Fails if another backup is damaged."""
        sizes, used = self.chunk_sizes(), set[str]()
        for backup_id in set(self.ids()).difference(without):
            for chunk in self.read_manifest(backup_id).chunks():
                if sizes.get(chunk.sha256) != chunk.size:
                    raise self._damaged(chunk, f"of backup {backup_id} is missing or has the wrong size")
                used.add(chunk.sha256)
        return {name: size for name, size in sizes.items() if name not in used}

    def prune(self, ids: Collection[str]) -> int:
        """Delete these backups, and every chunk that no other needs. Return the bytes freed."""
        with Lock(self.storage, "prune") as lock:
            unused = self.unused_chunks(ids)
            for name in [*(f"backups/{each}.json" for each in ids), *(f"chunks/{each}" for each in unused)]:
                lock.renew()
                self.storage.delete(name)
        return sum(unused.values())
