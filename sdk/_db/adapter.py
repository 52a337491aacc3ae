"""The database adapter interface, the lookup of adapters, and the blocking and async runners of SQL steps."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import Generator
from typing import Any, Protocol, TypeGuard, TypeVar, cast, runtime_checkable

from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Rows, Statement
from tallymq.exceptions import ConfigurationError

Result = TypeVar("Result")

BEGIN_S_MAX = 5.0
"""How long a cancelled caller waits for the reply to BEGIN before the driver call is cancelled too."""

_MODULES = {
    "sqlite3": "_db.drivers.sqlite",
    "aiosqlite": "_db.drivers.aiosqlite",
    "psycopg": "_db.drivers.psycopg",
    "psycopg2": "_db.drivers.psycopg2",
    "pymysql": "_db.drivers.pymysql",
    "MySQLdb": "_db.drivers.mysqlclient",
    "aiomysql": "_db.drivers.aiomysql",
    "asyncpg": "_db.drivers.asyncpg",
    "sqlalchemy": "_db.drivers.sqlalchemy",
    "django": "django.adapter",
}

_OF_CONNECTIONS = {"asyncpg": "is_in_transaction", "sqlalchemy": "in_transaction"}
"""An attribute that connections and sessions have, but engines, pools, session makers and cursors lack. For other
packages it is `commit`.
"""


class Adapter(Protocol):
    """The adapter for one database driver. With `is_async`, the methods return awaitables."""

    dialect: str
    is_async: bool

    def own(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection, or an awaitable of None
        """Set up one of the client's own connections for steps that send BEGIN and COMMIT as statements."""

    def execute(self, connection: Any, statement: Statement) -> Any:  # noqa: ANN401 - Rows or an awaitable of Rows
        """Run one statement, in the open transaction if there is one."""

    def in_transaction(self, connection: Any) -> Any:  # noqa: ANN401 - a bool or an awaitable of one
        """Return whether a transaction is already open."""

    def begin(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Begin a transaction for the application."""

    def commit(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Commit it."""

    def rollback(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Roll it back."""

    def close(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Close one of the client's own connections."""

    def is_ambiguous(self, error: BaseException) -> bool:
        """Return whether a commit that raised this error may still have taken effect."""


@runtime_checkable
class DetectsRollback(Protocol):
    """An adapter that can itself detect that a transaction was rolled back, by an error or manually."""

    def is_undone(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection; a bool or an awaitable of one
        """Return whether the transaction of `begin` has already been rolled back or committed."""


def detects_rollback(adapter: object) -> TypeGuard[DetectsRollback]:
    """Return whether an adapter is a DetectsRollback. On Python 3.11, isinstance() is too slow for each transaction."""
    return hasattr(adapter, "is_undone")


class HasSavepoints(Protocol):
    """An adapter whose library has savepoints in its API. With the other drivers they are statements."""

    def savepoint(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection; a context manager
        """Return the library's savepoint block."""

    def follow_savepoints(self, connection: Any, savepoints: Savepoints) -> Stop:  # noqa: ANN401 - a driver's connection
        """Report the savepoints of the transaction of `begin` from now on. It does no I/O."""


def has_savepoints(adapter: object) -> TypeGuard[HasSavepoints]:
    """Return whether an adapter is a HasSavepoints."""
    return hasattr(adapter, "savepoint")


def next_call(adapter: Adapter, connection: object) -> Any:  # noqa: ANN401 - a bool or an awaitable of one
    """Prepare for another handler call in the same transaction. Return False if the last call ended it."""
    return getattr(adapter, "next_call", adapter.in_transaction)(connection)


def was_lost(adapter: Adapter, connection: object) -> bool:
    """After a `rollback` that did not raise, return whether the connection broke during the transaction.

    With most drivers the rollback of a broken connection raises, so their adapters have no such method.
    """
    return hasattr(adapter, "was_lost") and adapter.was_lost(connection)


def reads_mark_with_markers(adapter: Adapter, connection: object) -> bool:
    """Return whether the insert of the markers can answer for `is_undone`, which saves a round trip."""
    return hasattr(adapter, "reads_mark_with_markers") and adapter.reads_mark_with_markers(connection)


def begin_unmarked(adapter: Adapter, connection: object) -> Any:  # noqa: ANN401 - None or an awaitable of None
    """Begin a transaction that starts with one of the client's own statements, and is never passed to `is_undone`."""
    return getattr(adapter, "begin_unmarked", adapter.begin)(connection)


def packages_of(value: object) -> set[str]:
    """Return the top-level packages of a value's class and its bases. Programs subclass those of libraries."""
    return {each.__module__.partition(".")[0] for each in type(value).__mro__}


def adapter_of(connection: object) -> Adapter:
    """Return the adapter for a connection or session. Raises ConfigurationError for an unsupported one."""
    for each in type(connection).__mro__:
        package = each.__module__.partition(".")[0]
        if package in _MODULES and hasattr(connection, _OF_CONNECTIONS.get(package, "commit")):
            module = importlib.import_module(f"tallymq.{_MODULES[package]}")
            return cast("Adapter", module.adapter_for(connection))
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    raise ConfigurationError(
        f"A {kind} is not a connection we know.",
        hint="Give a connection or a session of sqlite3, aiosqlite, psycopg, psycopg2, asyncpg, PyMySQL, mysqlclient, "
        "aiomysql, SQLAlchemy or Django.",
    )


def drive(adapter: Adapter, connection: object, steps: Generator[Statement, Rows, Result]) -> Result:
    """Run steps on a blocking connection."""
    try:
        statement = next(steps)
        while True:
            try:
                rows = adapter.execute(connection, statement)
            except BaseException as error:  # noqa: BLE001 - the steps handle it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


async def drive_async(adapter: Adapter, connection: object, steps: Generator[Statement, Rows, Result]) -> Result:
    """Run steps on an async connection."""
    try:
        statement = next(steps)
        while True:
            try:
                rows = await adapter.execute(connection, statement)
            except BaseException as error:  # noqa: BLE001 - the steps handle it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


async def begin_async(adapter: Adapter, connection: object, first: Generator[Statement, Rows, None] | None) -> None:
    """Begin a transaction on an async connection and run the `first` steps. Cancellation leaves none open.

    BEGIN itself is not interrupted. The database might still begin, and some drivers would then not know of the
    transaction, while others close the connection.
    """
    opening = asyncio.ensure_future(_begin(adapter, connection, first))
    try:
        await asyncio.shield(opening)
    except asyncio.CancelledError:
        # Shield the rollback too: nothing else would end the transaction if the caller is cancelled again.
        await asyncio.shield(asyncio.ensure_future(_undo_begin(adapter, connection, opening)))
        raise


async def _begin(adapter: Adapter, connection: object, first: Generator[Statement, Rows, None] | None) -> None:
    await adapter.begin(connection)
    if first is not None:
        try:
            await drive_async(adapter, connection, first)
        except BaseException:
            with contextlib.suppress(Exception):
                await adapter.rollback(connection)
            raise


async def _undo_begin(adapter: Adapter, connection: object, opening: asyncio.Future[None]) -> None:
    await asyncio.wait([opening], timeout=BEGIN_S_MAX)
    opening.cancel()
    (error,) = await asyncio.gather(opening, return_exceptions=True)
    if error is None or isinstance(error, asyncio.CancelledError):
        # After any other error there is no transaction, or it belongs to another task.
        with contextlib.suppress(Exception):
            await adapter.rollback(connection)
