"""The adapter for aiomysql: MySQL and MariaDB under asyncio."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types
from pymysql.converters import escape_item

from tallymq._db.adapter import Adapter
from tallymq._db.drivers.pymysql import PyMySqlAdapter
from tallymq._db.steps import Rows, Statement, with_style


class _QuietCursor(aiomysql.Cursor):  # type: ignore[misc]  # aiomysql ships no types
    """A cursor that does not pass the server's warnings to Python's `warnings`.

    INSERT IGNORE warns about an existing row, which is an expected result here. Under `-W error` every duplicate
    delivery would fail.
    """

    async def _show_warnings(self, _connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        pass

    def _escape_args(self, values: Sequence[object], connection: Any) -> tuple[str, ...]:  # noqa: ANN401 - the same
        # For bytes, aiomysql 0.3 calls a function that PyMySQL 1.2 has removed.
        return tuple(
            escape_item(each, connection.charset) if isinstance(each, bytes) else connection.escape(each)
            for each in values
        )


class AiomysqlAdapter:
    """An async connection."""

    dialect = "mysql"
    is_async = True
    is_ambiguous = PyMySqlAdapter.is_ambiguous

    async def own(self, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        """Leave START TRANSACTION and COMMIT to the steps."""
        await connection.autocommit(True)

    async def execute(self, connection: Any, statement: Statement) -> Rows:  # noqa: ANN401 - aiomysql ships no types
        """Run one statement."""
        async with connection.cursor(_QuietCursor) as cursor:
            count = await cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, await cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Any) -> bool:  # noqa: ANN401 - aiomysql ships no types
        """Use the server's last status. A connection that aiomysql closed, as on cancellation, has no transaction."""
        return not connection.closed and bool(connection.get_transaction_status())

    async def begin(self, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        """Begin a transaction, regardless of autocommit."""
        await connection.begin()

    async def commit(self, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        """Commit."""
        await connection.commit()

    async def rollback(self, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        """Roll back."""
        await connection.rollback()

    async def close(self, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        """Close."""
        await connection.ensure_closed()


_ADAPTER = AiomysqlAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
