"""What the adapters of the blocking MySQL drivers, PyMySQL and mysqlclient, have in common."""

from __future__ import annotations

from typing import Any

from tallymq._db import errors
from tallymq._db.steps import Rows, Statement, with_style


class BlockingMySqlAdapter:
    """A blocking connection. A driver's subclass adds `cursor_class`, `in_transaction` and `begin`."""

    dialect = "mysql"
    is_async = False
    cursor_class: type

    def own(self, connection: Any) -> None:  # noqa: ANN401 - either driver's
        """Leave START TRANSACTION and COMMIT to the steps."""
        connection.autocommit(True)

    def execute(self, connection: Any, statement: Statement) -> Rows:  # noqa: ANN401 - either driver's
        """Run one statement on a plain cursor, whatever the connection's `cursorclass` is."""
        with connection.cursor(self.cursor_class) as cursor:
            count = cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, cursor.fetchall() if cursor.description else ())

    def commit(self, connection: Any) -> None:  # noqa: ANN401 - either driver's
        """Commit."""
        connection.commit()

    def rollback(self, connection: Any) -> None:  # noqa: ANN401 - either driver's
        """Roll back."""
        connection.rollback()

    def close(self, connection: Any) -> None:  # noqa: ANN401 - either driver's
        """Close."""
        connection.close()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Decide by the error number."""
        return errors.is_ambiguous_on_mysql(error)
