"""The adapters for psycopg 3, blocking and async."""

from __future__ import annotations

import contextlib
import weakref
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Guard, Hooks
from tallymq._db.intercept import intercept, unwrapped
from tallymq._db.steps import Rows, Statement, with_style

patches.require("psycopg")
patches.patch_psycopg_cursors(psycopg.Cursor, psycopg.AsyncCursor)

Blocking = psycopg.Connection[Any]
Async = psycopg.AsyncConnection[Any]

_NOT_OPEN = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
"""A closed connection reports UNKNOWN. Treat it as idle, so that psycopg raises its own error on BEGIN."""

_autocommit_before: weakref.WeakKeyDictionary[Blocking | Async, bool] = weakref.WeakKeyDictionary()
"""The setting that `own` found on each connection."""


class PsycopgAdapter(Adapter):
    """A blocking connection."""

    dialect = "postgresql"
    is_async = False

    def own(self, connection: Blocking) -> None:
        """Leave BEGIN and COMMIT to the steps, until `restore`."""
        connection.rollback()
        _autocommit_before[connection] = connection.autocommit
        connection.autocommit = True

    def restore(self, connection: Blocking) -> None:
        """Undo `own`, if it was called."""
        autocommit = _autocommit_before.pop(connection, None)
        if autocommit is not None and not connection.closed:
            connection.rollback()
            connection.autocommit = autocommit

    def execute(self, connection: Blocking, statement: Statement) -> Rows:
        """Run one statement on a plain cursor. The connection's factory may give a RawCursor, which takes no %s."""
        with psycopg.Cursor(unwrapped(connection), row_factory=psycopg.rows.tuple_row) as cursor:
            cursor.execute(_query(statement), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, cursor.fetchall() if _has_rows(cursor, statement) else ())

    def in_transaction(self, connection: Blocking | Async) -> bool:
        """Return whether a transaction is already open. Without autocommit, even a SELECT opens one."""
        return connection.pgconn.transaction_status not in _NOT_OPEN

    def begin(self, connection: Blocking) -> None:
        """Begin now, not with the application's first statement, so that a nested block is a savepoint.

        In pipeline mode a nested pipeline forces a sync. Until then libpq does not know that a transaction is open.
        """
        with connection.pipeline() if connection.pgconn.pipeline_status else contextlib.nullcontext(), connection.lock:
            patches.psycopg_command(connection, _begin_statement(connection))

    def hook(self, connection: Blocking | Async, guard: Guard) -> Hooks:
        """The cursors find the guard by themselves."""
        db, stop = intercept(connection, {**guard.overrides(), **patches.psycopg_commands(connection, guard)})
        return Hooks(db, stop, lambda: connection.pgconn.transaction_status != TransactionStatus.IDLE)

    def is_intact(self, connection: Blocking | Async) -> bool:
        """The guard has read PostgreSQL's status before each statement. In pipeline mode that lags."""
        pgconn = connection.pgconn
        return pgconn.transaction_status == TransactionStatus.INTRANS and not pgconn.pipeline_status

    def savepoint(self, connection: Blocking | Async) -> object:
        """Return a nested transaction block."""
        return connection.transaction()

    def close(self, connection: Blocking) -> None:
        """Close. A pool with `close_returns=True` takes the connection back instead, so restore it first."""
        try:
            self.restore(connection)
        finally:
            connection.close()


class AsyncPsycopgAdapter(Adapter):
    """An async connection."""

    dialect = "postgresql"
    is_async = True
    in_transaction = PsycopgAdapter.in_transaction
    savepoint = PsycopgAdapter.savepoint
    is_intact = PsycopgAdapter.is_intact
    hook = PsycopgAdapter.hook

    async def own(self, connection: Async) -> None:
        """Leave BEGIN and COMMIT to the steps, until `restore`."""
        await connection.rollback()
        _autocommit_before[connection] = connection.autocommit
        await connection.set_autocommit(True)

    async def restore(self, connection: Async) -> None:
        """Undo `own`, if it was called."""
        autocommit = _autocommit_before.pop(connection, None)
        if autocommit is not None and not connection.closed:
            await connection.rollback()
            await connection.set_autocommit(autocommit)

    async def execute(self, connection: Async, statement: Statement) -> Rows:
        """Run one statement, like the blocking adapter."""
        async with psycopg.AsyncCursor(unwrapped(connection), row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(_query(statement), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, await cursor.fetchall() if _has_rows(cursor, statement) else ())

    async def begin(self, connection: Async) -> None:
        """Begin now, like the blocking adapter."""
        async with (
            connection.pipeline() if connection.pgconn.pipeline_status else contextlib.nullcontext(),
            connection.lock,
        ):
            await patches.psycopg_command(connection, _begin_statement(connection))

    async def close(self, connection: Async) -> None:
        """Close, like the blocking adapter."""
        try:
            await self.restore(connection)
        finally:
            await connection.close()


def _begin_statement(connection: Blocking | Async) -> str:
    """Return a BEGIN with the transaction characteristics that are set on the connection."""
    words = ["BEGIN"]
    if connection.isolation_level is not None:
        words.append(f"ISOLATION LEVEL {connection.isolation_level.name.replace('_', ' ')}")
    if connection.read_only is not None:
        words.append("READ ONLY" if connection.read_only else "READ WRITE")
    if connection.deferrable is not None:
        words.append("DEFERRABLE" if connection.deferrable else "NOT DEFERRABLE")
    return " ".join(words)


def _has_rows(cursor: psycopg.Cursor[Any] | psycopg.AsyncCursor[Any], statement: Statement) -> bool:
    """In pipeline mode a cursor has no description until its rows are fetched."""
    return bool(cursor.pgresult and cursor.pgresult.nfields) or statement.sql.startswith("SELECT")


def _query(statement: Statement) -> bytes:
    """Return the statement as bytes, because psycopg's type hints accept only literal strings."""
    return with_style(statement.sql, "format").encode("utf-8")


_BLOCKING, _ASYNC = PsycopgAdapter(), AsyncPsycopgAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter for this connection."""
    return _ASYNC if isinstance(connection, psycopg.AsyncConnection) else _BLOCKING
