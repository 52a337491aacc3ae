"""The adapter for PyMySQL: MySQL and MariaDB."""

from __future__ import annotations

from typing import Any

from pymysql.connections import Connection
from pymysql.constants import SERVER_STATUS
from pymysql.cursors import Cursor

from tallymq.databases import errors
from tallymq.databases.adapter import Adapter
from tallymq.databases.steps import Rows, Statement, with_style


class PyMySqlAdapter:
    """A blocking connection."""

    dialect = "mysql"
    is_async = False

    def own(self, connection: Connection[Any]) -> None:
        """Leave START TRANSACTION and COMMIT to the steps."""
        connection.autocommit(True)

    def execute(self, connection: Connection[Any], statement: Statement) -> Rows:
        """Run one statement."""
        with connection.cursor(Cursor) as cursor:
            count = cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Connection[Any]) -> bool:
        """Use the server's last status."""
        return bool(getattr(connection, "server_status", 0) & SERVER_STATUS.SERVER_STATUS_IN_TRANS)

    def begin(self, connection: Connection[Any]) -> None:
        """Begin a transaction, regardless of autocommit."""
        connection.begin()

    def commit(self, connection: Connection[Any]) -> None:
        """Commit."""
        connection.commit()

    def rollback(self, connection: Connection[Any]) -> None:
        """Roll back."""
        connection.rollback()

    def close(self, connection: Connection[Any]) -> None:
        """Close."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Decide by the error number."""
        return errors.is_ambiguous_on_mysql(error)


_ADAPTER = PyMySqlAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
