"""The adapter for asyncpg."""

import functools
from contextvars import ContextVar
from typing import Any

import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Hooks, Observer, checking, noting
from tallymq._db.guard.control import UNKNOWN_WRITE, Kind, parts_of
from tallymq._db.guard.intercept import ROUTED_CURSOR, intercept
from tallymq._db.steps import Rows, Statement, with_style

patches.require("asyncpg")

_QUERIES = ("fetch", "fetchmany", "fetchrow", "fetchval")
_WRITES = ("copy_to_table", "copy_records_to_table")

_is_checked = ContextVar("tallymq has checked this call of execute()", default=False)


class AsyncpgAdapter(Adapter):
    """An async connection, or a pool's proxy of one."""

    package = "asyncpg"
    dialect = "postgresql"
    is_async = True

    def __init__(self) -> None:
        # asyncpg's own Transaction objects, so that applications can nest connection.transaction() in ours. Keyed by
        # id(), since a pool's proxy allows no weak reference. An entry lives from begin to commit or rollback.
        self._transactions: dict[int, Any] = {}

    async def own(self, connection: Any) -> None:
        """Prepare no statement by name from now on, unless the connection belongs to a pool.

        Behind PgBouncer, asyncpg's numbered names collide with those of other processes. SQLAlchemy avoids that with
        names of its own, so the connections of an engine usually have asyncpg's statement cache left on.
        """
        if type(connection) is not asyncpg.pool.PoolConnectionProxy:
            patches.asyncpg_disable_cache(connection)

    async def execute(self, connection: Any, statement: Statement) -> Rows:
        """Run one statement. The row count comes from the status tag, such as "INSERT 0 1"."""
        sql = with_style(statement.sql, "numeric_dollar")
        # Not prepare(), which bypasses asyncpg's statement cache.
        if sql.startswith(("SELECT", "SHOW", "WITH changed")) or " RETURNING " in sql:
            # A subclass may turn the rows into something else. A pool's released proxy raises its own error.
            inner = patches.asyncpg_connection(connection)
            fetch = connection.fetch if inner is None else functools.partial(asyncpg.Connection.fetch, inner)
            rows = await fetch(sql, *statement.parameters)
            return Rows(len(rows), [tuple(row) for row in rows])
        last = (await connection.execute(sql, *statement.parameters)).rpartition(" ")[2]
        return Rows(int(last) if last.isdecimal() else 0)

    def in_transaction(self, connection: Any) -> bool:
        """Return whether a transaction is open. asyncpg still reports one after its connection has closed."""
        return not connection.is_closed() and bool(connection.is_in_transaction())

    async def begin(self, connection: Any) -> None:
        """Begin a transaction."""
        transaction = connection.transaction()
        await transaction.start()
        self._transactions[id(connection)] = transaction

    def hook(self, connection: Any, guard: Observer) -> Hooks:
        """Guard the connection. asyncpg has no commit() or rollback(): its blocks send statements through execute()."""
        inner = patches.asyncpg_connection(connection)

        async def run_prepared(plain: Any, *arguments: object) -> object:
            succeeded = guard.note(plain.__self__.get_query())
            result = await plain(*arguments)
            succeeded()
            return result

        def cursor(plain: Any, query: str, *arguments: object, **named: object) -> object:
            guard.note(query)
            return plain(query, *arguments, **named)

        async def execute(plain: Any, query: str, *arguments: object, **named: object) -> object:
            if _is_checked.get():
                return await plain(query, *arguments, **named)
            status = await checking(guard)(functools.partial(_send_checked, plain), query, *arguments, **named)
            is_replaced = status == "SAVEPOINT" and parts_of(self.dialect, query)[-1].kind is Kind.COMMIT
            return "COMMIT" if is_replaced else status

        def execute_many(plain: Any, command: str, *arguments: object, **named: object) -> object:
            return checking(guard)(plain, command, *arguments, **named)

        overrides = {
            **{name: each for name, each in guard.overrides().items() if name == "close"},
            **dict.fromkeys(_QUERIES, checking(guard)),
            **dict.fromkeys(_WRITES, noting(guard, UNKNOWN_WRITE)),
            "copy_from_query": noting(guard),
            **patches.asyncpg_prepared_calls(ROUTED_CURSOR, run_prepared),
            "execute": execute,
            "executemany": execute_many,
            "cursor": cursor,
        }
        stop = intercept(inner, overrides, asyncpg.Connection)
        return Hooks(stop, lambda: inner.is_closed() or inner.is_in_transaction())

    def savepoint(self, connection: Any) -> object:
        """Return a nested transaction block."""
        return connection.transaction()

    def was_lost(self, connection: Any) -> bool:
        """Return whether the connection is closed. `rollback` skips a closed connection, and so does not raise."""
        plain = patches.asyncpg_connection(connection)
        return plain is None or bool(plain.is_closed())

    async def commit(self, connection: Any) -> None:
        """Commit."""
        await self._transactions.pop(id(connection)).commit()

    async def rollback(self, connection: Any) -> None:
        """Roll back."""
        transaction = self._transactions.pop(id(connection), None)
        if transaction is not None and not connection.is_closed():
            await transaction.rollback()

    async def close(self, connection: Any) -> None:
        """Close."""
        await connection.close(timeout=5)

    def is_ambiguous(self, error: BaseException) -> bool:
        """Decide by SQLSTATE. A lost connection is always ambiguous."""
        return not isinstance(error, asyncpg.PostgresError) or super().is_ambiguous(error)


async def _send_checked(execute: Any, /, *arguments: object, **named: object) -> object:
    """Call execute() past its second override, which is there for a method that the program has stored."""
    token = _is_checked.set(True)
    try:
        return await execute(*arguments, **named)
    finally:
        _is_checked.reset(token)


_ADAPTER = AsyncpgAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
