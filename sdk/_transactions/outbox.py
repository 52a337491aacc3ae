"""Which way the messages of a database transaction go: to the service, or into the outbox of that database.

Rule 1. Once the service was not reached messages go into the outbox, without asking it again: business goes on at its
own pace. The relay finds out when it is back; where some shards have no leader yet, only the topics that need them stay
away, and transactions with messages of those go on into the outbox.
Rule 2. A message whose key has others in the outbox goes there too, whatever the service does: nothing overtakes.
That is asked on a connection of our own, which sees what others committed, whatever the user's transaction sees. It is
asked while the user's own locks are held, so whoever changed the same rows before has committed, outbox row and all.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from tallymq._base.records import Outgoing
from tallymq.databases import outbox
from tallymq.databases.checker import Checker
from tallymq.exceptions import ClosedError, ConfigurationError, TallyError

log = logging.getLogger("tallymq")


class Deferred(Exception):
    """The messages of this transaction go into the outbox of its database, as rows of this producer group."""

    def __init__(self, group: str) -> None:
        super().__init__(group)
        self.group = group


class Outbox:
    """Belongs to the engine's loop. `reader` asks the database; `wake` is called when there is something to ship."""

    def __init__(self, group: str, reader: Checker, wake: Callable[[], None]) -> None:
        self.group = group
        self._reader = reader
        self._wake = wake
        self._away = False
        self._held_back: frozenset[str] = frozenset()
        """Topics that cannot be reached while others can."""

    async def check(self, messages: Sequence[Outgoing], timeout_s: float) -> None:
        """Raise Deferred if these messages have to go by the outbox, or if that is not known in time."""
        if self._away or any(each.topic in self._held_back for each in messages):
            raise Deferred(self.group)
        hashes = sorted({outbox.key_hash(each) for each in messages if each.key})
        if not hashes:
            return
        try:
            async with asyncio.timeout(timeout_s):
                waiting = await self._reader.run(lambda _dialect: outbox.is_waiting(hashes))
        except ConfigurationError:
            raise
        except Exception as error:
            # The outbox keeps the order in any case; whether the database works, the user's statements find out.
            log.warning("Whether a key is in the outbox cannot be asked: %s: %s", type(error).__name__, error)
            raise Deferred(self.group) from error
        if waiting:
            raise Deferred(self.group)

    def not_reached(self, error: TallyError) -> Deferred:
        """Return what to raise for a half that was not stored: Deferred, or the error where waiting cannot help."""
        if not error.retryable or isinstance(error, ClosedError):
            raise error
        if not self._away:
            log.warning("The service cannot be reached; messages go into the outbox until it can: %s", error)
        self._away = True
        return Deferred(self.group)

    def reached(self, held_back: frozenset[str] = frozenset()) -> None:
        """The service is there: new transactions may go to it, but for those with messages of topics held back."""
        if self._away or held_back != self._held_back:
            but = f", but for {len(held_back)} topics with a shard that nobody leads" if held_back else ""
            log.info("The service can be reached again%s", but)
        self._away = False
        self._held_back = held_back

    @property
    def reaches_all(self) -> bool:
        """False from the time that the service was not reached until no topic is held back any more."""
        return not self._away and not self._held_back

    def written(self) -> None:
        """A transaction committed that may have written rows."""
        self._wake()
