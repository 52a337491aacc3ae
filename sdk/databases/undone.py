"""Whether the database undid a transaction, and the program went on: a message of that must not go out.

MySQL gives up a whole transaction with a deadlock, SQLite with ON CONFLICT ROLLBACK. Whoever catches the error goes on
in another transaction, and COMMIT says nothing of it. PostgreSQL takes nothing but ROLLBACK then; but that may be the
program's own, and the same holds for what comes behind it.

On a driver's own connection a savepoint tells: it is set first, and gone with the transaction. On PostgreSQL it is a
setting, for behind a savepoint nobody may choose the isolation. SQLAlchemy and Django show us each error instead, and
that costs no statement.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any

from tallymq.databases.steps import Plain, Statement
from tallymq.exceptions import ConfigurationError

POSTGRESQL_MARK = "SET LOCAL tallymq.block = 'open'"
"""Ends with the transaction, as a savepoint does, but still lets the program choose the isolation level after it."""
POSTGRESQL_IS_MARKED = "SELECT current_setting('tallymq.block', true) = 'open'"

_SAVEPOINT = "tallymq_whole"
_MYSQL_GIVES_UP = {1020, 1206, 1213}
"""A row that changed since the snapshot (MariaDB), no room for locks, a deadlock."""
_MYSQL_LOCK_TIMEOUT = 1205
_SQLITE_MAY_GIVE_UP = {7, 9, 10, 13, 19}
"""NOMEM, INTERRUPT, IOERR, FULL and CONSTRAINT, by number: Python may be built without sqlite3."""


def mark() -> Plain:
    """First in the user's transaction."""
    yield Statement(f"SAVEPOINT {_SAVEPOINT}")


def need_mark() -> Plain:
    """After the user's last statement. Raises ConfigurationError if this is no longer the transaction of `mark`."""
    try:
        yield Statement(f"RELEASE SAVEPOINT {_SAVEPOINT}")
    except Exception as error:
        # Whatever the server's language, it names what it does not find.
        if _SAVEPOINT in str(error):
            raise undone() from error
        raise


def undone() -> ConfigurationError:
    """Return the error of a program that went on."""
    return ConfigurationError(
        "The database transaction ended before its block: the database undid it with an error that was caught, or a "
        "statement ended it. Nothing was sent.",
        hint="Let errors like a deadlock out of the block and begin it again; leave commit and rollback to the client.",
    )


def has_undone(
    dialect: str,
    error: BaseException,
    is_open: Callable[[], bool],
    connection: Any,  # noqa: ANN401 - a driver's
) -> bool:
    """Tell whether the database undid the whole transaction with this error of a driver.

    `is_open` says whether SQLite has one open right after it.
    """
    if dialect == "sqlite":
        return getattr(error, "sqlite_errorcode", 0) & 0xFF in _SQLITE_MAY_GIVE_UP and not is_open()
    # MariaDB's own connector has the number beside its words.
    code = getattr(error, "errno", None) or (error.args[0] if error.args else None)
    if dialect == "mysql" and code == _MYSQL_LOCK_TIMEOUT:
        with closing(connection.cursor()) as cursor:
            cursor.execute("SELECT @@innodb_rollback_on_timeout")
            return bool(cursor.fetchone()[0])
    return dialect == "mysql" and code in _MYSQL_GIVES_UP
