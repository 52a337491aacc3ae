"""Creates the client's missing tables and indexes, safely from several processes at once."""

import asyncio
import logging
import re
from collections.abc import Callable, Generator, Iterable

from tallymq._base.threads import DaemonThreads
from tallymq._db import steps
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.errors import SQLITE_BUSY, SQLITE_READONLY, codes, first_line, is_transient, original, sqlite_code
from tallymq._db.exposure import exposures
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_refusal
from tallymq.databases import schema
from tallymq.exceptions import ConfigurationError, OutcomeUnknown, TallyError, Unavailable
from tallymq.types import jitter

log = logging.getLogger("tallymq")

RETRY_S = 0.5
LOCK = int.from_bytes(b"tallymq")
"""The key of PostgreSQL's advisory lock. The lock is held by the transaction and not by the session, because a pooler
shares sessions.
"""

_CREATES = re.compile(r"CREATE (?:TABLE|(?:UNIQUE )?INDEX) IF NOT EXISTS (\w+)")
_CATALOG = {
    "postgresql": "SELECT relname::text FROM pg_class WHERE relname ~ '^tallymq_' AND pg_table_is_visible(oid)",
    "mysql": "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()",
    "sqlite": "SELECT name FROM sqlite_master",
}
_BESIDE_MARKERS = (
    "SELECT set_config('search_path', relnamespace::regnamespace::text || ', ' || current_setting('search_path'), "
    "true) FROM pg_class WHERE oid = to_regclass('tallymq_txn')"
)
"""Makes new tables go into the schema of `tallymq_txn`, even if the search path begins with a tenant's schema."""
_CREATED_MEANWHILE = {"23505", "42P07", "42710"}
"""PostgreSQL's errors when another tool, which does not take the lock, creates the same table."""
_NO_PLACE = {"3F000", 1044, 1046}
"""No schema or database is selected, or the role may not use it."""


async def migrate(
    sources: Iterable[Source], timeout_s: float, report: Callable[[str], None] = log.warning
) -> list[str]:
    """Return the names of the tables and indexes that were missing, and warn of open tables. Raises TallyError."""
    thread = DaemonThreads(1, "tallymq-migrate")
    try:
        async with asyncio.timeout(timeout_s):
            return [name for source in sources for name in await _retried(BackgroundSql(source, thread), report)]
    except TimeoutError:
        raise OutcomeUnknown(
            f"The migration did not finish within {timeout_s:g} s: the database is locked or does not answer.",
            hint="End open transactions, also this program's, or allow more time. Repeating it is safe.",
        ) from None
    finally:
        thread.shutdown(wait=False)


async def _retried(background_sql: BackgroundSql, report: Callable[[str], None]) -> list[str]:
    """Create what is missing. Wait for locks only briefly, since writers queue behind a waiting CREATE INDEX."""
    while True:
        try:
            return await background_sql.run(lambda dialect: _create_and_review(dialect, report))
        except TallyError:
            raise
        except Exception as error:
            is_busy = sqlite_code(original(error)) == SQLITE_BUSY
            if not (is_busy or is_transient(error) or codes(error) & _CREATED_MEANWHILE):
                hint = "Is it running, and is the URL right? Repeating the migration is safe."
                raise Unavailable(f"The database cannot be migrated: {first_line(error)}", hint=hint) from error
        await asyncio.sleep(jitter(RETRY_S))


def _create_and_review(dialect: str, report: Callable[[str], None]) -> Generator[Statement, Rows, list[str]]:
    created = yield from _create_missing(dialect)
    try:
        # New tables are closed. Whether the grants on older ones are meant is for the operator to decide.
        for each in (yield from exposures(dialect)):
            report(f"{each.problem} To end that, run: {each.fix}")
    except Exception as error:  # noqa: BLE001 - the migration itself has succeeded
        report(f"The grants on TallyMQ's tables could not be checked: {first_line(error)}")
    return created


def _create_missing(dialect: str) -> Generator[Statement, Rows, list[str]]:
    # Ask the catalog first. IF NOT EXISTS alone would need the privilege to create tables, and could create a table
    # that hides another further along the search path.
    if not (pending := (yield from _pending(dialect))):
        return []
    try:
        # MySQL commits and locks each CREATE TABLE by itself. There this only sets timeouts and rejects a replica.
        yield from steps.begin(dialect)
        if dialect == "postgresql":
            yield Statement(f"SELECT pg_advisory_xact_lock({LOCK})")
            yield Statement(_BESIDE_MARKERS)
        for sql in (pending := (yield from _pending(dialect))):
            yield Statement(sql)
        yield Statement("COMMIT")
    except Exception as error:
        if is_refusal(error) or codes(error) & _NO_PLACE or sqlite_code(original(error)) == SQLITE_READONLY:
            raise ConfigurationError(
                f"The database refuses to create {', '.join(_names(pending))}: {first_line(error)}",
                hint="Run `tallymq migrate --apply DATABASE_URL` on the primary, as a role that may create tables. "
                "Then grant this role SELECT, INSERT, UPDATE and DELETE on them.",
            ) from error
        raise
    return _names(pending)


def _pending(dialect: str) -> Generator[Statement, Rows, list[str]]:
    """Return the schema's statements, without those that create something that exists."""
    present = {steps.text(name) for (name,) in (yield Statement(_CATALOG[dialect])).rows}
    return [sql for sql in schema.statements(dialect) if present.isdisjoint(_names([sql]))]


def _names(statements: Iterable[str]) -> list[str]:
    return [found[1] for found in map(_CREATES.search, statements) if found]
