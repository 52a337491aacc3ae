"""What a stack must offer, how one is found, and the two drivers of the steps: blocking and async."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
from collections.abc import Generator
from typing import Any, Protocol, TypeVar, cast, runtime_checkable

from tallymq.databases.steps import Rows, Statement
from tallymq.exceptions import ConfigurationError

Result = TypeVar("Result")

BEGIN_S_MAX = 5.0
"""How long whoever is cancelled waits for the database's answer to BEGIN, before the driver breaks off as it can."""

_MODULES = {
    "sqlite3": "sqlite",
    "aiosqlite": "aiosqlite",
    "psycopg": "psycopg",
    "psycopg2": "psycopg2",
    "pymysql": "pymysql",
    "MySQLdb": "mysqlclient",
    "aiomysql": "aiomysql",
    "asyncpg": "asyncpg",
    "sqlalchemy": "sqlalchemy",
    "django": "django",
}

_OF_CONNECTIONS = {"asyncpg": "is_in_transaction", "sqlalchemy": "in_transaction"}
"""What connections and sessions have, and no engine, pool, session maker or cursor; of all others it is `commit`."""


class Stack(Protocol):
    """One way to talk to a database. Connections are the driver's own; with `is_async`, every answer is awaitable."""

    dialect: str
    is_async: bool

    def own(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection, or an awaitable of None
        """Make a connection of ours ready for steps that begin and commit by statements."""

    def execute(self, connection: Any, statement: Statement) -> Any:  # noqa: ANN401 - Rows or an awaitable of Rows
        """Run one statement in whatever transaction is open."""

    def in_transaction(self, connection: Any) -> Any:  # noqa: ANN401 - a bool or an awaitable of one
        """Tell whether a transaction is open already."""

    def begin(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Open a transaction for the user."""

    def commit(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Commit it."""

    def rollback(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Roll it back."""

    def close(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Close a connection of ours."""

    def is_ambiguous(self, error: BaseException) -> bool:
        """Tell whether a commit that failed so may have happened all the same."""


@runtime_checkable
class Noticing(Protocol):
    """A stack that knows by itself of a transaction that was undone, with an error or by hand."""

    def is_undone(self, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection; a bool or an awaitable of one
        """Tell whether what was done since `begin` is undone, or was committed meanwhile."""


def stack_of(connection: object) -> Stack:
    """Return the stack of a connection (or session). Raises ConfigurationError for one we do not know."""
    for each in type(connection).__mro__:
        package = each.__module__.partition(".")[0]
        if package in _MODULES and hasattr(connection, _OF_CONNECTIONS.get(package, "commit")):
            module = importlib.import_module(f"tallymq.databases.{_MODULES[package]}")
            return cast("Stack", module.stack_for(connection))
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    raise ConfigurationError(
        f"A {kind} is not a connection we know.",
        hint="Give a connection or a session of sqlite3, aiosqlite, psycopg, psycopg2, asyncpg, PyMySQL, mysqlclient, "
        "aiomysql, SQLAlchemy or Django.",
    )


def drive(stack: Stack, connection: object, steps: Generator[Statement, Rows, Result]) -> Result:
    """Run steps on a blocking connection."""
    try:
        statement = next(steps)
        while True:
            try:
                rows = stack.execute(connection, statement)
            except BaseException as error:  # noqa: BLE001 - the steps say what becomes of it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


async def drive_async(stack: Stack, connection: object, steps: Generator[Statement, Rows, Result]) -> Result:
    """Run steps on an async connection."""
    try:
        statement = next(steps)
        while True:
            try:
                rows = await stack.execute(connection, statement)
            except BaseException as error:  # noqa: BLE001 - the steps say what becomes of it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


async def begin_async(stack: Stack, connection: object, first: Generator[Statement, Rows, None] | None) -> None:
    """Open a transaction, with these first steps, on an async connection; if the caller is cancelled none stays open.

    BEGIN is not broken off: the database may begin all the same, and then some drivers know nothing of it and others
    close the connection.
    """
    opening = asyncio.ensure_future(_begin(stack, connection, first))
    try:
        await asyncio.shield(opening)
    except asyncio.CancelledError:
        # Shielded too: nobody else would end the transaction, however often its opener is cancelled.
        await asyncio.shield(asyncio.ensure_future(_undo_begin(stack, connection, opening)))
        raise


async def _begin(stack: Stack, connection: object, first: Generator[Statement, Rows, None] | None) -> None:
    await stack.begin(connection)
    if first is not None:
        try:
            await drive_async(stack, connection, first)
        except BaseException:
            with contextlib.suppress(Exception):
                await stack.rollback(connection)
            raise


async def _undo_begin(stack: Stack, connection: object, opening: asyncio.Future[None]) -> None:
    await asyncio.wait([opening], timeout=BEGIN_S_MAX)
    opening.cancel()
    (error,) = await asyncio.gather(opening, return_exceptions=True)
    if error is None or isinstance(error, asyncio.CancelledError):
        # After any other error there is none, or it is another task's.
        with contextlib.suppress(Exception):
            await stack.rollback(connection)
