"""SQLAlchemy 2: connections and sessions, blocking and async, over whatever driver they use."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Iterator, Sequence
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, CursorResult, RootTransaction
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

from tallymq.databases.asyncio_kinds import AsyncConnection, AsyncSession
from tallymq.databases.schema import known_dialect
from tallymq.databases.sqlite import autocommit_of
from tallymq.databases.stack import Stack
from tallymq.databases.steps import Rows, Statement, with_style
from tallymq.databases.undone import has_undone
from tallymq.exceptions import ConfigurationError

_SERIALIZATION = {"40001", "40P01"}

_UNDOING = {"sqlite", "mysql", "mariadb"}
"""Dialects of databases that may undo a transaction with an error. Those of others are none of our business."""
_undone: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Those that the database undid with an error, and that SQLAlchemy takes for open: the program may have caught it."""
_marked: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Those whose markers are written: nothing of ours looks at them again before COMMIT."""
_changing: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Those that changed something, of the connections that `note_changes` was told of."""


def execute_on(connection: Connection, statement: Statement) -> Rows:
    """Run one statement by the driver's own parameters, past SQLAlchemy's compiler: it knows every style."""
    if connection.dialect.driver == "aiomysql":
        statement = _without_bytes(statement)
    # sqlite3 accepts `?` whatever style the engine was given.
    style = "qmark" if connection.dialect.name == "sqlite" else connection.dialect.paramstyle
    sql = with_style(statement.sql, style)
    parameters: Any = tuple(statement.parameters)
    result: CursorResult[Any] = connection.exec_driver_sql(sql, parameters or None)
    # Fetching closes the cursor, and some drivers then forget the count.
    count = result.rowcount
    rows: Sequence[Sequence[object]] = [tuple(row) for row in result.fetchall()] if result.returns_rows else ()
    return Rows(count, rows)


def _without_bytes(statement: Statement) -> Statement:
    """Pass bytes as hexadecimal text: aiomysql 0.3 escapes them with a function that PyMySQL 1.2 has removed."""
    marks = ["UNHEX(?)" if isinstance(each, bytes) else "?" for each in statement.parameters]
    sql = "".join(part + mark for part, mark in zip(statement.sql.split("?"), [*marks, ""], strict=True))
    return Statement(sql, [each.hex() if isinstance(each, bytes) else each for each in statement.parameters])


def need_transactions(connection: Connection) -> None:
    """After begin(): raise ConfigurationError where each statement would commit by itself, and rollback do nothing.

    The driver is asked, for it may have been told so past SQLAlchemy. SQLite's begins nothing either where a listener
    of the engine has sent BEGIN, which is SQLAlchemy's own recipe for savepoints: then there is a transaction.
    """
    driver: Any = connection.connection.driver_connection
    if connection.dialect.name == "sqlite":
        setting = _sqlite_autocommit(connection, driver)
        if setting:
            # Even after a listener's BEGIN: the driver's commit() and rollback() do nothing in this mode.
            raise ConfigurationError(
                "The engine's SQLite connections have autocommit=True (AUTOCOMMIT): nothing could be rolled back.",
                hint='Give an engine with connect_args={"autocommit": False}, or without that argument.',
            )
        autocommit = not driver.in_transaction and (setting is False or driver.isolation_level is None)
    elif hasattr(driver, "get_autocommit"):
        autocommit = driver.get_autocommit()
    else:
        # SQLAlchemy's own wrapper, where it has one: asyncpg itself has no such setting.
        autocommit = getattr(connection.connection.dbapi_connection, "autocommit", False)
    if autocommit:
        raise ConfigurationError(
            "The engine's connections commit each statement by itself (AUTOCOMMIT): nothing could be rolled back.",
            hint="Give an engine without it; engine.execution_options(isolation_level=...) makes one of the same pool.",
        )


def _sqlite_autocommit(connection: Connection, driver: Any) -> bool | None:  # noqa: ANN401 - a driver's connection
    if connection.dialect.driver != "aiosqlite":
        return autocommit_of(driver)
    from tallymq.databases.aiosqlite import on_thread

    return await_only(on_thread(driver, autocommit_of))


_handle_error: Any = DefaultExecutionContext.handle_dbapi_exception


def _note_undone(context: DefaultExecutionContext, error: BaseException) -> None:
    """Note a transaction that the database undid, on any connection: a session may join it after the error.

    Replaces SQLAlchemy's own method, for the whole process, and calls it first. Not a listener of `handle_error`: one
    of the program's that raises keeps the error from all that come behind it.
    """
    _handle_error(context, error)
    connection = context.root_connection
    if connection.invalidated:
        return
    transaction = connection.get_transaction()
    if connection.dialect.name == "postgresql" and transaction in _marked:
        event.listen(connection, "commit", _need_alive)
    if connection.dialect.name not in _UNDOING or transaction is None:
        return
    driver: Any = connection.connection
    dialect = known_dialect(connection.dialect.name)
    if has_undone(dialect, error, lambda: driver.driver_connection.in_transaction, driver):
        _undone.add(transaction)


DefaultExecutionContext.handle_dbapi_exception = _note_undone  # type: ignore[method-assign]


def _need_alive(connection: Connection) -> None:
    """Before COMMIT, after an error: fail where PostgreSQL would answer by rolling back, which is no error."""
    with rolled_back(connection):
        connection.exec_driver_sql("SELECT 1")


@contextlib.contextmanager
def rolled_back(connection: Connection) -> Iterator[None]:
    """Before COMMIT: roll back where this raises. SQLAlchemy does not, and the pool's next user would commit it."""
    try:
        yield
    except BaseException:
        if not connection.invalidated:
            connection.dialect.do_rollback(connection.connection)
        raise


def note_markers(connection: Connection) -> None:
    """Say that the markers of the transaction that is open are written."""
    transaction = connection.get_transaction()
    if transaction is not None:
        _marked.add(transaction)


def note_changes(connection: Connection) -> None:
    """Note from now on whether the connection's transactions change anything."""
    event.listen(connection, "after_cursor_execute", _note_change)


def _note_change(
    connection: Connection, _cursor: object, statement: str, _parameters: object, _context: object, _many: bool
) -> None:
    transaction = connection.get_transaction()
    if transaction is not None and statement.lstrip()[:6].upper() in {"INSERT", "UPDATE", "DELETE"}:
        _changing.add(transaction)


def has_changes(transaction: RootTransaction | None) -> bool:
    """Tell whether it changed anything."""
    return transaction in _changing


def _is_undone(connection: Connection) -> bool:
    return connection.get_transaction() in _undone


def _refuse_session(connection: object) -> None:
    """Raise ConfigurationError where a function for checks gave a session: its listeners may begin transactions."""
    if isinstance(connection, Session | AsyncSession):
        raise ConfigurationError("Checks need a connection, not a session.", hint="Give checker= the engine.")


class SqlAlchemyStack:
    """A blocking Connection or Session."""

    is_async = False

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect
        self._begun: object = None
        """The transaction of `begin`: after a rollback by hand SQLAlchemy begins another."""

    def own(self, connection: Connection) -> None:
        """Leave BEGIN and COMMIT to the steps; the pool gets the connection back never, its settings were changed."""
        _refuse_session(connection)
        connection.execution_options(isolation_level="AUTOCOMMIT")
        connection.detach()

    def execute(self, connection: Connection | Session, statement: Statement) -> Rows:
        """Run one statement."""
        return execute_on(connection.connection() if isinstance(connection, Session) else connection, statement)

    def in_transaction(self, connection: Connection | Session) -> bool:
        """Tell whether a transaction is open already; SQLAlchemy opens one with the first statement."""
        return connection.in_transaction()

    def begin(self, connection: Connection | Session) -> None:
        """Open one. Raises ConfigurationError if the connection knows none."""
        connection.begin()
        self._begun = connection.get_transaction()
        try:
            opened = connection.connection() if isinstance(connection, Session) else connection
            need_transactions(opened)
        except BaseException:
            connection.rollback()
            raise

    def is_undone(self, connection: Connection | Session) -> bool:
        """See Noticing."""
        if self._begun is not None and connection.get_transaction() is not self._begun:
            return True
        return _is_undone(connection.connection() if isinstance(connection, Session) else connection)

    def commit(self, connection: Connection | Session) -> None:
        """Commit."""
        connection.commit()

    def rollback(self, connection: Connection | Session) -> None:
        """Roll back."""
        connection.rollback()

    def close(self, connection: Connection | Session) -> None:
        """Close, or give back to the pool."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Constraint violations and serialization failures are certain; a lost connection is not."""
        if isinstance(error, IntegrityError):
            return False
        original = error.orig if isinstance(error, DBAPIError) else error
        state = getattr(original, "sqlstate", None) or getattr(original, "pgcode", None)
        return state not in _SERIALIZATION


def _blocking(connection: AsyncConnection | AsyncSession) -> Connection | Session:
    """Return what is behind it: an async one makes up its transaction anew each time."""
    found = connection.sync_session if isinstance(connection, AsyncSession) else connection.sync_connection
    assert found is not None
    return found


class AsyncSqlAlchemyStack:
    """An AsyncConnection or AsyncSession."""

    is_async = True
    is_ambiguous = SqlAlchemyStack.is_ambiguous

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect
        self._begun: object = None

    async def own(self, connection: AsyncConnection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        _refuse_session(connection)
        await connection.execution_options(isolation_level="AUTOCOMMIT")
        await connection.run_sync(lambda blocking: blocking.detach())

    async def execute(self, connection: AsyncConnection | AsyncSession, statement: Statement) -> Rows:
        """Run one statement."""
        if isinstance(connection, AsyncSession):
            connection = await connection.connection()
        return await connection.run_sync(execute_on, statement)

    def in_transaction(self, connection: AsyncConnection | AsyncSession) -> bool:
        """Tell whether a transaction is open already."""
        return connection.in_transaction()

    async def begin(self, connection: AsyncConnection | AsyncSession) -> None:
        """Open one. Raises ConfigurationError if the connection knows none."""
        await connection.begin()
        self._begun = _blocking(connection).get_transaction()
        try:
            opened = await connection.connection() if isinstance(connection, AsyncSession) else connection
            await opened.run_sync(need_transactions)
        except BaseException:
            await connection.rollback()
            raise

    async def is_undone(self, connection: AsyncConnection | AsyncSession) -> bool:
        """See Noticing."""
        if self._begun is not None and _blocking(connection).get_transaction() is not self._begun:
            return True
        opened = await connection.connection() if isinstance(connection, AsyncSession) else connection
        return await opened.run_sync(_is_undone)

    async def commit(self, connection: AsyncConnection | AsyncSession) -> None:
        """Commit."""
        await connection.commit()

    async def rollback(self, connection: AsyncConnection | AsyncSession) -> None:
        """Roll back."""
        await connection.rollback()

    async def close(self, connection: AsyncConnection | AsyncSession) -> None:
        """Close, or give back to the pool."""
        await connection.close()


def _dialect_of(connection: Any) -> str:  # noqa: ANN401 - one of the four kinds
    if isinstance(connection, Session | AsyncSession):
        return known_dialect(connection.get_bind().dialect.name)
    return known_dialect(connection.dialect.name)


def stack_for(connection: object) -> Stack:
    """Return the stack of this kind of connection or session."""
    if isinstance(connection, AsyncConnection | AsyncSession):
        return AsyncSqlAlchemyStack(_dialect_of(connection))
    return SqlAlchemyStack(_dialect_of(connection))
