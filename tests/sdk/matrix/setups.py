"""The rows of the matrix: how applications configure each driver.

Drivers are imported on use, because no interpreter that runs the matrix has all of them.
"""

import contextlib
import inspect
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any
from urllib.parse import urlsplit

from tallymq._db import sources
from tests.support.sdk.drivers import DRIVERS, Driver

SERIALIZABLE = "serializable"
MYSQL_SERIALIZABLE = "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"


async def done(value):
    """Return the result of a call on either a blocking or an async driver."""
    return await value if inspect.isawaitable(value) else value


async def on_cursor(connection, sql):
    """Runs a statement and returns its first value, if it has one."""
    cursor = await done(connection.cursor())
    await done(cursor.execute(sql))
    rows = await done(cursor.fetchall()) if cursor.description else None
    await done(cursor.close())
    return (next(iter(rows[0].values())) if isinstance(rows[0], dict) else rows[0][0]) if rows else None


async def on_sqlalchemy(connection, sql):
    result = await done(connection.execute(import_module("sqlalchemy").text(sql)))
    return result.scalar() if result.returns_rows else None


@dataclass
class App:
    """How an application connects to its database."""

    where: Any
    """Passed as checker= and inbox=."""
    take: Callable
    release: Callable = lambda connection: connection.close()
    run: Callable = on_cursor
    settings: Callable = lambda _connection: None
    """Reads the connection settings that the client must leave unchanged."""
    is_async: bool = False
    sessions: Any = None
    django_alias: str = ""
    close: Callable = lambda: None


@dataclass(frozen=True)
class Setup:
    driver: Driver
    make: Callable
    """Makes the App from the database's URL."""
    isolation: str = ""
    """The level that PostgreSQL must report inside blocks and handlers."""
    hidden: tuple[str, ...] = ()
    """Modules that the interpreter must not find."""
    refused: str = ""
    """The expected text of the ConfigurationError, for a setting that cannot work."""


def attributes(*names):
    return lambda connection: [getattr(connection, name, None) for name in names]


def dict_row(cursor, row):
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


def sqlite(url, *, is_async=False, row_factory=None, text_factory=str, **options):
    class Connection(sqlite3.Connection):
        def __init__(self, *arguments, **others):
            super().__init__(*arguments, **others)
            self.row_factory, self.text_factory = row_factory, text_factory

    module = import_module("aiosqlite") if is_async else sqlite3
    connect = partial(module.connect, url.removeprefix("sqlite:///"), timeout=30, factory=Connection, **options)
    settings = attributes("isolation_level", "autocommit", "row_factory", "text_factory", "in_transaction")
    return App(connect, connect, settings=settings, is_async=is_async)


PSYCOPG_SETTINGS = attributes("autocommit", "isolation_level", "read_only", "deferrable", "row_factory")


def psycopg(url, *, is_async=False, pool=None, autocommit=False, serializable=False, rows="tuple_row", cursor="Cursor"):
    module = import_module("psycopg")
    prefix = "Async" if is_async else ""
    options = {"row_factory": getattr(module.rows, rows), "cursor_factory": getattr(module, prefix + cursor)}
    level = module.IsolationLevel.SERIALIZABLE if serializable else None

    def configure(connection):
        connection.autocommit, connection.isolation_level = autocommit, level
        return connection

    async def configure_async(connection):
        await connection.set_autocommit(autocommit)
        await connection.set_isolation_level(level)
        return connection

    async def connect_async():
        return await configure_async(await module.AsyncConnection.connect(url, **options))

    if pool is None:
        connect = connect_async if is_async else lambda: configure(module.connect(url, **options))
        return App(connect, connect, settings=PSYCOPG_SETTINGS, is_async=is_async)
    made = getattr(import_module("psycopg_pool"), f"{prefix}ConnectionPool")(
        url,
        kwargs=(lambda: options) if pool == "kwargs function" else options,
        configure=configure_async if is_async else configure,
        close_returns=pool == "getconn",
        min_size=1,
        # Workers keep the connections that a function gives them.
        max_size=8 if pool == "getconn" else 1,
        open=not is_async,
    )

    async def take():
        await done(made.open())
        return await done(made.getconn())

    where = made.getconn if pool == "getconn" else made
    return App(where, take, made.putconn, settings=PSYCOPG_SETTINGS, is_async=is_async, close=made.close)


def psycopg2(url, *, pool=False, autocommit=False, serializable=False, dicts=False):
    module, extras = import_module("psycopg2"), import_module("psycopg2.extras")

    class Connection(module.extensions.connection):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.isolation_level = SERIALIZABLE if serializable else None
            self.autocommit = autocommit

    options = {"connection_factory": Connection, "cursor_factory": extras.RealDictCursor if dicts else None}
    settings = attributes("autocommit", "isolation_level", "readonly", "deferrable", "cursor_factory", "status")
    if not pool:
        connect = partial(module.connect, url, **options)
        return App(connect, connect, settings=settings)
    made = import_module("psycopg2.pool").ThreadedConnectionPool(1, 1, url, **options)
    # The pool raises while a check has its only connection; the client's own source waits.
    return App(made, sources.source_of(made).open, made.putconn, settings=settings, close=made.closeall)


async def asyncpg(url, *, pool=False, **options):
    module = import_module("asyncpg")

    async def run(connection, sql):
        return await connection.fetchval(sql)

    settings = partial(run, sql="SHOW lock_timeout")
    if not pool:
        connect = partial(module.connect, url, **options)
        return App(connect, connect, run=run, settings=settings, is_async=True)
    made = await module.create_pool(url, min_size=1, max_size=1, **options)
    return App(made, made.acquire, made.release, run, settings, is_async=True, close=made.close)


async def mysql_settings(connection):
    timeouts = "@@innodb_lock_wait_timeout, @@lock_wait_timeout, @@wait_timeout"
    names = f"@@autocommit, {timeouts}, @@tx_isolation, @@in_transaction"
    return await on_cursor(connection, f"SELECT CONCAT_WS(',', {names})")


async def mysql(driver, url, *, pool=False, cursor="Cursor", raw=False, **options):
    module = import_module(driver)
    options |= {"host": "127.0.0.1", "port": urlsplit(url).port, "user": "root"}
    options["db" if driver == "aiomysql" else "database"] = "bank"
    options["cursorclass"] = getattr(import_module(f"{driver}.cursors"), cursor)
    if raw:
        # Keep only the encoders, so that every value is read as text.
        conversions = import_module(f"{driver}.converters").conversions
        options["conv"] = {kind: each for kind, each in conversions.items() if not isinstance(kind, int)}
    if not pool:
        connect = partial(module.connect, **options)
        return App(connect, connect, settings=mysql_settings, is_async=driver == "aiomysql")
    made = await module.create_pool(minsize=1, maxsize=1, **options)
    return App(made, made.acquire, made.release, settings=mysql_settings, is_async=True, close=made.clear)


def sqlalchemy(driver, url, *, sessions=False, begin_listener=False, **options):
    module = import_module("sqlalchemy")
    url = module.make_url(url.replace("://", f"+{driver}://", 1))
    is_async = url.get_dialect().is_async
    if is_async:
        extension = import_module("sqlalchemy.ext.asyncio")
        engine, maker = extension.create_async_engine(url, **options), extension.async_sessionmaker
    else:
        engine, maker = module.create_engine(url, **options), import_module("sqlalchemy.orm").sessionmaker
    if begin_listener:
        # With autocommit=True nothing ends the listener's transaction, so its connection cannot be used twice.
        module.event.listen(engine, "checkin", lambda _connection, record: record.invalidate())
        module.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    return App(
        engine,
        engine.connect,
        run=on_sqlalchemy,
        settings=lambda connection: connection.run_sync(_isolation) if is_async else _isolation(connection),
        is_async=is_async,
        sessions=maker(engine) if sessions else None,
        close=engine.dispose,
    )


def _isolation(connection):
    level = connection.get_isolation_level()
    if connection.dialect.name != "sqlite":
        connection.connection.rollback()
    return level, getattr(connection.connection.dbapi_connection, "autocommit", None) is True


def django(url, *, as_mysqldb=False, max_age=0, **options):
    if as_mysqldb:
        import_module("pymysql").install_as_MySQLdb()
    module, settings = import_module("django"), import_module("django.conf").settings
    if not settings.configured:
        settings.configure(INSTALLED_APPS=["tallymq.django"], DATABASES={"default": {}}, TALLYMQ={})
        module.setup()
    connections, parts = import_module("django.db").connections, urlsplit(url)
    if "isolation_level" in options and parts.scheme == "postgresql":
        options["isolation_level"] = import_module("django.db.backends.postgresql.psycopg_any").IsolationLevel[
            options["isolation_level"]
        ]
    database = {
        "ENGINE": "django.db.backends." + parts.scheme.replace("sqlite", "sqlite3"),
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": parts.hostname,
        "PORT": parts.port,
        "OPTIONS": options,
        "CONN_MAX_AGE": max_age,
    }
    alias = f"bank{len(connections.settings)}"
    connections.settings[alias] = connections.configure_settings({"default": database})["default"]

    def close():
        with contextlib.suppress(AttributeError):
            connections[alias].close_pool()

    return App(
        None, lambda: connections[alias], settings=lambda each: each.get_autocommit(), django_alias=alias, close=close
    )


async def by_url(make, url):
    """Checks and handlers connect by the URL, with the only driver that is not hidden."""
    app = await done(make(url))
    app.where = url
    return app


def rows(driver, make, variants, *, prefix="", **common):
    """Return one Setup per variant. A variant's keys set fields of Setup, or else are passed to `make`."""
    for label, options in variants.items():
        fields = {key: value for key, value in options.items() if key in Setup.__dataclass_fields__}
        arguments = {key: value for key, value in options.items() if key not in fields}
        yield f"{prefix}{driver}-{label}", Setup(DRIVERS[driver], partial(make, **arguments), **common | fields)


def engine_rows(driver, variants):
    return rows(driver, partial(sqlalchemy, DRIVERS[driver].sqlalchemy), variants, prefix="sqlalchemy-")


STRICT = {"isolation": SERIALIZABLE}
SQLITE = {
    "default": {},
    "manual": {"isolation_level": None},
    "dict-rows": {"row_factory": dict_row, "text_factory": bytes, "isolation_level": "EXCLUSIVE"},
    "autocommit-on": {"autocommit": True, "row_factory": sqlite3.Row},
    "autocommit-off": {"autocommit": False},
}
PSYCOPG = {
    "dict-rows": {"rows": "dict_row", "cursor": "RawCursor"},
    "serializable": {"serializable": True, "cursor": "ClientCursor", **STRICT},
    "autocommit-serializable": {"autocommit": True, "serializable": True, **STRICT},
    "pool": {"pool": "kwargs function", "rows": "namedtuple_row"},
    "pool-autocommit": {"pool": "plain", "autocommit": True, "serializable": True, **STRICT},
}
PSYCOPG2 = {
    "dict-rows": {"dicts": True},
    "serializable": {"serializable": True, **STRICT},
    "autocommit-serializable": {"autocommit": True, "serializable": True, **STRICT},
    "pool": {"pool": True, "serializable": True, **STRICT},
    "pool-autocommit": {"pool": True, "autocommit": True, "dicts": True},
}
ASYNCPG = {
    "serializable": {"server_settings": {"default_transaction_isolation": SERIALIZABLE}, **STRICT},
    "pool-no-cache": {"pool": True, "statement_cache_size": 0},
}
MYSQL = {
    "dict-rows": {"cursor": "DictCursor", "init_command": MYSQL_SERIALIZABLE},
    "autocommit-unbuffered-bytes": {"autocommit": True, "cursor": "SSCursor", "use_unicode": False},
}
BLOCKING_MYSQL = {**MYSQL, "no-converters": {"raw": True}}
AIOMYSQL = {**MYSQL, "pool-dict-rows": {"pool": True, "cursor": "DictCursor"}}
AUTOCOMMIT = {"autocommit": {"isolation_level": "AUTOCOMMIT", "sessions": True, "refused": "AUTOCOMMIT"}}
ENGINE_SQLITE = {
    **AUTOCOMMIT,
    "named-parameters": {"paramstyle": "named"},
    "autocommit-off": {"connect_args": {"autocommit": False}, "sessions": True},
    "autocommit-on": {
        "connect_args": {"autocommit": True},
        "sessions": True,
        "refused": "autocommit=True",
    },
}
ENGINE_PYSQLITE = {
    **ENGINE_SQLITE,
    "begin-listener": {"connect_args": {"isolation_level": None}, "begin_listener": True, "sessions": True},
    "autocommit-on-begin-listener": {**ENGINE_SQLITE["autocommit-on"], "begin_listener": True},
}
ENGINE_POSTGRESQL = {**AUTOCOMMIT, "serializable": {"isolation_level": "SERIALIZABLE", "sessions": True, **STRICT}}
ENGINE_MYSQL = {**AUTOCOMMIT, "serializable": {"isolation_level": "SERIALIZABLE", "sessions": True}}
CORE = {"core": {}}
DJANGO_SQLITE = {
    "immediate": {"transaction_mode": "IMMEDIATE", "timeout": 30},
    "autocommit-on": {"autocommit": True, "refused": "autocommit"},
}
DJANGO_POSTGRESQL = {"serializable": {"isolation_level": "SERIALIZABLE", "max_age": 60, **STRICT}}
DJANGO_PSYCOPG = {**DJANGO_POSTGRESQL, "pool": {"pool": {"min_size": 1}, "server_side_binding": True}}
DJANGO_MYSQL = {"serializable": {"isolation_level": SERIALIZABLE}}
ONLY_PSYCOPG2 = {"hidden": ("psycopg", "asyncpg")}
ONLY_MYSQLCLIENT = {"hidden": ("pymysql", "aiomysql")}

SETUPS = dict(
    [
        *rows("sqlite3", sqlite, SQLITE),
        *rows("aiosqlite", partial(sqlite, is_async=True), SQLITE),
        *rows("psycopg", psycopg, {**PSYCOPG, "pool-getconn": {"pool": "getconn"}}),
        *rows("psycopg-async", partial(psycopg, is_async=True), PSYCOPG),
        *rows("psycopg2", psycopg2, PSYCOPG2),
        *rows("psycopg2", partial(by_url, psycopg2), {"url": ONLY_PSYCOPG2}),
        *rows("asyncpg", asyncpg, ASYNCPG),
        *rows("pymysql", partial(mysql, "pymysql"), BLOCKING_MYSQL),
        *rows("mysqlclient", partial(mysql, "MySQLdb"), BLOCKING_MYSQL),
        *rows("mysqlclient", partial(by_url, partial(mysql, "MySQLdb")), {"url": ONLY_MYSQLCLIENT}),
        *rows("aiomysql", partial(mysql, "aiomysql"), AIOMYSQL),
        *engine_rows("sqlite3", ENGINE_PYSQLITE),
        *engine_rows("aiosqlite", ENGINE_SQLITE),
        *engine_rows("psycopg", ENGINE_POSTGRESQL),
        *engine_rows("psycopg2", ENGINE_POSTGRESQL | CORE),
        *engine_rows("asyncpg", ENGINE_POSTGRESQL),
        *engine_rows("pymysql", ENGINE_MYSQL),
        *engine_rows("mysqlclient", ENGINE_MYSQL | CORE),
        *engine_rows("aiomysql", ENGINE_MYSQL),
        *rows("sqlite3", django, DJANGO_SQLITE, prefix="django-"),
        *rows("psycopg", django, DJANGO_PSYCOPG, prefix="django-"),
        *rows("psycopg2", django, DJANGO_POSTGRESQL, prefix="django-", **ONLY_PSYCOPG2),
        *rows("mysqlclient", django, DJANGO_MYSQL, prefix="django-", **ONLY_MYSQLCLIENT),
        *rows("pymysql", partial(django, as_mysqldb=True), DJANGO_MYSQL, prefix="django-", hidden=("MySQLdb",)),
    ]
)
