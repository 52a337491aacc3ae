"""Keeps a group that starts at the latest message from starting there again after a restore has lost it.

A group that is newer than the backup looks new to the restored cluster. It would pass the messages that have been
resent or published since the restore. So each start leaves an inbox row, whose id has a hash of the topic and the
cluster's epoch. A group whose rows are all from earlier epochs starts where the present epoch begins.
"""

import hashlib
from collections.abc import Awaitable
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import replace

from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.sources import without_sessions
from tallymq._db.steps import Plain, Statement, begin, text
from tallymq._db.tables import probe
from tallymq._inbox.dead_letter_rows import Place
from tallymq._inbox.rows import InboxRows
from tallymq._runtime.renaming import CheckPostponed
from tallymq._transport.routes import Routes
from tallymq.exceptions import ConfigurationError

_HASH_DIGITS = 19
_SELECT = "SELECT MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? AND message_id BETWEEN ? AND ?"


class StartRows:
    """The start rows of one consumer. It has none if it starts at the earliest message, or has no inbox."""

    def __init__(self, spec: ConsumerSpec, executor: Executor) -> None:
        self._spec = spec
        self._prefix = hashlib.sha256(f"{spec.topic}:started".encode()).hexdigest()[:_HASH_DIGITS]
        self._epoch = 0
        self._sql: BackgroundSql | None = None
        if spec.source is not None and not spec.from_start:
            # Sessions that span several databases have no single engine to query.
            with suppress(ConfigurationError):
                self._sql = BackgroundSql(without_sessions(spec.source), executor)

    async def start_of(self, routes: Routes, deadline: float, timeout_s: float) -> ConsumerSpec:
        """Return the options with which the consumer starts. Raises TallyError, such as CheckPostponed."""
        if self._sql is None:
            return self._spec
        await routes.refresh_by(deadline)
        epoch = self._epoch = routes.epoch
        if not epoch:
            return self._spec
        found: list[int] = []

        def read(_dialect: str) -> Plain:
            bounds = [self._prefix.ljust(32, "0"), self._prefix.ljust(32, "9")]
            ((name,),) = (yield Statement(_SELECT, [self._spec.group, *bounds])).rows
            if name is not None:
                found.append(int(text(name)[_HASH_DIGITS:]))

        if not await _is_answered(self._sql.run(read), timeout_s):
            raise CheckPostponed(self._spec, "database", "It may be one that the cluster's restore has lost.")
        if found and found[0] < epoch:
            return replace(self._spec, start_at_ms=self._spec.restored_start_ms(epoch))
        return self._spec

    async def record(self, timeout_s: float) -> None:
        """Store that the group has its position in this epoch. An outage of the database leaves that to a restart."""

        def insert(dialect: str) -> Plain:
            yield from begin(dialect)
            row = (f"{self._prefix}{self._epoch:013}", Place(self._spec.topic, 0))
            yield from InboxRows(self._spec.group).insert(dialect, [row])
            yield Statement("COMMIT")

        if self._sql is not None:
            await _is_answered(self._sql.run(insert), timeout_s)


async def _is_answered(work: Awaitable[None], timeout_s: float) -> bool:
    """Return False in an outage of the database."""
    # The inbox may be open only to a handler's own connection, as with row-level security by tenant.
    with suppress(ConfigurationError):
        return await probe(work, "tallymq_inbox", timeout_s)
    return True
