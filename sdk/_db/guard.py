"""Keeps the application from ending a transaction that the client has begun: a block's, a handler's or a task's.

A commit only sets a checkpoint, and a rollback goes back to the last one. That holds for the connection's methods, for
`with connection:` and for the statements. Any other statement that would commit is refused before it is sent. Once the
database reports that the transaction is over, every statement is refused, because it might commit by itself.

A rollback before the first checkpoint is real, and the owner of the transaction learns of it. So code that never rolls
back pays for no savepoint.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.checkpoints import PREFIX, Checkpoints
from tallymq._db.control import ENDINGS, Control, Kind, controls_in, early_end, refuse_endings
from tallymq._db.intercept import Overrides, unwrapped
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Statement
from tallymq._db.undone import ended_unseen, undone

Run = Callable[[Flow[Any]], Any]

_guards: dict[int, Guard] = {}
"""By the id() of the connection, because not every connection can be hashed."""
_current: ContextVar[tuple[weakref.ref[Guard], ...]] = ContextVar("tallymq guards", default=())


class Counter(Protocol):
    """Counts the messages in the database, where savepoints apply to the count, for a driver that hides statements."""

    def add(self) -> int | None:
        """Count a message. Return how many earlier ones are left, or None if this one can never commit."""

    def finish(self) -> int:
        """Return how many are left, and remove the count."""


@dataclass(slots=True)
class Hooks:
    """What an adapter has installed on a connection for a guard."""

    db: Any
    """The connection, or a proxy with the overridden methods."""
    stop: Stop
    is_open: Callable[[], bool]
    """False if the database has said that the transaction is over. It does no I/O."""
    checkpoints: Checkpoints | None = None
    counter: Counter | None = None
    sees_commits: bool = True
    """If not, a transaction that is over may have committed."""


class Guardable(Protocol):
    """What a guard needs of an adapter."""

    dialect: str
    is_async: bool

    def execute(self, connection: Any, statement: Statement) -> Any: ...

    def hook(self, connection: Any, guard: Guard) -> Hooks: ...


def guard_of(connection: object) -> Guard | None:
    """Return the guard of the connection's transaction."""
    return _guards.get(id(unwrapped(connection)))


def is_guarding() -> bool:
    """Return whether the calling code runs inside a guarded transaction."""
    return any(map(_is_active, _current.get()))


def _is_active(reference: weakref.ref[Guard]) -> bool:
    return (guard := reference()) is not None and _guards.get(guard._key) is guard


def before_application(db: object) -> Flow[None]:
    """Put the client's own statements so far beyond the reach of a rollback by the code that is called next."""
    if (guard := guard_of(db)) is not None:
        yield from guard.begin_call()


class Guard:
    """Guards an open transaction until `stop`, and withdraws from `messages` what a savepoint takes back."""

    def __init__(
        self,
        adapter: Guardable,
        connection: object,
        messages: list[Any],
        *,
        expects_rollbacks: bool = False,
        allows_procedures: bool = True,
    ) -> None:
        self.dialect = adapter.dialect
        self.execute = functools.partial(adapter.execute, connection)
        self.run: Run = flows.run_async if adapter.is_async else flows.run
        self.savepoints = Savepoints.over(messages)
        self.is_rolled_back = False
        """Whether all of the transaction was rolled back, with what the client wrote at its start."""
        self.is_broken = False
        """Whether work is lost that the application counts on. The transaction must not commit."""
        self.lacked_checkpoint = False
        """Whether it was the application that rolled all back. `expects_rollbacks` would have prevented that."""
        self.has_refused_procedure = False
        self.swallowed: BaseException | None = None
        """A deadlock or timeout that the application rolled back, without committing anything afterwards."""
        self._transient: BaseException | None = None
        self._has_committed = self._is_restarting = False
        self.messages = messages
        self._committed_messages = 0
        self._expects_rollbacks = expects_rollbacks
        self._allows_procedures = allows_procedures
        self._key = id(unwrapped(connection))
        self._hooks = adapter.hook(connection, self)
        self._checkpoints = self._hooks.checkpoints or Checkpoints(self.dialect, self.execute)
        self._counter = self._hooks.counter
        self._may_have_committed = False
        self.db = self._hooks.db
        _guards[self._key] = self
        # Never reset: a framework may leave the block in another context.
        _current.set((*filter(_is_active, _current.get()), weakref.ref(self)))

    # For the owner of the transaction

    def add(self, message: object) -> None:
        """Queue a message."""
        if self._counter is not None:
            if (kept := self._counter.add()) is None:
                return
            del self.messages[kept:]
        self.messages.append(message)

    def begin_call(self) -> Flow[None]:
        """See `before_application`."""
        self._has_committed = False
        if self._expects_rollbacks:
            yield from self._checkpoints.set()
        elif self._checkpoints.is_set:
            yield from self._checkpoints.release()

    def stop(self) -> None:
        """Remove the hooks: the application's part of the transaction is over."""
        del _guards[self._key]
        try:
            if not self._is_open():
                self.note_rollback()
        finally:
            self._hooks.stop()
            # They refer to the guard, and such a cycle would keep a dropped connection open.
            del self._hooks, self._checkpoints

    def settle(self) -> Flow[None]:
        """After `stop`, make the list of messages final. Raise if the transaction must not commit."""
        if self.is_broken or (self.is_rolled_back and self.messages):
            raise self._ended()
        if self._counter is not None:
            del self.messages[self._counter.finish() :]
        if self._has_committed and self.dialect == "postgresql":
            # After an error that the application caught, COMMIT would roll back silently.
            yield self.execute(Statement("SELECT 1"))

    def _is_open(self) -> bool:
        is_open = self._hooks.is_open()
        self._may_have_committed |= not (is_open or self._hooks.sees_commits)
        return is_open

    def _ended(self) -> Exception:
        return ended_unseen() if self._may_have_committed else undone()

    # For the connection's methods

    def overrides(self, run: Run | None = None) -> Overrides:
        """Return the replacements of the methods that end a transaction."""
        run = run or self.run

        def leave(_plain: object, kind: object, *_error: object) -> object:
            return run(self.commit() if kind is None else self.rollback())

        async def enter_async(_plain: object) -> object:
            return self.db

        return {
            "commit": lambda _plain: run(self.commit()),
            "rollback": lambda _plain: run(self.rollback()),
            "close": lambda plain, **named: run(self._close()) if self._has_committed else plain(**named),
            "__enter__": lambda _plain: self.db,
            "__exit__": leave,
            "__aenter__": enter_async,
            "__aexit__": leave,
        }

    def commit(self) -> Flow[None]:
        """Set a checkpoint."""
        yield from self._checkpoints.set()
        self._note_commit()

    def rollback(self) -> Flow[None]:
        """Go back to the last checkpoint. A failure is raised later, so that it hides no error of the application."""
        try:
            if self._checkpoints.is_set:
                self.swallowed = self._transient
                yield from self._checkpoints.restore()
            else:
                self.note_rollback()
                self.lacked_checkpoint = self._is_restarting = True
                yield from self._checkpoints.restart()
        except BaseException as error:
            self.is_broken = True
            if not isinstance(error, Exception):
                raise
        finally:
            self._is_restarting = False

    def _close(self) -> Flow[None]:
        """Drop what followed the last commit, as closing would, but no message in silence."""
        self.is_broken |= len(self.messages) > self._committed_messages
        yield from self.rollback()

    def _note_commit(self) -> None:
        self._has_committed, self._committed_messages = True, len(self.messages)
        self._transient = self.swallowed = None

    def note_ignored_commit(self) -> None:
        """Record a commit that could set no checkpoint. A rollback would now undo more than the application means."""
        self._note_commit()
        self._checkpoints.forget()

    def note_rollback(self) -> None:
        """Record that all of the transaction was rolled back."""
        self.is_rolled_back = True
        self.is_broken |= self._has_committed

    def note_savepoint(self, name: str) -> None:
        """Record that a statement sets, releases or rolls back a savepoint."""
        if not name.startswith(PREFIX):
            self._checkpoints.is_innermost = False

    # For the application's statements

    def statement(self, sql: Any, send: Callable[[Any], object]) -> Flow[Any]:
        """Check a statement, and `send` it or its replacement."""
        sql, controls = self.check(sql)
        try:
            result = yield send(sql)
        except Exception as error:
            self.savepoints.failed(controls)
            self.note_error(error)
            raise
        if controls and self._counter is None:
            self.savepoints.executed(controls)
        return result

    def checked(self, plain: Callable[..., object], sql: object, /, *arguments: object, **named: object) -> Any:
        """Override a method whose first argument is a statement."""
        return self.run(self.statement(sql, lambda text: plain(text, *arguments, **named)))

    def check(self, sql: Any) -> tuple[Any, list[Control]]:
        """Return the text to send for a statement, and its controls. Raises ConfigurationError."""
        if self._is_restarting:
            return sql, []
        controls = controls_in(self.dialect, sql)
        is_cleanup = bool(controls) and controls[0].kind in {Kind.ROLLBACK, Kind.ROLLBACK_TO, Kind.RELEASE}
        if not is_cleanup and (self.is_broken or not self._is_open()):
            self.is_broken = True
            raise self._ended()
        if not controls:
            return sql, controls
        if controls[0].is_alone and controls[0].kind in ENDINGS - {Kind.IMPLICIT_COMMIT}:
            replacement = self._replacement(controls[0].kind)
            return replacement, controls_in(self.dialect, replacement)
        refuse_endings(controls)
        for control in controls:
            if control.kind is not Kind.PROCEDURE:
                self.note_savepoint(control.name)
            elif not self._allows_procedures:
                self.is_broken = self.has_refused_procedure = True
                raise early_end("A stored procedure that commits")
        return sql, controls

    def _replacement(self, kind: Kind) -> str:
        if kind is not Kind.ROLLBACK:
            self._note_commit()
            return self._checkpoints.next_statement()
        if self._checkpoints.name:
            self.swallowed = self._transient
            return f"ROLLBACK TO SAVEPOINT {self._checkpoints.name}"
        self.note_rollback()
        self.lacked_checkpoint = True
        if self.dialect != "sqlite":
            return "ROLLBACK AND CHAIN"
        self.is_broken = True
        return "ROLLBACK"

    def note_error(self, error: BaseException) -> None:
        """Record the driver's error for a statement."""
        if errors.is_transient(error):
            self._transient = error
