"""Connection sources, built from a URL, an engine, a pool, a session maker, or a function that connects."""

from __future__ import annotations

import importlib.util
import inspect
import re
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

from tallymq._db import preparing, url_options, urls
from tallymq._db.adapter import Adapter, adapter_of, packages_of
from tallymq._db.steps import Statement, number
from tallymq.exceptions import ConfigurationError

CONNECT_TIMEOUT_S = 5
SILENT_S = 30
"""A silent connection that was opened from a URL counts as lost after this long. The OS alone may wait for hours."""
MEMORY = ":memory:"
POOL_WAIT_S = 30.0
"""How long to wait for a connection of an exhausted psycopg2 pool, which has no queue of its own."""
_POOL_POLL_S = 0.01


class Source:
    """Opens and returns connections. If `open` returns an awaitable, the connection is async."""

    def __init__(
        self,
        open_: Callable[[], Any],
        give_back: Callable[[Adapter, Any], Any] | None = None,
        *,
        pooled: bool = False,
    ) -> None:
        self._open = open_
        self._give_back = give_back
        self.pooled = pooled
        """True if opening is cheap, so that connections should be returned at once."""
        self.on_kept: Callable[[Any], object] | None = None
        """Sets up a blocking connection of `open_own` that is kept for frequent statements."""
        self.open_own = open_
        """Opens a connection for checks: like `open`, but without the application's engine listeners."""
        self.gives_sessions = False
        """True if it opens ORM sessions."""
        self.open_for_async: Callable[[], Any] | None = None
        """Opens connections for async handlers, if `open` gives blocking ones."""
        self.unpooled = self
        """An equivalent source outside the pool, for work that is awaited by transactions that may hold the whole pool.
        """

    def open(self) -> Any:  # noqa: ANN401 - a driver's connection or an awaitable of one
        """Return a connection, or an awaitable of one."""
        return self._open()

    def give_back(self, adapter: Adapter, connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
        """Close a connection or return it to its pool. With an async adapter the result is awaitable."""
        if self._give_back is not None:
            return self._give_back(adapter, connection)
        return adapter.close(connection)

    def open_blocking(self) -> tuple[Adapter, Any]:
        """Return an adapter and a blocking connection. Raises ConfigurationError if the connection is async."""
        connection = self.open()
        if inspect.isawaitable(connection):
            if inspect.iscoroutine(connection):
                connection.close()
            raise ConfigurationError("An async connection cannot be used here.", hint="Use AsyncTally with it.")
        return adapter_of(connection), connection

    async def open_async(self) -> tuple[Adapter, Any]:
        """Return an adapter and an async connection. Raises ConfigurationError if the connection is blocking."""
        connection = self.open() if self.open_for_async is None else self.open_for_async()
        if inspect.isawaitable(connection):
            connection = await connection
        adapter = adapter_of(connection)
        if not adapter.is_async:
            adapter.close(connection)
            raise ConfigurationError(
                "A blocking connection cannot be used here.", hint="Use Tally, or an async driver."
            )
        return adapter, connection


def source_of(where: object) -> Source:
    """Return the source for a `checker` or `inbox` argument. Raises ConfigurationError."""
    if isinstance(where, Source):
        return where
    if isinstance(where, str):
        return _from_url(where)
    packages = packages_of(where)
    if "sqlalchemy" in packages:
        return _from_sqlalchemy(where)
    if "asyncpg" in packages and hasattr(where, "acquire"):
        return _from_asyncpg_pool(where)
    if "aiomysql" in packages and hasattr(where, "acquire"):
        return _from_aiomysql_pool(where)
    if "psycopg_pool" in packages:
        return _from_psycopg_pool(where)
    if "psycopg2" in packages and hasattr(where, "getconn"):
        return _from_psycopg2_pool(where)
    if hasattr(where, "commit") and hasattr(where, "cursor") and not isinstance(where, type):
        # Test this before callable(): an sqlite3 connection is callable.
        raise ConfigurationError(
            f"A {type(where).__module__}.{type(where).__qualname__} is one connection, but the client must open "
            "its own.",
            hint="Give a function that connects, for example lambda: sqlite3.connect(...).",
        )
    if callable(where):
        return Source(where)
    raise ConfigurationError(
        f"A {type(where).__module__}.{type(where).__qualname__} is not a source of connections.",
        hint="Give a URL, an engine, a pool or a function that connects. An inbox may also be a session maker.",
    )


def without_sessions(source: Source) -> Source:
    """Return the source of a session maker's engine, or else the source itself. Raises ConfigurationError."""
    if not source.gives_sessions:
        return source
    # Making a session does not connect.
    if (engine := getattr(source.open(), "bind", None)) is None:
        raise ConfigurationError("The session maker is bound to no single engine.", hint="Give it bind=engine.")
    return source_of(engine)


# No driver has a public way to connect as its pool does. If a version lacks the private attribute used below,
# `unpooled` stays the pool itself, and its users may have to wait for a free connection.


def _from_asyncpg_pool(pool: Any) -> Source:  # noqa: ANN401 - its package need not be installed
    async def connect() -> Any:  # noqa: ANN401 - asyncpg ships no types
        connection = await pool._get_new_connection()
        if getattr(pool, "_setup", None) is not None:
            await pool._setup(connection)
        return connection

    source = Source(pool.acquire, lambda _adapter, connection: pool.release(connection), pooled=True)
    if hasattr(pool, "_get_new_connection"):
        source.unpooled = Source(connect)
    return source


def _from_psycopg_pool(pool: Any) -> Source:  # noqa: ANN401 - its package need not be installed
    def give_back(adapter: Any, connection: Any) -> None:  # noqa: ANN401 - a driver's connection
        try:
            adapter.restore(connection)
        except BaseException:
            # The pool replaces a closed connection. With close_returns=True, close() would not close it.
            connection.pgconn.finish()
            raise
        finally:
            pool.putconn(connection)

    async def give_back_async(adapter: Any, connection: Any) -> None:  # noqa: ANN401 - a driver's connection
        try:
            await adapter.restore(connection)
        except BaseException:
            connection.pgconn.finish()
            raise
        finally:
            await pool.putconn(connection)

    def connect() -> Any:  # noqa: ANN401 - a driver's connection
        return _detach_from_pool(pool._connect())

    async def connect_async() -> Any:  # noqa: ANN401 - a driver's connection
        return _detach_from_pool(await pool._connect())

    is_async = inspect.iscoroutinefunction(pool.getconn)
    source = Source(pool.getconn, give_back_async if is_async else give_back, pooled=True)
    if hasattr(pool, "_connect"):
        source.unpooled = Source(connect_async if is_async else connect)
    return source


def _from_psycopg2_pool(pool: Any) -> Source:  # noqa: ANN401 - its package need not be installed
    import psycopg2.pool

    if isinstance(pool, psycopg2.pool.SimpleConnectionPool):
        raise ConfigurationError(
            "A SimpleConnectionPool cannot be shared between threads, and checks and handlers run in threads.",
            hint="Give a ThreadedConnectionPool.",
        )

    def take() -> Any:  # noqa: ANN401 - a driver's connection
        deadline = time.monotonic() + POOL_WAIT_S
        while True:
            try:
                return pool.getconn()
            except psycopg2.pool.PoolError:
                if pool.closed or time.monotonic() >= deadline:
                    raise
            time.sleep(_POOL_POLL_S)

    def give_back(adapter: Any, connection: Any) -> None:  # noqa: ANN401 - a driver's connection
        try:
            adapter.restore(connection)
        except BaseException:
            connection.close()
            raise
        finally:
            pool.putconn(connection)

    source = Source(take, give_back, pooled=True)
    if hasattr(pool, "_kwargs"):
        source.unpooled = Source(lambda: psycopg2.connect(*pool._args, **pool._kwargs))
    return source


def _detach_from_pool(connection: Any) -> Any:  # noqa: ANN401 - a driver's connection
    # With close_returns=True, close() would otherwise put it into the pool.
    connection._pool = None
    return connection


_MYSQL_TIMEOUTS = ("innodb_lock_wait_timeout", "lock_wait_timeout", "wait_timeout")


def _from_aiomysql_pool(pool: Any) -> Source:  # noqa: ANN401 - its package need not be installed
    # Checks change autocommit and the session's timeouts, so restore them for the pool's next user. Closing the
    # connection instead would not do: the pool wakes no waiter when a closed connection is returned.
    lent: dict[Any, tuple[bool, tuple[int, ...]]] = {}

    async def open_own() -> Any:  # noqa: ANN401 - aiomysql ships no types
        connection = await pool.acquire()
        try:
            timeouts = Statement("SELECT " + ", ".join(f"@@SESSION.{name}" for name in _MYSQL_TIMEOUTS))
            (row,) = (await adapter_of(connection).execute(connection, timeouts)).rows
            lent[connection] = (connection.get_autocommit(), tuple(map(number, row)))
        except BaseException:
            connection.close()
            pool.release(connection)
            raise
        return connection

    async def give_back(_adapter: Adapter, connection: Any) -> None:  # noqa: ANN401 - aiomysql ships no types
        settings = lent.pop(connection, None)
        try:
            if settings is not None:
                await connection.rollback()
                await connection.autocommit(settings[0])
                async with connection.cursor() as cursor:
                    restore = "SET " + ", ".join(f"SESSION {name} = %s" for name in _MYSQL_TIMEOUTS)
                    await cursor.execute(restore, settings[1])
        except BaseException:
            connection.close()
            raise
        finally:
            await pool.release(connection)

    def connect() -> Any:  # noqa: ANN401 - aiomysql ships no types
        import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types

        return aiomysql.connect(**pool._conn_kwargs)

    source = Source(pool.acquire, give_back, pooled=True)
    source.open_own = open_own
    if hasattr(pool, "_conn_kwargs"):
        source.unpooled = Source(connect)
    return source


def _from_sqlalchemy(where: Any) -> Source:  # noqa: ANN401 - one of several classes
    if hasattr(where, "connect") and hasattr(where, "dialect"):
        return _from_engine(where)
    if callable(where):
        source = Source(where, pooled=True)
        source.gives_sessions = True
        return source
    raise ConfigurationError("From SQLAlchemy, give an engine or a session maker.")


DRIVERS = {"sqlite3", "aiosqlite", "psycopg", "psycopg2", "pymysql", "MySQLdb", "aiomysql", "asyncpg"}


def _from_engine(engine: Any) -> Source:  # noqa: ANN401 - SQLAlchemy need not be installed
    source = Source(engine.connect, pooled=True)
    # Checks must bypass engine listeners, such as the one that begins SQLite's transactions. So with a known driver a
    # check gets the raw connection, detached from a copy of the engine's pool, since the original may be exhausted. The
    # copy is made each time, because it captures the pool's current listeners.
    if engine.dialect.is_async:
        if engine.dialect.driver in DRIVERS:
            source.open_own = lambda: _raw_async(engine)
            source.unpooled = Source(source.open_own)
        else:
            source.unpooled = _private_source(engine)
    elif engine.dialect.dbapi is not None and engine.dialect.dbapi.__name__.partition(".")[0] in DRIVERS:
        source.open_own = lambda: _open_private(engine)
        source.unpooled = Source(source.open_own)
    else:
        source.unpooled = _private_source(engine)
    return source


async def _raw_async(engine: Any) -> Any:  # noqa: ANN401 - SQLAlchemy need not be installed
    from sqlalchemy.util import greenlet_spawn

    return await greenlet_spawn(_open_private, engine)


def _open_private(engine: Any) -> Any:  # noqa: ANN401 - SQLAlchemy need not be installed
    """Return a raw connection to the engine's database. Raises ConfigurationError for an in-memory database."""
    pooled = engine.pool.recreate().connect()
    if engine.dialect.name == "sqlite" and engine.url.database in {None, "", MEMORY}:
        # Ask SQLite: an engine with creator= has such a URL even when it opens a file.
        cursor = pooled.cursor()
        cursor.execute("PRAGMA database_list")
        file = next(row[2] for row in cursor.fetchall() if row[1] == "main")
        cursor.close()
        if not file:
            pooled.invalidate()
            raise _in_memory()
    return _detached(pooled)


def _in_memory() -> ConfigurationError:
    return ConfigurationError("A database in memory cannot be checked from another connection.", hint="Use a file.")


def _private_source(engine: Any) -> Source:  # noqa: ANN401 - SQLAlchemy need not be installed
    """Return a source of SQLAlchemy connections for any driver, each from a private pool."""
    from sqlalchemy import Engine

    def connect() -> Any:  # noqa: ANN401 - a connection or an awaitable of one
        alone = Engine(engine.pool.recreate(), engine.dialect, engine.url)
        if not engine.dialect.is_async:
            return alone.connect()
        from sqlalchemy.ext.asyncio import AsyncEngine

        return AsyncEngine(alone).connect()

    def close(_adapter: Adapter, connection: Any) -> None:  # noqa: ANN401 - SQLAlchemy's
        connection.close()
        connection.engine.dispose()

    async def close_async(_adapter: Adapter, connection: Any) -> None:  # noqa: ANN401 - SQLAlchemy's
        await connection.close()
        await connection.engine.dispose()

    return Source(connect, close_async if engine.dialect.is_async else close)


def _detached(pooled: Any) -> Any:  # noqa: ANN401 - SQLAlchemy need not be installed
    connection = pooled.driver_connection
    pooled.detach()
    return connection


def _from_url(text: str) -> Source:
    url = urls.parse(text)
    make = {"sqlite": _sqlite_url, "postgresql": _postgresql_url}.get(url.family, mysql_source)
    try:
        return _sqlalchemy_url(url) if url.driver else make(url)
    except ConfigurationError:
        raise
    except ImportError as error:
        raise ConfigurationError(f"The driver of the database URL cannot be loaded: {error}") from error
    except Exception as error:  # noqa: BLE001 - each library has its own errors, and they may quote the password
        named = re.search(r"""(?:query parameter:|connection option|keyword argument) ["'](\w+)""", str(error))
        cause = f"the option {named[1]} is unknown" if named else f"the driver raised {type(error).__name__}"
    raise urls.invalid(cause)


def _installed(module: str) -> bool:
    return importlib.util.find_spec(module) is not None


def _missing(message: str, requirement: str) -> ConfigurationError:
    return ConfigurationError(message, hint=f"Install it with: pip install '{requirement}'.")


def _sqlalchemy_url(given: urls.DatabaseUrl) -> Source:
    if not _installed("sqlalchemy"):
        raise _missing("SQLAlchemy is not installed.", "sqlalchemy")
    from sqlalchemy import create_engine, event, make_url

    url, arguments = _for_sqlalchemy(given)
    if make_url(url).get_dialect().is_async:
        if not _installed("greenlet"):
            raise _missing("SQLAlchemy needs greenlet for asyncio.", "greenlet")
        from sqlalchemy.ext.asyncio import create_async_engine

        return _from_engine(create_async_engine(url, connect_args=arguments))
    engine = create_engine(url, connect_args=arguments)
    if "ssl_mode" in arguments:
        event.listen(engine, "do_connect", lambda _dialect, _record, _positional, named: _mysqlclient(**named))
    return _from_engine(engine)


def _for_sqlalchemy(url: urls.DatabaseUrl) -> tuple[str, dict[str, Any]]:
    """Return the URL without the options that SQLAlchemy would pass on wrongly, and the driver's arguments for them."""
    options, arguments = url.options, {}
    if url.driver == "asyncpg":
        import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

        moved = tuple(each for each in options if url_options.needs_asyncpg_dsn(each[0]))
        options = url_options.for_asyncpg(each for each in options if each not in moved)
        arguments = {"dsn": urls.DatabaseUrl("postgresql", "", "", "", "", moved).text} if moved else {}
        own = ("prepared_statement", "async_")
        inspect.signature(asyncpg.connect).bind(**{name: value for name, value in options if not name.startswith(own)})
    elif url.driver.startswith("psycopg"):
        _check_libpq_options(url)
    elif any(name in {"ssl-mode", "sslMode"} for name, _value in options):
        moved = tuple(each for each in options if each[0].startswith("ssl"))
        options, arguments = tuple(each for each in options if each not in moved), url_options.mysql_options(moved)
        if url.driver == "mysqldb":
            arguments = url_options.for_mysqlclient(arguments)
        elif url.driver != "pymysql" and arguments:
            raise ConfigurationError(f"ssl-mode does not work with {url.driver}.", hint="Give an engine or a pool.")
    return replace(url, options=options).text, arguments


def _check_libpq_options(url: urls.DatabaseUrl) -> None:
    """Have the driver raise now for an unknown option, and not each time it connects."""
    own = {"autocommit", "prepare_threshold", "plugin", "dsn", "conninfo"}
    options = {name: value for name, value in url.options if name not in own}
    if url.driver == "psycopg2":
        importlib.import_module("psycopg2.extensions").make_dsn(**options)
    elif url.driver in {"psycopg", "psycopg_async"}:
        importlib.import_module("psycopg.conninfo").make_conninfo(**options)


def _sqlite_url(url: urls.DatabaseUrl) -> Source:
    import sqlite3

    path = url.file or MEMORY
    if path == MEMORY:
        raise _in_memory()

    class Durable(sqlite3.Connection):
        """A handler's connection. Outside WAL mode, only EXTRA syncs the unlink of the journal, which is the commit."""

        def __init__(self, *arguments: Any, **options: Any) -> None:  # noqa: ANN401 - those of sqlite3.connect
            super().__init__(*arguments, **options)
            self.execute("PRAGMA synchronous = EXTRA")

    source = Source(lambda: sqlite3.connect(path, timeout=CONNECT_TIMEOUT_S, isolation_level=None, factory=Durable))
    source.open_own = lambda: sqlite3.connect(path, timeout=CONNECT_TIMEOUT_S, isolation_level=None)

    def open_async() -> Any:  # noqa: ANN401 - an awaitable connection
        import aiosqlite

        return aiosqlite.connect(path, timeout=CONNECT_TIMEOUT_S, factory=Durable)

    if _installed("aiosqlite"):
        source.open_for_async = open_async
    return source


def _libpq_defaults() -> dict[str, Any]:
    """Return the settings that a PostgreSQL URL may override."""
    keepalives = {"keepalives_idle": SILENT_S, "keepalives_interval": 5, "keepalives_count": 3}
    # Without client_encoding, handlers would get bytes from an SQL_ASCII database.
    return {**keepalives, "client_encoding": "utf8", "connect_timeout": CONNECT_TIMEOUT_S}


def _postgresql_url(url: urls.DatabaseUrl) -> Source:
    if _installed("psycopg"):
        import psycopg

        given = psycopg.conninfo.conninfo_to_dict(url.text)

        def settings(**own: int) -> dict[str, Any]:
            # No named prepared statements, unless `preparing` enables them.
            return {**_libpq_defaults(), **own, **given, "prepare_threshold": None}

        source = Source(lambda: preparing.preparing(psycopg.connect(**settings())))
        # Not for handlers: tcp_user_timeout also closes a connection to a live server that stops reading, as one does
        # that waits for a lock while many statements or much data are being sent.
        source.open_own = lambda: psycopg.connect(**settings(tcp_user_timeout=SILENT_S * 1000))
        source.on_kept = preparing.preparing
        source.open_for_async = lambda: preparing.preparing_async(psycopg.AsyncConnection.connect(**settings()))
        return source
    if _installed("asyncpg"):
        import asyncpg

        dsn = replace(url, options=url_options.for_asyncpg(url.options)).text
        connect = partial(asyncpg.connect, dsn, timeout=CONNECT_TIMEOUT_S)
        open_for_async = partial(preparing.preparing_asyncpg, connect)
        source = _psycopg2_url(url) if _installed("psycopg2") else Source(open_for_async)
        source.open_for_async = open_for_async
        # Without a statement cache, asyncpg uses no named prepared statements.
        source.open_own = partial(connect, statement_cache_size=0)
        return source
    if _installed("psycopg2"):
        return _psycopg2_url(url)
    raise _missing("None of psycopg, psycopg2 and asyncpg is installed.", "psycopg[binary]")


def _psycopg2_url(url: urls.DatabaseUrl) -> Source:
    import psycopg2.extensions

    given = psycopg2.extensions.parse_dsn(url.text)

    def connect(**own: int) -> Any:  # noqa: ANN401 - a driver's connection
        return psycopg2.connect(**{**_libpq_defaults(), **own, **given})

    source = Source(connect)
    source.open_own = partial(connect, tcp_user_timeout=SILENT_S * 1000)
    return source


def mysql_source(url: urls.DatabaseUrl, **arguments: object) -> Source:
    """Return the source of a plain MySQL URL. The blocking connections of handlers also get `arguments`."""
    parts = urlsplit(url.text)
    if not parts.netloc.endswith(url.hosts) or "," in url.hosts:
        raise urls.invalid("it has several hosts, or a special character that is not encoded")
    options = url_options.mysql_options(url.options)
    settings = {
        "host": parts.hostname or "localhost",
        "port": parts.port or 3306,
        "user": options.pop("user", unquote(parts.username or "")),
        "password": options.pop("password", unquote(parts.password or "")),
        "connect_timeout": CONNECT_TIMEOUT_S,
    }
    database = unquote(parts.path.removeprefix("/"))
    connect: Callable[..., Any]
    if _installed("pymysql"):
        import pymysql

        connect = partial(pymysql.connect, database=database or None, **settings, **options)
    elif _installed("MySQLdb"):
        translated = {"charset": "utf8mb4"} | url_options.for_mysqlclient(options)
        connect = partial(_mysqlclient, database=database, **settings, **translated)
    else:
        raise _missing("Neither PyMySQL nor mysqlclient is installed.", "pymysql[rsa]")
    source = Source(partial(connect, **arguments))
    # Not for handlers, whose statements may take any length of time.
    source.open_own = lambda: connect(read_timeout=SILENT_S)
    # Not with TLS: aiomysql falls back to plain text if the server offers none.
    options.pop("ssl_disabled", None)
    if _installed("aiomysql") and not any(name.startswith("ssl") for name in options):
        import aiomysql

        source.open_for_async = lambda: aiomysql.connect(db=database or None, **settings, **options)
    return source


def _mysqlclient(**arguments: Any) -> Any:  # noqa: ANN401 - a driver's connection
    """Connect. With MariaDB's library, the driver falls back to plain text even if `ssl_mode` requires TLS."""
    import MySQLdb

    connection: Any = MySQLdb.connect(**arguments)
    if arguments.get("ssl_mode", "DISABLED") != "DISABLED":
        with connection.cursor() as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE 'Ssl_cipher'")
            is_encrypted = any(cipher for _name, cipher in cursor.fetchall())
        if not is_encrypted:
            connection.close()
            raise ConfigurationError("The MySQL URL requires SSL, but the server does not offer it.")
    return connection
