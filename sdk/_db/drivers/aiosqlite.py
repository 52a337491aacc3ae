"""The adapter for aiosqlite: it runs the sqlite3 adapter on the connection's own thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import aiosqlite

from tallymq._db.adapter import Adapter
from tallymq._db.drivers.sqlite import SqliteAdapter
from tallymq._db.steps import Rows, Statement

Result = TypeVar("Result")

_SQLITE = SqliteAdapter()


async def on_thread(connection: Any, function: Callable[..., Result], *arguments: object) -> Result:  # noqa: ANN401 - private API
    """Call `function(sqlite3_connection, *arguments)` on the thread of an aiosqlite connection, after what is queued.

    This uses aiosqlite's private API: it does not expose `autocommit`, and sqlite3 lets no other thread read that.
    """
    result: Result = await connection._execute(function, connection._conn, *arguments)
    return result


class AiosqliteAdapter:
    """An async connection."""

    dialect = "sqlite"
    is_async = True
    is_ambiguous = SqliteAdapter.is_ambiguous

    async def own(self, connection: aiosqlite.Connection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        await on_thread(connection, _SQLITE.own)

    async def execute(self, connection: aiosqlite.Connection, statement: Statement) -> Rows:
        """Run one statement."""
        return await on_thread(connection, _SQLITE.execute, statement)

    def in_transaction(self, connection: aiosqlite.Connection) -> bool | Awaitable[bool]:
        """Return whether a transaction is already open."""
        return connection.in_transaction and on_thread(connection, _SQLITE.in_transaction)

    async def begin(self, connection: aiosqlite.Connection) -> None:
        """Open a transaction."""
        await on_thread(connection, _SQLITE.begin)

    async def commit(self, connection: aiosqlite.Connection) -> None:
        """Commit."""
        await on_thread(connection, _SQLITE.commit)

    async def rollback(self, connection: aiosqlite.Connection) -> None:
        """Roll back, including what a cancelled statement that is still queued for the thread begins."""
        await on_thread(connection, _SQLITE.rollback)

    async def close(self, connection: aiosqlite.Connection) -> None:
        """Close."""
        await connection.close()


_ADAPTER = AiosqliteAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
