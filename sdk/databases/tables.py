"""Whether a table of ours is there, and may be used as it has to be, said once, when a program starts."""

from __future__ import annotations

import logging
from collections.abc import Awaitable

from tallymq.databases.errors import codes, original
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

UNDEFINED_TABLE_STATE = "42P01"
NO_SUCH_TABLE = 1146
_GRANT = "Grant SELECT, INSERT, UPDATE and DELETE on the tables whose names begin with tallymq_."
_NOT_ALLOWED = {
    "42501": _GRANT,
    1142: _GRANT,
    1143: _GRANT,
    # InnoDB refuses each write at READ COMMITTED then, which is what a check needs.
    1665: "Set binlog_format = ROW on the server.",
}
"""What to do about these answers of PostgreSQL and of MySQL."""
MYSQL_READ_ONLY = 1290
_READ_ONLY = {"25006", "0A000", MYSQL_READ_ONLY, 1836}
"""Those of a server that may only be read: a replica, or one that is about to be the primary."""


async def probe(question: Awaitable[None], table: str) -> None:
    """Ask for a table. Raises ConfigurationError if it is missing; a database that cannot be asked now may have it."""
    try:
        await question
    except ConfigurationError:
        raise
    except Exception as error:
        if not _is_missing_table(error):
            if hint := next((_NOT_ALLOWED[code] for code in codes(error) if code in _NOT_ALLOWED), ""):
                raise ConfigurationError(f"The database refuses what {table} is for: {error}", hint=hint) from error
            log.warning("The database of %s cannot be asked now: %s: %s", table, type(error).__name__, error)
            return
        raise ConfigurationError(
            f"There is no table {table} in the database.", hint="Make it with the SQL that `tallymq migrate` prints."
        ) from error


def is_refusal(error: BaseException) -> bool:
    """Tell whether the database takes no such statement, now or ever; not where it only takes too long."""
    return not codes(error).isdisjoint(_NOT_ALLOWED.keys() | _READ_ONLY)


def _is_missing_table(error: BaseException) -> bool:
    if not codes(error).isdisjoint((UNDEFINED_TABLE_STATE, NO_SUCH_TABLE)):
        return True
    # SQLite has words alone.
    return any("no such table" in str(each) for each in original(error).args[:1])
