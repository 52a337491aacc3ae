"""Sources for database URLs, with whichever driver is installed."""

import importlib.util
import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn, cast
from urllib.parse import unquote, urlsplit

from tallymq._base.extensions import load_extension
from tallymq._db import preparing, urls
from tallymq._db.mysql_options import for_mysqlclient, mysql_options
from tallymq._db.postgresql_options import for_asyncpg, for_libpq
from tallymq._db.sources import mysql_passwords, mysql_tls
from tallymq._db.sources.source import Source
from tallymq.exceptions import ConfigurationError

CONNECT_TIMEOUT_S = 5
SILENT_S = 30
"""A silent connection that was opened from a URL counts as lost after this long. The OS alone may wait for hours."""
MEMORY = ":memory:"

_UNKNOWN_SETTING = re.compile(r'(?:unrecognized configuration parameter|unsupported startup parameter:) "?(\w+)')
"""What PostgreSQL and PgBouncer answer to a login with a setting that they do not know."""


def from_url(text: str) -> Source:
    """Return the source of a URL. Raises ConfigurationError."""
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


def require_installed(package: str, message: str) -> None:
    """Raise ConfigurationError if a package is missing."""
    if not _installed(package):
        raise _missing(message, package)


def in_memory() -> ConfigurationError:
    """Return the error for an SQLite database that has no file."""
    return ConfigurationError("A database in memory cannot be checked from another connection.", hint="Use a file.")


def _sqlalchemy_url(url: urls.DatabaseUrl) -> Source:
    require_installed("sqlalchemy", "SQLAlchemy is not installed.")
    return cast("Source", load_extension("sqlalchemy sources").from_url(url))


def _sqlite_url(url: urls.DatabaseUrl) -> Source:
    import sqlite3

    path = url.file or MEMORY
    if path == MEMORY:
        raise in_memory()

    source = Source(lambda: sqlite3.connect(path, timeout=CONNECT_TIMEOUT_S, isolation_level=None))

    def open_async() -> Any:
        import aiosqlite

        return aiosqlite.connect(path, timeout=CONNECT_TIMEOUT_S)

    if _installed("aiosqlite"):
        source.open_for_async = open_async
    return source


def _libpq_defaults() -> dict[str, Any]:
    """Return the settings that a PostgreSQL URL may override."""
    keepalives = {"keepalives_idle": SILENT_S, "keepalives_interval": 5, "keepalives_count": 3}
    # Without client_encoding, handlers would get bytes from an SQL_ASCII database.
    return {**keepalives, "client_encoding": "utf8", "connect_timeout": CONNECT_TIMEOUT_S}


def _libpq_text(url: urls.DatabaseUrl) -> str:
    return replace(url, options=for_libpq(url.options)).text


def _postgresql_url(url: urls.DatabaseUrl) -> Source:
    if _installed("psycopg"):
        import psycopg

        given = psycopg.conninfo.conninfo_to_dict(_libpq_text(url))

        def settings(**own: int) -> dict[str, Any]:
            # No named prepared statements, unless `preparing` enables them.
            return {**_libpq_defaults(), **own, **given, "prepare_threshold": None}

        source = Source(lambda: preparing.preparing(psycopg.connect(**settings())))
        # Handlers' connections get no tcp_user_timeout. It also closes a connection to a live server that has stopped
        # reading, as a server does that waits for a lock while many statements or much data are being sent.
        source.open_own = lambda: psycopg.connect(**settings(tcp_user_timeout=SILENT_S * 1000))
        source.on_kept = preparing.preparing
        source.open_for_async = lambda: preparing.preparing_async(psycopg.AsyncConnection.connect(**settings()))
        return source
    if _installed("asyncpg"):
        return _asyncpg_url(url)
    if _installed("psycopg2"):
        return _psycopg2_url(url)
    raise _missing("None of psycopg, psycopg2 and asyncpg is installed.", "psycopg[binary]")


def _asyncpg_url(url: urls.DatabaseUrl) -> Source:
    """Return a source that uses asyncpg, and psycopg2 for blocking handlers if that is installed."""
    import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

    async def connect(**arguments: int) -> Any:
        dsn = replace(url, options=for_asyncpg(url.options)).text
        try:
            return await asyncpg.connect(dsn, timeout=CONNECT_TIMEOUT_S, **arguments)
        except asyncpg.PostgresError as error:
            # asyncpg sends the options that it does not know as settings, so only the server can tell a wrong one.
            if (unknown := _UNKNOWN_SETTING.match(str(error))) and unknown[1] in dict(url.options):
                raise urls.invalid(f"the option {unknown[1]} is unknown") from None
            raise

    open_for_async = partial(preparing.preparing_asyncpg, connect)
    source = _psycopg2_url(url) if _installed("psycopg2") else Source(open_for_async)
    source.open_for_async = open_for_async
    try:
        for_asyncpg(url.options)
    except ConfigurationError:
        if not _installed("psycopg2"):
            raise
        # psycopg2 can honour the URL, so only async handlers are refused.
        return source
    # Without a statement cache, asyncpg uses no named prepared statements.
    source.open_own = partial(connect, statement_cache_size=0)
    return source


def _psycopg2_url(url: urls.DatabaseUrl) -> Source:
    import psycopg2.extensions

    given = psycopg2.extensions.parse_dsn(_libpq_text(url))

    def connect(**own: int) -> Any:
        return psycopg2.connect(**{**_libpq_defaults(), **own, **given})

    source = Source(connect)
    source.open_own = partial(connect, tcp_user_timeout=SILENT_S * 1000)
    return source


def mysql_source(url: urls.DatabaseUrl, **arguments: object) -> Source:
    """Return the source of a plain MySQL URL. The blocking connections of handlers also get `arguments`."""
    parts = urlsplit(url.text)
    if not parts.netloc.endswith(url.hosts) or "," in url.hosts:
        raise urls.invalid("it has several hosts, or a special character that is not encoded")
    options = mysql_options(url.options)
    settings = {
        "host": parts.hostname or "localhost",
        "port": parts.port or 3306,
        "user": options.pop("user", unquote(parts.username or "")),
        "password": options.pop("password", unquote(parts.password or "")),
        "connect_timeout": options.pop("connect_timeout", CONNECT_TIMEOUT_S),
    }
    database = unquote(parts.path.removeprefix("/"))
    utf8_settings = settings | {"password": mysql_passwords.sent_as_utf8(settings["password"])}
    connect: Callable[..., Any]
    if _installed("pymysql"):
        import pymysql

        with_tls = partial(mysql_tls.connect_pymysql, pymysql.connect)
        connect = partial(with_tls, database=database or None, **utf8_settings, **options)
    elif _installed("MySQLdb"):
        import MySQLdb

        translated = {"charset": "utf8mb4"} | for_mysqlclient(options)
        connect = partial(mysql_tls.connect_and_verify, MySQLdb.connect, database=database, **settings, **translated)
    else:
        raise _missing("Neither PyMySQL nor mysqlclient is installed.", "pymysql[rsa]")
    source = Source(partial(connect, **arguments))
    # Handlers' connections get no read timeout, because their statements may take any length of time.
    source.open_own = lambda: connect(read_timeout=SILENT_S)
    if any(name.startswith("ssl") and name != "ssl_disabled" for name in options):
        source.open_for_async = _refuse_aiomysql
    elif _installed("aiomysql"):
        source.open_for_async = partial(mysql_tls.connect_aiomysql, db=database or None, **utf8_settings, **options)
    return source


def _refuse_aiomysql() -> NoReturn:
    raise ConfigurationError(
        "The MySQL URL asks for TLS, which aiomysql cannot enforce: it logs in without TLS if the server offers none.",
        hint="For async handlers, give inbox= an aiomysql pool with ssl=, and create the user with REQUIRE SSL.",
    )
