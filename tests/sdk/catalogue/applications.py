"""How an application connects with each driver, and what it can see of a connection's state.

Nothing here imports the client. An async connection is handled in its blocking form: see `bridge.py`.
"""

import contextlib
import functools
import sqlite3
from dataclasses import dataclass
from importlib import import_module
from types import FunctionType
from urllib.parse import urlsplit

import aiosqlite
import asyncpg
import django
import psycopg
import psycopg2
import psycopg2.pool
import psycopg_pool
import pymysql
import sqlalchemy
from django.conf import settings
from django.db import connections, transaction
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tests.sdk.catalogue.bridge import blocking, spawn, unwrapped, wait
from tests.sdk.catalogue.programs import execute
from tests.support.sdk.drivers import DRIVERS, Driver

POSTGRESQL_SETTINGS = (
    "default_transaction_isolation", "default_transaction_read_only", "default_transaction_deferrable", "search_path",
    "lock_timeout", "statement_timeout", "standard_conforming_strings", "application_name", "TimeZone", "work_mem",
)  # fmt: skip
SERVER_SETTINGS = {
    "sqlite": "SELECT * FROM pragma_foreign_keys, pragma_busy_timeout, pragma_query_only, pragma_defer_foreign_keys",
    "postgresql": "SELECT " + ", ".join(f"current_setting('{name}') AS \"{name}\"" for name in POSTGRESQL_SETTINGS),
    "mysql": "SELECT @@autocommit, @@in_transaction, @@tx_isolation, @@tx_read_only, @@sql_mode, @@time_zone,"
    " @@foreign_key_checks, @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@wait_timeout",
}


def attributes(target, *names):
    return {"class": type(target), **{name: getattr(target, name, None) for name in names}}


@functools.cache
def checker_pool(url):
    """All runs share it, because each new connection to PostgreSQL starts a process."""
    return psycopg_pool.ConnectionPool(url, min_size=2, max_size=8, open=True)


class Application:
    """An application with DB-API connections. One is made for each run of a program.

    Args:
        pool: Take connections from the driver's pool.
        configure: Is called with each new connection.
        **options: The arguments of the driver's `connect`.
    """

    def __init__(self, driver, url, *, pool=False, configure=None, **options):
        self.driver, self.url, self.configure, self.options = driver, url, configure, options
        self.cleanup = contextlib.ExitStack()
        self.latest = None
        self.on_take = lambda _db: None
        self.pool = self.make_pool() if pool else None

    def source(self):
        """Return the argument `inbox=`."""

        async def take():
            return unwrapped(await spawn(self.take))

        return unwrapped(self.pool) or (take if self.driver.is_async else self.take)

    def checker(self):
        """Return the argument `checker=`."""
        if self.driver.dialect == "sqlite":
            return self.url
        if self.driver.dialect == "postgresql":
            return checker_pool(self.url)
        # Given a URL, PyMySQL would load the system's certificates for each connection.
        parts = urlsplit(self.url)
        place = {"host": parts.hostname, "port": parts.port, "user": parts.username, "database": parts.path[1:]}
        return functools.partial(pymysql.connect, **place, ssl_disabled=True)

    def take(self):
        """Return a connection, which stays open until the run ends."""
        if self.pool:
            db = self.pool.getconn() if hasattr(self.pool, "getconn") else wait(self.pool.acquire())
            self.cleanup.callback(self.pool.putconn if hasattr(self.pool, "putconn") else self.pool.release, db)
            return db
        self.latest = db = self.connect()
        self.cleanup.callback(self.close, db)
        if self.configure:
            self.configure(db)
        self.on_take(db)
        return db

    def close(self, db):
        # Some drivers raise if the client has closed the connection already.
        with contextlib.suppress(Exception):
            db.close()

    def behind(self, _db):
        """Return the connection behind a handler's `db`, or None if the client will return it to a pool."""
        return None if self.pool else self.latest

    @contextlib.contextmanager
    def committing(self, db):
        """Commit after the block, as an application without the client does."""
        try:
            yield
            db.commit()
        except Exception:
            db.rollback()
            raise

    def execute(self, db, sql):
        return execute(db, sql)

    def state(self, db):
        """Return the connection's state, and then commit a row to show that it still can."""
        seen = self.client_state(unwrapped(db))
        with self.committing(db):
            (row,) = self.execute(db, SERVER_SETTINGS[self.driver.dialect])
            self.execute(db, "INSERT INTO log (line) VALUES ('afterwards')")
        return {**seen, "row class": type(row), "server settings": [*row.values()] if type(row) is dict else [*row]}


class Sqlite(Application):
    def connect(self):
        module = aiosqlite if self.driver.is_async else sqlite3
        db = wait(module.connect(self.url.removeprefix("sqlite:///"), check_same_thread=False, **self.options))
        db.executescript("PRAGMA foreign_keys = ON; PRAGMA synchronous = OFF")
        return db

    def client_state(self, db):
        return attributes(db, "in_transaction", "isolation_level", "autocommit", "row_factory", "text_factory")


class Psycopg(Application):
    def connect(self):
        options = dict(self.options)
        kind = options.pop("subclass", psycopg.AsyncConnection if self.driver.is_async else psycopg.Connection)
        return wait(kind.connect(self.url, **options))

    def make_pool(self):
        kind = psycopg_pool.AsyncConnectionPool if self.driver.is_async else psycopg_pool.ConnectionPool
        pool = kind(self.url, kwargs=self.options, min_size=1, max_size=1, num_workers=1, open=False)
        return self.cleanup.enter_context(blocking(pool))

    def client_state(self, db):
        names = ("autocommit", "isolation_level", "read_only", "deferrable", "row_factory", "cursor_factory")
        return attributes(db, *names, "prepare_threshold", "closed") | {"status": db.info.transaction_status}


class Psycopg2(Application):
    def connect(self):
        return psycopg2.connect(self.url, **self.options)

    def make_pool(self):
        pool = psycopg2.pool.ThreadedConnectionPool(1, 1, self.url, **self.options)
        self.cleanup.callback(pool.closeall)
        return pool

    def client_state(self, db):
        names = ("autocommit", "isolation_level", "readonly", "deferrable", "cursor_factory", "status", "closed")
        return attributes(db, *names) | {"server status": db.info.transaction_status}


class Asyncpg(Application):
    def connect(self):
        return wait(asyncpg.connect(self.url, **self.options))

    def make_pool(self):
        pool = asyncpg.create_pool(self.url, min_size=1, max_size=1, **self.options)
        return self.cleanup.enter_context(blocking(pool))

    def committing(self, db):
        """asyncpg has no commit(), and a transaction only inside this block."""
        return db.transaction()

    def execute(self, db, sql):
        return db.fetch(sql)

    def client_state(self, db):
        return attributes(db) | {"in transaction": db.is_in_transaction()}


class MySql(Application):
    """`cursorclass` is the name of a class in the driver's module `cursors`. `subclass` makes a connection class."""

    def arguments(self):
        module, parts = self.driver.module, urlsplit(self.url)
        options = {"host": parts.hostname, "port": parts.port, "user": parts.username, **self.options}
        options["db" if module == "aiomysql" else "database"] = parts.path[1:]
        options["cursorclass"] = getattr(import_module(f"{module}.cursors"), options.get("cursorclass", "Cursor"))
        # PyMySQL would load the system's certificates for each connection.
        return options | ({"ssl_disabled": True} if module == "pymysql" else {})

    def connect(self):
        options = self.arguments()
        if subclass := options.pop("subclass", None):
            return subclass(import_module(f"{self.driver.module}.connections").Connection)(**options)
        return wait(import_module(self.driver.module).connect(**options))

    def make_pool(self):
        pool = import_module("aiomysql").create_pool(minsize=1, maxsize=1, **self.arguments())
        return self.cleanup.enter_context(blocking(pool))

    def client_state(self, db):
        return attributes(db, "cursorclass") | {"autocommit": db.get_autocommit()}


class SqlAlchemy(Application):
    """An engine with one connection, used through `Connection` or through `Session`.

    Args:
        engine: The arguments of `create_engine`.
        configure_engine: Is called with the blocking engine.
        configure: Is called with the blocking session class.
        **options: The arguments of `sessionmaker`.
    """

    def __init__(self, driver, url, *, engine=None, configure_engine=None, configure=None, **options):
        super().__init__(driver, url)
        make = make_engine.__wrapped__ if engine or configure_engine else make_engine
        self.engine = make(driver, url, **engine or {})
        self.cleanup.callback(lambda: wait(self.engine.dispose()))
        if configure_engine:
            configure_engine(getattr(self.engine, "sync_engine", self.engine))
        self.sessions = None
        if "session" in driver.traits:
            kind = type("BankSession", (options.pop("class_", Session),), {})
            if driver.is_async:
                self.sessions = async_sessionmaker(self.engine, sync_session_class=kind, **options)
            else:
                self.sessions = sessionmaker(self.engine, class_=kind, **options)
            if configure:
                configure(kind if driver.is_async else self.sessions)

    def source(self):
        return self.sessions or self.engine

    def take(self):
        db = self.cleanup.enter_context(blocking(self.sessions() if self.sessions else self.engine.connect()))
        self.on_take(db)
        return db

    def behind(self, _db):
        return None

    def execute(self, db, sql):
        # A session's own execute() would flush.
        result = (db.connection() if self.sessions else db).exec_driver_sql(sql)
        return result.all() if result.returns_rows else None

    def client_state(self, db):
        seen = attributes(db, "autoflush") | {"in transaction": db.in_transaction()}
        return seen | attributes(getattr(db, "sync_session", db), "expire_on_commit")


@functools.cache
def make_engine(driver, url, **options):
    url = url.replace("://", f"+{driver.module}://", 1)
    options = {"pool_size": 1, "max_overflow": 0, "pool_timeout": 5, **options}
    if driver.module == "pymysql":
        options["connect_args"] = {"ssl_disabled": True}
    if driver.is_async:
        engine = create_async_engine(url, poolclass=sqlalchemy.AsyncAdaptedQueuePool, **options)
    else:
        engine = sqlalchemy.create_engine(url, **options)
    if driver.dialect == "sqlite":
        pragmas = ("PRAGMA foreign_keys = ON", "PRAGMA synchronous = OFF")
        target = getattr(engine, "sync_engine", engine)
        sqlalchemy.event.listen(target, "connect", lambda db, _: [execute(db, each) for each in pragmas])
    return engine


class Django(Application):
    """A project whose default database is the URL.

    Args:
        proxy: Use `django.db.connection`, and not `connections["default"]`.
        **options: The database's OPTIONS.
    """

    def __init__(self, driver, url, *, proxy=False, **options):
        super().__init__(driver, url)
        self.proxy = proxy
        parts = urlsplit(url)
        if driver.dialect == "sqlite":
            options["init_command"] = "PRAGMA synchronous = OFF"
        database = {
            "ENGINE": f"django.db.backends.{driver.module}",
            "NAME": parts.path[1:],
            "USER": parts.username,
            "HOST": parts.hostname,
            "PORT": parts.port,
            "OPTIONS": options,
            "CONN_MAX_AGE": 600,
        }
        connections.settings.update(connections.configure_settings({"default": database}))
        connections["default"] = connections.create_connection("default")
        self.cleanup.callback(connections["default"].close)

    def take(self):
        connections["default"].ensure_connection()
        return django.db.connection if self.proxy else connections["default"]

    def behind(self, _db):
        db = connections["default"]
        db.inc_thread_sharing()
        self.cleanup.callback(db.close)
        return db

    def committing(self, db):
        """Django has a transaction only inside this block."""
        return transaction.atomic()

    def state(self, db):
        # A handler's connection is that of another thread.
        if db is not django.db.connection:
            connections["default"] = db
        return super().state(django.db.connection if self.proxy else db)

    def client_state(self, db):
        names = ("autocommit", "in_atomic_block", "needs_rollback", "savepoint_ids", "run_on_commit")
        return attributes(db, *names) | {"driver's class": type(db.connection)}


def set_up_django(apps):
    settings.configure(INSTALLED_APPS=apps, DATABASES={"default": {}}, TALLYMQ={"URL": "memory://"})
    django.setup()


@dataclass(frozen=True)
class Stack:
    """A driver, alone or under an ORM."""

    name: str
    base: Driver
    application: type
    module: str
    """The driver's module, or its name in SQLAlchemy or Django."""
    families: str
    """The modules of `programs` that it runs."""
    kind: str = ""

    @property
    def dialect(self):
        return self.base.dialect

    @property
    def is_async(self):
        return self.base.is_async

    @property
    def traits(self):
        """What a program's `only=` may ask for."""
        return {self.dialect, self.module, self.kind, "async" if self.is_async else "blocking"}

    @property
    def modes(self):
        """A bound session and `tallymq.django.atomic()` are further ways to publish in a transaction."""
        return ("block", "handler", "group", *{"session": ["bound"], "django": ["atomic"]}.get(self.kind, ()))

    @functools.cached_property
    def programs(self):
        modules = [import_module(f"tests.sdk.catalogue.programs.{family}") for family in self.families.split()]
        functions = [each for module in modules for each in vars(module).values() if type(each) is FunctionType]
        found = [each for function in functions for each in getattr(function, "programs", ())]
        found = [each for each in found if each.only <= self.traits]
        assert len({each.name for each in found}) == len(found), f"two programs of {self.name} have the same name"
        return {each.name: each for each in found}


APPLICATIONS = {
    "sqlite3": (Sqlite, "dbapi sqlite"),
    "aiosqlite": (Sqlite, "dbapi sqlite"),
    "psycopg": (Psycopg, "dbapi postgresql psycopg"),
    "psycopg2": (Psycopg2, "dbapi postgresql psycopg2"),
    "asyncpg": (Asyncpg, "asyncpg"),
    "pymysql": (MySql, "dbapi mysql"),
    "MySQLdb": (MySql, "dbapi mysql"),
    "aiomysql": (MySql, "dbapi mysql"),
}
"""The application and the families of programs for each driver's module."""
# With the 3, `-k` can select psycopg without psycopg2.
NAMES = {"psycopg": "psycopg3", "psycopg-async": "psycopg3_async"}


def alone(driver):
    application, families = APPLICATIONS[driver.module]
    return Stack(NAMES.get(driver.name, driver.name), driver, application, driver.module, families)


def under_sqlalchemy(kind, names):
    for driver in map(DRIVERS.get, names.split()):
        yield Stack(f"{kind}_{driver.sqlalchemy}", driver, SqlAlchemy, driver.sqlalchemy, "sqlalchemy", kind)


def under_django(name, backend):
    driver = DRIVERS[name]
    return Stack(f"django_{driver.dialect}", driver, Django, backend, "django", "django")


STACKS = {
    each.name: each
    for each in (
        *map(alone, DRIVERS.values()),
        *under_sqlalchemy("session", "sqlite3 aiosqlite psycopg psycopg2 asyncpg pymysql aiomysql"),
        *under_sqlalchemy("core", "sqlite3 psycopg2 asyncpg mysqlclient"),
        under_django("sqlite3", backend="sqlite3"),
        under_django("psycopg", backend="postgresql"),
        under_django("mysqlclient", backend="mysql"),
    )
}
