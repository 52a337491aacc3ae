"""The adapter for sqlite3."""

import sqlite3
from collections.abc import Callable
from typing import Any

from tallymq._base.flows import Flow
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Hooks, Observer, checking, noting
from tallymq._db.guard.control import Kind, parts_of
from tallymq._db.guard.intercept import intercept, unwrapped
from tallymq._db.steps import Rows, Statement

_QUERIES = ("execute", "executemany")
_SETTINGS = ("isolation_level", "autocommit")

_postponed: dict[int, dict[str, object]] = {}
"""The settings that the program has assigned during a guarded transaction, by the id() of the connection.

Assigning them could commit, so they are applied when the transaction ends.
"""


def autocommit_of(connection: sqlite3.Connection) -> bool | None:
    """Return the `autocommit` setting, or None where `isolation_level` is in control."""
    setting = getattr(connection, "autocommit", None)
    return setting if isinstance(setting, bool) else None


def is_open(connection: sqlite3.Connection) -> bool:
    """Return whether a transaction is open. A closed connection has none."""
    try:
        return connection.in_transaction
    except sqlite3.ProgrammingError:
        return False


def run_script(script: str, execute: Callable[[str], Any], commit: Callable[[], object]) -> Flow[None]:
    """Run a script statement by statement. As in executescript(), it commits what is outside of its own BEGIN."""
    yield commit()
    has_begun = False
    sql = ""
    try:
        for part in parts_of("sqlite", script):
            sql += part.text
            # The body of a trigger has semicolons too.
            if sqlite3.complete_statement(sql) or script.endswith(sql):
                yield (yield execute(sql)).fetchall()
                has_begun = part.kind is Kind.BEGIN or (has_begun and part.kind not in {Kind.COMMIT, Kind.ROLLBACK})
                sql = ""
    except sqlite3.Error:
        if not has_begun:
            yield commit()
        raise
    if not has_begun:
        yield commit()


class SqliteAdapter(Adapter):
    """A blocking connection of the standard library."""

    package = "sqlite3"
    dialect = "sqlite"
    is_async = False
    needs_mark = True

    def own(self, connection: sqlite3.Connection) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        if autocommit_of(connection) is False:
            connection.autocommit = True
        connection.isolation_level = None

    def execute(self, connection: sqlite3.Connection, statement: Statement) -> Rows:
        """Run one statement. Rows are tuples, whatever the connection's `row_factory` is."""
        cursor = connection.execute(statement.sql, tuple(statement.parameters))
        cursor.row_factory = None
        return Rows(cursor.rowcount, cursor.fetchall())

    def in_transaction(self, connection: sqlite3.Connection) -> bool:
        """Return whether a transaction is open, ignoring the one that autocommit=False always keeps open."""
        return connection.in_transaction and autocommit_of(connection) is not False

    def begin(self, connection: sqlite3.Connection) -> None:
        """Take the write lock at once. A transaction that reads first could fail later, when it writes."""
        if autocommit_of(connection) is not False or not connection.in_transaction:
            connection.execute("BEGIN IMMEDIATE")

    def hook(self, connection: sqlite3.Connection, guard: Observer) -> Hooks:
        """Override the routed methods. The application keeps its authorizer and trace callback."""
        inner = unwrapped(connection)
        endings = guard.overrides()

        def execute_script(plain: Any, script: str) -> object:
            cursor = plain.__self__
            guard.run(
                run_script(script, lambda sql: sqlite3.Cursor.execute(cursor, sql), lambda: endings["commit"](None))
            )
            return cursor

        def postponing(name: str) -> Callable[..., object]:
            def access(plain: Callable[..., object], *value: object) -> object:
                if not value:
                    return _postponed.get(id(inner), {}).get(name, plain())
                if value[0] is None or value[0] is True:
                    endings["commit"](None)
                _postponed.setdefault(id(inner), {})[name] = value[0]
                return None

            return access

        def on_new_cursor(name: str) -> Callable[..., object]:
            # The connection's own shortcuts would bypass the cursor's methods.
            return lambda _plain, *arguments: getattr(sqlite3.Connection.cursor(inner), name)(*arguments)

        overrides = dict(endings)
        for name in _QUERIES:
            overrides |= {name: on_new_cursor(name), f"cursor.{name}": checking(guard)}
        if "commit" in endings:
            overrides |= {"cursor.executescript": execute_script, "blobopen": noting(guard)}
        if "close" in endings:
            # Settings are not postponed beneath an ORM, whose commit would not apply them.
            overrides |= {name: postponing(name) for name in _SETTINGS}
        return Hooks(intercept(connection, overrides, sqlite3.Connection), lambda: is_open(inner))

    def commit(self, connection: sqlite3.Connection) -> None:
        """Commit."""
        self._end(connection, "COMMIT")

    def rollback(self, connection: sqlite3.Connection) -> None:
        """Roll back."""
        self._end(connection, "ROLLBACK")

    def _end(self, connection: sqlite3.Connection, sql: str) -> None:
        """End the transaction with a statement, and open the next one that autocommit=False promises.

        commit() and rollback() do nothing with autocommit=True. With autocommit=False they fail if SQLite has rolled
        the transaction back by itself, and every later statement would then commit at once.
        """
        postponed = _postponed.pop(id(unwrapped(connection)), {})
        if connection.in_transaction:
            connection.execute(sql)
        for name, value in postponed.items():
            setattr(connection, name, value)
        if autocommit_of(connection) is False and not connection.in_transaction:
            connection.execute("BEGIN")


_ADAPTER = SqliteAdapter()


def adapter_for(connection: object) -> Adapter:
    """Return the adapter."""
    return _ADAPTER
