"""One outbox shipper's side of the lease: its states, and the transitions between them. `leases` has the SQL."""

import asyncio
import contextlib
import enum
import secrets

from tallymq._db.background_sql import BackgroundSql
from tallymq._outbox import leases
from tallymq._outbox.leases import Round
from tallymq._outbox.shipping import Tenure
from tallymq._produce.engine import Engine


class LeaseState(enum.Enum):
    """What a shipper knows of the lease. `acquire` leads from RELEASED to the next three, and `release` leads back."""

    RELEASED = enum.auto()
    """The shipper ships no rows. The database may name it as the owner until `acquire` finds nothing to do."""
    HELD_ELSEWHERE = enum.auto()
    """The last acquisition found work, and another shipper's lease."""
    UNLOCKING = enum.auto()
    """The last acquisition inherited a locked lease, with nothing to ship. Its tenure exists only to be released."""
    PUBLISHING = enum.auto()
    """The tenure has the fencing token of the last round that committed. The lease is locked, and is renewed."""
    ADVANCING = enum.auto()
    """A further round of the tenure runs, and only its success leads back to PUBLISHING.

    The lease is renewed, but there is no tenure. If the round fails, the current fencing token is unknown, so `release`
    leaves the lease locked, and the next acquisition takes the topics over.
    """


class Leaseholder:
    """Acquires, renews and releases the lease of a producer group. Runs on the engine's loop."""

    def __init__(self, engine: Engine, background_sql: BackgroundSql, group: str) -> None:
        self._engine = engine
        self._background_sql = background_sql
        self._group = group
        self._owner = secrets.token_hex(16)
        self.state = LeaseState.RELEASED
        self.tenure: Tenure | None = None
        """Set in PUBLISHING and UNLOCKING, and in no other state."""
        self._renewing: asyncio.Task[None] | None = None
        """Set in PUBLISHING and ADVANCING, and in no other state."""

    @property
    def has_work(self) -> bool:
        """Whether the tenure needs another round."""
        return self.tenure is not None and self.tenure.has_work

    def may_advance(self, skipped: frozenset[str]) -> bool:
        """Return whether there is a tenure that can go on. A topic that it has left out needs a new tenure."""
        return self.tenure is not None and not self.tenure.must_end and self.tenure.skipped <= skipped

    async def acquire(self, skipped: frozenset[str], holding: frozenset[str]) -> Round | None:
        """Try to take the lease, and return the result of `leases.acquire`. After an error the state is RELEASED."""
        assert self.state is LeaseState.RELEASED
        found = await self._background_sql.run_in_time(
            lambda dialect: leases.acquire(dialect, self._group, self._owner, skipped, holding)
        )
        if found is None:
            return None
        if found.source:
            self.tenure = Tenure(self._engine, found, skipped)
        if found is leases.HELD_ELSEWHERE:
            self.state = LeaseState.HELD_ELSEWHERE
        elif found.rows or found.unfenced - skipped:
            self.state = LeaseState.PUBLISHING
            self._renewing = asyncio.create_task(self._renew())
        elif found.source:
            self.state = LeaseState.UNLOCKING
        return found

    async def advance(self, skipped: frozenset[str], holding: frozenset[str], is_woken: bool) -> Round | None:
        """Run the tenure's next round. Return None if the shipper was superseded; then, or after an error, release."""
        tenure = self.tenure
        assert tenure is not None
        self.state = LeaseState.ADVANCING
        self.tenure = None
        if not await self._background_sql.run_in_time(
            lambda dialect: tenure.advance(dialect, skipped, holding, is_woken)
        ):
            return None
        self.state = LeaseState.PUBLISHING
        self.tenure = tenure
        return tenure.round

    async def release(self) -> None:
        """End the tenure, if there is one. The state is RELEASED afterwards, even if the database fails."""
        if self._renewing is not None:
            self._renewing.cancel()
        tenure = self.tenure
        self.state = LeaseState.RELEASED
        self.tenure = None
        self._renewing = None
        if tenure is not None:
            await self._background_sql.run_in_time(tenure.release)

    async def leave(self) -> None:
        """Release, and remove this owner from the database, so that others need not wait for its lease to expire."""
        await self.release()
        await self._background_sql.run(lambda _dialect: leases.leave(self._group, self._owner))

    async def _renew(self) -> None:
        """Keep the lease while rows are shipped. Otherwise slow shippers would supersede each other forever."""
        while True:
            await asyncio.sleep(leases.LEASE_MS / 3_000)
            # If the lease is lost, the next round finds that out.
            with contextlib.suppress(Exception):
                await self._background_sql.run_in_time(lambda dialect: leases.renew(dialect, self._group, self._owner))
