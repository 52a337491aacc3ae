"""The adapters for psycopg 3, blocking and async."""

import contextlib
import functools
import sys
import weakref
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Guard, Hooks, Observer
from tallymq._db.guard.control import UNKNOWN_CALL
from tallymq._db.guard.intercept import ROUTED_CURSOR, intercept, unwrapped
from tallymq._db.steps import Rows, Statement, with_style

patches.require("psycopg")

Blocking = psycopg.Connection[Any]
Async = psycopg.AsyncConnection[Any]

_NOT_OPEN = (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
"""A closed connection reports UNKNOWN. Treat it as idle, so that psycopg raises its own error on BEGIN."""

_autocommit_before: weakref.WeakKeyDictionary[Blocking | Async, bool] = weakref.WeakKeyDictionary()
"""The setting that `own` found on each connection."""


class PsycopgAdapter(Adapter):
    """A blocking connection."""

    package = "psycopg"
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
        with _plain_cursor(psycopg.Cursor, connection) as cursor:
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

    def hook(self, connection: Blocking | Async, guard: Observer) -> Hooks:
        """Guard the connection and its cursors."""
        checked_calls = 0

        def send(plain: Any, query: object, *others: object, **named: object) -> Generator[object, Any, object]:
            nonlocal checked_calls
            text = _text(plain.__self__, query)
            parameters = others[0] if others else named.get("params")
            checked_calls += 1
            try:
                return (
                    yield from guard.statement(
                        text, lambda sql: plain(query if sql is text else sql, *others, **named), parameters
                    )
                )
            finally:
                checked_calls -= 1

        def command(
            plain: Callable[..., Any], sql: object, *others: object, **named: object
        ) -> Generator[Any, Any, Any]:
            succeeded = guard.note(_text(connection, sql))
            result = yield from plain(sql, *others, **named)
            succeeded()
            return result

        def start(plain: Any, query: object = None) -> object:
            if not checked_calls:
                # executemany(), stream() or a server's cursor; copy() passes no query.
                guard.note(UNKNOWN_CALL if query is None else _text(plain.__self__, query))
            return plain(query)

        base = psycopg.AsyncConnection if self.is_async else psycopg.Connection
        overrides = {**guard.overrides(), **patches.psycopg_calls(ROUTED_CURSOR, command, start)}
        overrides[f"{ROUTED_CURSOR}execute"] = lambda *arguments, **named: guard.run(send(*arguments, **named))
        if isinstance(guard, Guard) and not guard.only_watches:
            overrides["transaction"] = functools.partial(_transaction_async if self.is_async else _transaction, guard)
        stop = intercept(connection, overrides, base)
        return Hooks(stop, lambda: connection.pgconn.transaction_status != TransactionStatus.IDLE)

    def is_intact(self, connection: Blocking | Async) -> bool:
        """Trust the connection's status, which the guard has read before each statement. In pipeline mode it lags."""
        pgconn = connection.pgconn
        return pgconn.transaction_status == TransactionStatus.INTRANS and not pgconn.pipeline_status

    def savepoint(self, connection: Blocking | Async) -> object:
        """Return a nested transaction block, which never counts as a commit."""
        base: Any = psycopg.AsyncConnection if self.is_async else psycopg.Connection
        return base.transaction(unwrapped(connection))

    def close(self, connection: Blocking) -> None:
        """Close. A pool with `close_returns=True` takes the connection back instead, so restore it first."""
        try:
            self.restore(connection)
        finally:
            connection.close()


class AsyncPsycopgAdapter(Adapter):
    """An async connection."""

    package = "psycopg"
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
        async with _plain_cursor(psycopg.AsyncCursor, connection) as cursor:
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


def _plain_cursor(kind: Any, connection: Blocking | Async) -> Any:
    # A tracer may have put proxies in the place of both.
    return unwrapped(kind)(unwrapped(connection), row_factory=psycopg.rows.tuple_row)


@contextlib.contextmanager
def _transaction(guard: Guard, plain: Any, *arguments: object, **named: object) -> Iterator[object]:
    """Override `connection.transaction()`.

    Right after a commit, psycopg's block would be a transaction of its own and not a savepoint. In that case the end of
    the block counts as a commit too.
    """
    was_idle = guard.history.is_idle
    try:
        with plain(*arguments, **named) as block:
            yield block
    finally:
        guard.history.is_idle = was_idle
    if was_idle:
        guard.run(guard.transaction.commit())


@contextlib.asynccontextmanager
async def _transaction_async(guard: Guard, plain: Any, *arguments: object, **named: object) -> AsyncIterator[object]:
    was_idle = guard.history.is_idle
    try:
        async with plain(*arguments, **named) as block:
            yield block
    finally:
        guard.history.is_idle = was_idle
    if was_idle:
        await guard.run(guard.transaction.commit())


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


def _text(context: Any, query: Any) -> object:
    if isinstance(query, str | bytes):
        return query
    if hasattr(query, "as_string"):
        return query.as_string(context)
    # A template string, which needs psycopg 3.3. Anything else is left for psycopg to reject.
    return sys.modules["psycopg.sql"].as_string(query, context) if hasattr(query, "interpolations") else query


def _has_rows(cursor: psycopg.Cursor[Any] | psycopg.AsyncCursor[Any], statement: Statement) -> bool:
    """Return whether to fetch rows. In pipeline mode a cursor has no description until its rows are fetched."""
    return bool(cursor.pgresult and cursor.pgresult.nfields) or statement.sql.startswith(("SELECT", "SHOW"))


def _query(statement: Statement) -> bytes:
    """Return the statement as bytes, because psycopg's type hints accept only literal strings."""
    return with_style(statement.sql, "format").encode("utf-8")


_BLOCKING = PsycopgAdapter()
_ASYNC = AsyncPsycopgAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter for this connection."""
    return _ASYNC if isinstance(connection, psycopg.AsyncConnection) else _BLOCKING
