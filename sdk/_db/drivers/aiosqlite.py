"""The adapter for aiosqlite: it runs the sqlite3 adapter on the connection's own thread."""

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Awaitable, Callable
from typing import Any

import aiosqlite

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.drivers.sqlite import SqliteAdapter
from tallymq._db.drivers.sqlite_guard import clear_authorizer, is_open
from tallymq._db.guard import Guard, Hooks
from tallymq._db.intercept import intercept
from tallymq._db.patches import aiosqlite_call as on_thread
from tallymq._db.steps import Rows, Statement

patches.require("aiosqlite")

_SQLITE = SqliteAdapter()


class AiosqliteAdapter(Adapter):
    """An async connection."""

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

    def hook(self, connection: aiosqlite.Connection, guard: Guard) -> Hooks:
        """Check the statements on their way to the connection's thread."""
        inner = patches.aiosqlite_connection(connection)

        def call(
            plain: Callable[..., object], function: Callable[..., object], *arguments: Any, **named: Any
        ) -> object:
            name = getattr(function, "__name__", "")
            if function == _SQLITE.execute:
                return guard.checked(lambda _sql: plain(function, *arguments), arguments[1].sql)
            if "execute" not in name:
                return plain(function, *arguments, **named)
            if name == "executescript":
                function = functools.partial(_without_commit, inner, function)
            return guard.checked(functools.partial(plain, function), *arguments, **named)

        overrides = {**guard.overrides(), **patches.aiosqlite_calls(call)}
        return Hooks(*intercept(connection, overrides), lambda: is_open(inner))

    async def commit(self, connection: aiosqlite.Connection) -> None:
        """Commit."""
        await on_thread(connection, _SQLITE.commit)

    async def rollback(self, connection: aiosqlite.Connection) -> None:
        """Roll back, including what a cancelled statement that is still queued for the thread begins."""
        await on_thread(connection, _SQLITE.rollback)


def _without_commit(connection: sqlite3.Connection, run_script: Callable[[str], object], script: str) -> object:
    """Run a script, and skip the COMMIT that sqlite3 sends before it."""
    connection.set_authorizer(
        lambda action, *_names: sqlite3.SQLITE_IGNORE if action == sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_OK
    )
    try:
        return run_script(script)
    finally:
        clear_authorizer(connection)


_ADAPTER = AiosqliteAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
