"""The methods of drivers that the guard changes for the whole process.

The subclass that `intercept` gives a connection reaches neither the cursors that exist already, nor a method that the
program has stored. The connections of sqlite3 and psycopg2, which are written in C, cannot get a subclass at all. So
these methods are *routed*: they look for an override of their connection, and otherwise run as before.

Programs rely on the routes, and no route may be added.
"""

import enum
import functools
import inspect
import operator
import pkgutil
import threading
from collections.abc import Callable, Iterator
from types import FunctionType, MethodDescriptorType
from typing import Any, NamedTuple

from tallymq._db.guard import cpython
from tallymq._db.guard.intercept import ROUTED_CURSOR, active_overrides, is_immutable, unwrapped


class Need(enum.IntEnum):
    """What a guard does with a package's connections. Each need includes the smaller ones."""

    STATEMENTS = enum.auto()
    """It follows savepoints, as with `guard=False`."""
    BENEATH_ORM = enum.auto()
    """It also sees every write, commit and rollback."""
    ALL = enum.auto()


class _Route(NamedTuple):
    kind: str
    need: Need
    names: str
    connection: str = ""
    """For a class of cursors, the attribute that holds the connection. Their overrides are named "cursor.NAME"."""


_ROUTES = {
    "aiomysql": (
        _Route("aiomysql.connection:Connection", Need.BENEATH_ORM, "begin commit rollback"),
        _Route("aiomysql.connection:Connection", Need.ALL, "ensure_closed"),
    ),
    "aiosqlite": (
        _Route("aiosqlite.core:Connection", Need.BENEATH_ORM, "commit rollback"),
        _Route("aiosqlite.core:Connection", Need.ALL, "close"),
    ),
    "asyncpg": (
        _Route("asyncpg.connection:Connection", Need.STATEMENTS, "execute"),
        _Route("asyncpg.connection:Connection", Need.ALL, "close"),
        _Route(
            "asyncpg.prepared_stmt:PreparedStatement", Need.STATEMENTS, "_PreparedStatement__do_execute", "_connection"
        ),
    ),
    "MySQLdb": (
        _Route("MySQLdb.connections:Connection", Need.BENEATH_ORM, "begin commit rollback"),
        _Route("MySQLdb.connections:Connection", Need.ALL, "close"),
    ),
    "psycopg": (
        _Route("psycopg:Connection", Need.BENEATH_ORM, "commit rollback"),
        _Route("psycopg:Connection", Need.ALL, "close"),
        _Route("psycopg:Cursor", Need.STATEMENTS, "execute", "connection"),
        _Route("psycopg:AsyncConnection", Need.BENEATH_ORM, "commit rollback"),
        _Route("psycopg:AsyncConnection", Need.ALL, "close"),
        _Route("psycopg:AsyncCursor", Need.STATEMENTS, "execute", "connection"),
        _Route("psycopg._cursor_base:BaseCursor", Need.STATEMENTS, "_start_query", "connection"),
    ),
    "psycopg2": (
        _Route("psycopg2.extensions:connection", Need.BENEATH_ORM, "commit rollback lobject"),
        _Route("psycopg2.extensions:connection", Need.ALL, "close __enter__ __exit__"),
        _Route("psycopg2.extensions:cursor", Need.STATEMENTS, "execute", "connection"),
        _Route(
            "psycopg2.extensions:cursor", Need.BENEATH_ORM, "executemany copy_from copy_expert callproc", "connection"
        ),
    ),
    "pymysql": (
        _Route("pymysql.connections:Connection", Need.BENEATH_ORM, "begin commit rollback"),
        _Route("pymysql.connections:Connection", Need.ALL, "close"),
    ),
    "sqlalchemy": (
        _Route("sqlalchemy.engine.base:Connection", Need.ALL, "begin commit rollback close"),
        _Route("sqlalchemy.orm.session:Session", Need.ALL, "begin commit rollback close"),
    ),
    "sqlite3": (
        _Route("sqlite3:Connection", Need.STATEMENTS, "execute executemany"),
        _Route("sqlite3:Connection", Need.BENEATH_ORM, "commit rollback blobopen __exit__"),
        _Route("sqlite3:Connection", Need.ALL, "close __enter__ isolation_level autocommit"),
        _Route("sqlite3:Cursor", Need.STATEMENTS, "execute executemany", "connection"),
        _Route("sqlite3:Cursor", Need.BENEATH_ORM, "executescript", "connection"),
    ),
}
_FUNCTIONS = (FunctionType, MethodDescriptorType)

_routed: set[tuple[type, str]] = set()
_complete: set[tuple[str, Need]] = set()
_routing = threading.Lock()


def route(needs: dict[str, Need]) -> None:
    """Route the methods of these packages that are not routed yet, with one search for the stored ones.

    The search takes long on a large heap, so call this before a transaction begins.
    """
    if _complete.issuperset(needs.items()):
        return
    with _routing:
        missing = list(_missing(needs))
        replacements = {
            (kind, name): _routed_form(kind, name, attribute)
            for kind, name, attribute in missing
            if attribute or is_immutable(kind) or _is_plain(getattr(kind, name))
        }
        if replacements:
            cpython.replace(replacements)
            _routed.update(replacements)
        if len(replacements) == len(missing):
            _complete.update(needs.items())


def _missing(needs: dict[str, Need]) -> Iterator[tuple[type, str, str]]:
    for package, need in needs.items():
        for each in _ROUTES.get(package, ()):
            kind = _class_named(each.kind)
            for name in each.names.split():
                if each.need <= need and (kind, name) not in _routed and hasattr(kind, name):
                    yield kind, name, each.connection


@functools.cache
def _class_named(path: str) -> Any:
    # A tracer may have put a proxy in the place of the class.
    return unwrapped(pkgutil.resolve_name(path))


def _is_plain(method: object) -> bool:
    """Return False for mocks and instrumentation. Where a subclass does most of the work, they stay removable."""
    return type(method) in _FUNCTIONS and not hasattr(method, "mock")


def _routed_form(kind: type, name: str, connection_attribute: str) -> object:
    plain = inspect.getattr_static(kind, name)
    if connection_attribute:
        return _dispatching(ROUTED_CURSOR + name, plain, operator.attrgetter(connection_attribute))
    if hasattr(plain, "__set__"):
        # The override of a property gets a function that reads or assigns it.
        access = _dispatching(name, lambda self, *value: plain.__set__(self, *value) if value else plain.__get__(self))
        return property(access, access, plain.__delete__, plain.__doc__)
    method = _dispatching(name, plain)
    if kind.__module__.startswith("sqlalchemy."):
        # SQLAlchemy's warnings name the first caller whose module is not its own. That must remain the application.
        in_module = FunctionType(method.__code__, globals() | {"__name__": kind.__module__}, closure=method.__closure__)
        return functools.wraps(plain)(in_module)
    return method


def _dispatching(key: str, plain: Any, connection_of: Callable[[Any], object] | None = None) -> Any:
    def call(self: object, /, *arguments: object, **named: object) -> Any:
        overrides = active_overrides.get(id(self if connection_of is None else connection_of(self)))
        if overrides is None or key not in overrides:
            # Binding a function here would expose it to `cpython.replace`, which may still run in another thread.
            if type(plain) in _FUNCTIONS:
                return plain(self, *arguments, **named)
            return plain.__get__(self, type(self))(*arguments, **named)
        return overrides[key](plain.__get__(self, type(self)), *arguments, **named)

    async def call_async(self: object, /, *arguments: object, **named: object) -> object:
        return await call(self, *arguments, **named)

    return functools.wraps(plain)(call_async if inspect.iscoroutinefunction(plain) else call)
