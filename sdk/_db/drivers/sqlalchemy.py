"""The adapters for SQLAlchemy 2: connections and sessions, blocking and async, with any driver."""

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

from tallymq._db.adapter import Adapter
from tallymq._db.drivers.asyncio_kinds import AsyncConnection, AsyncSession
from tallymq._db.drivers.sqlalchemy_savepoints import begin_before_savepoints, follow
from tallymq._db.drivers.sqlite import autocommit_of
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Rows, Statement, with_style
from tallymq._db.undone import has_undone
from tallymq.databases.schema import known_dialect
from tallymq.exceptions import ConfigurationError

_SERIALIZATION = {"40001", "40P01"}

_UNDOING = {"sqlite", "mysql", "mariadb"}
"""The supported dialects in which an error can roll back the whole transaction."""
_undone: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Transactions that the database rolled back with an error, but that SQLAlchemy still considers open."""
_marked: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Transactions whose markers are written. The client does not inspect them again before COMMIT."""
_changing: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
"""Transactions that have changed data, on the connections passed to `note_changes`."""


def execute_on(connection: Connection, statement: Statement) -> Rows:
    """Run one statement in the driver's parameter style, bypassing SQLAlchemy's compiler."""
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
    """After begin(), raise ConfigurationError if the connection is in autocommit mode and so cannot roll back.

    This asks the driver, which may have been configured without SQLAlchemy's knowledge. SQLAlchemy's recipe for SQLite
    savepoints is allowed: it puts the driver in autocommit mode, but an engine listener sends BEGIN.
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
        # Ask SQLAlchemy's wrapper, if there is one: asyncpg itself has no such setting.
        autocommit = getattr(connection.connection.dbapi_connection, "autocommit", False)
    if autocommit:
        raise ConfigurationError(
            "The engine's connections commit each statement by itself (AUTOCOMMIT): nothing could be rolled back.",
            hint="Give an engine without it; engine.execution_options(isolation_level=...) makes one of the same pool.",
        )
    begin_before_savepoints(connection)


def _sqlite_autocommit(connection: Connection, driver: Any) -> bool | None:  # noqa: ANN401 - a driver's connection
    if connection.dialect.driver != "aiosqlite":
        return autocommit_of(driver)
    from tallymq._db.drivers.aiosqlite import on_thread

    return await_only(on_thread(driver, autocommit_of))


_handle_error: Any = DefaultExecutionContext.handle_dbapi_exception


def _note_undone(context: DefaultExecutionContext, error: BaseException) -> None:
    """Record an implicit rollback on any connection, since a session may join it after the error.

    This replaces SQLAlchemy's method for the whole process and calls it first. A `handle_error` listener would not do:
    an application listener that raises hides the error from those after it.
    """
    _handle_error(context, error)
    connection = context.root_connection
    if connection.invalidated:
        return
    transaction = connection.get_transaction()
    if connection.dialect.name == "postgresql" and transaction in _marked:
        event.listen(connection, "commit", _require_alive)
    if connection.dialect.name not in _UNDOING or transaction is None:
        return
    driver: Any = connection.connection
    dialect = known_dialect(connection.dialect.name)
    if has_undone(dialect, error, lambda: driver.driver_connection.in_transaction, driver):
        _undone.add(transaction)


DefaultExecutionContext.handle_dbapi_exception = _note_undone  # type: ignore[method-assign]


def _require_alive(connection: Connection) -> None:
    """Before COMMIT, raise if the transaction is aborted. PostgreSQL would otherwise roll it back silently."""
    with rolled_back(connection):
        connection.exec_driver_sql("SELECT 1")


@contextlib.contextmanager
def rolled_back(connection: Connection) -> Iterator[None]:
    """Roll back if a pre-commit check raises. SQLAlchemy does not, and the pool's next user would commit the work."""
    try:
        yield
    except BaseException:
        if not connection.invalidated:
            connection.dialect.do_rollback(connection.connection)
        raise


def note_markers(connection: Connection) -> None:
    """Record that the open transaction's markers are written."""
    transaction = connection.get_transaction()
    if transaction is not None:
        _marked.add(transaction)


def note_changes(connection: Connection) -> None:
    """Start tracking whether the connection's transactions change data."""
    event.listen(connection, "after_cursor_execute", _note_change)


def _note_change(
    connection: Connection, _cursor: object, statement: str, _parameters: object, _context: object, _many: bool
) -> None:
    transaction = connection.get_transaction()
    if transaction is not None and statement.lstrip()[:6].upper() in {"INSERT", "UPDATE", "DELETE"}:
        _changing.add(transaction)


def has_changes(transaction: RootTransaction | None) -> bool:
    """Return whether a tracked transaction has changed data."""
    return transaction in _changing


def _is_undone(connection: Connection) -> bool:
    return connection.get_transaction() in _undone


def _reject_session(connection: object) -> None:
    """Raise ConfigurationError if a checker function returned a session, whose listeners may begin transactions."""
    if isinstance(connection, Session | AsyncSession):
        raise ConfigurationError("Checks need a connection, not a session.", hint="Give checker= the engine.")


class SqlAlchemyAdapter:
    """A blocking Connection or Session."""

    is_async = False

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect
        self._begun: object = None
        """The transaction that `begin` opened. After a manual rollback, SQLAlchemy begins another."""
        self._opened: Connection | None = None
        """The connection that it runs on."""
        self._was_lost = False

    def own(self, connection: Connection) -> None:
        """Leave BEGIN and COMMIT to the steps. The connection is detached from its pool, since its settings change."""
        _reject_session(connection)
        connection.execution_options(isolation_level="AUTOCOMMIT")
        connection.detach()

    def execute(self, connection: Connection | Session, statement: Statement) -> Rows:
        """Run one statement."""
        return execute_on(connection.connection() if isinstance(connection, Session) else connection, statement)

    def in_transaction(self, connection: Connection | Session) -> bool:
        """Return whether a transaction is already open. SQLAlchemy opens one with the first statement."""
        return connection.in_transaction()

    def begin(self, connection: Connection | Session) -> None:
        """Begin a transaction. Raises ConfigurationError in autocommit mode."""
        connection.begin()
        self._begun = connection.get_transaction()
        try:
            self._opened = connection.connection() if isinstance(connection, Session) else connection
            need_transactions(self._opened)
        except BaseException:
            connection.rollback()
            raise

    def is_undone(self, connection: Connection | Session) -> bool:
        """See DetectsRollback."""
        if self._begun is not None and connection.get_transaction() is not self._begun:
            return True
        return _is_undone(connection.connection() if isinstance(connection, Session) else connection)

    def savepoint(self, connection: Connection | Session) -> object:
        """See HasSavepoints."""
        return connection.begin_nested()

    def follow_savepoints(self, connection: Connection | Session, savepoints: Savepoints) -> Stop:
        """See HasSavepoints."""
        return follow(savepoints, connection, self._opened or connection)

    def next_call(self, connection: Connection | Session) -> bool:
        """See `adapter.next_call`. The next call sees the last one's changes, as it would in a session of its own."""
        if connection.get_transaction() is not self._begun:
            return False
        if isinstance(connection, Session):
            connection.flush()
            connection.expire_all()
        return True

    def was_lost(self, _connection: object) -> bool:
        """See `adapter.was_lost`."""
        return self._was_lost

    def commit(self, connection: Connection | Session) -> None:
        """Commit."""
        connection.commit()

    def rollback(self, connection: Connection | Session) -> None:
        """Roll back. That makes an invalidated connection usable again, so remember it first."""
        self._was_lost |= self._opened is not None and self._opened.invalidated
        connection.rollback()

    def close(self, connection: Connection | Session) -> None:
        """Close, or return to the pool."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Constraint violations and serialization failures are definite; a lost connection is not."""
        if isinstance(error, IntegrityError):
            return False
        original = error.orig if isinstance(error, DBAPIError) else error
        state = getattr(original, "sqlstate", None) or getattr(original, "pgcode", None)
        return state not in _SERIALIZATION


def _blocking(connection: AsyncConnection | AsyncSession) -> Connection | Session:
    """Return the underlying blocking object."""
    found = connection.sync_session if isinstance(connection, AsyncSession) else connection.sync_connection
    assert found is not None
    return found


class AsyncSqlAlchemyAdapter:
    """An AsyncConnection or AsyncSession. It runs the blocking adapter in SQLAlchemy's greenlet."""

    is_async = True
    is_ambiguous = SqlAlchemyAdapter.is_ambiguous

    def __init__(self, dialect: str) -> None:
        self.dialect = dialect
        self._blocking = SqlAlchemyAdapter(dialect)

    async def own(self, connection: AsyncConnection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        _reject_session(connection)
        await connection.run_sync(self._blocking.own)

    async def execute(self, connection: AsyncConnection | AsyncSession, statement: Statement) -> Rows:
        """Run one statement."""
        return await connection.run_sync(self._blocking.execute, statement)

    def in_transaction(self, connection: AsyncConnection | AsyncSession) -> bool:
        """Return whether a transaction is already open."""
        return connection.in_transaction()

    async def begin(self, connection: AsyncConnection | AsyncSession) -> None:
        """Begin a transaction. Raises ConfigurationError in autocommit mode."""
        await connection.run_sync(self._blocking.begin)

    async def is_undone(self, connection: AsyncConnection | AsyncSession) -> bool:
        """See DetectsRollback."""
        return await connection.run_sync(self._blocking.is_undone)

    def savepoint(self, connection: AsyncConnection | AsyncSession) -> object:
        """See HasSavepoints."""
        return connection.begin_nested()

    def follow_savepoints(self, connection: AsyncConnection | AsyncSession, savepoints: Savepoints) -> Stop:
        """See HasSavepoints."""
        return self._blocking.follow_savepoints(_blocking(connection), savepoints)

    async def next_call(self, connection: AsyncConnection | AsyncSession) -> bool:
        """See `adapter.next_call`."""
        return await connection.run_sync(self._blocking.next_call)

    def was_lost(self, connection: object) -> bool:
        """See `adapter.was_lost`."""
        return self._blocking.was_lost(connection)

    async def commit(self, connection: AsyncConnection | AsyncSession) -> None:
        """Commit."""
        await connection.commit()

    async def rollback(self, connection: AsyncConnection | AsyncSession) -> None:
        """Roll back."""
        await connection.run_sync(self._blocking.rollback)

    async def close(self, connection: AsyncConnection | AsyncSession) -> None:
        """Close, or return to the pool."""
        await connection.close()


def _dialect_of(connection: Any) -> str:  # noqa: ANN401 - one of the four kinds
    if isinstance(connection, Session | AsyncSession):
        return known_dialect(connection.get_bind().dialect.name)
    return known_dialect(connection.dialect.name)


def adapter_for(connection: object) -> Adapter:
    """Return the adapter for this connection or session."""
    if isinstance(connection, AsyncConnection | AsyncSession):
        return AsyncSqlAlchemyAdapter(_dialect_of(connection))
    return SqlAlchemyAdapter(_dialect_of(connection))
