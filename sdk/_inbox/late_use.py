"""Refuses what a handler's leftover task or thread sends on its `db` after the handler has ended.

Such a write would commit without the inbox row, or share the fate of the next message. A driver's connection outlives
the handler, so it is protected in three periods:

- From the handler's end until the worker gives the connection back or begins again, by a `Lockout`.
- During a later handler, by `HandlerGuard`. A task is recognized by its context, which a thread does not inherit.
- In a pool, by `Source.retire`, which closes the connection of a failed handler. After a success or a `Postpone`, a
  leftover thread looks like the pool's next user. So does a leftover task after a success.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from tallymq._base import flows
from tallymq._base.call_sites import logged
from tallymq._base.flows import Flow
from tallymq._db.adapter import DRIVERS, Adapter
from tallymq._db.guard import FlowRunner, Guard, Policy
from tallymq._db.guard.intercept import Overrides, Stop
from tallymq._db.guard.link import key_of
from tallymq.exceptions import ConfigurationError


@dataclass(slots=True)
class _Loan:
    """A connection that a handler has got as its `db`."""

    key: int
    has_ended: bool = False


_user: ContextVar[_Loan | Lockout | None] = ContextVar("tallymq user of a handler's connection", default=None)
"""A loan in the handler and in the tasks that it starts, and the lockout in the worker after the handler."""


def used_late() -> ConfigurationError:
    """Log and return the error for the use of a `db` whose handler has ended."""
    error = ConfigurationError(
        "This is the db of a handler that has ended, so nothing was written.",
        hint="Let the handler wait for every task or thread that uses its db. asyncio.TaskGroup does, but a failed "
        "gather() does not. Create a task that serves several handlers with context=contextvars.Context().",
    )
    return logged(error)


class HandlerGuard(Guard):
    """The guard of a handler's transaction. It also refuses the tasks of earlier handlers on its connection."""

    def __init__(self, adapter: Adapter, connection: object, policy: Policy) -> None:
        self._loan = _Loan(key_of(connection))
        # Where threads do inherit a context, that of a thread pool would stay with the first handler that used it.
        if adapter.is_async:
            _user.set(self._loan)
        super().__init__(adapter, connection, [], policy)

    def stop(self) -> None:
        """See `Guard`."""
        try:
            super().stop()
        finally:
            self._loan.has_ended = True

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:  # noqa: ANN401 - the driver's
        """See `Observer`."""
        self._refuse_leftover()
        return super().statement(sql, send, parameters)

    def note(self, sql: object) -> Callable[[], None]:
        """See `Observer`."""
        self._refuse_leftover()
        return super().note(sql)

    @property
    def has_leftover_task(self) -> bool:
        """Whether a task that the handler has started is still running. Ask it in the worker's task."""
        others = asyncio.all_tasks() - {asyncio.current_task()} if self.link.adapter.is_async else ()
        return any(each.get_context().get(_user) is self._loan for each in others)

    def _refuse_leftover(self) -> None:
        user = _user.get()
        if isinstance(user, _Loan) and user.has_ended and user.key == self._loan.key:
            raise used_late()


class Lockout:
    """An `Observer` that lets only the worker use a driver's connection, until `lift`."""

    def __init__(self, adapter: Adapter, connection: object) -> None:
        self.run: FlowRunner = flows.run_async if adapter.is_async else flows.run
        _user.set(self)
        self.lift: Stop = lambda: None
        # An ORM closes its session or connection, or refuses other threads.
        if adapter.package in DRIVERS and not adapter.was_lost(connection):
            self.lift = adapter.hook(connection, self).stop

    def overrides(self) -> Overrides:
        """See `Observer`."""

        def commit(plain: Callable[[], object]) -> object:
            self._require_worker()
            return plain()

        return {"commit": commit}

    def statement(self, sql: Any, send: Callable[[Any], object], _parameters: object = None, /) -> Flow[Any]:  # noqa: ANN401 - the driver's
        """See `Observer`."""
        self._require_worker()
        return (yield send(sql))

    def note(self, _sql: object, /) -> Callable[[], None]:
        """See `Observer`."""
        self._require_worker()
        return lambda: None

    def _require_worker(self) -> None:
        if _user.get() is not self:
            raise used_late()
