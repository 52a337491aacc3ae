"""Enables named prepared statements, which are faster, on long-lived PostgreSQL connections, except behind PgBouncer.

In transaction mode an older PgBouncer passes names through, so the next transaction's server connection may know the
same name as another program's statement. PgBouncer is detected by the backend process id that it reports to clients,
which differs from the real one.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import psycopg

TIMES = 5
"""psycopg's default: a statement is prepared after this many executions."""
_PROCESS = "SELECT pg_backend_pid()"


def preparing(connection: psycopg.Connection[Any]) -> psycopg.Connection[Any]:
    """Enable prepared statements on a connection, unless it goes through PgBouncer. Return the connection."""
    found = connection.execute(_PROCESS).fetchone()
    connection.rollback()
    if found == (connection.info.backend_pid,):
        connection.prepare_threshold = TIMES
    return connection


async def preparing_async(opening: Awaitable[psycopg.AsyncConnection[Any]]) -> psycopg.AsyncConnection[Any]:
    """The async form of `preparing`."""
    connection = await opening
    found = await (await connection.execute(_PROCESS)).fetchone()
    await connection.rollback()
    if found == (connection.info.backend_pid,):
        connection.prepare_threshold = TIMES
    return connection


async def preparing_asyncpg(connect: Callable[..., Awaitable[Any]]) -> Any:  # noqa: ANN401 - asyncpg ships no types
    """Return an asyncpg connection, with a statement cache unless it goes through PgBouncer.

    The cache can be enabled only when connecting, so a direct connection is opened twice.
    """
    connection = await connect(statement_cache_size=0)
    if await connection.fetchval(_PROCESS) != connection.get_server_pid():
        return connection
    await connection.close()
    return await connect()
