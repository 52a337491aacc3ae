"""Rolls back a transaction or a savepoint, although the database has removed savepoints inside it."""

from sqlalchemy.engine import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, SessionTransaction


def roll_back(db: Connection | Session, savepoint: SessionTransaction | None = None) -> None:
    """Roll back `savepoint`, or else the whole transaction.

    A session rolls back the inner savepoints one by one, and raises at one that the database has removed.
    `Session.close()` stops there too, so the work would stay, with its locks. The session has forgotten that savepoint
    by then, so another call gets further.
    """
    transaction = savepoint or db.get_transaction()
    while True:
        innermost = db.get_nested_transaction()
        try:
            (savepoint or db).rollback()
        except DBAPIError as error:
            if error.connection_invalidated or db.get_nested_transaction() is innermost:
                raise
            if transaction is None or not transaction.is_active:
                # The rollback that was asked for has failed, and not that of an inner savepoint.
                raise
        else:
            return
