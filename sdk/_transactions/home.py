"""Watches the home database, that of `checker=`, and refuses transactions that run in another one.

The caller may hold the last connection of a pooler, so the home database is probed in the background, and callers wait
only briefly for the result. If the two databases cannot be compared in time, the transaction goes on. That is safe for
half messages, because their stamps name the database in which the transaction really runs.

Outbox rows carry no stamp, so a transaction that writes them is refused in two more cases. The first is that the home
database is still unknown and several schemas have an outbox. The second is that `checker=` has never been reachable,
and no outbox shipper of the group has ever worked in the transaction's database.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from tallymq._base.settings import Settings
from tallymq._base.tasks import stop_tasks
from tallymq._db import lineage
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.identity import Identity, Stamp, identify
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq.exceptions import ConfigurationError, Unavailable
from tallymq.types import jitter

log = logging.getLogger("tallymq")

WAIT_S_MAX = 2.0
"""The longest time that a caller waits for the home database, since the caller may be holding a connection."""
RETRY_S = 10.0
FORMER_MAX = 64
_HINT = (
    "Publish from the database and schema of database= (or checker=), and keep the tallymq_ tables out of tenants' "
    "schemas. Another database needs a client of its own, with its own service= (or group=)."
)


@dataclass(slots=True)
class Expected:
    """The database in which the next transaction is expected to run. Any thread may read it; `Home` writes it."""

    identity: Identity | None = None
    is_unreachable: bool = False
    """Whether connecting to `checker=` has failed, and has never succeeded in this process."""
    confirmed_at: float = -math.inf
    """The monotonic time at which a transaction last verified `identity` on its own connection.

    Unlike the other fields, this one is written by the transactions' threads.
    """


class Home:
    """Tracks the identity of the home database. Runs on the engine's loop.

    `probe` raises ConfigurationError if a table or a privilege is missing.
    """

    def __init__(
        self,
        settings: Settings,
        background_sql: BackgroundSql,
        probe: Callable[[], Awaitable[None]],
        expected: Expected,
        *,
        by_status: bool,
    ) -> None:
        self._settings = settings
        self._background_sql = background_sql
        self._probe: Callable[[], Awaitable[None]] | None = probe
        self._expected = expected
        self._by_status = by_status
        self._has_lineage = settings.transport.identifies_database and not by_status
        self._identity: Identity | None = None
        self.former: deque[Stamp] = deque(maxlen=FORMER_MAX)
        """The stamps of the servers that held this database earlier in the life of this process."""
        self._unverified: Identity | None = None
        self._error: ConfigurationError | None = None
        self._has_warned = False
        self._looking: asyncio.Task[bool] | None = None
        self._watching: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Start to watch, and wait briefly for the probes. Raises ConfigurationError."""
        await self._wait(self._look(identifies=self._has_lineage), self._brief_s(self._settings.timeout_s))
        if self._has_lineage:
            self._watching = asyncio.create_task(self._watch())

    async def wait_for_probes(self, timeout_s: float) -> None:
        """Wait for the probes, if they have not passed yet. Raises ConfigurationError."""
        if self._looking is not None and (self._error is not None or not self._looking.done()):
            await self._wait(self._look(), timeout_s)

    async def close(self) -> None:
        """Stop watching."""
        await stop_tasks([each for each in (self._watching, self._looking) if each is not None])

    async def admit(self, own: Identity, timeout_s: float) -> None:
        """Raise ConfigurationError if no check or outbox shipper would find what a transaction writes.

        `own` is the identity of the transaction's database.

        Raises Unavailable if several schemas have an outbox, and `checker=` does not answer in time which it reads.
        """
        loop = asyncio.get_running_loop()
        needs_answer = self._identity is None and self._settings.has_shipper and own.has_other_outboxes
        deadline = loop.time() + (timeout_s / 2 if needs_answer else self._brief_s(timeout_s))
        is_current = False
        # Look twice, because the first look may have begun before a failover.
        for _ in range(2):
            if not self._is_home(own):
                is_current = await self._wait(self._look(), deadline - loop.time())
        if not self._is_home(own):
            home = self._identity
            if home is not None and (is_current or self._tables(own) != self._tables(home)):
                raise ConfigurationError(
                    "The transaction runs in another database or schema than database= (or checker=): "
                    f"{self._difference(own)}. No check or outbox shipper would find its messages, so it cannot "
                    "commit.",
                    hint=_HINT,
                )
            if home is None and needs_answer:
                raise Unavailable(
                    "Several schemas have an outbox, and database= (or checker=) has not answered yet which one the "
                    "outbox shipper reads. The transaction cannot commit. Try it again."
                )
            self._unverified = own
        self._expected.identity = own

    def _brief_s(self, timeout_s: float) -> float:
        return timeout_s if self._settings.transport.waits_for_probes else min(WAIT_S_MAX, timeout_s / 4)

    def _tables(self, identity: Identity) -> str:
        has_outbox = self._settings.has_shipper and identity.outbox_schema
        return f"{identity.name} (outbox in {identity.outbox_schema})" if has_outbox else identity.name

    def _is_home(self, own: Identity | None) -> bool:
        home = self._identity
        return bool(own and home and own.stamp == home.stamp and self._tables(own) == self._tables(home))

    def _difference(self, own: Identity) -> str:
        assert self._identity is not None
        found, wanted = self._tables(own), self._tables(self._identity)
        return f"{found} on another server" if found == wanted else f"{found} instead of {wanted}"

    async def _wait(self, looking: asyncio.Task[bool], timeout_s: float) -> bool:
        await asyncio.wait([looking], timeout=max(timeout_s, 0))
        if self._error is not None:
            raise ConfigurationError(self._error.message, hint=self._error.hint) from self._error.__cause__
        return looking.done() and not looking.cancelled() and looking.result()

    async def _watch(self) -> None:
        while True:
            assert self._looking is not None
            has_answered = await asyncio.shield(self._looking)
            if self._error is not None:
                log.error("Transactions cannot publish: %s", self._error)
            await asyncio.sleep(jitter(lineage.HEARTBEAT_S if has_answered else RETRY_S))
            self._look()

    def _look(self, *, identifies: bool = True) -> asyncio.Task[bool]:
        """Return the running task that probes and identifies the home database, or start such a task.

        The task's result is whether the database answered.
        """
        if self._looking is None or self._looking.done():
            self._looking = asyncio.create_task(self._probe_and_identify(identifies))
        return self._looking

    async def _probe_and_identify(self, identifies: bool) -> bool:
        if self._probe is not None:
            try:
                await self._probe()
            except ConfigurationError as error:
                self._error, self._expected.identity = error, None
                return False
            self._probe = self._error = None
        if not identifies:
            return False
        try:
            found = await self._identify()
        except Exception as error:  # noqa: BLE001 - any driver error is retried
            log.info("The client's database cannot be identified now: %s: %s", type(error).__name__, error)
            self._expected.is_unreachable = self._identity is None
            return False
        self._expected.is_unreachable = False
        before, self._identity = self._identity, found
        if before is not None and before.name == found.name and before.stamp != found.stamp:
            # Other clients may have named that server without its instance.
            self.former.extend({before.stamp, before.stamp.of_server})
        own, self._unverified = self._unverified, None
        if own is not None and not self._is_home(own):
            log.error(
                "While database= (or checker=) did not answer, transactions ran in %s. Unless the database has "
                "restarted or failed over since, their messages may wait there. %s",
                self._difference(own),
                _HINT,
            )
        if not self._is_home(self._expected.identity):
            self._expected.identity = self._identity
        return True

    async def _identify(self) -> Identity:
        if not self._has_lineage:
            return await self._background_sql.run_in_time(partial(identify, by_status=self._by_status))
        try:
            return await self._background_sql.run_in_time(lineage.heartbeat)
        except Exception as error:
            if not is_missing_table(error) and not is_forbidden(error):
                raise
            if not self._has_warned:
                self._has_warned = True
                log.warning(
                    "database= (or checker=) cannot write tallymq_relay, so transactions that a restart or failover "
                    "of the database aborts may stay in doubt. Run `tallymq doctor`: %s",
                    error,
                )
        return await self._background_sql.run_in_time(lineage.identify_primary)
