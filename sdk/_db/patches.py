"""Every use of a driver's private API in transactions, and the patches that apply to the whole process.

An adapter calls `require` when it is imported, so a version that these do not fit is refused before any transaction.
"""

from __future__ import annotations

import contextlib
import functools
import pkgutil
import re
import sys
from collections.abc import Callable, Generator, Iterator
from typing import Any

from tallymq._db.guard import Guard, current_guards, guard_of
from tallymq._db.intercept import Overrides, unwrapped
from tallymq.exceptions import ConfigurationError

_NEEDS = {
    "aiomysql": ((0, 1), (1, 0), ["aiomysql:Cursor._show_warnings", "aiomysql:Cursor._escape_args"]),
    "aiosqlite": ((0, 17), (1, 0), ["aiosqlite:Connection._execute", "aiosqlite:Connection._conn"]),
    "asyncpg": ((0, 27), (1, 0), ["asyncpg.pool:PoolConnectionProxy._con"]),
    "psycopg": ((3, 1), (4, 0), ["psycopg:Connection._exec_command", "psycopg:Connection.wait"]),
    "psycopg2": ((2, 9), (3, 0), ["psycopg2.sql:ext.quote_ident"]),
    "sqlalchemy": (
        (2, 0),
        (3, 0),
        [
            "sqlalchemy.engine.default:DefaultExecutionContext.handle_dbapi_exception",
            "sqlalchemy.orm:SessionTransaction._current_fn",
        ],
    ),
}
"""By package: the first version that fits, the first that is not known to, and the private names that are used."""


def require(package: str) -> None:
    """Raise ConfigurationError unless the imported version of a package fits."""
    first, beyond, names = _NEEDS[package]
    version = sys.modules[package].__version__
    hint = "Install {} {}.{} or later, below {}.{}, or upgrade TallyMQ.".format(package, *first, *beyond)
    if not first <= tuple(map(int, re.findall(r"\d+", version)[:2])) < beyond:
        raise ConfigurationError(f"The client cannot guard transactions with {package} {version}.", hint=hint)
    for name in names:
        try:
            pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            raise ConfigurationError(f"{package} {version} lacks {name}, which the client needs.", hint=hint) from None


# aiosqlite


def aiosqlite_call(connection: Any, function: Callable[..., object], *arguments: object) -> Any:
    """Call `function(sqlite3_connection, *arguments)` on the connection's thread. No other may read `autocommit`."""
    return connection._execute(function, connection._conn, *arguments)


def aiosqlite_calls(override: Callable[..., object]) -> Overrides:
    """Return an override of the method that passes every call of a connection and its cursors to their thread."""
    return {"_execute": override}


def aiosqlite_connection(connection: Any) -> Any:
    """Return the sqlite3 connection."""
    return connection._conn


# asyncpg


def asyncpg_connection(connection: Any) -> Any:
    """Return the connection that a pool's proxy stands for, or None once the pool has taken it back."""
    return getattr(connection, "_con", connection)


def asyncpg_disable_cache(connection: Any) -> None:
    """Turn the statement cache off after connecting. prepare(name="") would not parse a statement again as it runs."""
    if hasattr(connection, "_stmt_cache_enabled"):
        connection._stmt_cache_enabled = False


# psycopg


def psycopg_command(connection: Any, sql: str) -> Any:
    """Run a command without the BEGIN that a cursor would send first. Hold the connection's lock."""
    return connection.wait(connection._exec_command(sql))


def psycopg_commands(connection: Any, guard: Guard) -> Overrides:
    """Return an override that shows a guard the commands of psycopg's own `transaction()` blocks."""

    def command(plain: Callable[..., Any], sql: object, *others: object, **named: object) -> Generator[Any, Any, Any]:
        sql, controls = guard.check(_psycopg_text(connection, sql))
        result = yield from plain(sql, *others, **named)
        guard.savepoints.executed(controls)
        return result

    return {"_exec_command": command}


def patch_psycopg_cursors(blocking: Any, asynchronous: Any) -> None:
    """Pass the statements of guarded connections to their guards. `cursor_factory` would miss earlier cursors."""
    plain, plain_async = blocking.execute, asynchronous.execute

    def send(method: Any, cursor: Any, query: object, *others: object, **named: object) -> Any:
        if (guard := guard_of(cursor.connection)) is None:
            return method(cursor, query, *others, **named)
        text = _psycopg_text(cursor, query)
        return guard.checked(lambda sql: method(cursor, query if sql is text else sql, *others, **named), text)

    @functools.wraps(plain)
    def execute(cursor: object, query: object, *others: object, **named: object) -> object:
        return send(plain, cursor, query, *others, **named)

    @functools.wraps(plain_async)
    async def execute_async(cursor: object, query: object, *others: object, **named: object) -> object:
        return await send(plain_async, cursor, query, *others, **named)

    blocking.execute, asynchronous.execute = execute, execute_async


def _psycopg_text(context: object, query: Any) -> object:
    if isinstance(query, str | bytes):
        return query
    if hasattr(query, "as_string"):
        return query.as_string(context)
    # A template string, which needs psycopg 3.3. Anything else is left for psycopg to reject.
    return sys.modules["psycopg.sql"].as_string(query, context) if hasattr(query, "interpolations") else query


# psycopg2

PSYCOPG2_REFUSAL = " cannot be used during a two-phase transaction"


def patch_psycopg2(package: Any) -> None:
    """Tell the guard of a refused commit() or rollback(), which leaves no other trace. Let quoting take a proxy."""
    plain_init = package.ProgrammingError.__init__

    def init(error: Exception, *arguments: object, **named: object) -> None:
        plain_init(error, *arguments, **named)
        method, is_refusal, _rest = str(error).partition(PSYCOPG2_REFUSAL)
        for guard in current_guards() if is_refusal else ():
            if isinstance(guard.db, package.extensions.connection):
                guard.refuse(f"{method}() or the end of `with connection:`")

    def unwrapping(plain: Callable[..., object]) -> Callable[..., object]:
        return functools.wraps(plain)(lambda *arguments, **named: plain(*map(unwrapped, arguments), **named))

    package.ProgrammingError.__init__ = init
    package.extensions.quote_ident = unwrapping(package.extensions.quote_ident)
    package.sql.Literal.as_string = unwrapping(package.sql.Literal.as_string)


# SQLAlchemy


@contextlib.contextmanager
def sqlalchemy_after_commit(session: Any, listener: Callable[[Any], None]) -> Iterator[None]:
    """Make this a session's only `after_commit` listener during the block."""
    others, session.dispatch.after_commit = session.dispatch.after_commit, listener
    try:
        yield
    finally:
        session.dispatch.after_commit = others


def patch_sqlalchemy_errors(context_class: Any, note: Callable[[Any, BaseException], None]) -> None:
    """Report each driver error. A `handle_error` listener would miss it after an application's listener that raises."""
    plain = context_class.handle_dbapi_exception

    def handle(context: object, error: BaseException) -> None:
        plain(context, error)
        note(context, error)

    context_class.handle_dbapi_exception = handle


def sqlalchemy_is_busy(transaction: Any) -> bool:
    """Return whether a session's transaction is in the middle of a commit or a rollback."""
    return transaction._current_fn is not None


def sqlalchemy_is_flushing(session: Any) -> bool:
    """Return whether a session is in the middle of a flush."""
    return bool(session._flushing)
