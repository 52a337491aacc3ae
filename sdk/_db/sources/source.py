"""Where connections come from, and how they are returned."""

import asyncio
import inspect
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from tallymq._db.adapter import Adapter, adapter_of
from tallymq._db.steps import Plain
from tallymq.exceptions import ConfigurationError


def _no_context() -> AbstractContextManager[Callable[[], None]]:
    return nullcontext(lambda: None)


class Source:
    """Opens and returns connections. If `open` returns an awaitable, the connection is async."""

    def __init__(
        self,
        open_: Callable[[], Any],
        give_back: Callable[[Adapter, Any], Any] = lambda adapter, connection: adapter.close(connection),
        *,
        pooled: bool = False,
    ) -> None:
        self.open = open_
        """Returns a connection, or an awaitable of one."""
        self.give_back = give_back
        """Closes a connection or returns it to its pool. With an async adapter the result is awaitable."""
        self.pooled = pooled
        """True if opening is cheap, so that connections should be returned at once."""
        self.invalidate: Callable[[Adapter, Any], Any] = lambda adapter, connection: adapter.invalidate(connection)
        """Keeps the pool from lending a connection again. `give_back` must follow. The result may be awaitable."""
        self.close_kept: Callable[[], None] | None = None
        """Set if a framework keeps a connection for each thread after `give_back`. Closes the calling thread's."""
        self.close_pool: Callable[[], Any] | None = None
        """Set if the client has made the pool itself. Closes its connections. The result may be awaitable."""
        self.pool: object = self
        """The same for all sources that share a pool."""
        self.pool_size: Callable[[], int] | None = None
        """Returns the most connections that the pool lends. None if it has no limit, or no public one."""
        self.retire: Callable[[Any], object] = lambda _connection: None
        """Closes a failed handler's connection before it returns to a pool. A task of the handler may still write."""
        self.on_kept: Callable[[Any], object] | None = None
        """Sets up a blocking connection of `open_own` that is kept for frequent statements."""
        self.set_up: Callable[[], Plain] | None = None
        """Returns the steps that a BackgroundSql runs first on each connection of `open_own`."""
        self.open_own = open_
        """Opens a connection for checks: like `open`, but without the application's engine listeners."""
        self.engine_source: Callable[[], Source] | None = None
        """Set if it opens ORM sessions. Returns the source of their engine, or raises ConfigurationError."""
        self.around_transaction: Callable[[], AbstractContextManager[Callable[[], None]]] = _no_context
        """Surrounds each transaction of an inbox, from `open` to `give_back`. It gives a function that a group commit
        calls between two calls of the handler.
        """
        self.open_for_async: Callable[[], Any] | None = None
        """Opens connections for async handlers, if `open` gives blocking ones."""
        self.unpooled = self
        """An equivalent source outside the pool. It is for work that transactions wait for while they may hold every
        connection of the pool.
        """

    @property
    def gives_sessions(self) -> bool:
        """Whether it opens ORM sessions."""
        return self.engine_source is not None

    async def close(self, executor: Executor) -> None:
        """Close the connections of a pool that the client has made. The application's pools are left alone."""
        if self.close_pool is None:
            return
        # A blocking driver may hang, so it runs in a thread. An async one only makes its awaitable there.
        closing = await asyncio.wrap_future(executor.submit(self.close_pool))
        if inspect.isawaitable(closing):
            await closing

    def open_blocking(self) -> tuple[Adapter, Any]:
        """Return an adapter and a blocking connection. Raises ConfigurationError if the connection is async."""
        connection = self.open()
        if inspect.isawaitable(connection):
            if inspect.iscoroutine(connection):
                connection.close()
            raise ConfigurationError("An async connection cannot be used here.", hint="Use AsyncTally with it.")
        return adapter_of(connection), connection

    async def open_async(self) -> tuple[Adapter, Any]:
        """Return an adapter and an async connection. Raises ConfigurationError if the connection is blocking."""
        connection = self.open() if self.open_for_async is None else self.open_for_async()
        if inspect.isawaitable(connection):
            connection = await connection
        adapter = adapter_of(connection)
        if not adapter.is_async:
            adapter.close(connection)
            raise ConfigurationError(
                "A blocking connection cannot be used here.", hint="Use Tally, or an async driver."
            )
        return adapter, connection
