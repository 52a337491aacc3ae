"""Every use of a driver's private API in transactions.

An adapter calls `require` when it is imported, so a driver version that these functions do not support is refused
before any transaction begins.
"""

import contextlib
import pkgutil
import re
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

from tallymq._db.guard.intercept import Overrides
from tallymq.exceptions import ConfigurationError

_NEEDS: dict[str, tuple[tuple[int, ...], tuple[int, ...], list[str]]] = {
    "aiomysql": (
        (0, 3),
        (1, 0),
        [
            "aiomysql:Cursor._show_warnings",
            "aiomysql:Cursor._escape_args",
            "aiomysql:Connection._connect",
            "aiomysql:Connection._request_authentication",
        ],
    ),
    "aiosqlite": ((0, 20), (1, 0), ["aiosqlite:Connection._execute", "aiosqlite:Connection._conn"]),
    "asyncpg": (
        (0, 31),
        (1, 0),
        [
            "asyncpg.pool:PoolConnectionProxy._con",
            "asyncpg.prepared_stmt:PreparedStatement._PreparedStatement__do_execute",
        ],
    ),
    "psycopg": (
        (3, 2, 10),
        (4, 0),
        [
            "psycopg:Connection._exec_command",
            "psycopg._cursor_base:BaseCursor._start_query",
            "psycopg:Connection.wait",
        ],
    ),
    "psycopg2": ((2, 9, 11), (3, 0), []),
    "sqlalchemy": (
        (2, 0, 45),
        (3, 0),
        [
            "sqlalchemy.engine:Connection._handle_dbapi_exception",
            "sqlalchemy.orm:Session.dispatch._event_names",
            "sqlalchemy.orm:SessionTransaction._current_fn",
        ],
    ),
}
"""By package: the oldest version that its extra allows, the first not known to work, and the private names in use."""


def require(package: str) -> None:
    """Raise ConfigurationError unless the imported version of a package fits."""
    first, beyond, names = _NEEDS[package]
    version = sys.modules[package].__version__
    hint = f"Install {package} {_dotted(first)} or later, below {_dotted(beyond)}, or upgrade TallyMQ."
    if not first <= tuple(map(int, re.findall(r"\d+", version)[:3])) < beyond:
        raise ConfigurationError(f"The client cannot guard transactions with {package} {version}.", hint=hint)
    for name in names:
        try:
            pkgutil.resolve_name(name)
        except ImportError, AttributeError:
            raise ConfigurationError(f"{package} {version} lacks {name}, which the client needs.", hint=hint) from None


def _dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))


# aiosqlite


def aiosqlite_call(connection: Any, function: Callable[..., object], *arguments: object) -> Any:
    """Call `function(sqlite3_connection, *arguments)` on the connection's thread.

    No other thread may use the sqlite3 connection, not even to read `autocommit`.
    """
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
    """Turn the statement cache off after connecting.

    prepare(name="") is no substitute, because it would not parse the statement again when it runs.
    """
    if hasattr(connection, "_stmt_cache_enabled"):
        connection._stmt_cache_enabled = False


def asyncpg_prepared_calls(prefix: str, override: Callable[..., object]) -> Overrides:
    """Return an override of the method through which all of a connection's prepared statements run."""
    return {f"{prefix}_PreparedStatement__do_execute": override}


# psycopg


def psycopg_command(connection: Any, sql: str) -> Any:
    """Run a command without the BEGIN that a cursor would send first. The caller must hold the connection's lock."""
    return connection.wait(connection._exec_command(sql))


def psycopg_calls(prefix: str, command: Callable[..., object], start: Callable[..., object]) -> Overrides:
    """Return overrides of the generators that send psycopg's own commands, and that precede each query of a cursor."""
    return {"_exec_command": command, f"{prefix}_start_query": start}


# SQLAlchemy

_patched_classes: set[type] = set()
_patching = threading.Lock()


@contextlib.contextmanager
def sqlalchemy_listeners(session: Any, **listeners: Callable[[Any], None]) -> Iterator[None]:
    """Make each of `listeners` the session's only listener for its event during the block."""
    others = {name: getattr(session.dispatch, name) for name in listeners}
    for name, listener in listeners.items():
        setattr(session.dispatch, name, listener)
    try:
        yield
    finally:
        for name, listener in others.items():
            setattr(session.dispatch, name, listener)


def sqlalchemy_all_listeners(target: Any) -> list[object]:
    """Return the listeners of all the events of a session or a connection."""
    return [each for name in type(target).dispatch._event_names for each in getattr(target.dispatch, name)]


def patch_sqlalchemy_errors(connection_class: Any, note: Callable[[Any, BaseException, Any], None]) -> None:
    """Call `note` for each driver error in the process. A second call does nothing.

    A `handle_error` listener would not do: it is skipped if an earlier listener of the application raises.
    """
    if connection_class in _patched_classes:
        return
    plain = connection_class._handle_dbapi_exception

    def handle(connection: object, error: BaseException, statement: object, *others: object, **named: object) -> None:
        note(connection, error, statement)
        plain(connection, error, statement, *others, **named)

    with _patching:
        if connection_class not in _patched_classes:
            connection_class._handle_dbapi_exception = handle
            _patched_classes.add(connection_class)


def sqlalchemy_is_busy(transaction: Any) -> bool:
    """Return whether a session's transaction is in the middle of a commit or a rollback."""
    return transaction._current_fn is not None


def sqlalchemy_is_flushing(session: Any) -> bool:
    """Return whether a session is in the middle of a flush."""
    return bool(session._flushing)
