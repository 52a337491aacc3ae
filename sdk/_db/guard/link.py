"""The guard's own access to the application's connection."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from tallymq._db.guard.hooks import NO_HOOKS, Guardable
from tallymq._db.guard.intercept import unwrapped
from tallymq._db.steps import Statement

_running_own = ContextVar("tallymq link that runs its own statements", default=0)


def key_of(connection: object) -> int:
    """Return a key for a connection and its proxies. Not every connection can be hashed."""
    return id(unwrapped(connection))


class Link:
    """A connection with its hooks. The guard's statements pass those hooks too, so the link tells them apart."""

    def __init__(self, adapter: Guardable, connection: object) -> None:
        self.adapter = adapter
        self.connection = connection
        self.dialect = adapter.dialect
        self.key = key_of(connection)
        self.hooks = NO_HOOKS
        self._lock = threading.RLock()

    def unhook(self) -> None:
        """Remove the hooks that are still installed."""
        self.hooks.stop()
        self.hooks = NO_HOOKS

    def execute(self, statement: Statement) -> Any:
        """Run a statement. Outside of `own_statements`, it is checked like one of the application."""
        return self.adapter.execute(self.connection, statement)

    @property
    def execute_ahead(self) -> Callable[[Statement], object]:
        """The `execute` that works while a statement of the application is about to be sent."""
        return self.hooks.execute or self.execute

    @contextmanager
    def own_statements(self) -> Iterator[None]:
        """Exempt the guard's own statements from its checks. Threads that share the connection take turns."""
        before = _running_own.get()
        _running_own.set(id(self))
        try:
            with self._lock:
                yield
        finally:
            _running_own.set(before)

    @property
    def is_running_own(self) -> bool:
        """Whether the calling code is the guard itself. Another task or thread may use the connection meanwhile."""
        return _running_own.get() == id(self)
