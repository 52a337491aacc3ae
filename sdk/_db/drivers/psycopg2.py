"""The adapter for psycopg2.

Its connections and cursors are written in C, so the guard does not see all that happens on them. Therefore psycopg2
itself is made to refuse commit() and rollback(), and PostgreSQL counts the messages and refuses a COMMIT after one.
"""

from __future__ import annotations

import functools
import weakref
from typing import Any

import psycopg2
from psycopg2 import extensions
from psycopg2.extensions import connection as Connection  # noqa: N812 - it is a class
from psycopg2.sql import Composable

from tallymq._db import patches
from tallymq._db.adapter import Adapter
from tallymq._db.control import early_end
from tallymq._db.guard import Guard, Hooks, guard_of
from tallymq._db.intercept import intercept, unwrapped
from tallymq._db.steps import Rows, Statement, number, with_style
from tallymq._db.undone import ended_unseen, forbid_commit
from tallymq.exceptions import ConfigurationError

patches.require("psycopg2")
patches.patch_psycopg2(psycopg2)

_NOT_OPEN = (extensions.TRANSACTION_STATUS_IDLE, extensions.TRANSACTION_STATUS_UNKNOWN)
_XID = extensions.Xid(0, "tallymq", "")
_COUNT = "CAST(coalesce(nullif(current_setting('tallymq.messages', true), ''), '0') AS integer)"
_CURSOR = "tallymq_messages"
_ADD = (
    f"DO $do$BEGIN IF {_COUNT} = 0 THEN EXECUTE $${forbid_commit(_CURSOR)}$$; END IF; END$do$; "
    f"SELECT set_config('tallymq.messages', CAST({_COUNT} + 1 AS text), true)"
)
_FINISH = f"DO $$BEGIN IF {_COUNT} > 0 THEN EXECUTE 'CLOSE {_CURSOR}'; END IF; END$$; SELECT {_COUNT}"


class Psycopg2Adapter(Adapter):
    """A blocking connection."""

    dialect = "postgresql"
    is_async = False

    def __init__(self) -> None:
        self._autocommit_before: weakref.WeakKeyDictionary[Connection, bool] = weakref.WeakKeyDictionary()
        self._had_autocommit: weakref.WeakSet[Connection] = weakref.WeakSet()

    def own(self, connection: Connection) -> None:
        """Leave BEGIN and COMMIT to the steps, until `restore`."""
        connection.rollback()
        self._autocommit_before[connection] = connection.autocommit
        if not connection.autocommit:
            connection.autocommit = True

    def restore(self, connection: Connection) -> None:
        """Undo `own`, if it was called."""
        autocommit = self._autocommit_before.pop(connection, None)
        if autocommit is None or connection.closed:
            return
        if self.in_transaction(connection):
            # rollback() ignores a transaction that a BEGIN statement opened.
            self.execute(connection, Statement("ROLLBACK"))
        if not autocommit:
            connection.autocommit = False

    def execute(self, connection: Connection, statement: Statement) -> Rows:
        """Run one statement on a plain cursor, whatever the connection's `cursor_factory` is."""
        with extensions.cursor(unwrapped(connection)) as cursor:
            cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(cursor.rowcount, cursor.fetchall() if cursor.description else ())

    def in_transaction(self, connection: Connection) -> bool:
        """Tell whether a transaction is open already; without autocommit a SELECT opens one."""
        return connection.info.transaction_status not in _NOT_OPEN

    def begin(self, connection: Connection) -> None:
        """Open a transaction with the connection's isolation level and access mode.

        psycopg2 refuses commit() and rollback() in a two-phase transaction. This one is never prepared, so PostgreSQL
        sees a plain BEGIN and COMMIT.
        """
        if connection.autocommit:
            connection.autocommit = False
            self._had_autocommit.add(connection)
        elif connection.status != extensions.STATUS_READY:
            # A function for inbox= may have run statements, such as SET, after it connected.
            connection.commit()
        connection.tpc_begin(_XID)

    def hook(self, connection: Connection, guard: Guard) -> Hooks:
        """Check the statements of the cursors that are made from now on."""
        factory: Any = connection.cursor_factory

        def cursor(plain: Any, name: object = None, cursor_factory: Any = None, *others: Any, **named: Any) -> object:
            if cursor_factory is None and not others:
                return plain(name, **named)
            return plain(name, cursor_factory and _guarded(cursor_factory), *others, **named)

        def stop() -> None:
            stop_intercepting()
            if connection.cursor_factory is _guarded(factory):
                connection.cursor_factory = factory

        def is_open() -> bool:
            return connection.info.transaction_status != extensions.TRANSACTION_STATUS_IDLE

        connection.cursor_factory = _guarded(factory)
        db, stop_intercepting = intercept(connection, {**guard.overrides(), "cursor": cursor})
        return Hooks(db, stop, is_open, counter=_Counter(connection), sees_commits=False)

    def explain(self, error: BaseException) -> BaseException:
        """Reword psycopg2's refusal. If the program rolled back because of an error, that error is the one to raise."""
        method, found, _rest = str(error).partition(patches.PSYCOPG2_REFUSAL)
        if not found or not isinstance(error, psycopg2.ProgrammingError):
            return error
        if method == "rollback" and error.__context__ is not None:
            return self.explain(error.__context__)
        return early_end(f"{method}() or the end of `with connection:`")

    def commit(self, connection: Connection) -> None:
        """Commit."""
        connection.tpc_commit()
        self._restore_autocommit(connection)

    def rollback(self, connection: Connection) -> None:
        """Roll back."""
        if connection.status == extensions.STATUS_READY:
            # After a failed COMMIT, psycopg2 goes on refusing commit() until a two-phase transaction has ended well.
            self.begin(connection)
        connection.tpc_rollback()
        self._restore_autocommit(connection)

    def _restore_autocommit(self, connection: Connection) -> None:
        if connection in self._had_autocommit:
            self._had_autocommit.discard(connection)
            connection.autocommit = True


_ADAPTER = Psycopg2Adapter()


class _Counter:
    """Counts in a setting of the transaction. The cursor that forbids COMMIT exists while the count is above 0."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._is_used = False

    def add(self) -> int | None:
        status = self._connection.info.transaction_status
        if status == extensions.TRANSACTION_STATUS_IDLE:
            raise ended_unseen()
        self._is_used = True
        return None if status == extensions.TRANSACTION_STATUS_INERROR else self._ask(_ADD) - 1

    def finish(self) -> int:
        return self._ask(_FINISH) if self._is_used else 0

    def _ask(self, sql: str) -> int:
        return number(_ADAPTER.execute(self._connection, Statement(sql)).rows[0][0])


@functools.lru_cache(maxsize=256)
def _guarded(factory: Any) -> Any:
    """Return a cursor factory whose cursors pass their statements to the guard of their connection."""
    base = factory or extensions.cursor
    if not isinstance(base, type) or getattr(base, "is_guarded", False):
        return base

    class GuardedCursor(base):  # type: ignore[valid-type,misc]
        is_guarded = True

        def execute(self, query: object, *others: object, **named: object) -> object:
            if (guard := guard_of(self.connection)) is None:
                return super().execute(query, *others, **named)
            text = query.as_string(self) if isinstance(query, Composable) else query
            return guard.checked(super().execute, text, *others, **named)

    return GuardedCursor


def adapter_for(connection: Connection) -> Adapter:
    """Return the adapter. Raises ConfigurationError for an asynchronous connection."""
    if connection.async_:
        raise ConfigurationError(
            "psycopg2's asynchronous connections are not supported.", hint="Use psycopg 3 or asyncpg with AsyncTally."
        )
    return _ADAPTER
