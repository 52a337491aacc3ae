"""Detects that the database rolled a transaction back while the program went on. Its messages must not be sent.

MySQL rolls back the whole transaction on a deadlock, and SQLite with ON CONFLICT ROLLBACK. A program that catches the
error continues in a new transaction, and COMMIT reports nothing. PostgreSQL accepts only ROLLBACK after an error, but
the program may send that itself, with the same result.

On a raw driver connection, a savepoint set at the start reveals this, since it ends with the transaction. PostgreSQL
uses a setting instead, because the isolation level cannot be chosen after a savepoint. With SQLAlchemy and Django the
client sees each error, which costs no statement.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import closing
from typing import Any

from tallymq._db.steps import Plain, Rows, Statement
from tallymq.exceptions import ConfigurationError

POSTGRESQL_MARK = "SET LOCAL tallymq.block = 'open'"
"""Ends with the transaction, as a savepoint does, but still lets the program choose the isolation level after it."""
_IS_MARKED = "current_setting('tallymq.block', true) = 'open'"
POSTGRESQL_IS_MARKED = f"SELECT {_IS_MARKED}"

_SAVEPOINT = "tallymq_whole"
_MYSQL_GIVES_UP = {1020, 1206, 1213}
"""The errors that roll back a transaction: row changed since the snapshot (MariaDB), lock table full, deadlock."""
_MYSQL_LOCK_TIMEOUT = 1205
_SQLITE_MAY_GIVE_UP = {7, 9, 10, 13, 19}
"""NOMEM, INTERRUPT, IOERR, FULL and CONSTRAINT, by number: Python may be built without sqlite3."""


def mark() -> Plain:
    """Set the savepoint, as the first statement of the application's transaction."""
    yield Statement(f"SAVEPOINT {_SAVEPOINT}")


def need_mark() -> Plain:
    """After the application's last statement, raise ConfigurationError if the savepoint of `mark` is gone."""
    try:
        yield Statement(f"RELEASE SAVEPOINT {_SAVEPOINT}")
    except Exception as error:
        # The error names the missing savepoint, whatever the server's language.
        if _SAVEPOINT in str(error):
            raise undone() from error
        raise


def insert_and_read_mark(inserts: Plain) -> Generator[Statement, Rows, bool]:
    """Run inserts on PostgreSQL. Return whether the same round trip showed that POSTGRESQL_MARK is still set.

    False proves nothing: a trigger that redirects the rows makes the insert return none.
    """
    is_marked = False
    for statement in inserts:
        inserted = yield Statement(f"{statement.sql} RETURNING {_IS_MARKED}", statement.parameters)
        is_marked = (True,) in inserted.rows
    return is_marked


def undone() -> ConfigurationError:
    """Return the error for a block whose transaction ended early."""
    return ConfigurationError(
        "The database transaction ended before its block: the database undid it with an error that was caught, or a "
        "statement ended it. Nothing was sent.",
        hint="Let errors such as a deadlock leave the block, then retry it. Leave commit and rollback to the client.",
    )


def has_undone(
    dialect: str,
    error: BaseException,
    is_open: Callable[[], bool],
    connection: Any,  # noqa: ANN401 - a driver's
) -> bool:
    """Return whether this driver error rolled back the whole transaction.

    `is_open` returns whether SQLite still has a transaction open right after the error.
    """
    if dialect == "sqlite":
        return getattr(error, "sqlite_errorcode", 0) & 0xFF in _SQLITE_MAY_GIVE_UP and not is_open()
    # MariaDB's own connector has the number in `errno`.
    code = getattr(error, "errno", None) or (error.args[0] if error.args else None)
    if dialect == "mysql" and code == _MYSQL_LOCK_TIMEOUT:
        with closing(connection.cursor()) as cursor:
            cursor.execute("SELECT @@innodb_rollback_on_timeout")
            return bool(cursor.fetchone()[0])
    return dialect == "mysql" and code in _MYSQL_GIVES_UP
