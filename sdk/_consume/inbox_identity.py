"""Identifies the database of an inbox, for the `group_claim` of each consumer that uses it."""

import asyncio
import contextlib
import logging
from collections.abc import Generator

from tallymq._base.tasks import end_tasks
from tallymq._base.threads import DaemonThreads
from tallymq._db import lineage
from tallymq._db.background_sql import HANGING_MAX, BackgroundSql
from tallymq._db.identity import Identity, identify
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq.proto.broker_pb2 import InboxDatabase, ServerHeartbeats

log = logging.getLogger("tallymq")

LOOK_S_MAX = 2.0
"""How long a claim waits for the database. The broker expects the consumer's next call within 5 s."""


class InboxIdentity:
    """Looks at the database on request, one look at a time, numbered from 1. Runs on the engine's loop."""

    def __init__(self, source: Source, *, has_lineage: bool) -> None:
        threads = DaemonThreads(1, "tallymq-identity", left_max=HANGING_MAX)
        self.background_sql = BackgroundSql(source, threads)
        self._has_lineage = has_lineage
        self._looking: asyncio.Task[None] | None = None
        self._looks_ended = 0
        self.looks_begun = 0
        self.database: InboxDatabase | None = None
        """What the last successful look has found."""
        self.found_by_look = 0

    async def look(self) -> None:
        """Wait up to LOOK_S_MAX for a look that begins after this call. It may fail, or go on in the background."""
        wanted = self.looks_begun + 1
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_S_MAX):
                while self._looks_ended < wanted:
                    if self._looking is None or self._looking.done():
                        self._looking = asyncio.create_task(self._look())
                    await asyncio.wait([self._looking])

    async def _look(self) -> None:
        self.looks_begun += 1
        try:
            self.database = await self.background_sql.run_in_time(self._identify)
            self.found_by_look = self.looks_begun
        except Exception as error:  # noqa: BLE001 - after any driver error, the broker asks again
            log.info("The inbox's database cannot be identified now: %s: %s", type(error).__name__, error)
        finally:
            self._looks_ended = self.looks_begun

    def _identify(self, dialect: str) -> Generator[Statement, Rows, InboxDatabase]:
        if dialect == "sqlite" or not self._has_lineage:
            return _message((yield from identify(dialect)), {})
        try:
            # A sink, or a client with only `inbox=`, has no other heartbeat that would show the age of a copy.
            found = yield from lineage.heartbeat(dialect)
        except Exception as error:
            if not is_missing_table(error) and not is_forbidden(error):
                raise
            yield Statement("ROLLBACK")
            return _message((yield from lineage.identify_primary(dialect)), {})
        return _message(found, (yield from lineage.latest_servers()))

    async def close(self) -> None:
        """Stop. It may wait for a connection that hangs."""
        try:
            await end_tasks([self._looking] if self._looking else [])
        finally:
            await self.background_sql.close()


def _message(found: Identity, servers: dict[str, lineage.Period]) -> InboxDatabase:
    rows = [
        ServerHeartbeats(row=row, first_time_ms=period.first_ms, last_time_ms=period.last_ms)
        for row, period in servers.items()
    ]
    digits = found.stamp.text
    return InboxDatabase(dialect=found.dialect, name=found.name, id=digits[:32], instance=digits[32:], servers=rows)
