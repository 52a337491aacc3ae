"""The adapter for mysqlclient (the MySQLdb module), for MySQL and MariaDB."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import MySQLdb
from MySQLdb.connections import Connection
from MySQLdb.cursors import Cursor

from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.drivers.mysql import BlockingMySqlAdapter
from tallymq._db.steps import Statement, number

_TRANSACTION_IN_PROGRESS = 1568


class MysqlclientAdapter(BlockingMySqlAdapter):
    """A blocking connection. Its type is Any because the driver's stubs leave its methods untyped."""

    package = "MySQLdb"
    connection_class = Connection
    cursor_class = Cursor

    def in_transaction(self, connection: Any) -> bool:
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

    def begin(self, connection: Any) -> None:
        """Open a transaction, whatever autocommit is."""
        self.execute(connection, Statement("BEGIN"))

    @contextmanager
    def without_reconnects(self, connection: Any) -> Iterator[None]:
        """Drop the argument of this connection's ping(). The driver has no setting that ping(True) would respect."""
        ping = connection.ping
        connection.ping = lambda *_reconnect: ping()
        try:
            yield
        finally:
            # The driver refuses `del`.
            del vars(connection)["ping"]


_ADAPTER = MysqlclientAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
