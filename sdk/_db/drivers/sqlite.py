"""The adapter for sqlite3."""

from __future__ import annotations

import sqlite3

from tallymq._db.adapter import Adapter
from tallymq._db.drivers.sqlite_guard import Authorizer, autocommit_of
from tallymq._db.guard import Guard, Hooks
from tallymq._db.steps import Rows, Statement


class SqliteAdapter(Adapter):
    """A blocking connection of the standard library."""

    dialect = "sqlite"
    is_async = False
    needs_mark = True

    def own(self, connection: sqlite3.Connection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        if autocommit_of(connection) is False:
            connection.autocommit = True  # type: ignore[attr-defined]  # new in Python 3.12
        connection.isolation_level = None

    def execute(self, connection: sqlite3.Connection, statement: Statement) -> Rows:
        """Run one statement. Rows are tuples, whatever the connection's `row_factory` is."""
        cursor = connection.execute(statement.sql, tuple(statement.parameters))
        cursor.row_factory = None
        return Rows(cursor.rowcount, cursor.fetchall())

    def in_transaction(self, connection: sqlite3.Connection) -> bool:
        """Return whether a transaction is open, ignoring the one that autocommit=False always keeps open."""
        return connection.in_transaction and autocommit_of(connection) is not False

    def begin(self, connection: sqlite3.Connection) -> None:
        """Take the write lock at once. A transaction that reads first could fail later, when it writes."""
        if autocommit_of(connection) is not False or not connection.in_transaction:
            connection.execute("BEGIN IMMEDIATE")

    def hook(self, connection: sqlite3.Connection, guard: Guard) -> Hooks:
        """Install an authorizer."""
        return Authorizer(connection, guard).hooks(guard)

    def commit(self, connection: sqlite3.Connection) -> None:
        """Commit."""
        self._end(connection, "COMMIT")

    def rollback(self, connection: sqlite3.Connection) -> None:
        """Roll back."""
        self._end(connection, "ROLLBACK")

    def _end(self, connection: sqlite3.Connection, sql: str) -> None:
        """End the transaction with a statement, and open the next one that autocommit=False promises.

        commit() and rollback() do nothing with autocommit=True. With autocommit=False they fail if SQLite has rolled
        the transaction back by itself, and every later statement would then commit at once.
        """
        if connection.in_transaction:
            connection.execute(sql)
        if autocommit_of(connection) is False:
            connection.execute("BEGIN")


_ADAPTER = SqliteAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
