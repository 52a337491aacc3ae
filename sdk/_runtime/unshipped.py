"""Notices what a client with half messages misses of its group's outbox: rows that wait, and the keeping of sent rows.

A change back from outbox mode leaves both.
"""

import asyncio
import logging
from collections.abc import Callable, Generator

from tallymq._base.tasks import end_tasks
from tallymq._db import left_behind
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.steps import Rows, Statement
from tallymq._outbox import keeping
from tallymq._outbox.other_groups import waiting_rows_of
from tallymq.types import Health

log = logging.getLogger("tallymq")

IDLE_S = 600.0
"""The pause after a look that has found nothing. Most clients never find anything, and may lack the tables."""


class UnshippedRows:
    """Watches the outbox rows of the client's own producer group. Belongs to the engine's loop."""

    def __init__(self, database: BackgroundSql, group: str, has_sent: Callable[[], bool]) -> None:
        self._group = group
        self._has_sent = has_sent
        self._unkept = left_behind.LeftBehind(database, self._look_for_keeping, _describe_unkept)
        self._left_behind = left_behind.LeftBehind(database, lambda _dialect: waiting_rows_of(group), _describe)
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Start to look, unless that has begun."""
        if not self._tasks:
            self._tasks.append(asyncio.create_task(_watch(self._left_behind, lambda: True)))
            # A process that only receives has nothing to keep.
            self._tasks.append(asyncio.create_task(_watch(self._unkept, self._has_sent)))

    async def close(self) -> None:
        """Stop."""
        await end_tasks(self._tasks)

    def health(self) -> Health:
        """Return its part of the client's health, which affects neither probe. Thread-safe."""
        problems = self._left_behind.health().problems + self._unkept.health().problems
        return Health(is_live=True, problems=problems, background_problems=problems)

    def _look_for_keeping(self, dialect: str) -> Generator[Statement, Rows, left_behind.Work]:
        known = yield from keeping.find(dialect, self._group)
        return {self._group: known.keep_ms} if known is not None and known.keep_ms else {}


async def _watch(found: left_behind.LeftBehind, is_needed: Callable[[], bool]) -> None:
    while True:
        # The first look waits too, so that a short-lived program pays nothing.
        await asyncio.sleep(left_behind.LOOK_S)
        if not is_needed():
            continue
        try:
            await found.check()
        except Exception as error:  # noqa: BLE001 - half messages need neither the tables nor a right to them
            log.debug("tallymq_outbox or tallymq_keeping cannot be read: %s", type(error).__name__)
        if not found.groups:
            await asyncio.sleep(IDLE_S - left_behind.LOOK_S)


def _describe_unkept(group: str) -> str:
    return (
        f"Producer group {group} keeps its sent rows, but this process sends half messages, which leave no copy. A "
        'restore of the cluster would lose them. Set mode="outbox" here, or keep_sent="off" in a process that has it.'
    )


def _describe(group: str) -> str:
    return (
        f"Messages of producer group {group} wait in tallymq_outbox, and nobody is shipping them. This client has no "
        f"outbox, so its messages overtake them. Run `tallymq relay DATABASE_URL --group {group}` until they are sent."
    )
