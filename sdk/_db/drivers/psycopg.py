"""The adapters for psycopg 3, blocking and async."""

from __future__ import annotations

import contextlib
import functools
import weakref
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Rows, Statement, with_style
from tallymq._db.undone import POSTGRESQL_IS_MARKED, POSTGRESQL_MARK

Blocking = psycopg.Connection[Any]
Async = psycopg.AsyncConnection[Any]

_NOT_OPEN = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
"""A closed connection reports UNKNOWN. Treat it as idle, so that psycopg raises its own error on BEGIN."""

_autocommit_before: weakref.WeakKeyDictionary[Blocking | Async, bool] = weakref.WeakKeyDictionary()
"""The setting that `own` found on each connection."""
_followed: dict[Blocking | Async, Savepoints] = {}


class PsycopgAdapter:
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
        with psycopg.Cursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
            cursor.execute(_query(statement), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Blocking) -> bool:
        """Return whether a transaction is already open. Without autocommit, even a SELECT opens one."""
        return connection.info.transaction_status not in _NOT_OPEN

    def begin(self, connection: Blocking) -> None:
        """Begin now, not with the application's first statement, so that a nested block is a savepoint.

        In pipeline mode a nested pipeline forces a sync. Until then libpq does not know that a transaction is open.
        """
        with connection.pipeline() if connection.pgconn.pipeline_status else contextlib.nullcontext():
            for sql in _opening(connection):
                connection.execute(sql.encode(), prepare=False)

    def begin_unmarked(self, connection: Blocking) -> None:
        """Leave BEGIN to the next statement if psycopg sends one by itself. That saves the mark's round trip."""
        if connection.autocommit or connection.pgconn.pipeline_status:
            self.begin(connection)

    def is_undone(self, connection: Blocking) -> bool:
        """See DetectsRollback."""
        if not self.in_transaction(connection):
            return True
        with psycopg.Cursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
            # In pipeline mode the result arrives only on fetch.
            return cursor.execute(POSTGRESQL_IS_MARKED).fetchone() != (True,)

    def reads_mark_with_markers(self, connection: Blocking | Async) -> bool:
        """Return whether a transaction is known to be open and has not failed. In pipeline mode the status lags."""
        pgconn = connection.pgconn
        return pgconn.transaction_status == TransactionStatus.INTRANS and not pgconn.pipeline_status

    def savepoint(self, connection: Blocking | Async) -> object:
        """See HasSavepoints."""
        return connection.transaction()

    def follow_savepoints(self, connection: Blocking | Async, savepoints: Savepoints) -> Stop:
        """See HasSavepoints."""
        _followed[connection] = savepoints
        return lambda: _followed.pop(connection, None)

    def commit(self, connection: Blocking) -> None:
        """Commit."""
        connection.commit()

    def rollback(self, connection: Blocking) -> None:
        """Roll back."""
        connection.rollback()

    def close(self, connection: Blocking) -> None:
        """Close. A pool with `close_returns=True` takes the connection back instead, so restore it first."""
        try:
            self.restore(connection)
        finally:
            connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Decide by SQLSTATE."""
        return errors.is_ambiguous_on_postgresql(error)


class AsyncPsycopgAdapter:
    """An async connection."""

    dialect = "postgresql"
    is_async = True
    is_ambiguous = PsycopgAdapter.is_ambiguous
    reads_mark_with_markers = PsycopgAdapter.reads_mark_with_markers
    savepoint = PsycopgAdapter.savepoint
    follow_savepoints = PsycopgAdapter.follow_savepoints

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
        async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(_query(statement), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, await cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Async) -> bool:
        """Return whether a transaction is already open."""
        return connection.info.transaction_status not in _NOT_OPEN

    async def begin(self, connection: Async) -> None:
        """Begin now, like the blocking adapter."""
        async with connection.pipeline() if connection.pgconn.pipeline_status else contextlib.nullcontext():
            for sql in _opening(connection):
                await connection.execute(sql.encode(), prepare=False)

    async def begin_unmarked(self, connection: Async) -> None:
        """Leave BEGIN to the next statement, like the blocking adapter."""
        if connection.autocommit or connection.pgconn.pipeline_status:
            await self.begin(connection)

    async def is_undone(self, connection: Async) -> bool:
        """See DetectsRollback."""
        if not self.in_transaction(connection):
            return True
        async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
            return await (await cursor.execute(POSTGRESQL_IS_MARKED)).fetchone() != (True,)

    async def commit(self, connection: Async) -> None:
        """Commit."""
        await connection.commit()

    async def rollback(self, connection: Async) -> None:
        """Roll back."""
        await connection.rollback()

    async def close(self, connection: Async) -> None:
        """Close, like the blocking adapter."""
        try:
            await self.restore(connection)
        finally:
            await connection.close()


def _report_blocks(kind: Any, enter: str, leave: str) -> None:  # noqa: ANN401 - either class of transaction blocks
    """Wrap the context manager methods of psycopg's transaction blocks, for the whole process. It has no hook.

    The wrappers report first and then return what psycopg returns, so they serve the async methods too.
    """
    plain_enter, plain_leave = getattr(kind, enter), getattr(kind, leave)

    @functools.wraps(plain_enter)
    def entering(block: Any) -> object:  # noqa: ANN401 - the same
        if savepoints := _followed.get(block.connection):
            savepoints.began(block)
        return plain_enter(block)

    @functools.wraps(plain_leave)
    def leaving(block: Any, kind: object, error: object, trace: object) -> object:  # noqa: ANN401 - the same
        if savepoints := _followed.get(block.connection):
            savepoints.ended(block, is_rolled_back=bool(error) or block.force_rollback)
        return plain_leave(block, kind, error, trace)

    setattr(kind, enter, entering)
    setattr(kind, leave, leaving)


_report_blocks(psycopg.Transaction, "__enter__", "__exit__")
_report_blocks(psycopg.AsyncTransaction, "__aenter__", "__aexit__")


def _opening(connection: Blocking | Async) -> tuple[str, ...]:
    """Return the SQL that begins and marks a transaction: in one round trip, except in pipeline mode."""
    if not connection.autocommit:
        return (POSTGRESQL_MARK,)
    statements = (_begin_statement(connection), POSTGRESQL_MARK)
    return statements if connection.pgconn.pipeline_status else ("; ".join(statements),)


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


def _query(statement: Statement) -> bytes:
    """Return the statement as bytes, because psycopg's type hints accept only literal strings."""
    return with_style(statement.sql, "format").encode("utf-8")


_BLOCKING, _ASYNC = PsycopgAdapter(), AsyncPsycopgAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter for this connection."""
    return _ASYNC if isinstance(connection, psycopg.AsyncConnection) else _BLOCKING
