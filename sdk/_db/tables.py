"""Checks at startup that the client's tables exist and that it has the rights that it needs."""

import asyncio
import logging
from collections.abc import Awaitable

from tallymq._db.errors import codes, original
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

PROBE_S = 30.0
UNDEFINED_TABLE_STATE = "42P01"
NO_SUCH_TABLE = 1146
_GRANT = "Grant SELECT, INSERT, UPDATE and DELETE on the tables whose names begin with tallymq_."
_NOT_ALLOWED = {
    "42501": _GRANT,
    1142: _GRANT,
    1143: _GRANT,
    # With statement-based logging, InnoDB rejects writes at READ COMMITTED, which checks need.
    1665: "Set binlog_format = ROW on the server.",
}
"""The hint for each PostgreSQL SQLSTATE or MySQL error number."""
MYSQL_READ_ONLY = 1290
_READ_ONLY = {"25006", "0A000", MYSQL_READ_ONLY, 1836}
"""The errors of a read-only server: a replica, or one that is being promoted."""
_ON_REPLICA = {"55000", 1792}
"""Further errors of a replica: PostgreSQL's WAL functions during recovery, and MySQL's read-only session."""


async def probe(question: Awaitable[None], table: str, timeout_s: float = PROBE_S) -> bool:
    """Await a probe, and return whether the database is available. Raises ConfigurationError for a table or right."""
    try:
        async with asyncio.timeout(timeout_s):
            await question
    except ConfigurationError:
        raise
    except Exception as error:
        if wrong := misconfiguration(error, table):
            raise wrong from error
        log.warning("The database of %s is unavailable now: %s: %s", table, type(error).__name__, error)
        return False
    return True


def misconfiguration(error: BaseException, table: str) -> ConfigurationError | None:
    """Explain a driver's error if it is due to a missing table or right."""
    if is_missing_table(error):
        return ConfigurationError(
            f"There is no table {table} in the database.",
            hint="Call tally.migrate() first, or run `tallymq migrate --apply DATABASE_URL` or Django's migrations.",
        )
    if hint := next((_NOT_ALLOWED[code] for code in codes(error) if code in _NOT_ALLOWED), ""):
        return ConfigurationError(f"The database refuses the statements that {table} needs: {error}", hint=hint)
    return None


def is_forbidden(error: BaseException) -> bool:
    """Return whether the database rejected a statement for lack of rights."""
    return not codes(error).isdisjoint(_NOT_ALLOWED)


def is_refusal(error: BaseException) -> bool:
    """Return whether the database rejected a statement for lack of rights or because it is read-only."""
    return not codes(error).isdisjoint(_NOT_ALLOWED.keys() | _READ_ONLY)


def is_replica(error: BaseException) -> bool:
    """Return whether one of the client's own statements has failed because the server is not the primary."""
    return not codes(error).isdisjoint(_READ_ONLY | _ON_REPLICA)


def is_missing_table(error: BaseException) -> bool:
    """Return whether a statement failed because a table does not exist."""
    if not codes(error).isdisjoint((UNDEFINED_TABLE_STATE, NO_SUCH_TABLE)):
        return True
    # SQLite reports this only in the message.
    return any("no such table" in str(each) for each in original(error).args[:1])


def is_inbox_closed(error: Exception) -> bool:
    """Return whether the inbox is open only to a handler's own connection, as with row-level security by tenant."""
    return isinstance(error, ConfigurationError) or misconfiguration(error, "tallymq_inbox") is not None
