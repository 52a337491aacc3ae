"""Verifies that the connection of an outbox shipper or of the relay shows all committed rows.

A read that finds nothing does not prove that there are no rows: the server may be a replica or a former primary, or
row-level security may hide them.
"""

import logging
import time
from collections.abc import Generator, Sequence

from tallymq._db.background_sql import BackgroundSql
from tallymq._db.steps import Plain, Rows, Statement, begin, text
from tallymq._db.visibility import rows_shown
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

CHECK_S = 5.0
"""The shortest interval between two checks."""
REPEAT_S = 60.0
"""How often a lasting problem is logged."""


class Demoted(Exception):
    """The server is read-only by default, as an old primary is after a switchover."""

    sqlstate = "25006"


def require_primary(dialect: str) -> Plain:
    """Raise unless the server is the primary: Demoted, or on a replica the error of `begin`.

    The test runs in a transaction, because a proxy sends a transaction to the server that gets the writes.
    """
    if dialect == "sqlite":
        return
    yield from begin(dialect)
    setting = "SELECT current_setting('default_transaction_read_only')"
    is_demoted = dialect == "postgresql" and text((yield Statement(setting)).rows[0][0]) == "on"
    yield Statement("ROLLBACK")
    if is_demoted:
        raise Demoted("the server has default_transaction_read_only on, so it may no longer be the primary")


def require_all_rows(dialect: str, table: str, *, allow_filter: bool = False) -> Plain:
    """Raise ConfigurationError if row-level security may hide rows; with `allow_filter`, only if it hides them all."""
    shown = yield from rows_shown(dialect, table)
    if shown == "all" or (allow_filter and shown == "some"):
        return
    raise ConfigurationError(
        f"Row-level security {'may hide' if shown == 'some' else 'hides all'} rows of {table} from the relay's role.",
        hint=f"Give the role BYPASSRLS, or run: CREATE POLICY tallymq_relay ON {table} TO the_role USING (true)",
    )


class Reach:
    """Repeats `require_primary` and `require_all_rows` on a kept connection, and logs what they find.

    `BackgroundSql` replaces its kept connection when a step raises. So after a switchover, a failed check also moves
    the connection to the new primary.
    """

    def __init__(self, database: BackgroundSql, tables: Sequence[str]) -> None:
        self._database = database
        self._tables = tables
        self._check_time = 0.0
        self._log_time = 0.0
        self.problem = ""
        """The problem that the last check found, or "". The rows that the connection does show can still be sent."""

    async def check(self) -> None:
        """Check, if that is due. Raises TimeoutError or a driver error, as on a replica."""
        if time.monotonic() < self._check_time:
            return
        try:
            self.problem = await self._database.run_in_time(self._steps)
        except Demoted as error:
            self.problem = str(error)
        now = time.monotonic()
        self._check_time = now + CHECK_S
        if self.problem and now >= self._log_time:
            self._log_time = now + REPEAT_S
            log.error("Committed messages may stay unsent: %s", self.problem)

    def _steps(self, dialect: str) -> Generator[Statement, Rows, str]:
        yield from require_primary(dialect)
        try:
            for table in self._tables:
                yield from require_all_rows(dialect, table)
        except ConfigurationError as error:
            return f"{error.message} {error.hint}"
        return ""
