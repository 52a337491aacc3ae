"""The adapter for psycopg2."""

import contextlib
import weakref
from typing import Any

import psycopg2
from psycopg2 import extensions
from psycopg2.extensions import connection as Connection  # noqa: N812 - it is a class
from psycopg2.sql import Composable

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Hooks, Observer, noting
from tallymq._db.guard.control import UNKNOWN_CALL, UNKNOWN_WRITE
from tallymq._db.guard.intercept import intercept, unwrapped
from tallymq._db.guard.undone import CAUSE_BEGIN
from tallymq._db.steps import Rows, Statement, with_style
from tallymq.exceptions import ConfigurationError

patches.require("psycopg2")

_NOT_OPEN = (extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN)
_WITHOUT_SQL = {
    "executemany": UNKNOWN_WRITE,
    "copy_from": UNKNOWN_WRITE,
    "copy_expert": UNKNOWN_CALL,
    "callproc": UNKNOWN_CALL,
}


class Psycopg2Adapter(Adapter):
    """A blocking connection."""

    package = "psycopg2"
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
        with extensions.cursor(unwrapped(connection)) as cursor:
            cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Connection) -> bool:
        """Tell whether a transaction is open already; without autocommit a SELECT opens one."""
        return connection.info.transaction_status not in _NOT_OPEN

    def begin(self, connection: Connection) -> None:
        """Have psycopg2 send BEGIN, with the connection's isolation level and access mode, before the next statement.

        With autocommit on, it does so only inside `with connection`, which the program may have entered itself.
        Turning autocommit off instead would reset the session's default isolation level and access mode.
        """
        if connection.autocommit:
            with contextlib.suppress(psycopg2.ProgrammingError):
                Connection.__enter__(unwrapped(connection))
                self._entered.add(unwrapped(connection))
        elif connection.status != extensions.STATUS_READY:
            # A function for inbox= may have run statements, such as SET, after it connected.
            connection.commit()

    def mark(self) -> Statement:
        """See `Adapter`."""
        return CAUSE_BEGIN

    def hook(self, connection: Connection, guard: Observer) -> Hooks:
        """Override the routed methods of connections and cursors, which the methods of any subclass call."""

        def execute(plain: Any, query: object, *others: object, **named: object) -> object:
            text = query.as_string(plain.__self__) if isinstance(query, Composable) else query
            parameters = others[0] if others else named.get("vars")
            return guard.run(guard.statement(text, lambda sql: plain(sql, *others, **named), parameters))

        overrides = {**guard.overrides(), "cursor.execute": execute}
        if "commit" in overrides:
            overrides |= {f"cursor.{name}": noting(guard, sql) for name, sql in _WITHOUT_SQL.items()}
            overrides["lobject"] = noting(guard)
        stop = intercept(connection, overrides, Connection)
        return Hooks(stop, lambda: connection.info.transaction_status != extensions.TRANSACTION_STATUS_IDLE)

    def commit(self, connection: Connection) -> None:
        """Commit."""
        connection.commit()
        self._leave(unwrapped(connection))

    def rollback(self, connection: Connection) -> None:
        """Roll back."""
        try:
            connection.rollback()
        finally:
            self._leave(unwrapped(connection))

    def _leave(self, connection: Connection) -> None:
        """Exit the `with connection` that `begin` has entered. The transaction is over, so this sends nothing."""
        if connection in self._entered:
            self._entered.discard(connection)
            with contextlib.suppress(psycopg2.Error):
                Connection.__exit__(connection, Exception, None, None)


_ADAPTER = Psycopg2Adapter()


def adapter_for(connection: Connection) -> Adapter:
    """Return the adapter. Raises ConfigurationError for an asynchronous connection."""
    if connection.async_:
        raise ConfigurationError(
            "psycopg2's asynchronous connections are not supported.", hint="Use psycopg 3 or asyncpg with AsyncTally."
        )
    return _ADAPTER
