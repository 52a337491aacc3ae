"""The pool of an engine that the client has made from a URL. The application cannot reach it, so the client ends it."""

from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.pool import Pool

from tallymq._base.forks import watch_fork

_inherited: list[Pool] = []
"""The pools of parent processes. If they were collected, mysqlclient would end the parents' sessions."""


class OwnPool:
    """Closes an engine's connections, in the process that has opened them."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        watch_fork(self)

    def close(self) -> None:
        """Close the idle connections now, and the others when they are returned. The engine stays usable."""
        pool = self._engine.pool
        self._engine.dispose(close=False)
        # A handler may outlast close(). The listener comes after the new pool, which would otherwise inherit it.
        event.listen(pool, "checkin", _close_returned)
        pool.dispose()

    def forked(self) -> None:
        """Give a forked child an empty pool, so that it neither uses nor closes its parent's connections."""
        _inherited.append(self._engine.pool)
        self._engine.dispose(close=False)


def _close_returned(_connection: object, record: Any) -> None:
    record.invalidate()
