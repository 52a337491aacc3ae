"""Detects that the database rolled a transaction back while the program went on. Its messages must not be sent.

MySQL rolls back the whole transaction on a deadlock, and SQLite with ON CONFLICT ROLLBACK. A program that catches the
error continues in a new transaction, and COMMIT reports nothing. PostgreSQL accepts only ROLLBACK after an error, but
the program may send that itself, with the same result.

The guard sees most such rollbacks as they happen. On MySQL and SQLite, a block also sets a savepoint at its start
(`MARK`). A savepoint ends with its transaction, so if it still exists at the end, the transaction is intact. With
SQLAlchemy and Django the client sees each error instead, which costs no statement.
"""

import re
from collections.abc import Callable
from contextlib import closing
from typing import Any

from tallymq._db.errors import codes, sqlite_code
from tallymq._db.steps import Plain, Statement
from tallymq.exceptions import ConfigurationError

_SAVEPOINT = "tallymq_whole"
MARK = Statement(f"SAVEPOINT {_SAVEPOINT}")
CAUSE_BEGIN = Statement("SHOW transaction_isolation")
"""Makes a driver of PostgreSQL send its BEGIN. The program can still choose the isolation level afterwards."""
MYSQL_GIVES_UP = {1020, 1206, 1213}
"""The errors that roll back a transaction: row changed since the snapshot (MariaDB), lock table full, deadlock."""
_WITHOUT_GUARD = "With the client's guard=False, commits are real."
_FORBIDDEN_COMMIT = "COMMIT is left to TallyMQ"
_NEEDS_NEW_TRANSACTION = {"25001", "42P03", 1568}
"""An active transaction and a duplicate cursor on PostgreSQL, and a transaction in progress on MySQL."""
_NEEDS_NEW_TRANSACTION_TEXT = re.compile("(inside|within) a transaction|transaction status INTRANS")
"""Matches the same kind of error from psycopg2, SQLite and psycopg, where it has no code."""
_MYSQL_LOCK_TIMEOUT = 1205
_SQLITE_MAY_GIVE_UP = {7, 9, 10, 13, 19}
"""The errors with which SQLite may roll back a transaction: NOMEM, INTERRUPT, IOERR, FULL and CONSTRAINT. They are
given by number, because Python may be built without sqlite3.
"""


def need_mark() -> Plain:
    """After the application's last statement, raise ConfigurationError if the savepoint of `MARK` is gone."""
    try:
        yield Statement(f"RELEASE SAVEPOINT {_SAVEPOINT}")
    except Exception as error:
        # The error names the missing savepoint, whatever the server's language.
        if _SAVEPOINT in str(error):
            raise ended_unseen() from error
        raise


def forbid_commit(cursor: str) -> str:
    """Return a statement after which PostgreSQL's COMMIT fails, until this cursor is closed.

    COMMIT runs the cursor's query, which fails on purpose; random() keeps the planner from running it earlier. After
    this statement, the isolation level can no longer be chosen.
    """
    text = f"concat('{_FORBIDDEN_COMMIT}', left(CAST(random() AS text), 0))"
    return f"DECLARE {cursor} CURSOR WITH HOLD FOR SELECT CAST({text} AS integer)"


class Undone(ConfigurationError):
    """The transaction was rolled back before its block ended."""


def undone() -> Undone:
    """Return the error for a transaction that is known to have been rolled back."""
    return Undone(
        "The database transaction ended before its block: the database undid it with an error that was caught, or the "
        "program rolled back or closed the connection. No message was sent.",
        hint="Let errors such as a deadlock leave the block, then retry it. Use a savepoint to undo only a part.",
    )


def early_end(what: str) -> ConfigurationError:
    """Return the error for a statement or a call that is refused because it would end the transaction."""
    return ConfigurationError(
        f"{what} would end the database transaction early, so it was not run, and nothing commits.",
        hint=f"Remove it, or move it out of the transaction. {_WITHOUT_GUARD}",
    )


def procedure_after_publish() -> ConfigurationError:
    """Return the error for a call of a MySQL procedure while a bound session or Django has unsent messages."""
    return ConfigurationError(
        "A stored procedure may commit or roll back without the transaction's messages, so it was not run after a "
        "publish, and nothing commits.",
        hint="Publish after the call, or use a `with tally.transaction(...)` block, which notices an early end.",
    )


def cannot_imitate(what: str) -> ConfigurationError:
    """Return the error for a commit that a savepoint cannot stand in for."""
    return ConfigurationError(
        f"{what}. Inside this transaction a commit is only a savepoint, which cannot stand in for it here, so nothing "
        "commits.",
        hint=f"Commit only at the end. {_WITHOUT_GUARD}",
    )


def explain_open_transaction(error: BaseException) -> None:
    """Add a note to a driver's error that arises because a commit of the program has not ended the transaction."""
    if codes(error) & _NEEDS_NEW_TRANSACTION or _NEEDS_NEW_TRANSACTION_TEXT.search(str(error)):
        error.add_note(f"Inside a block or a handler, a commit does not end the transaction. {_WITHOUT_GUARD}")


def ended_unseen() -> ConfigurationError:
    """Return the error for a transaction that has ended in a way that the client could not see."""
    error = ConfigurationError(
        "The database transaction ended before its block, by a commit, a rollback or a stored procedure. No message "
        "was sent, but your changes may have committed.",
        hint="Check before you retry, and remove that COMMIT or ROLLBACK.",
    )
    error.definite = False
    return error


def has_undone(dialect: str, error: BaseException, is_open: Callable[[], bool], connection: Any) -> bool:
    """Return whether this driver error rolled back the whole transaction.

    `is_open` returns whether SQLite still has a transaction open right after the error.
    """
    if dialect == "sqlite":
        return sqlite_code(error) in _SQLITE_MAY_GIVE_UP and not is_open()
    # MariaDB's own connector has the number in `errno`.
    code = getattr(error, "errno", None) or (error.args[0] if error.args else None)
    if dialect == "mysql" and code == _MYSQL_LOCK_TIMEOUT:
        with closing(connection.cursor()) as cursor:
            cursor.execute("SELECT @@innodb_rollback_on_timeout")
            return bool(cursor.fetchone()[0])
    return dialect == "mysql" and code in MYSQL_GIVES_UP
