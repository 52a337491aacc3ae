"""Copies captured shards into a repository, with a reading and a writing thread per node."""

from __future__ import annotations

import hashlib
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed

from tallymq._backup.lock import Lock
from tallymq._backup.manifest import BodyChunk, Chunk, Manifest, ShardBackup
from tallymq._backup.progress import Progress
from tallymq._backup.repository import Repository
from tallymq.cli.backup.capture import NodeSession
from tallymq.proto import admin_pb2 as admin

CHUNK_BYTES = 8 << 20
"""A chunk ends with the page that reaches this size."""
REUSED_BYTES_MIN = 1 << 20
"""A smaller chunk is read again and merged with the next bodies, so that frequent backups leave few tiny files."""


class Copier:
    """Copies what the repository lacks, or with `full` everything. `bytes_per_s` is for all nodes; 0 is no limit."""

    def __init__(
        self,
        repository: Repository,
        lock: Lock,
        previous: Manifest | None,
        progress: Progress,
        *,
        bytes_per_s: int,
        full: bool,
    ) -> None:
        self.read_bytes = self.written_bytes = 0
        self._repository = repository
        self._lock = lock
        self._progress = progress
        self._bytes_per_s = bytes_per_s
        self._stored = {} if full else repository.chunk_sizes()
        self._earlier = {number: shard.bodies for number, shard in enumerate(previous.shards if previous else ())}
        self._copied: dict[int, ShardBackup] = {}
        self._shard_count = 0
        self._counting = threading.Lock()
        self._next_read_s = time.monotonic()
        self._cancelled = threading.Event()

    def copy(self, sessions: Sequence[NodeSession]) -> list[ShardBackup]:
        """Return all shards, in order. After a Failure it may be called again with new sessions."""
        self._copied, self._shard_count = {}, sum(len(session.captured.shards) for session in sessions)
        self._cancelled.clear()
        with ThreadPoolExecutor(len(sessions)) as pool:
            try:
                for copy in as_completed([pool.submit(self._copy_node, session) for session in sessions]):
                    copy.result()
            finally:
                self._cancelled.set()
        return [self._copied[number] for number in sorted(self._copied)]

    def _copy_node(self, node: NodeSession) -> None:
        # States first, because reading one may show that the backup has to start again.
        states = [list(self._state(node, shard.shard)) for shard in node.captured.shards]
        for shard, state in zip(node.captured.shards, states, strict=True):
            bodies = self._earlier[shard.shard] = list(self._bodies(node, shard.shard, shard.index))
            self._copied[shard.shard] = ShardBackup(
                shard.index, shard.term, shard.time_ms, shard.state_format, state, bodies
            )
        node.end()

    def _state(self, node: NodeSession, shard: int) -> Iterator[Chunk]:
        def pages() -> Iterator[tuple[bytes, int]]:
            key = b""
            while data := (page := node.page(shard, admin.BACKUP_PART_STATE, after_key=key)).data:
                key = page.last_key
                yield data, 0

        return (chunk for chunk, _ in self._store_pages(pages()))

    def _bodies(self, node: NodeSession, shard: int, last: int) -> Iterator[BodyChunk]:
        """Yield the earlier chunks that still hold exactly the needed bodies, and new chunks for the ranges between."""
        covered = after = 0
        for chunk in self._earlier.get(shard, ()):
            is_usable = chunk.size >= REUSED_BYTES_MIN and self._stored.get(chunk.sha256) == chunk.size
            if is_usable and self._fingerprint(node, shard, after, chunk.until) == chunk.fingerprint:
                yield from self._new_bodies(node, shard, covered, after)
                yield chunk
                covered = chunk.until
            after = chunk.until
        yield from self._new_bodies(node, shard, covered, last)

    def _new_bodies(self, node: NodeSession, shard: int, after: int, until: int) -> Iterator[BodyChunk]:
        def pages(index: int) -> Iterator[tuple[bytes, int]]:
            while index < until and (data := (page := node.page(shard, admin.BACKUP_PART_BODIES, index, until)).data):
                index = page.last_index
                yield data, index

        for chunk, last in self._store_pages(pages(after)):
            yield BodyChunk(chunk.sha256, chunk.size, last, self._fingerprint(node, shard, after, last))
            after = last

    def _fingerprint(self, node: NodeSession, shard: int, after: int, until: int) -> str:
        self._count_read(0)
        return node.page(shard, admin.BACKUP_PART_FINGERPRINT, after, until).data.hex()

    def _store_pages(self, pages: Iterator[tuple[bytes, int]]) -> Iterator[tuple[Chunk, int]]:
        """Store each chunk while the next is being read. Yield it with the last index of its last page."""
        chunks = self._join_pages(pages)
        with ThreadPoolExecutor(1) as writer:
            joined = next(chunks, None)
            while joined is not None:
                content, index = joined
                storing = writer.submit(self._store, content)
                joined = next(chunks, None)
                yield storing.result(), index

    def _join_pages(self, pages: Iterator[tuple[bytes, int]]) -> Iterator[tuple[bytes, int]]:
        parts, index = list[bytes](), 0
        for data, index in pages:
            self._count_read(len(data))
            parts.append(data)
            if sum(map(len, parts)) >= CHUNK_BYTES:
                yield b"".join(parts), index
                parts = []
        if parts:
            yield b"".join(parts), index

    def _store(self, content: bytes) -> Chunk:
        chunk = Chunk(hashlib.sha256(content).hexdigest(), len(content))
        if self._stored.get(chunk.sha256) != chunk.size:
            self._repository.write_chunk(chunk, content)
            with self._counting:
                self._stored[chunk.sha256] = chunk.size
                self.written_bytes += chunk.size
        return chunk

    def _count_read(self, size_bytes: int) -> None:
        """Report progress and wait for the rate limit. Raises CancelledError once the copy has failed elsewhere."""
        self._lock.renew()
        with self._counting:
            self.read_bytes += size_bytes
            now_s = time.monotonic()
            cost_s = size_bytes / self._bytes_per_s if self._bytes_per_s else 0
            due_s = self._next_read_s = max(self._next_read_s + cost_s, now_s)
        if self._cancelled.wait(due_s - now_s):
            raise CancelledError
        self._progress.detail = f"; {len(self._copied)} of {self._shard_count} shards are done"
        self._progress.add(size_bytes)
