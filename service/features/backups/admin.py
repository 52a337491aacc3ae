"""A node's part in a backup: capture the shards that it leads, and serve their content.

The client begins on all nodes, and confirms once all have answered. A node confirms only if its shards have committed
nothing in between, so the captured states all existed at one instant. The pause makes that likely, and correctness does
not depend on it. See docs/decisions/backups.md.
"""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

import structlog
from msgspec import Struct

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.validation import check_present, check_range
from tallymq.raftlog.errors import StoreFailed, TooManyTombstones
from tallymq.service.core import current_change
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.backups.pages import Page, PageReader
from tallymq.txn.model import jumps
from tallymq.txn.model.draft import reading

if TYPE_CHECKING:
    from tallymq.raftlog.snapshot.export import ShardExport

PAUSE_MS_MAX = 4_000
KEY_BYTES_MAX = 128 << 10
SESSIONS_MAX = 4
"""One more ends the session that has been idle longest, which a killed client has probably left behind."""
IDLE_S_MAX = 300.0
WATCH_S = 1.0
DRAIN_POLL_S = 0.001

log = structlog.get_logger("tallymq.service.features.backups.admin")


class CapturedShard(Struct, frozen=True):
    """The fields are those of `BackupShard` in proto/admin.proto."""

    shard: int
    index: int
    term: int
    time_ms: int
    state_format: int
    certain_time_ms: int = 0


class Capture(Struct, frozen=True):
    """The shards that this node has captured, and how many the cluster has."""

    shards: list[CapturedShard]
    shard_count: int


class _Session:
    """One backup on this node. It pauses the shards that are led here, for at most `pause_ms`."""

    def __init__(self, cluster: Cluster, pause_ms: int) -> None:
        loop = asyncio.get_running_loop()
        self.exports: dict[int, ShardExport] = {}
        self.is_confirmed = False
        self.used_s = loop.time()
        self.paused = cluster.led()
        for shard in self.paused:
            shard.pause()
        loop.call_later(pause_ms / 1000, self.resume)

    def resume(self) -> None:
        while self.paused:
            self.paused.pop().resume()

    def close(self) -> None:
        self.resume()
        for export in self.exports.values():
            export.close()


class BackupAdmin:
    """Backup use cases."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sessions: dict[int, _Session] = {}
        self._sweeping: set[int] = set()
        self._tasks = Tasks(lambda error: log.error("clearing tombstones failed", exc_info=error))

    async def begin_backup(self, principal: Principal, session: int, pause_ms: int) -> Capture:
        """Pause the shards that this node leads, wait for their entries in flight, and capture their states."""
        check_present(session, "session")
        check_range(pause_ms, 1, PAUSE_MS_MAX, "pause_ms")
        if session in self._sessions:
            raise self._interrupt(session, "has begun this session before")
        if self._sweeping:
            raise self._interrupt(session, "is clearing deleted keys")
        if len(self._sessions) >= SESSIONS_MAX:
            self._end(min(self._sessions, key=lambda each: self._sessions[each].used_s))
        begun = self._sessions[session] = _Session(self._cluster, pause_ms)
        asyncio.get_running_loop().call_later(WATCH_S, self._watch, session)
        for shard in list(begun.paused):
            exports = self._cluster.host.exports
            while exports.stored_index(shard.number) != shard.last_index:
                await asyncio.sleep(DRAIN_POLL_S)
                if not begun.paused:
                    raise self._interrupt(session, f"has entries of shard {shard.number} in flight")
            begun.exports[shard.number] = exports.open(shard.number)
        captured = [
            CapturedShard(
                each.shard, each.index, each.term, each.stamped_ms, each.state_format, self._certain_ms(each.shard)
            )
            for each in begun.exports.values()
        ]
        return Capture(captured, len(self._cluster.shards))

    def _certain_ms(self, number: int) -> int:
        shard = self._cluster.shards[number]
        return jumps.certain_ms(reading(shard.view), shard.clock.recorded_ms)

    async def confirm_backup(self, principal: Principal, session: int) -> None:
        """Resume the shards. Raises Refused unless the captured states were still the latest when this call arrived."""
        found = self._use(session)
        found.resume()
        shards = [(self._cluster.shards[number], export) for number, export in found.exports.items()]
        if any(shard.last_index != export.index for shard, export in shards):
            raise self._interrupt(session, "resumed writing before all nodes had paused")
        with suppress(Refused):
            # A deposed leader would not know what its successor has committed.
            await asyncio.gather(*[self._cluster.catch_up(shard) for shard, _ in shards])
            found.is_confirmed = all(shard.term == export.term for shard, export in shards)
        if not found.is_confirmed:
            raise self._interrupt(session, "no longer leads its shards")
        for shard, _ in shards:
            await current_change.about_to_change(shard)

    async def get_backup_page(
        self,
        principal: Principal,
        session: int,
        shard: int,
        part: int,
        after_key: bytes,
        after: int,
        until: int,
        skip_bytes: int = 0,
    ) -> Page:
        """Return a page of a captured shard. `part` is a `BackupPart`."""
        check_range(part, pb.BACKUP_PART_STATE, pb.BACKUP_PART_FINGERPRINT, "part")
        check_range(len(after_key), 0, KEY_BYTES_MAX, "the length of after_key")
        found = self._use(session)
        if not found.is_confirmed or shard not in found.exports:
            raise Refused(Error.OUT_OF_RANGE, f"the session has not confirmed shard {shard}")
        export = found.exports[shard]
        reader = PageReader(export, self._cluster.host.exports.repair)
        try:
            if part == pb.BACKUP_PART_STATE:
                return (await reader.state(after_key)).cut(skip_bytes)
            read = reader.bodies if part == pb.BACKUP_PART_BODIES else reader.fingerprint
            return (await read(after, min(until, export.index))).cut(skip_bytes)
        except TooManyTombstones:
            self._sweeping.add(shard)
            self._tasks.start(self._sweep(export))
            raise self._interrupt(session, "is clearing deleted keys") from None
        except StoreFailed as error:
            raise self._interrupt(session, f"cannot read shard {shard}: {error}") from None

    async def end_backup(self, principal: Principal, session: int) -> None:
        """Release what a session retains, if it still exists."""
        self._end(session)

    def _use(self, session: int) -> _Session:
        found = self._sessions.get(session)
        if found is None:
            raise self._interrupt(session, "has restarted, is out of disk space or has waited too long")
        found.used_s = asyncio.get_running_loop().time()
        return found

    def _end(self, session: int) -> None:
        if found := self._sessions.pop(session, None):
            found.close()

    def _interrupt(self, session: int, reason: str) -> Refused:
        self._end(session)
        return Refused(Error.BACKUP_INTERRUPTED, f"{self._cluster.node} {reason}")

    def _watch(self, session: int) -> None:
        """End a session that is abandoned, or whose pinned segments a full disk needs back."""
        loop, found = asyncio.get_running_loop(), self._sessions.get(session)
        if found and loop.time() - found.used_s < IDLE_S_MAX and self._cluster.host.write_error is None:
            loop.call_later(WATCH_S, self._watch, session)
        else:
            self._end(session)

    async def _sweep(self, export: ShardExport) -> None:
        try:
            await self._cluster.host.exports.sweep(export)
        finally:
            self._sweeping.discard(export.shard)
