"""Tells from the text of its statements whether a transaction has changed data. Unlike `writes`, it runs no query."""

import weakref

from sqlalchemy import event
from sqlalchemy.engine import Connection, RootTransaction

_watching: weakref.WeakKeyDictionary[RootTransaction, list[Changes]] = weakref.WeakKeyDictionary()


class Changes:
    """Watches a connection's open transaction from now on.

    Earlier changes do not count. In SQLAlchemy's recipe for tests, one outer transaction outlives a session's commits.
    """

    def __init__(self, connection: Connection) -> None:
        self.exist = False
        """Whether a statement has changed data, or has tried to."""
        if (transaction := connection.get_transaction()) is not None:
            _watching.setdefault(transaction, []).append(self)
            event.listen(connection, "before_cursor_execute", _note_statement)


def _note_statement(connection: Connection, _cursor: object, statement: str, *_others: object) -> None:
    transaction = connection.get_transaction()
    if transaction is not None and statement.lstrip()[:6].upper() in {"INSERT", "UPDATE", "DELETE"}:
        for each in _watching.pop(transaction, ()):
            each.exist = True
