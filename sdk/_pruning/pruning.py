"""Deletes the old inbox rows of one group and topic, and with them finished sagas and old barriers.

The horizon is committed first, and consumers check it (`tallymq._inbox.horizon`). So nothing is applied twice even if
two pruners overlap, or the group is reset meanwhile. The lease only saves work.
"""

import asyncio
import contextlib
import logging
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple, Protocol

from google.protobuf.message import Message as Protobuf

from tallymq._db.access import OwnConnection
from tallymq._inbox.sql import pruning
from tallymq.databases.schema import IDS_MAX
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.headers import INBOX_PRUNED, inbox_id
from tallymq.sagas import pruning as sagas

log = logging.getLogger("tallymq")

END = (1 << 64) - 1
"""An offset beyond every queue."""
KEPT_MAX = 100_000
"""The most dead letters and redriven messages whose rows a pass can keep."""
RENEW_S = pruning.LEASE_MS / 1000 / 4
BUSY = "another process is pruning it"
TOO_MANY = f"the group has more than {KEPT_MAX:,} dead letters or redriven messages on it"


class Call(Protocol):
    """Makes the administrative call that a request is named after."""

    def __call__[Reply: Protobuf](self, request: Protobuf, reply_type: type[Reply], /) -> Awaitable[Reply]:
        """Return the reply. Raises TallyError."""


class Bound(NamedTuple):
    """A queue's horizon, its first offset from then on, and its end."""

    before_ms: int
    before_offset: int
    end_offset: int

    def covers(self, row: pruning.Row) -> bool:
        """Return whether a row may go. One beyond the end is from an earlier topic, another site or a lost epoch."""
        return row.created_ms < self.before_ms and not self.before_offset <= row.offset < self.end_offset


class Skipped(Exception):
    """The topic is not pruned now. The argument says why."""


class Pruner:
    """One pass over the rows of a group and topic. Its methods raise TallyError and Skipped."""

    def __init__(
        self,
        call: Call,
        database: OwnConnection,
        group: str,
        topic: str,
        keep_ms: int,
        progress: Callable[[int], object] = lambda _: None,
    ) -> None:
        """`progress` gets the number of rows in each batch."""
        self._call, self._database, self._keep_ms = call, database, keep_ms
        self._progress = progress
        self._group, self._topic = group, topic
        self._owner = secrets.token_hex(16)
        self._renewed_s = 0.0
        self._kept_ids: set[str] = set()
        self._kept_places: set[tuple[int, int]] = set()
        self.bounds: dict[int, Bound] = {}
        self.deleted = 0

    async def count(self) -> None:
        """Count what `prune` would delete. It writes nothing."""
        await self._plan()
        await self._walk(dry_run=True)
        await self._prune_sagas(dry_run=True)

    async def prune(self, every_ms: int = 0) -> None:
        """Delete the rows, unless a pass has finished within `every_ms`."""
        await self._database.run(pruning.require_visible)
        await self._take_lease(every_ms)
        is_finished = False
        try:
            await self._plan()
            for queue, bound in self.bounds.items():
                await self._advance(queue, bound)
            await self._walk(dry_run=False)
            await self._prune_sagas(dry_run=False)
            is_finished = True
        finally:
            end = partial(pruning.end_lease, group=self._group, topic=self._topic, owner=self._owner)
            with contextlib.suppress(TallyError, TimeoutError):
                async with asyncio.timeout(pruning.GRACE_S + 1):
                    await self._database.run(partial(end, is_finished=is_finished))

    async def _take_lease(self, every_ms: int) -> None:
        self._renewed_s = time.monotonic()
        arguments = (self._group, self._topic, self._owner, every_ms)
        if not await self._database.run(lambda dialect: pruning.take_lease(dialect, *arguments)):
            raise Skipped(BUSY)

    async def _advance(self, queue: int, bound: Bound) -> None:
        arguments = (self._group, self._topic, queue, bound.before_ms, bound.before_offset)
        await self._database.run(lambda dialect: pruning.advance(dialect, *arguments))

    async def _plan(self) -> None:
        """Find the horizons: `keep_ms` before both clocks, and before the topic's first unfinished or dead message.

        That message may be a second copy, whose row was written earlier and on any queue. A message goes from
        unfinished to dead to redriven, so they are read in this order.
        """
        topic = (await self._call(pb.GetTopicRequest(name=self._topic), pb.GetTopicReply)).topic
        database_ms = await self._database.run(pruning.clock_ms)
        queues = [await self._scan(queue, END) for queue in range(len(topic.queue_shards))]
        first_dead = await self._keep_dead_letters([each.first_offset for each in queues])
        # A reset may have made dead letters unfinished meanwhile.
        again = [await self._scan(queue, END) for queue in range(len(queues))]
        finished_ms = min(min(each.floor_time_ms, each.time_ms) for each in queues + again)
        before_ms = max(1, await self._hold_back(min(finished_ms, database_ms), first_dead) - self._keep_ms)
        for queue, earlier in enumerate(queues):
            now = await self._scan(queue, 0, before_ms)
            self.bounds[queue] = Bound(before_ms, min(now.start_offset, earlier.floor_offset), now.end_offset)
            await self._keep_redriven(queue, earlier.floor_offset, now.redriven_until_offset)

    async def _scan(self, queue: int, offset: int, since_ms: int = 0) -> pb.ScanGroupReply:
        request = pb.ScanGroupRequest(
            group=self._group, topic=self._topic, queue=queue, offset=offset, since_time_ms=since_ms
        )
        return await self._call(request, pb.ScanGroupReply)

    async def _keep_dead_letters(self, first_offsets: list[int]) -> dict[int, int]:
        """Keep their rows, and return each queue's first one that a reset could deliver to the handler again.

        A dead letter has a row if only its acknowledgements were lost. A redrive gives it a new time.
        """
        first: dict[int, int] = {}
        request = pb.BrowseDeadLettersRequest(group=self._group, topic=self._topic, limit=1_000, unchecked=True)
        while True:
            page = await self._call(request, pb.BrowseDeadLettersReply)
            self._keep([each.message_id.hex() for each in page.dead_letters])
            # In a replay epoch, the row has another key.
            self._kept_places.update((each.queue, each.offset) for each in page.dead_letters)
            for each in page.dead_letters:
                is_retained = each.queue >= len(first_offsets) or each.offset >= first_offsets[each.queue]
                if is_retained and not each.reason.startswith(INBOX_PRUNED):
                    first.setdefault(each.queue, each.offset)
            if not page.next:
                return first
            request.after = page.next

    async def _hold_back(self, time_ms: int, first_dead: dict[int, int]) -> int:
        """Limit a time to that of the oldest dead letter. Replayed from before the horizon, it would seem applied."""
        held_ms = time_ms
        for queue, offset in first_dead.items():
            if found := (await self._scan(queue, offset)).messages:
                held_ms = min(held_ms, found[0].visible_time_ms)
        if held_ms < time_ms - self._keep_ms:
            log.warning(
                "Dead letters hold back the pruning of the inbox until they are redriven or deleted. See "
                "`tallymq dead-letter list %s %s`",
                self._group,
                self._topic,
            )
        return held_ms

    async def _keep_redriven(self, queue: int, offset: int, until: int) -> None:
        while offset < until:
            page = await self._scan(queue, offset)
            self._keep([inbox_id(each.message_id.hex(), each.replay_epoch) for each in page.messages if each.redriven])
            offset, until = page.next_offset, min(until, page.stop_offset)

    def _keep(self, ids: list[str]) -> None:
        self._kept_ids.update(ids)
        if len(self._kept_ids) > KEPT_MAX:
            raise Skipped(TOO_MANY)

    async def _walk(self, *, dry_run: bool) -> None:
        latest_ms, after = max(bound.before_ms for bound in self.bounds.values()), ""
        # A queue that the topic does not have is from an earlier topic of this name.
        other = Bound(min(bound.before_ms for bound in self.bounds.values()), 0, 0)
        allowed_s = time.monotonic() + pruning.GRACE_S
        while True:
            # A wait, or many rows that stay, may come before the next deletion.
            self._progress(0)
            rows, after = await self._old_rows(after, latest_ms)
            rows = [
                row
                for row in rows
                if self.bounds.get(row.queue, other).covers(row)
                and row.message_id not in self._kept_ids
                and (row.queue, row.offset) not in self._kept_places
            ]
            if dry_run:
                self._add(len(rows))
            else:
                for start in range(0, len(rows), IDS_MAX):
                    await asyncio.sleep(allowed_s - time.monotonic())
                    allowed_s = await self._delete(rows[start : start + IDS_MAX])
                if time.monotonic() >= self._renewed_s + RENEW_S:
                    await self._take_lease(0)
            if not after:
                return

    def _add(self, rows: int) -> None:
        self.deleted += rows
        self._progress(rows)

    async def _old_rows(self, after: str, before_ms: int) -> tuple[list[pruning.Row], str]:
        return await self._database.run(lambda _dialect: pruning.old_rows(self._group, self._topic, after, before_ms))

    async def _delete(self, rows: list[pruning.Row]) -> float:
        """Delete a batch, and return when the next may begin: handlers get the database for at least as long."""
        began_s = time.monotonic()
        self._add(await self._database.run(lambda dialect: pruning.delete(dialect, self._group, rows)))
        return 2 * time.monotonic() - began_s

    async def _prune_sagas(self, *, dry_run: bool) -> None:
        before_ms = min(bound.before_ms for bound in self.bounds.values())
        finished = sagas.finished_sagas(self._group, self._topic, before_ms)
        if finished is not None and await self._database.run(finished.exist):
            await self._remove(finished, dry_run=dry_run)
        if not await self._database.run(sagas.barriers(self._group, self._topic, before_ms).exist):
            return
        # A step's commands arrive on several topics, so a backlog on any of them needs the barriers of its time.
        reply = await self._call(pb.GetGroupRequest(name=self._group), pb.GetGroupReply)
        if reply.missing_shards:
            raise Skipped("a shard has no leader")
        backlog_ms = max((lag.age_ms for lag in reply.group.lags), default=0)
        before_ms = min(before_ms, reply.time_ms - backlog_ms - self._keep_ms)
        if not dry_run:
            await self._database.run(lambda dialect: sagas.advance_watermark(dialect, self._group, before_ms))
            # A handler's transaction may still see the earlier watermark.
            await asyncio.sleep(pruning.GRACE_S)
        await self._remove(sagas.barriers(self._group, self._topic, before_ms), dry_run=dry_run)

    async def _remove(self, rows: sagas.OldRows, *, dry_run: bool) -> None:
        if dry_run:
            self._add(await self._database.run(rows.count))
            return
        began_s = time.monotonic()
        while deleted := await self._database.run(rows.delete_page):
            self._add(deleted)
            await asyncio.sleep(time.monotonic() - began_s)
            if (began_s := time.monotonic()) >= self._renewed_s + RENEW_S:
                await self._take_lease(0)
