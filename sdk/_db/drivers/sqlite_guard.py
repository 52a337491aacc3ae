"""Guards a transaction of sqlite3, whose connections and cursors are written in C and do not show their statements.

SQLite asks an authorizer as it compiles each statement, and ours makes COMMIT do nothing. It is not asked about a
cached statement, so it cannot follow savepoints. Once it has seen one, the messages are counted in a row.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable
from typing import Any

from tallymq._base.flows import Flow
from tallymq._db.checkpoints import Checkpoints
from tallymq._db.guard import Guard, Hooks
from tallymq._db.intercept import intercept, unwrapped
from tallymq._db.steps import Statement, number

_LEGACY_TRANSACTION_CONTROL = -1
_CHANGES = {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE}
_COUNT_ROW = "messages"


def autocommit_of(connection: sqlite3.Connection) -> bool | None:
    """Return the `autocommit` setting of Python 3.12 and later, or None where `isolation_level` is in control."""
    setting = getattr(connection, "autocommit", None)
    return setting if isinstance(setting, bool) else None


def is_open(connection: sqlite3.Connection) -> bool:
    """Return whether a transaction is open. A closed connection has none."""
    try:
        return connection.in_transaction
    except sqlite3.ProgrammingError:
        return False


def clear_authorizer(connection: sqlite3.Connection) -> None:
    """Remove the authorizer. Only setting one is sure to drop a cached COMMIT that was compiled to do nothing."""
    connection.set_authorizer(lambda *_arguments: sqlite3.SQLITE_OK)
    connection.set_authorizer(None)


class Authorizer:
    """The hooks of one transaction."""

    def __init__(self, connection: sqlite3.Connection, guard: Guard) -> None:
        self._connection: Any = unwrapped(connection)
        self._guard: Guard | None = guard
        self._counter = _Counter(guard)
        self._is_tracing = False
        self._settings = (self._connection.isolation_level, autocommit_of(self._connection))
        # If SQLite rolls back by itself, the next change must begin a transaction instead of committing at once.
        self._configure("IMMEDIATE", None if self._settings[1] is None else _LEGACY_TRANSACTION_CONTROL)
        self._install()
        self._db, self._stop_intercepting = intercept(connection, {**guard.overrides(), "execute": guard.checked})

    def hooks(self, guard: Guard) -> Hooks:
        """Return what the guard needs."""
        checkpoints = _Checkpoints(guard, self._install)
        return Hooks(self._db, self._stop, lambda: is_open(self._connection), checkpoints, self._counter)

    def _configure(self, isolation_level: str | None, autocommit: int | None) -> None:
        self._connection.isolation_level = isolation_level
        if autocommit is not None:
            self._connection.autocommit = autocommit

    def _install(self) -> None:
        """This also makes SQLite compile its cached statements again."""
        self._connection.set_authorizer(self._authorize)

    def _trace(self, sql: str) -> None:
        """Keep the application's savepoints out of the cache: after a rollback, the authorizer must see them."""
        if "savepoint" in sql.lower():
            self._install()

    def _stop(self) -> None:
        self._stop_intercepting()
        self._guard = None
        # The application may have closed the connection.
        with contextlib.suppress(sqlite3.ProgrammingError):
            if self._is_tracing:
                self._connection.set_trace_callback(None)
            # In this order, because changing these settings commits.
            self._configure(*self._settings)
            clear_authorizer(self._connection)

    def _authorize(self, action: int, verb: str, name: str, *_others: object) -> int:
        if action == sqlite3.SQLITE_TRANSACTION:
            return self._authorize_ending(verb)
        if action == sqlite3.SQLITE_SAVEPOINT and self._guard is not None:
            if not self._connection.in_transaction:
                # It would begin a transaction, which its RELEASE would commit.
                return sqlite3.SQLITE_DENY
            self._guard.note_savepoint(name)
            self._counter.begin()
            if not self._is_tracing and not name.startswith("tallymq_"):
                self._is_tracing = True
                self._connection.set_trace_callback(self._trace)
        elif action in _CHANGES and self._guard is not None and verb != "tallymq_txn":
            self._guard.history.changed()
        return sqlite3.SQLITE_OK

    def _authorize_ending(self, verb: str) -> int:
        guard = self._guard if self._guard and not self._guard.is_restarting else None
        if guard and verb == "ROLLBACK" and (guard.is_in_call or self._connection.isolation_level is None):
            # It cannot commit any more, and outside of a transaction its next statements might.
            guard.is_broken = True
        elif verb == "ROLLBACK" or not self._connection.in_transaction:
            if self._guard is not None:
                self._guard.note_rollback()
            if verb != "COMMIT":
                return sqlite3.SQLITE_OK
        elif verb == "COMMIT" and self._guard is not None:
            self._guard.note_ignored_commit()
        return sqlite3.SQLITE_IGNORE


class _Checkpoints(Checkpoints):
    """Has the authorizer see each statement at least once after a commit or a rollback."""

    def __init__(self, guard: Guard, drop_cache: Callable[[], None]) -> None:
        super().__init__(guard.dialect, guard.execute)
        self._drop_cache = drop_cache

    def next_statement(self) -> str:
        self._drop_cache()
        return super().next_statement()

    def restore(self) -> Flow[None]:
        self._drop_cache()
        return super().restore()

    def restart(self) -> Flow[None]:
        self._drop_cache()
        yield from super().restart()
        self._drop_cache()


class _Counter:
    """Counts in a row of the marker table, which never commits. SQLite has one writer, so one row serves all."""

    def __init__(self, guard: Guard) -> None:
        self._execute = guard.execute
        self._messages = guard.messages
        self._before: int | None = None
        """The number of messages before the first savepoint."""
        self._has_row = False

    def begin(self) -> None:
        if self._before is None:
            self._before = len(self._messages)

    def add(self) -> int:
        kept = self._read()
        if self._before is not None:
            sql = "INSERT OR REPLACE INTO tallymq_txn (txn_id, state, created_ms) VALUES (?, 0, ?)"
            self._execute(Statement(sql, [_COUNT_ROW, kept + 1]))
            self._has_row = True
        return kept

    def finish(self) -> int:
        kept = self._read()
        if self._has_row:
            self._execute(Statement("DELETE FROM tallymq_txn WHERE txn_id = ?", [_COUNT_ROW]))
        return kept

    def _read(self) -> int:
        if self._before is None or not self._has_row:
            return len(self._messages)
        found = self._execute(Statement("SELECT created_ms FROM tallymq_txn WHERE txn_id = ?", [_COUNT_ROW]))
        return number(found.rows[0][0]) if found.rows else self._before
