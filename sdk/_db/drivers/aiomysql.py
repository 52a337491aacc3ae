"""The adapter for aiomysql: MySQL and MariaDB under asyncio."""

from collections.abc import Sequence
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types
from pymysql.converters import escape_item

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.drivers import mysql
from tallymq._db.guard import Hooks, Observer
from tallymq._db.steps import Rows, Statement, with_style

patches.require("aiomysql")


class _QuietCursor(aiomysql.Cursor):  # type: ignore[misc]  # aiomysql ships no types
    """A cursor that does not pass the server's warnings to Python's `warnings`.

    INSERT IGNORE warns about an existing row, which is an expected result here. Under `-W error` every duplicate
    delivery would fail.
    """

    async def _show_warnings(self, _connection: Any) -> None:
        pass

    def _escape_args(self, values: Sequence[object], connection: Any) -> tuple[str, ...]:
        # For bytes, aiomysql 0.3 calls a function that PyMySQL 1.2 has removed.
        return tuple(
            escape_item(each, connection.charset) if isinstance(each, bytes) else connection.escape(each)
            for each in values
        )


class AiomysqlAdapter(Adapter):
    """An async connection."""

    package = "aiomysql"
    dialect = "mysql"
    is_async = True
    needs_mark = True
    without_reconnects = staticmethod(mysql.without_reconnects)

    async def own(self, connection: Any) -> None:
        """Leave START TRANSACTION and COMMIT to the steps."""
        await connection.autocommit(True)

    async def execute(self, connection: Any, statement: Statement) -> Rows:
        """Run one statement."""
        async with connection.cursor(_QuietCursor) as cursor:
            count = await cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, await cursor.fetchall() if cursor.description else (), cursor.lastrowid)

    def in_transaction(self, connection: Any) -> bool:
        """Use the server's last status. A connection that aiomysql closed, as on cancellation, has no transaction."""
        return not connection.closed and bool(connection.get_transaction_status())

    async def begin(self, connection: Any) -> None:
        """Begin a transaction, regardless of autocommit."""
        await connection.begin()

    def hook(self, connection: Any, guard: Observer) -> Hooks:
        """Guard the connection. close() is not overridden, because aiomysql calls it when a statement is cancelled."""
        return mysql.hook(connection, guard, aiomysql.Connection, close="ensure_closed")

    async def close(self, connection: Any) -> None:
        """Close."""
        await connection.ensure_closed()


_ADAPTER = AiomysqlAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
