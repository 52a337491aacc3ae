"""Chooses the delivery path of a database transaction's messages: the broker, or the outbox table.

After the broker has been unavailable once, messages go straight to the outbox, so that transactions do not each wait
for a timeout. The outbox shipper detects the recovery. While some shards still lack a leader, only transactions that
publish to topics on those shards keep using the outbox.

A message whose key already has rows in the outbox always goes there too, which keeps the order per key. The query for
such rows uses a separate connection, so it sees all committed rows whatever the application's isolation level. The
query runs while the application holds its row locks, so an earlier writer of the same rows has committed, outbox row
included.

That query cannot use the application's transaction: on MySQL, a plain read would see an old snapshot, and a locking
read would take gap locks and deadlock.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence

from tallymq._base.records import Outgoing
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.reach import Reach
from tallymq._outbox import rows as outbox
from tallymq._produce.engine import Engine
from tallymq.exceptions import ClosedError, ConfigurationError, TallyError
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")


class Deferred(Exception):
    """Signals that the transaction's messages must be written to the outbox, under this producer group."""

    def __init__(self, group: str) -> None:
        super().__init__(group)
        self.group = group


def holding_topics(engine: Engine) -> frozenset[str]:
    """Return the known topics on which the later rows of a key wait behind a rejected row of that key."""
    return engine.routes.ordered_by_key if engine.settings.on_rejected == "wait" else frozenset()


def may_hold_keys(engine: Engine, topic: str) -> bool:
    """Return whether a topic is in `holding_topics`, or might be because its route is still unknown."""
    is_unknown = engine.settings.on_rejected == "wait" and topic not in engine.routes.topics
    return is_unknown or topic in holding_topics(engine)


async def refresh_order(engine: Engine, topics: Collection[str], timeout_s: float) -> None:
    """Fetch the routes of these topics again, before a row is allowed to pass a rejected row. Raises TallyError.

    A topic may have been deleted and created again with key order, and a publish with the old route would succeed.
    """
    began, is_fresh = engine.loop.time(), False
    while topics and not is_fresh:
        # This may join a request that is already running, whose reply may be too old. If so, loop again.
        engine.routes.refresh_soon(topics)
        is_fresh = engine.routes.asked_time >= began
        await engine.routes.refresh_by(began + timeout_s)


class Outbox:
    """Decides whether messages must go to the outbox. Runs on the engine's loop; `reader` queries the database."""

    def __init__(self, engine: Engine, reader: BackgroundSql) -> None:
        self.group = engine.settings.group
        self._engine = engine
        self._reach = Reach(reader, ())
        self._reader = reader
        self._unavailable = False
        self._held_back: frozenset[str] = frozenset()
        """Topics that are unavailable while others are available."""

    async def check(self, messages: Sequence[Outgoing], timeout_s: float) -> None:
        """Raise Deferred if the messages must go to the outbox, or if that cannot be determined in time."""
        if self._unavailable or any(each.topic in self._held_back for each in messages):
            raise Deferred(self.group)
        hashes = sorted({outbox.key_hash(each) for each in messages if each.key})
        if not hashes:
            return
        # Count rejected rows too, because this client's route may be stale. The shipper then decides whether the
        # message may pass the rejected row.
        with_rejected = self._engine.settings.on_rejected == "wait"
        try:
            async with asyncio.timeout(timeout_s):
                await self._reach.check()
                waiting = await self._reader.run(lambda _dialect: outbox.is_waiting(hashes, with_rejected))
        except ConfigurationError:
            raise
        except Exception as error:
            # Use the outbox, which keeps the order in any case. If the database is down, the application's own
            # statements will fail.
            log.warning(
                "The outbox cannot be searched for earlier messages of a key: %s: %s", type(error).__name__, error
            )
            raise Deferred(self.group) from error
        if waiting:
            raise Deferred(self.group)

    def mark_unavailable(self, error: TallyError) -> Deferred:
        """Record that the broker is unavailable and return Deferred. Re-raise an error that a retry cannot fix."""
        # A credential that has stopped working keeps the broker away like an outage, until an operator replaces it.
        is_locked_out = error.name == Error.UNAUTHENTICATED and bool(self._engine.routes.addresses)
        if not (error.retryable or is_locked_out) or isinstance(error, ClosedError):
            raise error
        if not self._unavailable:
            log.warning("The broker cannot be reached; messages go into the outbox until it can: %s", error)
        self._unavailable = True
        return Deferred(self.group)

    def mark_available(self, held_back: frozenset[str] = frozenset()) -> None:
        """Record that the broker is available, except for the topics in `held_back`."""
        if self._unavailable or held_back != self._held_back:
            exception_note = f", except for {len(held_back)} topics with a leaderless shard" if held_back else ""
            log.info("The broker can be reached again%s", exception_note)
        self._unavailable = False
        self._held_back = held_back

    @property
    def is_fully_available(self) -> bool:
        """Whether the broker is available for all topics."""
        return not self._unavailable and not self._held_back
