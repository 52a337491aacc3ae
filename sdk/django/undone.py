"""Detects Django transactions that the database rolled back with an error that the program caught.

Django notices such an error if a model or a nested block raised it, but not if a cursor or a query did.
"""

from types import TracebackType
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import DatabaseErrorWrapper

from tallymq._db.guard.undone import has_undone


class Stored:
    """The base of on_commit callbacks for messages whose marker was written before the end of the transaction."""

    def release_ownership(self) -> None:
        """Let a check decide the message, because its database transaction has ended."""

    def after_rollback(self) -> None:
        """React to the rollback of the whole transaction. Statements that this method runs are rolled back too."""


class Undone:
    """Flags an implicit rollback. It is kept as an on_commit callback, so that it ends with the transaction."""

    def __call__(self) -> None:
        """Do nothing: this object is only a flag."""


def is_undone(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the database has rolled back the earlier work of the open block."""
    return _keeps(connection, Undone)


def _keeps(connection: BaseDatabaseWrapper, kind: type) -> bool:
    return any(isinstance(each, kind) for _savepoints, each, *_ in connection.run_on_commit)


def watch(connection: BaseDatabaseWrapper, **_signal: object) -> None:
    """Intercept this connection's errors. A receiver of connection_created."""
    if connection.vendor in {"sqlite", "mysql"} and not isinstance(connection.wrap_database_errors, _ErrorInterceptor):
        connection.wrap_database_errors = _ErrorInterceptor(connection)


class _ErrorInterceptor(DatabaseErrorWrapper):
    """Sees each driver error before any other code does.

    An execute_wrapper would miss some errors, because a wrapper of the program may translate an error, or retry and
    hide it.
    """

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        super().__init__(connection)
        self._connection: Any = connection

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, self._connection.Database.Error):
            _note(self._connection, error)
        super().__exit__(kind, error, trace)


def _note(connection: BaseDatabaseWrapper, error: BaseException) -> None:
    driver: Any = connection.connection
    if not connection.in_atomic_block:
        return
    if not has_undone(connection.vendor, error, lambda: driver.in_transaction, driver):
        return
    if _keeps(connection, Stored):
        # The marker was rolled back too, and no hook runs before Django commits and reports success.
        connection.needs_rollback = True
    connection.run_on_commit.append((set(), Undone(), True))
    if connection.vendor == "sqlite":
        # Begin a new transaction. Otherwise each later statement of the block would commit by itself.
        driver.execute("BEGIN")
