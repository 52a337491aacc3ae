"""Access to a database for maintenance, such as pruning: outside the application's pool, with explained errors."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from tallymq._base.backoff import backoff_s
from tallymq._base.threads import DaemonThreads
from tallymq._db.background_sql import BackgroundSql, Make
from tallymq._db.errors import first_line
from tallymq._db.sources import Source, source_of, without_sessions
from tallymq._db.tables import is_missing_table, is_refusal
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable

RETRIES_MAX = 2
PAUSE_S_MIN, PAUSE_S_MAX = 0.2, 1.0
CLOSE_S = 2.0


class OwnConnection:
    """A connection outside the application's pool, for steps that are safe to repeat."""

    def __init__(self, source: Source, name: str = "The inbox's database") -> None:
        self._name = name
        self._background_sql = BackgroundSql(source, DaemonThreads(1, "tallymq-inbox"), keeps_connection=True)

    async def run[Result](self, make: Make[Result]) -> Result:
        """Run steps, and retry after a lock timeout or a lost connection. Raises ConfigurationError or Unavailable."""
        for retry in range(RETRIES_MAX):
            try:
                return await self._run(make)
            except Unavailable:
                await asyncio.sleep(backoff_s(retry, PAUSE_S_MIN, PAUSE_S_MAX))
        return await self._run(make)

    async def _run[Result](self, make: Make[Result]) -> Result:
        with explained(self._name):
            return await self._background_sql.run_in_time(make)

    async def close(self) -> None:
        """Close the connection, unless it hangs."""
        await asyncio.wait([asyncio.ensure_future(self._background_sql.close())], timeout=CLOSE_S)


@asynccontextmanager
async def opened(where: object) -> AsyncIterator[OwnConnection]:
    """Open the database of an `inbox` argument. Raises ConfigurationError."""
    database = OwnConnection(own_source(where))
    try:
        yield database
    finally:
        await database.close()


def own_source(where: object) -> Source:
    """Return a source of connections outside the application's pool. Raises ConfigurationError."""
    return without_sessions(source_of(where)).unpooled


@contextmanager
def explained(what: str) -> Iterator[None]:
    """Turn a driver's error into ConfigurationError or Unavailable."""
    try:
        yield
    except TallyError:
        raise
    except Exception as error:
        problem = first_line(error)
        if is_missing_table(error):
            hint = "TallyMQ's own tables are made by the SQL that `tallymq migrate` prints."
            raise ConfigurationError(f"{what} lacks a table: {problem}", hint=hint) from error
        if is_refusal(error):
            hint = "Use the primary, and grant SELECT, INSERT, UPDATE and DELETE on the tables tallymq_*."
            raise ConfigurationError(f"{what} refuses: {problem}", hint=hint) from error
        raise Unavailable(f"{what} cannot be used: {problem}", hint="Is it running, and is the URL right?") from error
