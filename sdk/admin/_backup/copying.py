"""Copies captured shards into a repository. Each node's next chunk is read while a thread stores the last one."""

import asyncio
import hashlib
import threading
import time
from collections.abc import AsyncIterator, Sequence

from tallymq._base.tasks import run_all
from tallymq._shared.backup.lock import Lock
from tallymq._shared.backup.manifest import BodyChunk, Chunk, Manifest, ShardBackup
from tallymq._shared.backup.progress import Progress
from tallymq._shared.backup.repository import Repository
from tallymq.admin._backup.capture import NodeSession
from tallymq.proto import admin_pb2 as pb

CHUNK_BYTES = 8 << 20
"""A chunk ends with the page that reaches this size."""
REUSED_BYTES_MIN = 1 << 20
"""A smaller chunk is read again and merged with the next bodies, so that frequent backups leave few tiny files."""


class Copier:
    """Copies all but the chunks in `stored`, which has their sizes. `bytes_per_s` is for all nodes; 0 is no limit."""

    def __init__(
        self,
        repository: Repository,
        lock: Lock,
        previous: Manifest | None,
        progress: Progress,
        *,
        bytes_per_s: int,
        stored: dict[str, int],
    ) -> None:
        self.read_bytes = self.written_bytes = 0
        self._repository = repository
        self._lock = lock
        self._progress = progress
        self._bytes_per_s = bytes_per_s
        self._stored = stored
        self._earlier = {number: shard.bodies for number, shard in enumerate(previous.shards if previous else ())}
        self._copied: dict[int, ShardBackup] = {}
        self._shard_count = 0
        self._counting = threading.Lock()
        self._next_read_s = time.monotonic()

    async def copy(self, sessions: Sequence[NodeSession]) -> list[ShardBackup]:
        """Return all shards, in order. After a TallyError it may be called again with new sessions."""
        self._copied, self._shard_count = {}, sum(len(session.captured.shards) for session in sessions)
        await run_all(map(self._copy_node, sessions))
        return [self._copied[number] for number in sorted(self._copied)]

    async def _copy_node(self, node: NodeSession) -> None:
        # States first, because reading one may show that the backup has to start again.
        states = [await self._state(node, shard.shard) for shard in node.captured.shards]
        for shard, state in zip(node.captured.shards, states, strict=True):
            bodies = self._earlier[shard.shard] = await self._bodies(node, shard.shard, shard.index)
            self._copied[shard.shard] = ShardBackup(
                shard.index, shard.term, shard.time_ms, shard.state_format, state, bodies
            )
        await node.end()

    async def _state(self, node: NodeSession, shard: int) -> list[Chunk]:
        async def pages() -> AsyncIterator[tuple[bytes, int]]:
            key = b""
            while (page := await node.page(shard, pb.BACKUP_PART_STATE, after_key=key)).data:
                key = page.last_key
                yield page.data, 0

        return [chunk async for chunk, _ in self._store_pages(pages())]

    async def _bodies(self, node: NodeSession, shard: int, last: int) -> list[BodyChunk]:
        """Return the earlier chunks that still hold exactly the needed bodies, and new ones for the ranges between."""
        found: list[BodyChunk] = []
        covered = after = 0
        for chunk in self._earlier.get(shard, ()):
            is_usable = chunk.size >= REUSED_BYTES_MIN and self._stored.get(chunk.sha256) == chunk.size
            if is_usable and await self._fingerprint(node, shard, after, chunk.until) == chunk.fingerprint:
                found += [*await self._new_bodies(node, shard, covered, after), chunk]
                covered = chunk.until
            after = chunk.until
        return found + await self._new_bodies(node, shard, covered, last)

    async def _new_bodies(self, node: NodeSession, shard: int, after: int, until: int) -> list[BodyChunk]:
        async def pages(index: int) -> AsyncIterator[tuple[bytes, int]]:
            while index < until and (page := await node.page(shard, pb.BACKUP_PART_BODIES, index, until)).data:
                index = page.last_index
                yield page.data, index

        found = []
        async for chunk, last in self._store_pages(pages(after)):
            found.append(BodyChunk(chunk.sha256, chunk.size, last, await self._fingerprint(node, shard, after, last)))
            after = last
        return found

    async def _fingerprint(self, node: NodeSession, shard: int, after: int, until: int) -> str:
        await self._count_read(0)
        return (await node.page(shard, pb.BACKUP_PART_FINGERPRINT, after, until)).data.hex()

    async def _store_pages(self, pages: AsyncIterator[tuple[bytes, int]]) -> AsyncIterator[tuple[Chunk, int]]:
        """Store each chunk while the next is being read. Yield it with the last index of its last page."""
        content, index = await self._next_chunk(pages)
        while content:
            storing, last = asyncio.create_task(asyncio.to_thread(self._store, content)), index
            try:
                content, index = await self._next_chunk(pages)
            finally:
                # Also after a failure, so that nothing is written once the lock is released.
                chunk = await storing
            yield chunk, last

    async def _next_chunk(self, pages: AsyncIterator[tuple[bytes, int]]) -> tuple[bytes, int]:
        parts, index = list[bytes](), 0
        while sum(map(len, parts)) < CHUNK_BYTES and (page := await anext(pages, None)):
            data, index = page
            await self._count_read(len(data))
            parts.append(data)
        return b"".join(parts), index

    def _store(self, content: bytes) -> Chunk:
        chunk = Chunk(hashlib.sha256(content).hexdigest(), len(content))
        if self._stored.get(chunk.sha256) != chunk.size:
            self._repository.write_chunk(chunk, content)
            with self._counting:
                self._stored[chunk.sha256] = chunk.size
                self.written_bytes += chunk.size
        return chunk

    async def _count_read(self, size_bytes: int) -> None:
        """Report progress and wait for the rate limit."""
        await asyncio.to_thread(self._lock.renew)
        self.read_bytes += size_bytes
        now_s = time.monotonic()
        cost_s = size_bytes / self._bytes_per_s if self._bytes_per_s else 0
        self._next_read_s = max(self._next_read_s + cost_s, now_s)
        await asyncio.sleep(self._next_read_s - now_s)
        self._progress.detail = f"; {len(self._copied)} of {self._shard_count} shards are done"
        self._progress.add(size_bytes)
