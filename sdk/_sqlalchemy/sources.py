"""Sources for SQLAlchemy's engines, session makers and URLs."""

import importlib
import inspect
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from sqlalchemy import create_engine, event
from sqlalchemy.engine import Engine, make_url
from sqlalchemy.util import greenlet_spawn

from tallymq._db import mysql_options, postgresql_options, url_options, urls
from tallymq._db.adapter import DRIVERS, Adapter, packages_of
from tallymq._db.sources import mysql_passwords, mysql_tls
from tallymq._db.sources.by_url import MEMORY, in_memory, require_installed
from tallymq._db.sources.source import Source
from tallymq._sqlalchemy import separate_work  # noqa: F401 - its listeners must exist before a handler runs
from tallymq._sqlalchemy.own_pool import OwnPool
from tallymq._sqlalchemy.scoped import PinningRegistry, is_scoped, retire
from tallymq.exceptions import ConfigurationError

_MYSQL_FAMILIES = {"mysql", "mariadb"}
_READ_BY_SQLALCHEMY = {"ssl_capath", "ssl_cipher", "ssl_check_hostname"}
_PYMYSQL_FLAGS = {"ssl_verify_cert", "ssl_verify_identity"}
_READ_BY_DRIVER: dict[str, set[str]] = {"pymysql": set(), "aiomysql": set(), "mysqldb": {"ssl", "ssl_mode"}}
"""The TLS options that each of our MySQL drivers takes from SQLAlchemy as they are."""
_READ_BY_OTHER_DRIVERS = {"ssl", "ssl-ca", "sslca", "sslcert"}
_WITHOUT_NAMED_STATEMENTS: dict[str, dict[str, Any]] = {
    # SQLAlchemy prepares each statement itself, whatever asyncpg's cache is. The empty name is the unnamed statement.
    "asyncpg": {"statement_cache_size": 0, "prepared_statement_cache_size": 0, "prepared_statement_name_func": str},
    "psycopg": {"prepare_threshold": None},
    "psycopg_async": {"prepare_threshold": None},
}


def from_object(where: Any) -> Source:
    """Return the source of an engine, a session maker or a scoped session. Raises ConfigurationError."""
    if hasattr(where, "connect") and hasattr(where, "dialect"):
        return _from_engine(where)
    if is_scoped(where):
        return _from_scoped(where)
    if callable(where):
        source = Source(where, _close_for_good, pooled=True)
        source.engine_source = partial(_from_bind, where)
        return source
    raise ConfigurationError("From SQLAlchemy, give an engine or a session maker.")


def _close_for_good(adapter: Adapter, session: Any) -> Any:
    retire(session)
    return adapter.close(session)


def _from_scoped(scoped: Any) -> Source:
    source = Source(scoped, pooled=True)
    registry = PinningRegistry.of(scoped)
    extension = getattr(scoped.session_factory, "kw", {}).get("db")
    if "flask_sqlalchemy" in packages_of(extension) and hasattr(extension, "_app_engines"):
        from tallymq._sqlalchemy.flask import Application

        application = Application(extension, registry)
        source.around_transaction = application.around_transaction
        source.engine_source = partial(_from_later_engine, application.engine)
    else:
        source.around_transaction = registry.around_transaction
        source.engine_source = partial(_from_bind, scoped.session_factory)
    return source


def _from_bind(make_session: Callable[[], Any]) -> Source:
    # Making a session does not connect.
    if (engine := getattr(make_session(), "bind", None)) is None:
        raise ConfigurationError("The session maker is bound to no single engine.", hint="Give it bind=engine.")
    return from_object(engine)


def _from_later_engine(engine: Callable[[], Engine]) -> Source:
    """Return a source of private connections, for an engine that need not exist until one is opened."""
    return Source(lambda: _from_engine(engine()).unpooled.open())


def _from_engine(engine: Any) -> Source:
    source = Source(engine.connect, pooled=True)
    # Checks must bypass engine listeners, such as the one that begins SQLite's transactions. So with a known driver a
    # check gets the raw connection, detached from a copy of the engine's pool, since the original may be exhausted. The
    # copy is made each time, because it captures the pool's current listeners.
    dialect = engine.dialect
    driver = dialect.driver if dialect.is_async else dialect.dbapi and dialect.dbapi.__name__.partition(".")[0]
    if driver in DRIVERS:
        connect = partial(_open_private, engine)
        source.open_own = partial(greenlet_spawn, connect) if dialect.is_async else connect
        source.unpooled = Source(source.open_own)
    else:
        source.unpooled = _private_source(engine)
    return source


def _open_private(engine: Any) -> Any:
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
            raise in_memory()
    connection = pooled.driver_connection
    pooled.detach()
    return connection


def _private_source(engine: Any) -> Source:
    """Return a source of SQLAlchemy connections for any driver, each from a private pool."""

    def connect() -> Any:
        alone = Engine(engine.pool.recreate(), engine.dialect, engine.url)
        if not engine.dialect.is_async:
            return alone.connect()
        from sqlalchemy.ext.asyncio import AsyncEngine

        return AsyncEngine(alone).connect()

    def close(_adapter: Adapter, connection: Any) -> None:
        connection.close()
        connection.engine.dispose()

    async def close_async(_adapter: Adapter, connection: Any) -> None:
        await connection.close()
        await connection.engine.dispose()

    return Source(connect, close_async if engine.dialect.is_async else close)


def from_url(given: urls.DatabaseUrl) -> Source:
    """Return the source of a URL that names a driver."""
    url, arguments = _for_sqlalchemy(given)
    if make_url(url).get_dialect().is_async:
        require_installed("greenlet", "SQLAlchemy needs greenlet for asyncio.")
        from sqlalchemy.ext.asyncio import create_async_engine

        engine: Any = create_async_engine(url, connect_args=arguments)
    else:
        engine = create_engine(url, connect_args=arguments)
    sync_engine = getattr(engine, "sync_engine", engine)
    if given.family in _MYSQL_FAMILIES:
        event.listen(sync_engine, "do_connect", _connect_mysql)
    source = _from_engine(engine)
    pool = OwnPool(sync_engine)
    source.close_pool = partial(greenlet_spawn, pool.close) if engine.dialect.is_async else pool.close
    return source


def _connect_mysql(dialect: Any, _record: object, positional: list[object], named: dict[str, Any]) -> Any:
    with_tls = mysql_tls.connect_pymysql if dialect.driver == "pymysql" else mysql_tls.connect_and_verify
    connect = partial(with_tls, partial(dialect.connect, *positional))
    if dialect.driver in {"pymysql", "aiomysql"} and "password" in named:
        # A copy, because SQLAlchemy may pass the same dictionary for each connection.
        named = named | {"password": mysql_passwords.sent_as_utf8(named["password"])}
    return connect(**named)


def _for_sqlalchemy(url: urls.DatabaseUrl) -> tuple[str, dict[str, Any]]:
    """Split off the options that SQLAlchemy would pass on wrongly. Return the URL, and the driver's arguments."""
    arguments: dict[str, Any] = {}
    if url.driver == "asyncpg":
        url, arguments = _for_asyncpg(url)
    elif url.driver.startswith("psycopg"):
        url = replace(url, options=postgresql_options.for_libpq(url.options))
        _check_libpq_options(url)
    elif url.family in _MYSQL_FAMILIES:
        url, arguments = _for_mysql(url)
    if url.forbids_named_statements:
        arguments |= _WITHOUT_NAMED_STATEMENTS.get(url.driver, {})
    return url.text, arguments


def _for_asyncpg(url: urls.DatabaseUrl) -> tuple[urls.DatabaseUrl, dict[str, Any]]:
    import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

    options = postgresql_options.for_asyncpg(url.options)
    moved = tuple(each for each in options if postgresql_options.needs_asyncpg_dsn(each[0]))
    options = tuple(each for each in options if each not in moved)
    own = ("prepared_statement", "async_")
    inspect.signature(asyncpg.connect).bind(**{name: value for name, value in options if not name.startswith(own)})
    arguments = {"dsn": urls.DatabaseUrl("postgresql", "", "", "", "", moved).text} if moved else {}
    return replace(url, options=options), arguments


def _for_mysql(url: urls.DatabaseUrl) -> tuple[urls.DatabaseUrl, dict[str, Any]]:
    misread = _misread_tls_options(url)
    moved = [each for each in misread if each[0] not in _READ_BY_SQLALCHEMY] if url.driver == "pymysql" else misread
    # PyMySQL ignores SQLAlchemy's options once it has one of its own, so say this one in PyMySQL's words.
    loses_host_check = misread and url.driver == "pymysql" and _is_on(url, "ssl_check_hostname")
    arguments = mysql_options.mysql_options([*moved, ("ssl_verify_identity", "true")] if loses_host_check else moved)
    options = tuple(each for each in url.options if each not in moved)
    if url.driver in _READ_BY_DRIVER:
        options = tuple(each for each in options if not url_options.is_of_other_tool(each[0]))
    if url.driver == "mysqldb":
        arguments = mysql_options.for_mysqlclient(arguments)
    elif url.driver != "pymysql" and arguments:
        raise ConfigurationError(f"{moved[0][0]} does not work with {url.driver}.", hint="Give an engine or a pool.")
    elif url.driver == "aiomysql" and mysql_options.asks_for_tls(dict(options)):
        # aiomysql takes only an SSLContext, so it would fail if the server offers TLS, and use plain text if not.
        raise ConfigurationError("A URL cannot ask aiomysql for TLS.", hint="Give an engine or a pool.")
    return replace(url, options=options), arguments


def _misread_tls_options(url: urls.DatabaseUrl) -> list[tuple[str, str]]:
    """Return the TLS options of a MySQL URL, if SQLAlchemy and the driver would not do what they say."""
    tls = [each for each in url.options if each[0].startswith("ssl") or each[0] in mysql_options.MODE_OPTIONS]
    names = {name for name, _value in tls}
    own = _READ_BY_DRIVER.get(url.driver, _READ_BY_OTHER_DRIVERS)
    if names & (mysql_options.MODE_OPTIONS - own):
        return tls
    return tls if url.driver == "pymysql" and _verifies_too_little(url) else []


def _verifies_too_little(url: urls.DatabaseUrl) -> bool:
    """Return whether PyMySQL, given the URL by SQLAlchemy, would verify less than the URL asks for."""
    names = {name for name, _value in url.options}
    if _is_on(url, "ssl_verify_identity"):
        return True
    if _is_on(url, "ssl_verify_cert") is False:
        return False
    checks_host = bool(_is_on(url, "ssl_check_hostname"))
    if names & _PYMYSQL_FLAGS:
        # A flag arrives as text, so even "false" makes PyMySQL forget the options that SQLAlchemy has read.
        return checks_host or "ssl_ca" in names
    # Without an authority, PyMySQL checks nothing.
    return checks_host and names.isdisjoint({"ssl_ca", "ssl_capath"})


def _is_on(url: urls.DatabaseUrl, name: str) -> bool | None:
    """Return the value of a flag, or None if the URL lacks it."""
    return url_options.BOOLEANS.get(dict(url.options).get(name, "").lower())


def _check_libpq_options(url: urls.DatabaseUrl) -> None:
    """Have the driver raise now for an unknown option, and not each time it connects."""
    own = {"autocommit", "prepare_threshold", "plugin", "dsn", "conninfo"}
    options = {name: value for name, value in url.options if name not in own}
    if url.driver == "psycopg2":
        importlib.import_module("psycopg2.extensions").make_dsn(**options)
    elif url.driver in {"psycopg", "psycopg_async"}:
        importlib.import_module("psycopg.conninfo").make_conninfo(**options)
