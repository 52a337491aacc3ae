"""Watches the statements of a Django connection, whether blocks, `transaction.savepoint()` or raw SQL send them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._db.control import controls_in, early_end, ending_in
from tallymq._db.guard import guard_of
from tallymq._db.savepoints import Savepoints
from tallymq.databases.schema import DIALECTS


class Withdrawable:
    """The base of on_commit callbacks that stand for a message.

    Django discards a callback with the block that it was registered in, but not with a manual savepoint.
    """

    def withdraw(self) -> None:
        """React to the rollback of a savepoint that the message was published in."""


class Watcher:
    """The execute wrapper of one connection. It withdraws the `Withdrawable` callbacks of rolled-back savepoints."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self._savepoints = Savepoints(lambda: len(connection.run_on_commit), self._withdraw)
        self.refuses_endings = False
        """True inside our outermost `atomic()`, whose messages are stored only at its end."""
        self.refused = ""
        """A statement that was refused in that block, which must then not commit."""

    @classmethod
    def of(cls, connection: BaseDatabaseWrapper) -> Watcher:
        """Return the connection's watcher, which is installed on first use."""
        for each in connection.execute_wrappers:
            if isinstance(each, cls):
                return each
        watcher = cls(connection)
        if connection.vendor in DIALECTS:
            # Not at the end: the program's own wrappers are removed from there.
            connection.execute_wrappers.insert(0, watcher)
        return watcher

    def __call__(self, execute: Callable[..., object], sql: str, *others: object) -> object:
        """Run a statement."""
        if (guard := guard_of(self._connection)) is not None:
            return guard.checked(self._follow, sql, execute, *others)
        if self.refuses_endings and (ending := ending_in(controls_in(self._connection.vendor, sql))):
            self.refused = ending
            raise early_end(ending)
        return self._follow(sql, execute, *others)

    def _follow(self, sql: str, execute: Callable[..., object], *others: object) -> object:
        if not self._connection.run_on_commit:
            self._savepoints.reset()
            return execute(sql, *others)
        controls = controls_in(self._connection.vendor, sql)
        try:
            result = execute(sql, *others)
        except Exception:
            self._savepoints.failed(controls)
            raise
        self._savepoints.executed(controls)
        return result

    def _withdraw(self, kept: int) -> None:
        later: list[Any] = self._connection.run_on_commit[kept:]
        self._connection.run_on_commit[kept:] = [each for each in later if not isinstance(each[1], Withdrawable)]
        for _savepoints, callback, *_ in later:
            if isinstance(callback, Withdrawable):
                callback.withdraw()
