"""Ends the transaction of a handler that hangs, from another connection, so that its locks are released.

Most drivers do not let a second thread touch a connection, but a server lets a user end its own sessions. Connection
ids are reused, so the database must first confirm that the handler's transaction is still open.
"""

from collections.abc import Callable, Generator
from functools import partial

from tallymq._db.steps import Rows, Statement
from tallymq._inbox.rows import InboxRows

Terminate = Callable[[], Generator[Statement, Rows, bool]]
"""Returns the steps that end one transaction. They need autocommit, and return whether they have found it."""


def termination_of(dialect: str, session_id: str, rows: InboxRows, name: str) -> Terminate | None:
    """Return how to end a transaction that has inserted the inbox row `name`. SQLite has no way."""
    if dialect == "postgresql":
        return partial(_on_postgresql, session_id)
    if dialect == "mysql":
        return partial(_on_mysql, int(session_id), rows, name)
    return None


def _on_postgresql(process_and_xid: str) -> Generator[Statement, Rows, bool]:
    sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE concat(pid, '/', backend_xid) = ?"
    yield Statement("BEGIN")
    # A session belongs to the role that has logged in. A role that the connection has set since may not end it.
    yield Statement("SET LOCAL ROLE NONE")
    found = yield Statement(sql, [process_and_xid])
    yield Statement("COMMIT")
    return bool(found.rows)


def _on_mysql(connection_id: int, rows: InboxRows, name: str) -> Generator[Statement, Rows, bool]:
    # Listing transactions needs a privilege. But ours is open on this server if its row is here, and uncommitted.
    yield Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
    if (yield from rows.has_row(name)):
        return False
    yield Statement("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
    if not (yield from rows.has_row(name)):
        return False
    # An expression, because a proxy may take a plain number for the id of one of its own sessions.
    yield Statement(f"KILL CONNECTION ({connection_id})")
    return True
