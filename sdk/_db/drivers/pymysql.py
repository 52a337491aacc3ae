"""The adapter for PyMySQL: MySQL and MariaDB."""

from typing import Any

from pymysql.connections import Connection
from pymysql.constants import SERVER_STATUS
from pymysql.cursors import Cursor

from tallymq._db.adapter import Adapter
from tallymq._db.drivers.mysql import BlockingMySqlAdapter, without_reconnects


class PyMySqlAdapter(BlockingMySqlAdapter):
    """A blocking connection."""

    package = "pymysql"
    connection_class = Connection
    cursor_class = Cursor
    without_reconnects = staticmethod(without_reconnects)

    def in_transaction(self, connection: Connection[Any]) -> bool:
        """Use the server's last status."""
        return bool(getattr(connection, "server_status", 0) & SERVER_STATUS.SERVER_STATUS_IN_TRANS)

    def begin(self, connection: Connection[Any]) -> None:
        """Begin a transaction, regardless of autocommit."""
        connection.begin()


_ADAPTER = PyMySqlAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
