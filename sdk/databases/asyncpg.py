"""asyncpg."""

from __future__ import annotations

from typing import Any

import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

from tallymq.databases import errors
from tallymq.databases.stack import Stack
from tallymq.databases.steps import Rows, Statement, with_style


class AsyncpgStack:
    """An async connection, or a pool's proxy of one."""

    dialect = "postgresql"
    is_async = True

    def __init__(self) -> None:
        # asyncpg's own transaction object, so that users may nest connection.transaction() in ours. By identity: a
        # pool's proxy takes no weak reference; an entry lives from begin to commit or rollback.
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
        """Run one statement; the count stands in the status, as in "INSERT 0 1"."""
        sql = with_style(statement.sql, "numeric_dollar")
        # Not by prepare(): that goes past the statements that asyncpg has prepared already.
        if sql.startswith("SELECT") or " RETURNING " in sql:
            rows = await connection.fetch(sql, *statement.parameters)
            return Rows(len(rows), [tuple(row) for row in rows])
        last = (await connection.execute(sql, *statement.parameters)).rpartition(" ")[2]
        return Rows(int(last) if last.isdecimal() else 0)

    def in_transaction(self, connection: Any) -> bool:  # noqa: ANN401 - asyncpg ships no types
        """Tell whether a transaction is open already; asyncpg says so of one that its connection closed with."""
        return not connection.is_closed() and bool(connection.is_in_transaction())

    async def begin(self, connection: Any) -> None:  # noqa: ANN401 - asyncpg ships no types
        """Open one."""
        transaction = connection.transaction()
        await transaction.start()
        self._transactions[id(connection)] = transaction

    async def is_undone(self, connection: Any) -> bool:  # noqa: ANN401 - asyncpg ships no types
        """See Noticing. asyncpg has no rollback(), and begins nothing by itself after a ROLLBACK by hand."""
        return not self.in_transaction(connection)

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
        """Tell by SQLSTATE: constraint violations and serialization failures are certain, a lost connection is not."""
        return not isinstance(error, asyncpg.PostgresError) or errors.is_ambiguous_on_postgresql(error)


_STACK = AsyncpgStack()


def stack_for(connection: object) -> Stack:
    """Return the stack."""
    return _STACK
