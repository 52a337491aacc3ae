"""Recognizes a worker's connection to a server that is no longer the primary, as after a failover."""

from collections import deque

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.steps import Statement, text

REMEMBERED_MAX = 128
"""How many read-only connections a worker remembers. That must cover a pool which lends them in turn."""


def is_on_replica(adapter: Adapter, connection: object, error: BaseException, *, has_called: bool) -> Flow[bool]:
    """Before the rollback, return whether a transaction has failed because its server is read-only.

    Once the handler was called, the error may also come from its own read-only transaction, or from another database.
    """
    if not errors.is_read_only(error):
        return False
    if not has_called:
        return True
    if adapter.dialect != "mysql":
        # The insert has succeeded, and only MySQL can turn read-only during a transaction.
        return False
    try:
        found = yield adapter.execute(connection, Statement("SELECT @@GLOBAL.read_only"))
    except Exception:  # noqa: BLE001 - an ORM may refuse statements after an error; the next insert then finds out
        return True
    return text(found.rows[0][0]) not in {"0", "OFF"}


class ClosedConnections:
    """The read-only connections that a worker has closed since its last transaction that could write.

    The application's function may take its connections from a pool that close() only returns them to. The client
    cannot make that pool drop a connection, but notices when it gets the same one again.
    """

    def __init__(self) -> None:
        self._closed: deque[object] = deque(maxlen=REMEMBERED_MAX)
        self.has_got_one_back = False

    def add(self, connection: object) -> None:
        """Record a connection that has answered that it is read-only."""
        if any(each is connection for each in self._closed):
            self.has_got_one_back = True
        else:
            self._closed.append(connection)

    def clear(self) -> None:
        """Record that a connection could write."""
        self._closed.clear()
        self.has_got_one_back = False
