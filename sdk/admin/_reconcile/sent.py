"""Streams the rows of the user's query for the keys that were sent, in a read-only transaction."""

import asyncio
import contextlib
import importlib
import inspect
import re
from collections.abc import AsyncIterator, Generator
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from tallymq._base import times
from tallymq._base.threads import DaemonThreads
from tallymq._db.access import explained
from tallymq._db.adapter import adapter_of, packages_of
from tallymq._db.sources import Source
from tallymq._db.visibility import POLICY_HINT, TRUSTS_POLICIES
from tallymq.exceptions import ConfigurationError
from tallymq.proto import timestamps

PAGE = 5_000
_UNIX_MS = re.compile(r"\s*(\d{13})(\.\d*)?\s*")
"""Some of these are also ISO 8601 to Python, which reads 1801011201234 as 12:34 on a day in 1801."""

Keys = list[tuple[bytes, int | None]]


async def sent_keys(source: Source, sql: str) -> AsyncIterator[Keys]:
    """Yield pages of keys, each with its time if the query has a second column. Raises TallyError."""
    thread = DaemonThreads(1, "tallymq-sent")
    pages = _pages(source, sql)
    try:
        while (page := await asyncio.get_running_loop().run_in_executor(thread, next, pages, None)) is not None:
            yield page
    finally:
        thread.submit(pages.close)
        thread.shutdown(wait=False)


def _pages(source: Source, sql: str) -> Generator[Keys]:
    with explained("The sender's database"):
        connection = source.open_own()
    if inspect.isawaitable(connection) or adapter_of(connection).is_async:
        if inspect.iscoroutine(connection):
            connection.close()
        raise ConfigurationError("The sender's database needs a blocking driver.", hint="Give sent_from= its URL.")
    try:
        with contextlib.closing(_cursor(connection)) as cursor:
            cursor.execute(sql.strip().rstrip(";"))
            while rows := cursor.fetchmany(PAGE):
                yield [(_key(row[0]), _time_ms(row[1]) if len(row) > 1 else None) for row in rows if row[0] is not None]
    except ConfigurationError:
        raise
    except Exception as error:
        problem = str(error).partition("\n")[0]
        hint = POLICY_HINT if "row-level" in problem else "It is one SELECT of a key and, optionally, its time."
        raise ConfigurationError(f"The query for the sent keys failed: {problem}", hint=hint) from error
    finally:
        source.give_back(adapter_of(connection), connection)


def _cursor(connection: Any) -> Any:  # noqa: ANN401 - a driver's connection and cursor
    """Return a cursor that cannot write, gives tuples, and does not load the whole result."""
    if "django" in packages_of(connection):
        connection.ensure_connection()
        connection = connection.connection
    packages = packages_of(connection)
    if "sqlite3" in packages:
        connection.row_factory = None
        return connection.execute("PRAGMA query_only = ON")
    if driver := next(iter(packages & {"pymysql", "MySQLdb"}), None):
        cursor = connection.cursor(importlib.import_module(f"{driver}.cursors").SSCursor)
        cursor.execute("START TRANSACTION READ ONLY")
        return cursor
    connection.rollback()
    connection.autocommit = False
    connection.cursor().execute("SET TRANSACTION READ ONLY")
    # A query that a policy would filter then fails.
    connection.cursor().execute(f"SELECT set_config('row_security', 'off', true) WHERE NOT {TRUSTS_POLICIES}")
    return connection.cursor("tallymq_sent")


def _key(value: object) -> bytes:
    return bytes(value) if isinstance(value, bytes | memoryview) else str(value).encode()


def _time_ms(value: object) -> int | None:
    """Read a time column. One without a zone is UTC."""
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    if unix_ms := _UNIX_MS.fullmatch(str(value)):
        value = unix_ms[1]
    elif isinstance(value, str):
        with contextlib.suppress(ValueError, OverflowError):
            value = timestamps.of_column(" ".join(value.split()))
    if isinstance(value, datetime) and value.tzinfo is None:
        value = value.replace(tzinfo=UTC)
    if value is None:
        return None
    return times.time_ms("The query's second column", float(value) if isinstance(value, Decimal) else value)
