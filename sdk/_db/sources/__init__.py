"""Connection sources, built from a URL, an engine, a pool, a session maker, or a function that connects."""

from typing import cast

from tallymq._base.extensions import load_extension
from tallymq._db.adapter import packages_of
from tallymq._db.sources import pools
from tallymq._db.sources.by_url import from_url
from tallymq._db.sources.source import Source
from tallymq.exceptions import ConfigurationError

__all__ = ["Source", "source_of", "without_sessions"]


def source_of(where: object) -> Source:
    """Return the source for a `checker` or `inbox` argument. Raises ConfigurationError."""
    if isinstance(where, Source):
        return where
    if isinstance(where, str):
        return from_url(where)
    packages = packages_of(where)
    if "sqlalchemy" in packages:
        return cast("Source", load_extension("sqlalchemy sources").from_object(where))
    if "asyncpg" in packages and hasattr(where, "acquire"):
        return pools.from_asyncpg_pool(where)
    if "aiomysql" in packages and hasattr(where, "acquire"):
        return pools.from_aiomysql_pool(where)
    if "psycopg_pool" in packages:
        return pools.from_psycopg_pool(where)
    if "psycopg2" in packages and hasattr(where, "getconn"):
        return pools.from_psycopg2_pool(where)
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
        hint="Give a URL, an engine, a pool or a function that connects. database= and inbox= also take a session "
        "maker or a scoped session, such as db.session.",
    )


def without_sessions(source: Source) -> Source:
    """Return the source of a session maker's engine, or else the source itself. Raises ConfigurationError."""
    return source if source.engine_source is None else source.engine_source()
