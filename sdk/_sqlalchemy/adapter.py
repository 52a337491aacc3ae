"""The adapters for SQLAlchemy 2: connections and sessions, blocking and async, with any driver."""

import asyncio
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from sqlalchemy.engine import Connection, CursorResult
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

from tallymq._db import durability, errors, patches
from tallymq._db.adapter import Adapter
from tallymq._db.drivers.sqlite import autocommit_of
from tallymq._db.guard import Guard, Hooks, Policy
from tallymq._db.guard.routing import Need, route
from tallymq._db.guard.undone import CAUSE_BEGIN
from tallymq._db.steps import Rows, Statement, with_style
from tallymq._sqlalchemy.asyncio_kinds import AsyncConnection, AsyncSession
from tallymq._sqlalchemy.events import after_rollback, is_undone, listen, note_all_errors, on_rollback_of_open_savepoint
from tallymq._sqlalchemy.guard import Guarded
from tallymq._sqlalchemy.rollbacks import roll_back
from tallymq.databases.schema import known_dialect
from tallymq.exceptions import ConfigurationError

_SERIALIZATION = {"40001", "40P01"}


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
    has_insert_id = connection.dialect.name in ("mysql", "mariadb") and not result.returns_rows
    insert_id = result.lastrowid if has_insert_id else None
    rows: Sequence[Sequence[object]] = [tuple(row) for row in result.fetchall()] if result.returns_rows else ()
    return Rows(count, rows, insert_id)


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
    if connection.dialect.name == "sqlite":
        listen(connection)


def _sqlite_autocommit(connection: Connection, driver: Any) -> bool | None:
    if connection.dialect.driver != "aiosqlite":
        return autocommit_of(driver)
    setting: bool | None = await_only(patches.aiosqlite_call(driver, autocommit_of))
    return setting


def _reject_session(connection: object) -> None:
    """Raise ConfigurationError if a checker function returned a session, whose listeners may begin transactions."""
    if isinstance(connection, Session | AsyncSession):
        raise ConfigurationError("Checks need a connection, not a session.", hint="Give checker= the engine.")


class SqlAlchemyAdapter(Adapter):
    """A blocking Connection or Session."""

    package = "sqlalchemy"
    is_async = False
    can_invalidate = True

    def __init__(self, connection: Any) -> None:
        self._is_session = isinstance(connection, Session | AsyncSession)
        dialect = (connection.get_bind() if self._is_session else connection).dialect
        self.dialect = known_dialect(dialect.name)
        # An async dialect has a stand-in for its driver's module.
        self._driver = getattr(dialect.dbapi, "__name__", dialect.driver).partition(".")[0]
        self._has_async_driver = dialect.is_async
        self._begun: object = None
        """The transaction that `begin` opened. After a manual rollback, SQLAlchemy begins another."""
        self._opened: Connection | None = None
        """The connection on which that transaction runs."""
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

    def sync(self, file: str) -> None:
        """See `Adapter`. The listeners of an async session run on its event loop, in SQLAlchemy's greenlet."""
        if self._has_async_driver:
            await_only(asyncio.to_thread(durability.sync, file))
        else:
            durability.sync(file)

    def is_undone(self, connection: Connection | Session) -> bool:
        """See `Adapter`."""
        if self._begun is not None and connection.get_transaction() is not self._begun:
            return True
        return is_undone(connection.connection() if isinstance(connection, Session) else connection)

    def savepoint(self, connection: Connection | Session) -> object:
        """Begin a nested transaction."""
        return connection.begin_nested()

    def may_be_nested(self, connection: Connection | Session) -> bool:
        """See `Adapter`."""
        return connection.in_nested_transaction()

    def prepare(self, policy: Policy) -> None:
        """See `Adapter`."""
        note_all_errors()
        if not policy.only_watches:
            route({self.package: Need.ALL, self._driver: Need.BENEATH_ORM})

    def hook(self, connection: Any, guard: Guard) -> Hooks:
        """Guard a connection or a session, blocking or async."""
        opened = self._opened or connection.connection()
        return Guarded(connection, _blocking(connection), opened, guard, self).hooks()

    def expire(self, connection: Any) -> None:
        """See `Adapter`."""
        if isinstance(connection, Session | AsyncSession):
            connection.expire_all()

    def is_joined(self, connection: Any) -> bool:
        """Return whether the session is bound to a connection, and so has joined its transaction without ending it."""
        bind = connection.get_bind() if isinstance(connection, Session | AsyncSession) else None
        return isinstance(bind, Connection) and bind.in_transaction()

    def watch_outer(self, connection: Any) -> Callable[[], bool]:
        """See `Adapter`."""
        # A strong reference would keep a connection that the program has dropped from returning to its pool.
        outer = weakref.ref(connection.get_bind().get_transaction())
        return lambda: (transaction := outer()) is not None and transaction.is_active

    def after_outer_rollback(self, connection: Any, action: Callable[[Adapter, Any], None]) -> None:
        """See `Adapter`."""
        after_rollback(connection.get_bind(), lambda outer: action(SqlAlchemyAdapter(outer), outer))

    def on_savepoint_rollback(self, connection: Any, action: Callable[[], None]) -> None:
        """See `Adapter`."""
        on_rollback_of_open_savepoint(connection.get_bind(), action)

    def invalidate(self, connection: Connection | Session) -> None:
        """See `Adapter`."""
        opened = self._opened or (connection.connection() if isinstance(connection, Session) else connection)
        # A session whose commit has failed may have returned its connection already.
        if not opened.closed:
            opened.invalidate()

    def was_lost(self, _connection: object) -> bool:
        """See `Adapter`."""
        return self._was_lost

    def rollback(self, connection: Connection | Session) -> None:
        """Roll back. That makes an invalidated connection usable again, so first record whether it was lost."""
        self._was_lost |= self._opened is not None and self._opened.invalidated
        roll_back(connection)

    def is_ambiguous(self, error: BaseException) -> bool:
        """Constraint violations and serialization failures are definite; a lost connection is not."""
        if self._is_session:
            # A session's commit can fail after the connection with the markers has committed: in another engine, or in
            # a listener.
            return True
        if isinstance(error, IntegrityError):
            return False
        original = error.orig if isinstance(error, DBAPIError) else error
        return original is None or errors.sqlstate(original) not in _SERIALIZATION


def _blocking(connection: Connection | Session | AsyncConnection | AsyncSession) -> Connection | Session:
    """Return the underlying blocking object."""
    if isinstance(connection, Connection | Session):
        return connection
    found = connection.sync_session if isinstance(connection, AsyncSession) else connection.sync_connection
    assert found is not None
    return found


class AsyncSqlAlchemyAdapter(Adapter):
    """An AsyncConnection or AsyncSession. It runs the blocking adapter in SQLAlchemy's greenlet."""

    package = "sqlalchemy"
    is_async = True
    can_invalidate = True
    expire = SqlAlchemyAdapter.expire
    is_joined = SqlAlchemyAdapter.is_joined
    after_outer_rollback = SqlAlchemyAdapter.after_outer_rollback
    on_savepoint_rollback = SqlAlchemyAdapter.on_savepoint_rollback
    in_transaction = SqlAlchemyAdapter.in_transaction
    savepoint = SqlAlchemyAdapter.savepoint
    may_be_nested = SqlAlchemyAdapter.may_be_nested

    def __init__(self, connection: AsyncConnection | AsyncSession) -> None:
        self._blocking = SqlAlchemyAdapter(connection)
        self.dialect = self._blocking.dialect

    def mark(self) -> Statement | None:
        """On asyncpg, return a statement that makes SQLAlchemy send BEGIN now.

        SQLAlchemy otherwise begins with its own first statement, and a COPY on the driver before that would commit.
        """
        opened = self._blocking._opened
        return CAUSE_BEGIN if opened is not None and opened.dialect.driver == "asyncpg" else super().mark()

    def is_ambiguous(self, error: BaseException) -> bool:
        """See `Adapter`."""
        return self._blocking.is_ambiguous(error)

    async def own(self, connection: AsyncConnection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        _reject_session(connection)
        await connection.run_sync(self._blocking.own)

    async def execute(self, connection: AsyncConnection | AsyncSession, statement: Statement) -> Rows:
        """Run one statement."""
        return await connection.run_sync(self._blocking.execute, statement)

    async def begin(self, connection: AsyncConnection | AsyncSession) -> None:
        """Begin a transaction. Raises ConfigurationError in autocommit mode."""
        await connection.run_sync(self._blocking.begin)

    async def is_undone(self, connection: AsyncConnection | AsyncSession) -> bool:
        """See `Adapter`."""
        return await connection.run_sync(self._blocking.is_undone)

    def prepare(self, policy: Policy) -> None:
        """See `Adapter`."""
        self._blocking.prepare(policy)

    def hook(self, connection: AsyncConnection | AsyncSession, guard: Guard) -> Hooks:
        """See `Adapter`."""
        return self._blocking.hook(connection, guard)

    async def invalidate(self, connection: AsyncConnection | AsyncSession) -> None:
        """See `Adapter`."""
        await connection.run_sync(self._blocking.invalidate)

    def was_lost(self, connection: object) -> bool:
        """See `Adapter`."""
        return self._blocking.was_lost(connection)

    async def rollback(self, connection: AsyncConnection | AsyncSession) -> None:
        """Roll back."""
        await connection.run_sync(self._blocking.rollback)


def adapter_for(connection: object) -> Adapter:
    """Return the adapter for this connection or session."""
    if isinstance(connection, AsyncConnection | AsyncSession):
        return AsyncSqlAlchemyAdapter(connection)
    return SqlAlchemyAdapter(connection)
