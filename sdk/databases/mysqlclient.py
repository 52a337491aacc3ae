"""The adapter for mysqlclient (the MySQLdb module), for MySQL and MariaDB."""

from __future__ import annotations

from typing import Any

import MySQLdb
from MySQLdb.cursors import Cursor

from tallymq.databases import errors
from tallymq.databases.adapter import Adapter
from tallymq.databases.steps import Rows, Statement, number, with_style

_TRANSACTION_IN_PROGRESS = 1568


class MysqlclientAdapter:
    """A blocking connection. Its type is Any because the driver's stubs leave its methods untyped."""

    dialect = "mysql"
    is_async = False

    def own(self, connection: Any) -> None:  # noqa: ANN401 - untyped
        """Leave START TRANSACTION and COMMIT to the steps."""
        connection.autocommit(True)

    def execute(self, connection: Any, statement: Statement) -> Rows:  # noqa: ANN401 - untyped
        """Run one statement on a plain cursor, whatever the connection's `cursorclass` is."""
        with connection.cursor(Cursor) as cursor:
            count = cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Any) -> bool:  # noqa: ANN401 - untyped
        """Ask the server, because the driver does not expose the protocol's status flags."""
        if "MariaDB" in connection.get_server_info():
            return bool(number(self.execute(connection, Statement("SELECT @@in_transaction")).rows[0][0]))
        try:
            # MySQL has no such variable, but it rejects this inside a transaction. Outside of one it only cancels a
            # SET TRANSACTION READ ONLY or READ WRITE that was meant for the next transaction.
            self.execute(connection, Statement("SET @@transaction_read_only = @@transaction_read_only"))
        except MySQLdb.Error as error:
            if _TRANSACTION_IN_PROGRESS not in errors.codes(error):
                raise
            return True
        return False

    def begin(self, connection: Any) -> None:  # noqa: ANN401 - untyped
        """Open a transaction, whatever autocommit is."""
        self.execute(connection, Statement("BEGIN"))

    def commit(self, connection: Any) -> None:  # noqa: ANN401 - untyped
        """Commit."""
        connection.commit()

    def rollback(self, connection: Any) -> None:  # noqa: ANN401 - untyped
        """Roll back."""
        connection.rollback()

    def close(self, connection: Any) -> None:  # noqa: ANN401 - untyped
        """Close."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Tell by the error number."""
        return errors.is_ambiguous_on_mysql(error)


_ADAPTER = MysqlclientAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
