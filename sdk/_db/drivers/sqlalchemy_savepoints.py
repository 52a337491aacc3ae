"""Reports the savepoints of SQLAlchemy's connections and sessions.

A connection's savepoints are seen as statements. A session's are followed as objects too, because the session sends
SAVEPOINT only with the block's first statement, which may come after a message or never. That holds also for a session
that is bound to a followed connection.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction

from tallymq._db.savepoints import Savepoints, Stop

_followed: weakref.WeakKeyDictionary[Connection | Session, list[Savepoints]] = weakref.WeakKeyDictionary()
_released: weakref.WeakSet[SessionTransaction] = weakref.WeakSet()


def follow(savepoints: Savepoints, *targets: Connection | Session) -> Stop:
    """Report the savepoints of a connection, and of the session that uses it."""
    unique = set(targets)
    for target in unique:
        if target not in _followed and isinstance(target, Connection):
            event.listen(target, "after_cursor_execute", _executed)
        _followed.setdefault(target, []).append(savepoints)

    def stop() -> None:
        while unique:
            _followed[unique.pop()].remove(savepoints)

    return stop


def on_rollback_of_open_savepoint(connection: Connection, action: Callable[[], None]) -> None:
    """Call `action` once if a savepoint that is open now is rolled back before the connection's transaction ends."""
    waiting = [action]

    def withdraw(kept: int) -> None:
        if len(waiting) > kept:
            waiting.pop()()

    stop = follow(Savepoints(waiting.__len__, withdraw), connection)
    for end in ("commit", "rollback"):
        event.listen(connection, end, lambda _connection: stop(), once=True)


def begin_before_savepoints(connection: Connection) -> None:
    """On SQLite, make sure that a savepoint is inside a transaction. Outside of one, releasing it would commit.

    The driver's default mode sends BEGIN only before the first change.
    """
    if connection.dialect.name == "sqlite":
        event.listen(connection, "savepoint", _begin)


def _begin(connection: Connection, _name: object) -> None:
    driver: Any = connection.connection.driver_connection
    if not driver.in_transaction:
        connection.exec_driver_sql("BEGIN")


def _executed(connection: Connection, _cursor: object, statement: str, *_others: object) -> None:
    for savepoints in _followed[connection]:
        savepoints.executed(statement)


def _followers(session: Session, transaction: SessionTransaction) -> set[Savepoints]:
    """Return those for whom this transaction of a session is a savepoint."""
    of_connection = _followed.get(session.bind, ()) if isinstance(session.bind, Connection) else ()
    if transaction.nested:
        return {*_followed.get(session, ()), *of_connection}
    if transaction.parent is None and session.join_transaction_mode == "create_savepoint":
        return {*of_connection} - {*_followed.get(session, ())}
    return set()


@event.listens_for(Session, "after_transaction_create")
def _began(session: Session, transaction: SessionTransaction) -> None:
    for savepoints in _followers(session, transaction):
        savepoints.began(transaction)


# First, because a listener that raises hides the event from those after it.
@event.listens_for(Session, "after_commit", insert=True)
def _committed(session: Session) -> None:
    if (innermost := session.get_nested_transaction() or session.get_transaction()) is not None:
        _released.add(innermost)


@event.listens_for(Session, "after_transaction_end", insert=True)
def _ended(session: Session, transaction: SessionTransaction) -> None:
    """Whatever was not released is rolled back: close() does that without any rollback event."""
    for savepoints in _followers(session, transaction):
        savepoints.ended(transaction, is_rolled_back=transaction not in _released)
