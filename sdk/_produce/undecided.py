"""The half messages whose database transactions have ended, until the broker is known to have their decisions."""

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from tallymq._base.backoff import backoff_s
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.lookup import get_transaction
from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import AlreadyDecided, HandleExpired, TallyError, UnknownTransaction
from tallymq.proto import admin_pb2

LEFT_MAX = 1_000
"""The most half messages that are remembered after they were left to a check. The oldest are forgotten first."""
PAUSE_S_MIN = 0.1
PAUSE_S_MAX = 1.0
_DECIDED = (AlreadyDecided, HandleExpired, UnknownTransaction)
"""The broker forgets only decided transactions."""

IsOpen = Callable[[], bool]
"""Returns whether the outer transaction that a session had joined is still open. Thread-safe."""


@dataclass(slots=True)
class _Half:
    handle: HalfHandle
    commit: bool | None
    """None if only a check can find the outcome."""
    is_open: IsOpen | None

    @property
    def has_ended(self) -> bool:
        return self.is_open is None or not self.is_open()


class Undecided:
    """`resend` sends a decision in the background again. Belongs to the engine's loop."""

    def __init__(self, cluster: ClusterAccess, resend: Callable[[HalfHandle, bool], object]) -> None:
        self._cluster = cluster
        self._resend = resend
        self._sending: dict[str, asyncio.Future[Any]] = {}
        """The decisions that are on their way, by transaction id."""
        self._left: dict[str, _Half] = {}
        """The half messages that wait for a check, unless one has decided them since."""

    def __bool__(self) -> bool:
        return bool(self._sending or self._left)

    def sent(self, handle: HalfHandle, commit: bool, future: asyncio.Future[Any]) -> None:
        """Follow a decision that no caller waits for."""
        self._left.pop(handle.id, None)
        self._sending[handle.id] = future
        future.add_done_callback(partial(self._answered, handle, commit))

    def _answered(self, handle: HalfHandle, commit: bool, done: asyncio.Future[Any]) -> None:
        if self._sending.get(handle.id) is not done:
            return
        del self._sending[handle.id]
        if done.cancelled() or not isinstance(done.exception(), (type(None), *_DECIDED)):
            self.leave([handle], commit)

    def leave(self, handles: Sequence[HalfHandle], commit: bool | None = None, is_open: IsOpen | None = None) -> None:
        """Remember half messages that are left to a check."""
        for handle in handles:
            self._left[handle.id] = _Half(handle, commit, is_open)
            if len(self._left) > LEFT_MAX:
                del self._left[next(iter(self._left))]

    async def wait(self, deadline: float) -> bool:
        """Return whether the broker has the decisions of all ended transactions by `deadline` (loop time)."""
        ids = [each for each, half in self._left.items() if half.has_ended]
        ids += self._sending
        try:
            async with asyncio.timeout_at(deadline):
                for retry in itertools.count():
                    await self._try_once(ids, deadline)
                    ids = [each for each in ids if each in self._left or each in self._sending]
                    if not ids:
                        break
                    await asyncio.sleep(backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX))
        except TimeoutError, TallyError:
            return False
        return True

    async def _try_once(self, ids: Sequence[str], deadline: float) -> None:
        left = [self._left[each] for each in ids if each in self._left]
        for half in left:
            if half.commit is not None:
                self._resend(half.handle, half.commit)
        if sending := [self._sending[each] for each in ids if each in self._sending]:
            # Unlike gather, this does not cancel the decisions at the timeout.
            await asyncio.wait(sending)
        for half in left:
            if half.commit is None and not await self._ask(half.handle.id, deadline):
                # Checks go by age, so the later ones are in doubt too.
                return

    async def _ask(self, identity: str, deadline: float) -> bool:
        """Return whether a check has decided a half message, and forget it if so. Raises TallyError."""
        with contextlib.suppress(UnknownTransaction):
            found = await get_transaction(self._cluster, identity, deadline - self._cluster.loop.time())
            if found.state == admin_pb2.TRANSACTION_STATE_IN_DOUBT:
                return False
        self._left.pop(identity, None)
        return True
