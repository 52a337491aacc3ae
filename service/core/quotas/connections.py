"""Limits the connections on which a tenant or user publishes or subscribes, on one node or gateway.

A connection beyond the quota stays open, because it may carry decisions.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from time import monotonic

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.quotas.errors import RETRY_MS, exceeded
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject


class Connections:
    """`limits_of` returns the connection quotas that apply to a principal, by subject."""

    def __init__(self, limits_of: Callable[[Principal], Awaitable[dict[str, int]]], metrics: Metrics) -> None:
        self.limits_of = limits_of
        self.metrics = metrics
        self.counts = Counter[str]()
        """The admitted connections by subject."""
        self._open: dict[tuple[str, str], Connection] = {}

    @contextmanager
    def stream(self, principal: Principal, address: str) -> Iterator[Connection]:
        """Return the connection of a stream for as long as that is open. `address` is the client's host and port."""
        key = principal.name, address
        connection = self._open.setdefault(key, Connection(self, principal))
        connection.principal = principal
        connection.streams += 1
        try:
            yield connection
        finally:
            connection.streams -= 1
            if not connection.streams:
                del self._open[key]
                for subject in connection.subjects if connection.is_admitted else ():
                    self.counts[subject] -= 1
                    if not self.counts[subject]:
                        del self.counts[subject]


class Connection:
    """One principal's streams on one connection. An anonymous one has no quota."""

    def __init__(self, owner: Connections, principal: Principal) -> None:
        self.principal = principal
        self.subjects = {principal.name, tenant_subject(principal.name)} - {""}
        self.is_admitted = not self.subjects
        self.streams = 0
        self._owner = owner
        self._full: tuple[str, int] | None = None
        """The subject and the limit that keep it out."""
        self._limits: dict[str, int] = {}
        self._limits_until_s = 0.0

    async def try_admit(self) -> None:
        """Admit the connection if its quotas allow it."""
        if not self.is_admitted and monotonic() >= self._limits_until_s:
            try:
                self._limits = await self._owner.limits_of(self.principal)
            except Refused:
                # Its requests get the same error, which says more than one about quotas would.
                return
            self._limits_until_s = monotonic() + RETRY_MS / 1_000
        # Another stream may have admitted it meanwhile.
        if not self.is_admitted:
            counts = self._owner.counts
            self._full = next((each for each in self._limits.items() if counts[each[0]] >= each[1]), None)
            if self._full is None:
                self.is_admitted = True
                counts.update(self.subjects)

    def check(self) -> None:
        """Raise Refused QUOTA_EXCEEDED if `try_admit` has kept the connection out."""
        if self._full is not None:
            subject, limit = self._full
            self._owner.metrics.count_quota_rejection("connections", is_tenant(subject))
            raise exceeded(subject, "connections", limit)
