"""Divides a server's bounded resources among tenants, and keeps a reserve for administrators.

Up to its limit, a pool is first come, first served. Once it is full, two margins open:

- The *headroom*, a quarter of the limit. A holder may take from it for as long as it holds no more than would stay
  free, like a queue under the dynamic thresholds of a network switch. So a holder that filled the pool gets no more,
  and each of the others leaves as much as it takes.
- The *reserve*, a sixteenth, which only the cluster's administrators may use.

A holder is a tenant, all users without a tenant, or all anonymous callers.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import lru_cache

from tallymq.service.core.errors import Error, Refused
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject

ANONYMOUS = "anonymous"


@lru_cache(4_096)
def holder_of(name: str) -> str:
    """Return whose share a principal uses: its tenant's subject, "" without a tenant, or `ANONYMOUS`."""
    return tenant_subject(name) if name else ANONYMOUS


def ceiling(limit: int) -> int:
    """Return the most that a pool holds with its headroom and its reserve."""
    return limit + _headroom(limit) + max(limit // 16, 1)


def _headroom(limit: int) -> int:
    return max(limit // 4, 2)


class Shares:
    """One pool. Methods take the name of a principal. `what` names the unit in errors, such as "open calls"."""

    def __init__(
        self,
        limit: int,
        what: str = "",
        error: Error = Error.OVERLOADED,
        is_administrator: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self.limit = limit
        self.used = 0
        self.rejections = 0
        self._what = what
        self._error = error
        self._is_administrator = is_administrator
        self._held: dict[str, int] = {}
        self._waiting: dict[str, deque[tuple[str, asyncio.Future[None]]]] = {}

    def take(self, name: str, amount: int = 1) -> bool:
        """Take an amount if the principal's share allows it, and return whether it did."""
        if not self._allows(name, amount):
            self.rejections += 1
            return False
        self._add(holder_of(name), amount)
        return True

    def require(self, name: str, amount: int = 1) -> None:
        """Take an amount. Raises Refused if the principal's share is used up."""
        if not self.take(name, amount):
            raise self.refusal(name)

    def check(self, name: str, amount: int) -> None:
        """Raise Refused if the principal could not take an amount now."""
        self.require(name, amount)
        self._add(holder_of(name), -amount)

    def charge(self, name: str, amount: int) -> None:
        """Count what is in use already, even beyond the share."""
        self._add(holder_of(name), amount)

    def give_back(self, name: str, amount: int = 1) -> None:
        """Return what was taken."""
        self._add(holder_of(name), -amount)
        if self._waiting:
            self._wake()

    @contextmanager
    def hold(self, name: str, amount: int = 1) -> Iterator[None]:
        """Hold an amount within a `with` block. Raises Refused if the principal's share is used up."""
        self.require(name, amount)
        try:
            yield
        finally:
            self.give_back(name, amount)

    @asynccontextmanager
    async def queue(self, name: str) -> AsyncIterator[None]:
        """Hold one unit within an `async with` block, and wait for it if need be. Holders take turns."""
        holder = holder_of(name)
        if self._allows(name, 1):
            self._add(holder, 1)
        else:
            granted = asyncio.get_running_loop().create_future()
            self._waiting.setdefault(holder, deque()).append((name, granted))
            try:
                await granted
            except asyncio.CancelledError:
                if not granted.cancelled():
                    self.give_back(name)
                raise
        try:
            yield
        finally:
            self.give_back(name)

    def refusal(self, name: str) -> Refused:
        """Return the error for a principal whose share is used up."""
        holder = holder_of(name)
        share = f", and tenant {holder[:-1]} has used its share" if is_tenant(holder) else ""
        return Refused(self._error, f"the limit is {self.limit:,} {self._what}{share}")

    def _allows(self, name: str, amount: int) -> bool:
        used = self.used + amount
        if used <= self.limit or not self.used:
            return True
        if self._held.get(holder_of(name), 0) + amount <= min(self.limit + _headroom(self.limit) - used, self.limit):
            return True
        return used <= ceiling(self.limit) and self._is_administrator(name)

    def _add(self, holder: str, amount: int) -> None:
        self.used += amount
        if held := self._held.pop(holder, 0) + amount:
            self._held[holder] = held

    def _wake(self) -> None:
        for holder in sorted(self._waiting, key=lambda each: self._held.get(each, 0)):
            waiting = self._waiting[holder]
            while waiting and (waiting[0][1].done() or self._allows(waiting[0][0], 1)):
                if not (granted := waiting.popleft()[1]).done():
                    self._add(holder, 1)
                    granted.set_result(None)
                    # Among equals, it goes last next time.
                    self._waiting[holder] = self._waiting.pop(holder)
            if not waiting:
                del self._waiting[holder]


class TenantShares(Shares):
    """The tenants' part of a limit that its owner enforces and that cannot be exceeded, such as one of open files.

    Only tenants are counted. With the headroom they get 15/16 of `hard_limit`, and the rest stays for everybody else.
    """

    def __init__(self, hard_limit: int, what: str = "", error: Error = Error.OVERLOADED) -> None:
        super().__init__(max(hard_limit * 3 // 4, 1), f"{what} for tenants", error)

    def _allows(self, name: str, amount: int) -> bool:
        return not is_tenant(holder_of(name)) or super()._allows(name, amount)

    def _add(self, holder: str, amount: int) -> None:
        if is_tenant(holder):
            super()._add(holder, amount)
