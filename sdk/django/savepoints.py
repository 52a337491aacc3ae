"""Reports the savepoints of a Django connection, whether blocks, `transaction.savepoint()` or raw SQL made them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._db.savepoints import Savepoints, Stop


class Withdrawable:
    """The base of on_commit callbacks that stand for a message.

    Django discards a callback with the block that it was registered in, but not with a manual savepoint.
    """

    def withdraw(self) -> None:
        """React to the rollback of a savepoint that the message was published in."""


def follow(connection: BaseDatabaseWrapper, executed: Callable[[str], None]) -> Stop:
    """Pass the SQL of each statement that succeeds to `executed`."""

    def wrapper(execute: Callable[..., Any], sql: str, *others: Any) -> Any:  # noqa: ANN401 - Django's own
        result = execute(sql, *others)
        executed(sql)
        return result

    # Not at the end: the program's own wrappers are removed from there.
    connection.execute_wrappers.insert(0, wrapper)
    return lambda: connection.execute_wrappers.remove(wrapper)


def follow_for_callbacks(connection: BaseDatabaseWrapper) -> None:
    """From now on, withdraw the `Withdrawable` callbacks of every savepoint that is rolled back. Idempotent."""
    if "_tallymq_savepoints" in connection.__dict__:
        return

    def withdraw(kept: int) -> None:
        later: list[Any] = connection.run_on_commit[kept:]
        connection.run_on_commit[kept:] = [each for each in later if not isinstance(each[1], Withdrawable)]
        for _savepoints, callback, *_ in later:
            if isinstance(callback, Withdrawable):
                callback.withdraw()

    def executed(sql: str) -> None:
        if connection.run_on_commit:
            savepoints.executed(sql)
        else:
            savepoints.reset()

    savepoints = Savepoints(lambda: len(connection.run_on_commit), withdraw)
    connection.__dict__["_tallymq_savepoints"] = follow(connection, executed)
