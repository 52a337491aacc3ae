"""Watches the driver's connection beneath an ORM, which programs use for COPY, procedures and other raw calls."""

from collections.abc import Callable
from typing import Any

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.guard.control import WRITES, Kind, parts_of
from tallymq._db.guard.guard import Guard
from tallymq._db.guard.hooks import NO_HOOKS, FlowRunner, Guardable, leave
from tallymq._db.guard.intercept import Overrides, Stop
from tallymq._db.guard.routing import Need, route
from tallymq._db.guard.undone import undone


def watch_beneath(guard: Guard, adapter: Guardable | None, connection: object) -> Stop:
    """Report to an ORM's guard what runs on the driver's connection, if the client has an adapter for that."""
    if adapter is None:
        return lambda: None
    # `prepare` has done this, unless the ORM knows the driver under another name.
    route({adapter.package: Need.BENEATH_ORM})
    return _Beneath(guard, adapter, connection).stop


class _Beneath:
    """An `Observer` of the driver's connection beneath an ORM.

    It never replaces a statement by a checkpoint, since the ORM would not know of that checkpoint.

    The ORM's own statements pass here too, after the guard has checked them. Recording them twice changes nothing.
    """

    def __init__(self, guard: Guard, adapter: Guardable, connection: object) -> None:
        self.run: FlowRunner = flows.run_async if adapter.is_async else flows.run
        self._guard = guard
        self._was_open = False
        self._has_ended = False
        """Whether the driver's transaction was seen open, and whether it was seen to end after that.

        The driver may begin the transaction as late as the first write, so "not open" alone does not mean "ended".
        After the end, a write might commit by itself, and is refused.
        """
        self._hooks = adapter.hook(connection, self)

    def stop(self) -> None:
        if self._hooks is NO_HOOKS:
            return
        try:
            self._look()
            if self._has_ended:
                self._guard.transaction.note_real_rollback()
        finally:
            self._hooks.stop()
            self._hooks = NO_HOOKS

    def _look(self) -> None:
        if self._guard.link.is_running_own:
            # The guard may be beginning the next transaction.
            self._was_open = False
            self._has_ended = False
        elif self._hooks.is_open():
            self._was_open = True
        else:
            self._has_ended |= self._was_open

    def overrides(self) -> Overrides:
        """Make commit() wait for the end of the transaction, and notice a rollback."""

        def commit() -> Flow[None]:
            yield None
            self._guard.transaction.note_ignored_commit()

        def rollback(plain: Callable[[], object]) -> object:
            self._has_ended = not self._guard.link.is_running_own
            return plain()

        overrides: dict[str, Callable[..., Any]] = {"commit": lambda _plain: self.run(commit()), "rollback": rollback}
        # Only sqlite3 ends `with connection:` without calling those methods.
        return overrides | ({"__exit__": leave} if self._guard.link.dialect == "sqlite" else {})

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:
        """See `Observer`."""
        self.note(sql)
        result = yield send(sql)
        self._was_open |= not self._guard.link.is_running_own and self._hooks.is_open()
        return result

    def note(self, sql: object) -> Callable[[], None]:
        """Record the writes in a text of SQL, and refuse a statement that would commit."""
        guard = self._guard
        self._look()
        if not guard.link.is_running_own:
            parts = parts_of(guard.link.dialect, sql)
            kinds = {each.kind for each in parts}
            if self._has_ended and kinds & {*WRITES, Kind.SAVEPOINT}:
                guard.state.doom()
                raise undone()
            if Kind.ROLLBACK in kinds and len(parts) == 1:
                # If the ROLLBACK came through the ORM, the guard knows of it, and has replaced it by ROLLBACK AND
                # CHAIN, which begins the next transaction. Otherwise no warning names a possible write, so it counts.
                loses_work = guard.history.would_lose_work(counts_possible_writes=True)
                self._has_ended = "AND CHAIN" not in parts[0].text or (loses_work and not guard.state.is_rolled_back)
            elif kinds != {Kind.BEGIN} or guard.link.dialect != "sqlite":
                # The ORMs send BEGIN to SQLite themselves, where it commits nothing.
                guard.statements.record(parts)
        return lambda: None
