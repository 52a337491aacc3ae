"""Settles the outbox rows that have a transaction id.

Stored data: shippers up to 0.10.0 could send rows as half messages. Such a shipper stored the half messages, wrote
their markers and each row's transaction id in one database transaction, and then sent the commits. A row that still has
its id is therefore committed in the database, and perhaps in the broker. It must be settled, and never published again.
"""

import logging
from collections.abc import Sequence

from tallymq._db.background_sql import BackgroundSql
from tallymq._db.steps import Plain, Statement
from tallymq._outbox import rows
from tallymq._outbox.leases import Round
from tallymq._outbox.rows import begin_watched
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._produce.lookup import get_transaction
from tallymq._transactions.markers import MarkerCleaner, handle_of
from tallymq._transport.errors import UNAUTHENTICATED
from tallymq.exceptions import (
    AlreadyCommitted,
    AlreadyRolledBack,
    HandleExpired,
    Refused,
    TallyError,
    UnknownTransaction,
)
from tallymq.proto import admin_pb2

log = logging.getLogger("tallymq")

DECIDE_S = 10.0
"""The timeout for a decision."""
ASK_S = 3.0
"""The timeout for looking up a transaction. Short, because nothing is shipped meanwhile."""
SKIP_S = 10.0
"""How long a topic is skipped when it has rows in a transaction whose outcome is not yet known."""
FOREIGN_S = 600.0
"""How long a transaction that this client is not allowed to decide is left to its own producer and to checks."""


class LegacyRows:
    """Settles rows that were sent as half messages. Runs on the engine's loop.

    It adds the topics that must wait to `skipped_until`, which it shares with the shipper's loop.
    """

    def __init__(
        self,
        engine: Engine,
        background_sql: BackgroundSql,
        cleaner: MarkerCleaner,
        skipped_until: dict[str, float],
    ) -> None:
        self._engine = engine
        self._background_sql = background_sql
        self._cleaner = cleaner
        self._skipped_until = skipped_until
        self._left_until: dict[str, float] = {}
        """The topics with transactions that this client is not allowed to decide. Each has the loop time until which
        the decision is left to others.
        """

    async def _decide(self, handle: HalfHandle) -> None:
        try:
            await self._engine.decide(handle, True, DECIDE_S)
        except AlreadyCommitted:
            pass
        except HandleExpired:
            # Keep the marker, in case a check still arrives.
            return
        self._cleaner.confirmed(handle.id)

    async def settle(self, held: Round) -> None:
        """Resolve the rows that a shipper has sent as half messages, but whose commit it has not confirmed.

        While an outcome is unknown, only later rows of the same topics wait.
        """
        decided: list[str] = []
        try:
            for identity, numbers in _by_transaction(held.shipped).items():
                if not self._skipped_until.keys().isdisjoint(held.topics[identity]):
                    continue
                try:
                    await self._settle_one(identity)
                except UnknownTransaction:
                    # The broker forgets a transaction an hour after its decision. The marker shows that it committed.
                    pass
                except AlreadyRolledBack as error:
                    # The transaction was rolled back by an operator, or by a check that found no marker. The
                    # application's work did commit, so the rows are kept for inspection.
                    log.error("Transaction %s of the outbox was rolled back in the broker; its rows stay", identity)
                    await self._set_aside(numbers, error, identity)
                    continue
                except TallyError as error:
                    now, topics = self._engine.loop.time(), held.topics[identity]
                    is_final = isinstance(error, Refused) and not error.retryable and error.name != UNAUTHENTICATED
                    if is_final and now >= max(self._left_until.setdefault(each, now + FOREIGN_S) for each in topics):
                        log.error("Transaction %s of the outbox cannot be decided here: %s", identity, error)
                        await self._set_aside(numbers, error, identity)
                        continue
                    self._skipped_until |= dict.fromkeys(topics, now + SKIP_S)
                    if not is_final:
                        raise
                    continue
                decided.append(identity)
        finally:
            await self._delete(decided)

    def note_settled(self) -> None:
        """Note that a round has found no unconfirmed rows."""
        if not self._skipped_until:
            self._left_until.clear()

    async def _settle_one(self, identity: str) -> None:
        found = await get_transaction(self._engine.cluster, identity, ASK_S)
        if found.state == admin_pb2.TRANSACTION_STATE_COMMITTED:
            # Do not send the commit again. It might be rejected if the original shipper had another certificate.
            self._cleaner.confirmed(identity)
        else:
            await self._decide(handle_of(found, identity))

    async def _set_aside(self, numbers: Sequence[int], error: TallyError, identity: str = "") -> None:
        await self._background_sql.run_in_time(lambda dialect: rows.set_aside(dialect, numbers, error.name, identity))

    async def _delete(self, identities: Sequence[str]) -> None:
        if identities:
            await self._background_sql.run_in_time(
                lambda dialect: delete(dialect, self._engine.settings.group, identities)
            )


def delete(dialect: str, group: str, identities: Sequence[str]) -> Plain:
    """Delete the rows of transactions that the broker has confirmed."""
    # Use a READ COMMITTED transaction. Otherwise MySQL takes gap locks, which block the application's inserts.
    yield from begin_watched(dialect)
    # Delete by row id. A DELETE by transaction id may scan on MariaDB, and wait for the rows of open transactions.
    numbers = yield from rows.shipped_in(group, identities)
    yield from rows.delete(dialect, numbers)
    yield Statement("COMMIT")


def _by_transaction(identities: Sequence[tuple[int, str]]) -> dict[str, list[int]]:
    """Group row ids by their transaction."""
    transactions: dict[str, list[int]] = {}
    for number, identity in identities:
        transactions.setdefault(identity, []).append(number)
    return transactions
