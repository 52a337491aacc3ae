"""The adapter for aiosqlite: it runs the sqlite3 adapter on the connection's own thread."""

import functools
from collections.abc import Awaitable, Callable
from typing import Any

import aiosqlite

from tallymq._base.flows import Flow
from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.drivers.sqlite import SqliteAdapter, is_open, run_script
from tallymq._db.guard import Hooks, Observer, checking
from tallymq._db.guard.intercept import intercept
from tallymq._db.patches import aiosqlite_call as on_thread
from tallymq._db.steps import Rows, Statement

patches.require("aiosqlite")

_SQLITE = SqliteAdapter()


class AiosqliteAdapter(Adapter):
    """An async connection."""

    package = "aiosqlite"
    dialect = "sqlite"
    is_async = True
    needs_mark = True

    async def own(self, connection: aiosqlite.Connection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        await on_thread(connection, _SQLITE.own)

    async def execute(self, connection: aiosqlite.Connection, statement: Statement) -> Rows:
        """Run one statement."""
        rows: Rows = await on_thread(connection, _SQLITE.execute, statement)
        return rows

    def in_transaction(self, connection: aiosqlite.Connection) -> bool | Awaitable[bool]:
        """Return whether a transaction is already open."""
        return connection.in_transaction and on_thread(connection, _SQLITE.in_transaction)

    async def begin(self, connection: aiosqlite.Connection) -> None:
        """Open a transaction."""
        await on_thread(connection, _SQLITE.begin)

    def hook(self, connection: aiosqlite.Connection, guard: Observer) -> Hooks:
        """Check the statements on their way to the connection's thread."""
        inner = patches.aiosqlite_connection(connection)
        endings = guard.overrides()

        def execute_script(plain: Callable[..., object], owner: Any, script: str) -> Flow[object]:
            cursor = (yield plain(inner.cursor)) if owner is inner else owner
            execute = aiosqlite.Cursor(connection, cursor).execute
            yield from run_script(script, execute, lambda: endings["commit"](None))
            return cursor

        def call(plain: Callable[..., object], function: Any, *arguments: Any, **named: Any) -> object:
            name = getattr(function, "__name__", "")
            if function == _SQLITE.execute:
                return guard.run(
                    guard.statement(
                        arguments[1].sql, lambda sql: plain(function, inner, Statement(sql, arguments[1].parameters))
                    )
                )
            if name == "executescript" and "commit" in endings:
                return guard.run(execute_script(plain, function.__self__, *arguments))
            if "execute" in name:
                return checking(guard)(functools.partial(plain, function), *arguments, **named)
            return plain(function, *arguments, **named)

        stop = intercept(connection, {**endings, **patches.aiosqlite_calls(call)}, aiosqlite.Connection)
        return Hooks(stop, lambda: is_open(inner))

    async def commit(self, connection: aiosqlite.Connection) -> None:
        """Commit."""
        await on_thread(connection, _SQLITE.commit)

    async def rollback(self, connection: aiosqlite.Connection) -> None:
        """Roll back. This is queued behind any cancelled statement, and so also ends a transaction that it begins."""
        await on_thread(connection, _SQLITE.rollback)


_ADAPTER = AiosqliteAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
