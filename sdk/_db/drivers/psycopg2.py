"""The adapter for psycopg2."""

from __future__ import annotations

import contextlib
import weakref

import psycopg2
from psycopg2 import extensions
from psycopg2.extensions import connection as Connection  # noqa: N812 - it is a class

from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.steps import Rows, Statement, with_style
from tallymq._db.undone import POSTGRESQL_IS_MARKED, POSTGRESQL_MARK
from tallymq.exceptions import ConfigurationError

_NOT_OPEN = (extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN)


class Psycopg2Adapter:
    """A blocking connection."""

    dialect = "postgresql"
    is_async = False

    def __init__(self) -> None:
        self._autocommit_before: weakref.WeakKeyDictionary[Connection, bool] = weakref.WeakKeyDictionary()
        self._entered: weakref.WeakSet[Connection] = weakref.WeakSet()

    def own(self, connection: Connection) -> None:
        """Leave BEGIN and COMMIT to the steps, until `restore`."""
        connection.rollback()
        self._autocommit_before[connection] = connection.autocommit
        if not connection.autocommit:
            connection.autocommit = True

    def restore(self, connection: Connection) -> None:
        """Undo `own`, if it was called."""
        autocommit = self._autocommit_before.pop(connection, None)
        if autocommit is None or connection.closed:
            return
        if self.in_transaction(connection):
            # rollback() ignores a transaction that a BEGIN statement opened.
            self.execute(connection, Statement("ROLLBACK"))
        if not autocommit:
            connection.autocommit = False

    def execute(self, connection: Connection, statement: Statement) -> Rows:
        """Run one statement on a plain cursor, whatever the connection's `cursor_factory` is."""
        with extensions.cursor(connection) as cursor:
            cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Connection) -> bool:
        """Tell whether a transaction is open already; without autocommit a SELECT opens one."""
        return connection.info.transaction_status not in _NOT_OPEN

    def begin(self, connection: Connection) -> None:
        """Open a transaction with the connection's isolation level and access mode.

        With autocommit on, psycopg2 does that only inside `with connection`, which the program may have entered itself.
        """
        if connection.autocommit:
            with contextlib.suppress(psycopg2.ProgrammingError):
                connection.__enter__()
                self._entered.add(connection)
        try:
            self.execute(connection, Statement(POSTGRESQL_MARK))
        except BaseException:
            self._leave(connection)
            raise

    def is_undone(self, connection: Connection) -> bool:
        """See Noticing."""
        if not self.in_transaction(connection):
            return True
        return not self.execute(connection, Statement(POSTGRESQL_IS_MARKED)).rows[0][0]

    def commit(self, connection: Connection) -> None:
        """Commit."""
        connection.commit()
        self._leave(connection)

    def rollback(self, connection: Connection) -> None:
        """Roll back."""
        try:
            connection.rollback()
        finally:
            self._leave(connection)

    def _leave(self, connection: Connection) -> None:
        """Exit the `with connection` that `begin` entered, rolling back anything that is still open."""
        if connection in self._entered:
            self._entered.discard(connection)
            with contextlib.suppress(psycopg2.Error):
                connection.__exit__(Exception, None, None)

    def close(self, connection: Connection) -> None:
        """Close."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Tell by the SQLSTATE."""
        return errors.is_ambiguous_on_postgresql(error)


_ADAPTER = Psycopg2Adapter()


def adapter_for(connection: Connection) -> Adapter:
    """Return the adapter. Raises ConfigurationError for an asynchronous connection."""
    if connection.async_:
        raise ConfigurationError(
            "psycopg2's asynchronous connections are not supported.", hint="Use psycopg 3 or asyncpg with AsyncTally."
        )
    return _ADAPTER
