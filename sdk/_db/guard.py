"""Keeps the application from ending a transaction that the client has begun: a block's, a handler's or a task's.

A commit only sets a checkpoint, and a rollback goes back to the last one. That holds for the connection's methods, for
`with connection:` and for the statements. Any other statement that would commit is refused before it is sent. Once the
database reports that the transaction is over, every statement is refused, because it might commit by itself.

A rollback before the first checkpoint is real, and the owner of the transaction learns of it. So code that never rolls
back pays for no savepoint.
"""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.checkpoints import PREFIX, Checkpoints
from tallymq._db.control import ENDINGS, Control, Kind, controls_in, early_end
from tallymq._db.history import History
from tallymq._db.intercept import Overrides, unwrapped
from tallymq._db.savepoints import Savepoints, Stop
from tallymq._db.steps import Statement
from tallymq._db.undone import ended_unseen, undone

log = logging.getLogger("tallymq")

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


def current_guards() -> list[Guard]:
    """Return the guards of the transactions that the calling code runs in."""
    return [guard for each in _current.get() if (guard := each()) and _guards.get(guard._key) is guard]


def call_for_effect(db: object, call: Callable[[], object]) -> Flow[Any]:
    """Call code of a saga. It cannot roll back what the client wrote before it, nor count as done without its work."""
    guard = guard_of(db)
    return (yield call()) if guard is None else (yield from guard.call(call, needs_effect=True))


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
        self.has_given_up = False
        """Whether a call has returned although it needs another attempt."""
        self.has_refused_procedure = self.is_in_call = self.is_restarting = False
        self._lacked_checkpoint = self._has_messages_elsewhere = self._may_have_committed = False
        self._refused = ""
        self._warnings: list[tuple[int, object, str]] = []
        self.messages = messages
        self._expects_rollbacks = expects_rollbacks
        self._allows_procedures = allows_procedures
        self._key = id(unwrapped(connection))
        self._hooks = adapter.hook(connection, self)
        self._checkpoints = self._hooks.checkpoints or Checkpoints(self.dialect, self.execute)
        self._counter = self._hooks.counter
        self.history = History(self._checkpoints)
        self.db = self._hooks.db
        _guards[self._key] = self
        # Never reset: a framework may leave the block in another context.
        _current.set(tuple(map(weakref.ref, (*current_guards(), self))))

    # For the owner of the transaction

    def add(self, message: object) -> None:
        """Queue a message."""
        self.history.published()
        if self._counter is not None:
            if (kept := self._counter.add()) is None:
                return
            del self.messages[kept:]
        self.messages.append(message)

    def note_message(self) -> None:
        """Record a message that a bound session or Django keeps for the commit."""
        self._has_messages_elsewhere = True
        self.history.published()

    def warn_if_kept(self, text: str) -> None:
        """Log a warning before the commit, unless a rollback withdraws the message that was just queued."""
        if self.messages:
            self._warnings.append((len(self.messages) - 1, self.messages[-1], text))

    def call(self, function: Callable[[], object], *, needs_effect: bool = False) -> Flow[Any]:
        """Call a handler or a task, whose rollbacks go back no further than this."""
        if self._expects_rollbacks:
            yield from self._checkpoints.set()
        elif self._checkpoints.is_set:
            yield from self._checkpoints.release()
        self.history, self.is_in_call = History(self._checkpoints), True
        result = yield function()
        self.has_given_up |= self.history.has_given_up(needs_effect=needs_effect)
        return result

    @property
    def needs_repeat(self) -> bool:
        """Whether a call has rolled all back, and would have succeeded with `expects_rollbacks`."""
        return self._lacked_checkpoint and not self._expects_rollbacks and not self.has_given_up

    def stop(self) -> None:
        """Remove the hooks: the application's part of the transaction is over."""
        del _guards[self._key]
        try:
            if not self._is_open():
                self.note_rollback()
        finally:
            self._hooks.stop()
            # They refer to the guard, and such a cycle would keep a dropped connection open.
            del self._hooks

    def settle(self) -> Flow[None]:
        """After `stop`, make the list of messages final. Raise if the transaction must not commit."""
        if self.is_broken or (self.is_rolled_back and self.messages):
            raise self._ended()
        if self._counter is not None:
            del self.messages[self._counter.finish() :]
        for position, message, text in self._warnings:
            if position < len(self.messages) and self.messages[position] is message:
                log.warning("%s", text)
        yield from self._checkpoints.release()
        if self.history.has_committed and self.dialect == "postgresql":
            # After an error that the application caught, COMMIT would roll back silently.
            yield self.execute(Statement("SELECT 1"))

    def _is_open(self) -> bool:
        is_open = self._hooks.is_open()
        self._may_have_committed |= not (is_open or self._hooks.sees_commits)
        return is_open

    def _ended(self) -> Exception:
        if self._refused:
            return early_end(self._refused)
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
            "close": lambda plain, **named: run(self._close()) if self.history.has_committed else plain(**named),
            "__enter__": lambda _plain: self.db,
            "__exit__": leave,
            "__aenter__": enter_async,
            "__aexit__": leave,
        }

    def commit(self) -> Flow[None]:
        """Set a checkpoint."""
        yield from self._checkpoints.set()
        self.history.committed()

    def rollback(self) -> Flow[None]:
        """Go back to the last checkpoint. A failure is raised later, so that it hides no error of the application."""
        self._note_own_rollback()
        try:
            if self._checkpoints.is_set:
                yield from self._checkpoints.restore()
            else:
                self.note_rollback()
                self._lacked_checkpoint = self.is_restarting = True
                yield from self._checkpoints.restart()
        except BaseException as error:
            self.is_broken = True
            if not isinstance(error, Exception):
                raise
        finally:
            self.is_restarting = False

    def _note_own_rollback(self) -> None:
        self.is_broken |= self.history.reports_earlier_work
        self.history.rolls_back()

    def _close(self) -> Flow[None]:
        """Drop what followed the last commit, as closing would, but no change or message in silence."""
        drops_work = self.history.has_uncommitted_work
        yield from self.rollback()
        self.is_broken |= drops_work

    def refuse(self, what: str) -> Exception:
        """Return the error for an early end. A program that catches it may repeat its work, so nothing may commit."""
        self.is_broken = True
        self._refused = self._refused or what
        return early_end(what)

    def note_ignored_commit(self) -> None:
        """Record a commit that could set no checkpoint. A rollback would now undo more than the application means."""
        self.history.committed()
        self._checkpoints.forget()

    def note_rollback(self) -> None:
        """Record that all of the transaction was rolled back."""
        self.is_rolled_back = True
        self.is_broken |= self.history.has_committed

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
            self.history.failed(error)
            raise
        if controls and self._counter is None:
            self.savepoints.executed(controls)
        return result

    def checked(self, plain: Callable[..., object], sql: object, /, *arguments: object, **named: object) -> Any:
        """Override a method whose first argument is a statement."""
        return self.run(self.statement(sql, lambda text: plain(text, *arguments, **named)))

    def check(self, sql: Any) -> tuple[Any, list[Control]]:
        """Return the text to send for a statement, and its controls. Raises ConfigurationError."""
        if self.is_restarting:
            return sql, []
        controls = controls_in(self.dialect, sql)
        is_cleanup = bool(controls) and controls[0].kind in {Kind.ROLLBACK, Kind.ROLLBACK_TO, Kind.RELEASE}
        if not is_cleanup and (self.is_broken or not self._is_open()):
            self.is_broken = True
            raise self._ended()
        if not controls or not controls[0].is_alone or controls[0].kind is Kind.PROCEDURE:
            self.history.ran(sql)
        if not controls:
            return sql, controls
        if controls[0].is_alone and controls[0].kind in ENDINGS - {Kind.IMPLICIT_COMMIT}:
            replacement = self._replacement(controls[0].kind)
            return replacement, controls_in(self.dialect, replacement)
        for control in controls:
            if control.kind in ENDINGS:
                raise self.refuse(control.name)
            if control.kind is not Kind.PROCEDURE:
                self.note_savepoint(control.name)
            elif not self._allows_procedures:
                self.has_refused_procedure = True
                raise self.refuse("A stored procedure that commits")
        return sql, controls

    def _replacement(self, kind: Kind) -> str:
        if kind is not Kind.ROLLBACK:
            self.history.committed()
            return self._checkpoints.next_statement()
        self._note_own_rollback()
        if self._checkpoints.name:
            return f"ROLLBACK TO SAVEPOINT {self._checkpoints.name}"
        self.note_rollback()
        self._lacked_checkpoint = True
        self.is_broken |= self._has_messages_elsewhere
        if self.dialect != "sqlite":
            return "ROLLBACK AND CHAIN"
        self.is_broken = True
        return "ROLLBACK"
