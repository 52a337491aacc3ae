"""Watches the driver's connection beneath an ORM, which programs use for COPY, procedures and other raw calls."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.adapter import DRIVERS, adapter_of, packages_of
from tallymq._db.control import Kind, parts_of
from tallymq._db.guard import Guard, Run, leave
from tallymq._db.intercept import Overrides
from tallymq._db.savepoints import Stop


def watch_beneath(guard: Guard, connection: object) -> Stop:
    """Report to an ORM's guard what runs on the driver's connection, if the client has an adapter for that."""
    if guard.only_watches or DRIVERS.isdisjoint(packages_of(connection)):
        return lambda: None
    adapter = adapter_of(connection)
    return adapter.hook(connection, Beneath(guard, flows.run_async if adapter.is_async else flows.run)).stop


class Beneath:
    """An `Observer` that replaces no statement, since the ORM would not know of the checkpoint.

    The ORM's own statements pass here too, after the guard has checked them. Recording them twice changes nothing.
    """

    def __init__(self, guard: Guard, run: Run) -> None:
        self._guard = guard
        self.run = run

    def overrides(self) -> Overrides:
        """Make commit() wait for the end of the transaction, and report a rollback."""

        def commit() -> Flow[None]:
            yield None
            self._guard.note_ignored_commit()

        def rollback(plain: Callable[[], object]) -> object:
            if not self._guard.is_running_own:
                self._guard.note_rollback()
            return plain()

        overrides: dict[str, Callable[..., Any]] = {"commit": lambda _plain: self.run(commit()), "rollback": rollback}
        # Only sqlite3 ends `with connection:` without calling those methods.
        return overrides | ({"__exit__": leave} if self._guard.dialect == "sqlite" else {})

    def statement(self, sql: Any, send: Callable[[Any], object]) -> Flow[Any]:
        """See `Observer`."""
        self.note(sql)
        return (yield send(sql))

    def note(self, sql: object) -> Callable[[], None]:
        """Record writes, and refuse what commits."""
        guard = self._guard
        # The ORMs send BEGIN to SQLite themselves, where it commits nothing.
        ignored = {Kind.BEGIN, Kind.ROLLBACK} if guard.dialect == "sqlite" else {Kind.ROLLBACK}
        if not guard.is_running_own:
            parts = parts_of(guard.dialect, sql)
            if any(each.kind is Kind.ROLLBACK for each in parts):
                guard.note_rollback()
            guard.record([each for each in parts if each.kind not in ignored])
        return lambda: None
