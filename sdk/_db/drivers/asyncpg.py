"""The adapter for asyncpg."""

from __future__ import annotations

import functools
from typing import Any

import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Rows, Statement, with_style

_followed: dict[object, Savepoints] = {}
_execute = asyncpg.Connection.execute


@functools.wraps(_execute)
async def _execute_and_report(connection: object, query: str, *arguments: object, **options: object) -> object:
    """Replace Connection.execute for the whole process. asyncpg's savepoint blocks send their statements through it.

    A query logger would not do: it is called a loop iteration later, when the program may have published again.
    """
    status = await _execute(connection, query, *arguments, **options)
    if savepoints := _followed.get(connection):
        savepoints.executed(query)
    return status


asyncpg.Connection.execute = _execute_and_report


class AsyncpgAdapter:
    """An async connection, or a pool's proxy of one."""

    dialect = "postgresql"
    is_async = True

    def __init__(self) -> None:
        # asyncpg's own Transaction objects, so that applications can nest connection.transaction() in ours. Keyed by
        # id(), since a pool's proxy allows no weak reference. An entry lives from begin to commit or rollback.
        self._transactions: dict[int, Any] = {}

    async def own(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Prepare no statement by name from now on, unless the connection belongs to a pool.

        Behind PgBouncer, asyncpg's numbered names collide with those of other processes. SQLAlchemy avoids that with
        names of its own, so the connections of an engine usually have asyncpg's statement cache left on. Only a private
        attribute turns it off after connecting: prepare(name="") would not parse the statement again when it runs.
        """
        if type(connection) is not asyncpg.pool.PoolConnectionProxy and hasattr(connection, "_stmt_cache_enabled"):
            connection._stmt_cache_enabled = False

    async def execute(self, connection: Any, statement: Statement) -> Rows:  # noqa: ANN401 - asyncpg ships no types
        """Run one statement. The row count comes from the status tag, such as "INSERT 0 1"."""
        sql = with_style(statement.sql, "numeric_dollar")
        # Not prepare(), which bypasses asyncpg's statement cache.
        if sql.startswith("SELECT") or " RETURNING " in sql:
            rows = await connection.fetch(sql, *statement.parameters)
            return Rows(len(rows), [tuple(row) for row in rows])
        last = (await connection.execute(sql, *statement.parameters)).rpartition(" ")[2]
        return Rows(int(last) if last.isdecimal() else 0)

    def in_transaction(self, connection: Any) -> bool:  # noqa: ANN401 - asyncpg ships no types
        """Return whether a transaction is open. asyncpg still reports one after its connection has closed."""
        return not connection.is_closed() and bool(connection.is_in_transaction())

    async def begin(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Begin a transaction."""
        transaction = connection.transaction()
        await transaction.start()
        self._transactions[id(connection)] = transaction

    async def is_undone(self, connection: Any) -> bool:  # noqa: ANN401 - asyncpg ships no types
        """See DetectsRollback. asyncpg has no rollback(), and begins no new transaction after a manual ROLLBACK."""
        return not self.in_transaction(connection)

    def savepoint(self, connection: Any) -> object:  # noqa: ANN401 - asyncpg ships no types
        """See HasSavepoints."""
        return connection.transaction()

    def follow_savepoints(self, connection: Any, savepoints: Savepoints) -> Stop:  # noqa: ANN401 - asyncpg ships no types
        """See HasSavepoints."""
        plain = _behind_proxy(connection)
        _followed[plain] = savepoints
        return lambda: _followed.pop(plain, None)

    def was_lost(self, connection: Any) -> bool:  # noqa: ANN401 - asyncpg ships no types
        """See `adapter.was_lost`."""
        plain = _behind_proxy(connection)
        return plain is None or bool(plain.is_closed())

    async def commit(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Commit."""
        await self._transactions.pop(id(connection)).commit()

    async def rollback(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Roll back."""
        transaction = self._transactions.pop(id(connection), None)
        if transaction is not None and not connection.is_closed():
            await transaction.rollback()

    async def close(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Close."""
        await connection.close(timeout=5)

    def is_ambiguous(self, error: BaseException) -> bool:
        """Decide by SQLSTATE. A lost connection is always ambiguous."""
        return not isinstance(error, asyncpg.PostgresError) or errors.is_ambiguous_on_postgresql(error)


def _behind_proxy(connection: Any) -> Any:  # noqa: ANN401 - asyncpg ships no types
    """Return the connection that a pool's proxy stands for, or None once the pool has taken it back."""
    return connection._con if isinstance(connection, asyncpg.pool.PoolConnectionProxy) else connection


_ADAPTER = AsyncpgAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
