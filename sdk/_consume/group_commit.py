"""Decides how the messages that a worker has taken share a transaction under `group_commit=`.

A group of messages holds the row locks of all its messages, so the groups of two workers can deadlock where single
messages would not. PostgreSQL takes a second to notice. Groups therefore run in key order, which usually is the order
of their rows, and after a conflict they run one at a time for a while.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from tallymq._consume.handlers import Worker
from tallymq._consume.received import Work
from tallymq._consume.spec import ConsumerSpec
from tallymq._inbox.inbox import EndedByHandler, NeedsOwnSnapshot

log = logging.getLogger("tallymq")

SERIAL_S = 60.0
"""How long groups run one at a time after a conflict."""


class GroupCommit:
    """Schedules the group commits of one consumer. It changes nothing for a consumer without `group_commit=`."""

    def __init__(self, spec: ConsumerSpec) -> None:
        self._spec = spec
        self._turn = asyncio.Lock()
        self._serial_until = 0.0
        self.is_allowed = True
        """False once the handler has shown that it needs a transaction for each message."""

    @asynccontextmanager
    async def run(self, worker: Worker, works: Sequence[Work]) -> AsyncIterator[Sequence[Work]]:
        """Wait until the group may run, and yield its messages in the order to run them. Each key keeps its order."""
        if not self._spec.group_commit:
            yield works
            return
        loop, conflicts = asyncio.get_running_loop(), worker.conflicts
        has_turn = False
        if loop.time() < self._serial_until:
            # Wait at most one lease, because the running group may never end.
            with suppress(TimeoutError):
                async with asyncio.timeout(self._spec.lease_ms / 1000):
                    has_turn = await self._turn.acquire()
        try:
            yield works if self._spec.concurrency == 1 else sorted(works, key=lambda work: work.message.key_bytes)
        except NeedsOwnSnapshot:
            self.is_allowed = False
            log.warning(
                "The handler of %s, group %s, gets a transaction for each message from now on: its first plain SELECT "
                "follows a lock or a write, and at MySQL's REPEATABLE READ would read an earlier message's snapshot. "
                "To keep group commit, set its connections to READ COMMITTED",
                self._spec.topic,
                self._spec.group,
            )
            raise
        except EndedByHandler:
            self.is_allowed = False
            log.error(
                "The handler of %s, group %s, gets a transaction for each message from now on: it calls a "
                "stored procedure, uses a temporary table that a commit empties, has listeners before and after a "
                "commit, adds a listener to its db, or commits with guard=False",
                self._spec.topic,
                self._spec.group,
            )
            raise
        finally:
            if has_turn:
                self._turn.release()
            if worker.conflicts > conflicts:
                self._serial_until = loop.time() + SERIAL_S
