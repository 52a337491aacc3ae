"""Sources for the drivers' own pools."""

import inspect
import sys
import time
from collections.abc import Callable
from typing import Any

from tallymq._base.clock import monotonic
from tallymq._db.adapter import Adapter, adapter_of
from tallymq._db.sources.source import Source
from tallymq._db.steps import Statement, number
from tallymq.exceptions import ConfigurationError

POOL_WAIT_S = 30.0
"""How long to wait for a connection of an exhausted psycopg2 pool, which has no queue of its own."""
_POOL_POLL_S = 0.01


def _pooled(
    pool: object, take: Callable[[], Any], give_back: Callable[[Adapter, Any], Any], size: Callable[[], int | None]
) -> Source:
    source = Source(take, give_back, pooled=True)
    source.pool = pool
    # A pool without a limit gives 0 or None.
    source.pool_size = lambda: size() or sys.maxsize
    return source


# No driver has a public way to connect as its pool does. If a version lacks the private attribute used below,
# `unpooled` stays the pool itself, and its users may have to wait for a free connection.


def from_asyncpg_pool(pool: Any) -> Source:
    async def connect() -> Any:
        connection = await pool._get_new_connection()
        if getattr(pool, "_setup", None) is not None:
            await pool._setup(connection)
        return connection

    source = _pooled(pool, pool.acquire, lambda _adapter, connection: pool.release(connection), pool.get_max_size)
    source.invalidate = lambda _adapter, connection: connection.terminate()
    if hasattr(pool, "_get_new_connection"):
        source.unpooled = Source(connect)
    return source


def from_psycopg_pool(pool: Any) -> Source:
    def give_back(adapter: Adapter, connection: Any) -> None:
        try:
            adapter.restore(connection)
        except BaseException:
            # The pool replaces a closed connection. With close_returns=True, close() would not close it.
            connection.pgconn.finish()
            raise
        finally:
            pool.putconn(connection)

    async def give_back_async(adapter: Adapter, connection: Any) -> None:
        try:
            await adapter.restore(connection)
        except BaseException:
            connection.pgconn.finish()
            raise
        finally:
            await pool.putconn(connection)

    def connect() -> Any:
        return _detach_from_pool(pool._connect())

    async def connect_async() -> Any:
        return _detach_from_pool(await pool._connect())

    is_async = inspect.iscoroutinefunction(pool.getconn)
    source = _pooled(pool, pool.getconn, give_back_async if is_async else give_back, lambda: pool.max_size)
    source.invalidate = lambda _adapter, connection: connection.pgconn.finish()
    source.retire = lambda connection: connection.pgconn.finish()
    if hasattr(pool, "_connect"):
        source.unpooled = Source(connect_async if is_async else connect)
    return source


def from_psycopg2_pool(pool: Any) -> Source:
    import psycopg2.pool

    if isinstance(pool, psycopg2.pool.SimpleConnectionPool):
        raise ConfigurationError(
            "A SimpleConnectionPool cannot be shared between threads, and checks and handlers run in threads.",
            hint="Give a ThreadedConnectionPool.",
        )

    def take() -> Any:
        deadline = monotonic() + POOL_WAIT_S
        while True:
            try:
                return pool.getconn()
            except psycopg2.pool.PoolError:
                if pool.closed or monotonic() >= deadline:
                    raise
            time.sleep(_POOL_POLL_S)

    def give_back(adapter: Adapter, connection: Any) -> None:
        try:
            adapter.restore(connection)
        except BaseException:
            connection.close()
            raise
        finally:
            pool.putconn(connection)

    source = _pooled(pool, take, give_back, lambda: pool.maxconn)
    source.invalidate = lambda _adapter, connection: connection.close()
    source.retire = lambda connection: connection.close()
    if hasattr(pool, "_kwargs"):
        source.unpooled = Source(lambda: psycopg2.connect(*pool._args, **pool._kwargs))
    return source


def _detach_from_pool(connection: Any) -> Any:
    # With close_returns=True, close() would otherwise put it into the pool.
    connection._pool = None
    return connection


_MYSQL_TIMEOUTS = ("innodb_lock_wait_timeout", "lock_wait_timeout", "wait_timeout")


def from_aiomysql_pool(pool: Any) -> Source:
    # Checks change autocommit and the session's timeouts, so restore them for the pool's next user.
    lent: dict[Any, tuple[bool, tuple[int, ...]]] = {}

    async def release(connection: Any) -> None:
        await pool.release(connection)
        if connection.closed and not pool.freesize:
            # The pool wakes no waiter for the place of a closed connection. Without free ones, clear() does only that.
            await pool.clear()

    async def open_own() -> Any:
        connection = await pool.acquire()
        try:
            timeouts = Statement("SELECT " + ", ".join(f"@@SESSION.{name}" for name in _MYSQL_TIMEOUTS))
            (row,) = (await adapter_of(connection).execute(connection, timeouts)).rows
            lent[connection] = (connection.get_autocommit(), tuple(map(number, row)))
        except BaseException:
            connection.close()
            await release(connection)
            raise
        return connection

    async def give_back(_adapter: Adapter, connection: Any) -> None:
        settings = lent.pop(connection, None)
        try:
            if settings is not None:
                await connection.rollback()
                await connection.autocommit(settings[0])
                async with connection.cursor() as cursor:
                    restore = "SET " + ", ".join(f"SESSION {name} = %s" for name in _MYSQL_TIMEOUTS)
                    await cursor.execute(restore, settings[1])
        except BaseException:
            connection.close()
            raise
        finally:
            await release(connection)

    def connect() -> Any:
        import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types

        return aiomysql.connect(**pool._conn_kwargs)

    source = _pooled(pool, pool.acquire, give_back, lambda: pool.maxsize)
    source.invalidate = lambda _adapter, connection: connection.close()
    source.retire = lambda connection: connection.close()
    source.open_own = open_own
    if hasattr(pool, "_conn_kwargs"):
        source.unpooled = Source(connect)
    return source
