"""A client's background work on its consumers' inboxes: pruning them, or else a warning about a very large one."""

import asyncio
import logging
from collections.abc import Generator

from google.protobuf.message import Message as Protobuf

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.tasks import end_tasks
from tallymq._db.access import opened
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement
from tallymq._inbox.sql import pruning
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable

log = logging.getLogger("tallymq")

PASSES_PER_KEEP = 30
"""Each pass reads all rows of the group, so passes are as rare as lets the table exceed its size by a thirtieth."""
PASS_MS_MIN, PASS_MS_MAX = 10_000, 86_400_000
RETRY_S_MAX = 600.0
"""How often a client looks whether a pass is due, since the client that made the last one may be gone."""
LARGE_ROWS = 5_000_000
FIRST_LOOK_S, LOOK_S = 60.0, 86_400.0


class Upkeep:
    """Belongs to the engine's loop. The pruner is imported on use, since most programs never need it."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._tasks: dict[tuple[Source, str, str], asyncio.Task[None]] = {}
        self._lock = asyncio.Lock()
        """One inbox at a time, so that the client needs one more connection."""
        self._has_warned = False
        self.streaks: list[FailureStreak] = []
        """One for each inbox that is pruned."""

    async def probe(self, source: Source | None) -> None:
        """Raise ConfigurationError if a consumer's inbox is to be pruned and lacks a table for that."""
        if source is None or not self._cluster.settings.inbox_keep_ms:
            return
        try:
            async with opened(source) as database:
                await database.run(pruning.probe)
        except Unavailable as error:
            log.info("The tables for pruning cannot be checked now: %s", error)
        except ConfigurationError as error:
            raise ConfigurationError(f"inbox_keep= cannot work. {error.message}", hint=error.hint) from error

    def add(self, source: Source, group: str, topic: str) -> None:
        """Look after the inbox of a consumer that has joined its group."""
        if (source, group, topic) not in self._tasks:
            work = self._keep_pruning if self._cluster.settings.inbox_keep_ms else self._watch_size
            self._tasks[source, group, topic] = asyncio.create_task(work(source, group, topic))

    async def close(self) -> None:
        """Stop. The next pass of any client does what is left."""
        await end_tasks(self._tasks.values())

    async def _keep_pruning(self, source: Source, group: str, topic: str) -> None:
        from tallymq._pruning.pruning import BUSY, Pruner, Skipped

        keep_ms = self._cluster.settings.inbox_keep_ms
        every_ms = min(max(keep_ms // PASSES_PER_KEEP, PASS_MS_MIN), PASS_MS_MAX)
        streak = FailureStreak(f"Pruning the inbox of {topic}, group {group},")
        self.streaks.append(streak)
        while not self._cluster.closed:
            try:
                async with self._lock, opened(source) as database:
                    pruner = Pruner(self._call, database, group, topic, keep_ms)
                    await pruner.prune(every_ms)
                log.info("Pruned %d inbox rows of %s, group %s", pruner.deleted, topic, group)
                streak.succeeded()
            except (Skipped, TallyError) as error:
                if error.args == (BUSY,):
                    streak.succeeded()
                else:
                    streak.failed(error)
                    log.warning("The inbox of %s, group %s, is not pruned now: %s", topic, group, error)
            await asyncio.sleep(min(every_ms / 1000, RETRY_S_MAX))

    async def _call[Reply: Protobuf](self, request: Protobuf, reply_type: type[Reply], /) -> Reply:
        path = ADMIN + request.DESCRIPTOR.name.removesuffix("Request")
        return await self._cluster.call(path, request, reply_type, self._cluster.settings.timeout_s)

    async def _watch_size(self, source: Source, group: str, topic: str) -> None:
        def is_neglected(dialect: str) -> Generator[Statement, Rows, bool]:
            is_pruned = bool((yield from pruning.horizons(dialect, group, topic)))
            return not is_pruned and (yield from pruning.is_large(dialect, LARGE_ROWS))

        await asyncio.sleep(FIRST_LOOK_S)

        while not self._has_warned:
            try:
                async with self._lock, opened(source) as database:
                    if await database.run(is_neglected) and not self._has_warned:
                        self._has_warned = True
                        log.warning(
                            "tallymq_inbox has more than %s rows, and nothing prunes those of %s, group %s. Give the "
                            'client inbox_keep="30d", or run `tallymq inbox prune`',
                            f"{LARGE_ROWS:,}",
                            topic,
                            group,
                        )
            except TallyError as error:
                log.info("The size of the inbox is unknown: %s", error)
            await asyncio.sleep(LOOK_S)
