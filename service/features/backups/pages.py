"""Reads an exported shard in pages, with pauses that leave most of a busy event loop to clients."""

import asyncio
import hashlib
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from msgspec import Struct

from tallymq.proto.backup_records import encode_body, encode_pair
from tallymq.raftlog.errors import BodyDamaged
from tallymq.service.core.errors import Error, Refused

if TYPE_CHECKING:
    from tallymq.raftlog.snapshot.export import ShardExport

PAGE_BYTES = 2 << 20
"""A page ends with the record that reaches this size. Time plays no part, so equal data gives equal chunks."""
PAGE_RECORDS_MAX = 4_096
REPLY_BYTES_MAX = 3 << 20
"""A larger page takes several replies. One body can exceed the message limits of gRPC and of forwarding."""
SLICE_S = 0.004
PROBE_S = 0.001
REST_SHARE = 12
"""The pause as a multiple of the work before it, on a loop that is otherwise fully busy."""
REST_S_MAX = 0.1


class Page(Struct, frozen=True):
    """The fields are those of `GetBackupPageReply` in proto/admin.proto."""

    data: bytes
    last_key: bytes = b""
    last_index: int = 0
    truncated: bool = False

    def cut(self, skip_bytes: int) -> Page:
        """Return what fits one reply, after the first `skip_bytes`."""
        end = skip_bytes + REPLY_BYTES_MAX
        return Page(self.data[skip_bytes:end], self.last_key, self.last_index, end < len(self.data))


class PageReader:
    """Serves one call. `repair(shard, index)` is called for a damaged body."""

    def __init__(self, export: ShardExport, repair: Callable[[int, int], None]) -> None:
        self._export = export
        self._repair = repair
        self._resumed_s = time.monotonic()

    async def state(self, after: bytes) -> Page:
        """Return the pairs that follow a key."""
        records = ((key, encode_pair(key, value)) for key, value in self._export.pairs(after))
        data, last = await self._fill(records, after)
        return Page(data, last_key=last)

    async def bodies(self, after: int, until: int) -> Page:
        """Return the first bodies in (`after`, `until`]."""
        records = ((index, self._body(index)) for index in self._export.body_indexes(after, until))
        data, last = await self._fill(records, after)
        return Page(data, last_index=last)

    async def fingerprint(self, after: int, until: int) -> Page:
        """Return a digest that identifies the bodies in (`after`, `until`], reading only the last whole one.

        An entry holds its timestamp and its producers' random IDs. Two logs that share one therefore have a common
        origin, and by Raft's log matching they share all earlier entries too. Sparse copies of one entry may
        differ, and a restored cluster may need batches that a later backup lacks, so each is identified by itself.
        """
        digest = hashlib.sha256()
        last_whole = 0
        for index in self._export.body_indexes(after, until):
            digest.update(index.to_bytes(8, "big"))
            if identity := self._export.sparse_identity(index):
                digest.update(identity)
            else:
                last_whole = index
            if self._worked_s() >= SLICE_S:
                await self._rest()
        digest.update(self._body(last_whole) if last_whole else b"")
        return Page(digest.digest())

    def _body(self, index: int) -> bytes:
        try:
            return encode_body(self._export.body(index))
        except BodyDamaged as error:
            self._repair(self._export.shard, index)
            raise Refused(Error.BODY_DAMAGED, str(error)) from None

    async def _fill[Position: (bytes, int)](
        self, records: Iterator[tuple[Position, bytes]], last: Position
    ) -> tuple[bytes, Position]:
        page, size = list[bytes](), 0
        for position, record in records:
            page.append(record)
            size, last = size + len(record), position
            if size >= PAGE_BYTES or len(page) >= PAGE_RECORDS_MAX:
                await self._rest()
                break
            if self._worked_s() >= SLICE_S:
                await self._rest()
        return b"".join(page), last

    def _worked_s(self) -> float:
        return time.monotonic() - self._resumed_s

    async def _rest(self) -> None:
        """Yield the loop briefly, and for longer the more of that time other work has used."""
        worked_s, cpu_s = self._worked_s(), time.thread_time()
        await asyncio.sleep(PROBE_S)
        busy = min((time.thread_time() - cpu_s) / PROBE_S, 1.0)
        await asyncio.sleep(min(worked_s * REST_SHARE * busy**2, REST_S_MAX))
        self._resumed_s = time.monotonic()
