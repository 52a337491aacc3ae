"""Returns a MySQL connection to the inbox's database, after a handler has selected a tenant's with USE."""

from __future__ import annotations

from tallymq._base.flows import Flow
from tallymq._db.adapter import Adapter
from tallymq._db.steps import Statement, text


class OwnDatabase:
    """The database in which one worker claims messages. It does nothing on other dialects."""

    def __init__(self) -> None:
        self._name = ""

    def learn(self, adapter: Adapter, connection: object) -> Flow[None]:
        """After a claim, read the name unless it is known."""
        if adapter.dialect == "mysql" and not self._name:
            found = yield adapter.execute(connection, Statement("SELECT DATABASE()"))
            self._name = text(found.rows[0][0])

    def select(self, adapter: Adapter, connection: object) -> Flow[None]:
        """Make it the connection's default database again. The transaction goes on."""
        if self._name:
            quoted = self._name.replace("`", "``")
            yield adapter.execute(connection, Statement(f"USE `{quoted}`"))
