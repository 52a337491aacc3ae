"""The guard: it moves the application's commits to the end of the transaction of a block, a handler or a task.

The invariant is that the application's changes commit together with the client's marker, outbox or inbox rows, or not
at all. An early commit by the application would break it.

So a commit only sets a savepoint, called a checkpoint, and a rollback goes back to the last checkpoint. That holds for
the connection's methods, for `with connection:` and for COMMIT and ROLLBACK statements. Any other statement that would
commit is refused before it is sent. Once the database reports that the transaction is over, every statement is refused,
because it might commit by itself.

A rollback before the first checkpoint is real, and the owner of the transaction (the block, the inbox or the task
worker) is told of it. So code that never rolls back pays for no savepoint.

The guard runs statements of its own only at points where the application runs a statement, commits or rolls back, and
after the application's code has returned.
"""

from __future__ import annotations

import copy
import functools
import logging
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from tallymq._base import flows
from tallymq._base.call_sites import CallSite, call_site
from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.guard import control
from tallymq._db.guard.checkpoints import PREFIX, Checkpoints
from tallymq._db.guard.commit_effects import CHECK_CONSTRAINTS, CommitEffects
from tallymq._db.guard.control import COMMITS, ENDINGS, Kind, Part
from tallymq._db.guard.history import History
from tallymq._db.guard.intercept import Overrides, unwrapped
from tallymq._db.guard.local_settings import LocalSettings
from tallymq._db.guard.savepoints import Savepoints, Stop
from tallymq._db.guard.swallowed import FailedPublish, drop_failures, last_failures
from tallymq._db.guard.undone import cannot_imitate, early_end, ended_unseen, explain_open_transaction, undone
from tallymq._db.steps import Statement, number

log = logging.getLogger("tallymq")

Run = Callable[[Flow[Any]], Any]

_DUPLICATE = (
    "%s:%d rolls back all of a handler's work because a key exists already, and the message counts as done. If that "
    "does not mean that the work was done before, let the error propagate out of the handler"
)
_SETTING_STAYS = (
    "%s:%d runs with a local setting that the last commit could not end, because set_config() computed its name or its "
    "scope. Give both as literals or as parameters"
)
_CLEANUPS = {Kind.ROLLBACK, Kind.ROLLBACK_TO, Kind.RELEASE}

_guards: dict[int, Guard] = {}
"""The active guards, by the id() of their connection, because not every connection can be hashed."""
_current: ContextVar[tuple[weakref.ref[Guard], ...]] = ContextVar("tallymq guards", default=())
_running_own = ContextVar("tallymq guard that runs its own statements", default=0)


@dataclass(slots=True)
class Hooks:
    """What an adapter has installed on a connection for a guard."""

    stop: Stop
    is_open: Callable[[], bool]
    """Returns False if the database has reported that the transaction is over. It does no I/O."""
    checkpoints: Checkpoints | None = None
    execute: Callable[[Statement], object] | None = None
    """Runs a statement just before one of the application's, if the adapter cannot do so at that moment."""
    listeners: Callable[[], list[object]] = list
    """Returns the application's listeners on an ORM's session or connection."""


class Observer(Protocol):
    """What a driver's hooks report to: a `Guard`, or the `_Beneath` that watches the driver for an ORM's guard."""

    run: Run

    def overrides(self) -> Overrides:
        """Return the replacements of the methods that end a transaction."""

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:
        """Check a text of SQL, and pass the text or its replacement to `send`."""

    def note(self, sql: object) -> Callable[[], None]:
        """Check SQL that cannot be replaced, without I/O. Return a function to call once the SQL has succeeded."""


class Guardable(Protocol):
    """What a guard needs of an adapter."""

    dialect: str
    is_async: bool

    def execute(self, connection: Any, statement: Statement) -> Any: ...

    def mark(self) -> Statement | None: ...

    def hook(self, connection: Any, guard: Any) -> Hooks: ...


class Checked(NamedTuple):
    """A text of SQL that the guard has allowed, with any COMMIT or ROLLBACK replaced."""

    sql: Any
    parts: list[Part]
    """The statements of `sql`."""
    from_commit: tuple[Part, ...] = ()
    """If a savepoint replaces a COMMIT, that savepoint and the statements after it. They are recorded only once the
    whole text has succeeded.
    """


def guard_of(connection: object) -> Guard | None:
    """Return the guard of the connection's transaction."""
    return _guards.get(id(unwrapped(connection)))


def current_guards() -> list[Guard]:
    """Return the guards of the transactions that the calling code runs in."""
    return [guard for each in _current.get() if (guard := each()) and _guards.get(guard._key) is guard]


def call_for_effect(db: object, call: Callable[[], object]) -> Flow[Any]:
    """Call the application's code for a saga, under the guard of `db` if it has one.

    The code cannot roll back what the client wrote before the call. If it rolls back all its own work, the attempt
    fails, even after a duplicate-key error.
    """
    guard = guard_of(db)
    return (yield call()) if guard is None else (yield from guard.call(call, needs_effect=True))


def leave(plain: Any, kind: object, *_error: object) -> object:
    """Override the end of `with connection:`."""
    return plain.__self__.commit() if kind is None else plain.__self__.rollback()


def checking(guard: Observer) -> Callable[..., Any]:
    """Return an override for a method whose first argument is a text of SQL, followed by its parameters."""

    def override(plain: Callable[..., object], query: object, *others: object, **named: object) -> Any:
        return guard.run(guard.statement(query, lambda sql: plain(sql, *others, **named), others))

    return override


def noting(guard: Observer, sql: str = control.UNKNOWN_CALL) -> Callable[..., Any]:
    """Return an override for a method that may write but has no SQL text to check, such as COPY."""

    def override(plain: Callable[..., object], /, *arguments: object, **named: object) -> Any:
        return guard.run(guard.statement(sql, lambda _sql: plain(*arguments, **named)))

    return override


class Guard:
    """Guards an open transaction until `stop`. Rolling back a savepoint withdraws its messages from `messages`.

    Args:
        intercepts: False for the client's `guard=False`. Commits are then real, and the guard only watches.
        expects_rollbacks: Whether each call begins with a checkpoint.
        is_shared: Whether the transaction holds the inbox rows of several messages. A real commit would mark them all
            as done, so whatever may cause a commit is refused.
        has_queried: Whether the owner has run a query in the transaction.
    """

    def __init__(
        self,
        adapter: Guardable,
        connection: object,
        messages: list[Any],
        *,
        intercepts: bool = True,
        expects_rollbacks: bool = False,
        is_shared: bool = False,
        has_queried: bool = True,
    ) -> None:
        self.dialect = adapter.dialect
        self.execute = functools.partial(adapter.execute, connection)
        self.run: Run = flows.run_async if adapter.is_async else flows.run
        self.messages = messages
        self.savepoints = Savepoints.over(messages)
        self.only_watches = not intercepts and not is_shared
        self.is_rolled_back = False
        """Whether the whole transaction was rolled back, including the rows that the client wrote at its start."""
        self.is_broken = False
        """Whether work is lost that the application counts on. The transaction must not commit."""
        self.has_given_up = False
        """Whether a call has rolled back its work and returned normally. The attempt must fail, and be retried."""
        self.duplicates: set[str] = set()
        """The duplicate-key errors after which a call has rolled back all its work and returned normally."""
        self.cannot_share = False
        """Whether the handler has done something that requires a separate transaction for each message."""
        self.may_have_committed = self.only_watches
        """Whether the application may have committed out of the guard's reach."""
        self.is_in_call = self._lacked_checkpoint = self._has_messages_elsewhere = False
        self._has_flushed_last = False
        self.is_idle = False
        """Whether no statement has followed the application's last commit or rollback. If so, the application believes
        that no transaction is open.
        """
        self.has_ended = False
        """Whether the transaction was seen to be over."""
        self.refusal_until_rollback: Callable[[], Exception] | None = None
        """Set while the application must roll back before it commits or returns from its call."""
        self._refusal: Callable[[], Exception] | None = None
        self._warnings: list[tuple[int, object, str]] = []
        self._duplicate_site: CallSite | None = None
        self._failures: list[FailedPublish] = []
        self._own_turn = threading.RLock()
        self._connection = connection
        self._mark = adapter.mark()
        self._intercepts = intercepts
        self._expects_rollbacks = expects_rollbacks and intercepts
        self._is_shared = is_shared
        self._key = id(unwrapped(connection))
        self._hooks = adapter.hook(connection, self)
        self._effects: CommitEffects | None = None
        if self.dialect == "postgresql" and not self.only_watches:
            settings = LocalSettings(self._hooks.execute or self.execute, has_queried=has_queried)
            self._effects = CommitEffects(self.execute, settings)
        self._checkpoints = self._hooks.checkpoints or Checkpoints(self.dialect, self.execute)
        self.history = History(self._checkpoints)
        _guards[self._key] = self
        # The variable is never reset, because a framework may leave the block in another context.
        _current.set(tuple(map(weakref.ref, (*current_guards(), self))))

    # For the owner of the transaction

    def add(self, message: object) -> None:
        """Queue a message."""
        self.history.published()
        self.messages.append(message)

    def note_message(self) -> None:
        """Record a message that is queued elsewhere than in `messages`: by a bound session or by Django."""
        self._has_messages_elsewhere = True
        for failure in last_failures(self.messages):
            failure.is_excused = True
        self.history.published()

    def warn_if_kept(self, text: str) -> None:
        """Log a warning before the commit, unless a rollback withdraws the message that was just queued."""
        if self.messages:
            self._warnings.append((len(self.messages) - 1, self.messages[-1], text))

    def call(self, function: Callable[[], object], *, needs_effect: bool = False) -> Flow[Any]:
        """Call a handler or a task. A rollback inside the call is meant to undo only the call's own work."""
        with self._own_statements():
            if self._effects is not None:
                # In a group commit, the previous call would have had a commit of its own, which ends its local
                # settings.
                yield from self._effects.end(with_tables=False, has_work=self.history.has_uncommitted_work)
            if self._expects_rollbacks:
                yield from self._checkpoints.set()
            elif self._checkpoints.is_set:
                yield from self._checkpoints.release()
        self.history, self.is_in_call, self.is_idle = History(self._checkpoints), True, False
        result = yield function()
        self._require_no_rollback_due()
        # Keep this call's failed publishes now, so that a message of the next call does not excuse them.
        self._failures += [copy.copy(each) for each in last_failures(self.messages)]
        if self.history.has_no_effect:
            cause = self.history.cause
            if cause is not None and errors.is_duplicate(cause) and not needs_effect:
                self.duplicates.add(str(errors.original(cause)))
                self._duplicate_site = self.history.rollback_site
            else:
                self.has_given_up = True
        return result

    def needs_repeat(self, earlier_duplicates: set[str]) -> bool:
        """Return whether to run the calls again at once, with `expects_rollbacks`.

        They run again if a call rolled back when it had no checkpoint to return to. They also run again after a
        duplicate-key error that the previous run did not meet. Only a key that is taken in both runs shows that the
        work was done before. A key that is taken once may mean that the call lost a race for it.
        """
        lacked_checkpoint = self._lacked_checkpoint and not self._expects_rollbacks and self._intercepts
        return not self.has_given_up and (lacked_checkpoint or not self.duplicates <= earlier_duplicates)

    def listeners(self) -> list[object]:
        """See `Hooks`."""
        return self._hooks.listeners()

    def flush(self, *, is_last: bool) -> Flow[None]:
        """Have an ORM prepare for a commit, between the calls of a group or after the last call."""
        if self._has_flushed_last:
            return
        yield from self._checkpoints.flush(is_repeat=self.history.are_changes_committed)
        if is_last:
            self._has_flushed_last = True
            self._checkpoints.prepare_real_commit()

    def finish(self) -> Flow[None]:
        """Before `stop`, flush an ORM whose application has committed. Its listeners may still publish.

        Otherwise releasing the checkpoint would flush a session's last objects before its listeners have seen them.
        """
        if not self.is_broken and (self._checkpoints.is_set or self.history.has_committed):
            if self._effects is not None:
                self._effects.unknown.clear()
            yield from self.flush(is_last=True)

    def explain(self, error: BaseException) -> None:
        """Add a note about `guard=False` to an error of the application, if a real commit would have avoided it."""
        if self.history.has_committed:
            explain_open_transaction(error)

    def stop(self) -> None:
        """Remove the hooks: the application's part of the transaction is over."""
        del _guards[self._key]
        try:
            if not self._is_open() and not self.only_watches:
                self.note_rollback()
        finally:
            self._hooks.stop()
            # The hooks refer to the guard, and such a reference cycle would keep a dropped connection open.
            del self._hooks

    def uses_temporary_tables(self) -> Flow[bool]:
        """After `stop`: return whether a commit between the calls would have emptied or dropped a table."""
        return self._effects is not None and bool((yield from self._effects.cleanups()) or self._effects.unknown)

    def settle(self) -> Flow[None]:
        """After `stop`, make the list of messages final. Raise if the transaction must not commit."""
        warnings = [text for at, each, text in self._warnings if at < len(self.messages) and self.messages[at] is each]
        failures = [*self._failures, *drop_failures(self.messages)]
        if self.is_broken or (self.is_rolled_back and self.messages):
            raise self._ended()
        if self.has_ended and self.only_watches and not self.is_in_call and self.messages:
            raise ended_unseen()
        for text in warnings:
            log.warning("%s", text)
        if self._duplicate_site is not None:
            self._duplicate_site.log_once(logging.WARNING, _DUPLICATE)
        for failure in failures:
            failure.report()
        yield from self._checkpoints.release()
        if self._effects is not None:
            yield from self._effects.settings.apply_durability(has_work=self.history.has_uncommitted_work)
        if self.history.has_committed and self.dialect == "postgresql":
            # After an error that the application caught, COMMIT would roll back silently. This query fails instead.
            yield self.execute(Statement("SELECT 1"))

    def _is_open(self) -> bool:
        is_open = self._hooks.is_open()
        self.has_ended |= not is_open
        return is_open

    def _ended(self) -> Exception:
        if self._refusal is not None:
            return self._refusal()
        # A transaction that has ended may have committed, unless an error or a rollback explains the end. On PostgreSQL
        # neither leaves the connection without a transaction.
        is_explained = self.dialect != "postgresql" and (self.history.has_error or self.history.has_rolled_back)
        return ended_unseen() if self.has_ended and not is_explained else undone()

    @contextmanager
    def _own_statements(self) -> Iterator[None]:
        """Exempt the guard's own statements from its checks. Threads that share the connection take turns."""
        before = _running_own.get()
        _running_own.set(id(self))
        try:
            with self._own_turn:
                yield
        finally:
            _running_own.set(before)

    @property
    def is_running_own(self) -> bool:
        """Whether the calling code is the guard itself. Another task or thread may use the connection meanwhile."""
        return _running_own.get() == id(self)

    # For the connection's methods

    def overrides(self, run: Run | None = None) -> Overrides:
        """See `Observer`."""
        if self.only_watches:
            return {}
        run = run or self.run

        async def enter_async(_plain: object) -> object:
            return self._connection

        def close(plain: Callable[..., object], **named: object) -> object:
            if self.history.has_committed:
                return run(self._close())
            self.history.has_rolled_back = True
            return plain(**named)

        return {
            "commit": lambda _plain: run(self.commit()),
            "rollback": lambda _plain: run(self.rollback()),
            "close": close,
            "__enter__": lambda _plain: self._connection,
            "__exit__": leave,
            "__aenter__": enter_async,
            "__aexit__": leave,
        }

    def commit(self) -> Flow[None]:
        """Do all that a commit does, except to end the transaction."""
        self._require_usable()
        yield from self._checkpoints.flush()
        yield from self._imitate_commit()
        yield from self.set_checkpoint()

    def set_checkpoint(self) -> Flow[None]:
        """Set a checkpoint, so that a later rollback by the application keeps the work done so far."""
        self._require_usable()
        with self._own_statements():
            yield from self._checkpoints.set()
        self._committed()

    def _require_no_rollback_due(self) -> None:
        if self.refusal_until_rollback is not None:
            raise self.refuse_with(self.refusal_until_rollback)

    def _committed(self) -> None:
        self._require_no_rollback_due()
        if not self._intercepts:
            self.require_single("A commit")
        self.history.committed()
        self.is_idle = True

    def _imitate_commit(self) -> Flow[bool]:
        """Imitate the side effects of COMMIT. Return whether there were any, even if they cannot be imitated."""
        if self._effects is None:
            return False
        with self._own_statements():
            try:
                yield self.execute(CHECK_CONSTRAINTS)
            except Exception as error:
                # A COMMIT that fails rolls back. After an earlier error that the application has caught, the
                # transaction stays aborted instead, so that the application cannot go on as if it had committed.
                if errors.IN_FAILED_TRANSACTION not in errors.codes(error):
                    self.history.failed(error)
                    yield from self.rollback()
                raise
            return (yield from self._effects.end(with_tables=True, has_work=self.history.has_uncommitted_work))

    def rollback(self) -> Flow[None]:
        """Go back to the last checkpoint.

        If that fails, the error is raised later, so that it does not hide an error of the application.
        """
        loses_work = self._note_own_rollback()
        try:
            with self._own_statements():
                if self._checkpoints.is_set:
                    yield from self._checkpoints.restore()
                else:
                    if loses_work:
                        self.note_rollback()
                    self._lacked_checkpoint = True
                    yield from self._checkpoints.restart()
                    if not loses_work and self._mark is not None:
                        yield self.execute(self._mark)
        except BaseException as error:
            self.is_broken = True
            if not isinstance(error, Exception):
                raise

    def _note_own_rollback(self) -> bool:
        """Record the application's rollback. Return whether a rollback of the whole transaction would lose work."""
        self.refusal_until_rollback = None
        self.is_idle = self.history.has_committed
        if self._effects is not None:
            self._effects.settings.forget()
        # A handler's transaction begins with its inbox rows. A block's transaction may have only read so far.
        return self.history.rolls_back() or self.is_in_call or self.history.has_committed

    def _close(self) -> Flow[None]:
        """Imitate close(): undo what followed the last commit. If that loses any work, nothing may commit."""
        drops_work = self.history.has_certain_work
        yield from self.rollback()
        self.is_broken |= drops_work

    def refuse(self, what: str) -> Exception:
        """Return the error for an attempt to end the transaction early, and forbid the transaction to commit.

        A program that catches the error may repeat its work, which would then be applied twice.
        """
        return self.refuse_with(functools.partial(early_end, what))

    def refuse_imitation(self, what: str) -> Exception:
        """Return the error for a commit that a checkpoint cannot stand in for. Nothing may commit."""
        return self.refuse_with(functools.partial(cannot_imitate, what))

    def require_single(self, what: str) -> None:
        """Raise if several messages share the transaction. The inbox then runs each in a transaction of its own."""
        if self._is_shared:
            self.cannot_share = True
            raise self.refuse(what)

    def refuse_with(self, refusal: Callable[[], Exception]) -> Exception:
        """Return the error that `refusal` creates. Nothing may commit, even if the application catches it."""
        self.is_broken, self._refusal = True, self._refusal or refusal
        return refusal()

    def note_ignored_commit(self) -> None:
        """Record a commit that could set no checkpoint. A later rollback would undo more than intended."""
        self._committed()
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

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:
        """See `Observer`."""
        checked = yield from self.check(sql, parameters)
        try:
            result = yield send(checked.sql)
        except Exception as error:
            self.savepoints.failed(checked.parts)
            self.failed(checked, error)
            raise
        self.savepoints.executed(checked.parts)
        yield from self.succeeded(checked)
        return result

    def note(self, sql: object) -> Callable[[], None]:
        """See `Observer`."""
        parts = control.parts_of(self.dialect, sql)
        if not self.is_running_own:
            self._admit(parts)
            self.record(parts)
        return functools.partial(self.savepoints.executed, parts)

    def check(self, sql: Any, parameters: object) -> Flow[Checked]:
        """Check a text of SQL, and return what to send in its place. Raises ConfigurationError."""
        found = control.readings(self.dialect, sql)
        parts = next(iter(found.values()))
        if self.is_running_own:
            return Checked(sql, parts)
        if len(found) > 1:
            with self._own_statements():
                answer = yield (self._hooks.execute or self.execute)(Statement(control.BACKSLASH_ESCAPES[self.dialect]))
            parts = found[bool(number(answer.rows[0][0]))]
        self._admit(parts)
        if self._effects is not None:
            yield from self._note_effects(self._effects, parts, parameters)
        if self.only_watches or not control.ending_in(parts):
            self.record(parts)
            return Checked(sql, parts)
        is_rollback = [each.kind for each in parts] == [Kind.ROLLBACK]
        checked = self._instead_of_rollback() if is_rollback else self._instead_of_commits(parts)
        return checked if isinstance(sql, str) else checked._replace(sql=checked.sql.encode(errors="surrogateescape"))

    def failed(self, checked: Checked, error: BaseException) -> None:
        """Record the driver's error for a text."""
        self.history.failed(error)
        if len(checked.from_commit) > 1:
            self.refuse_imitation("A script has failed, and it is unknown whether before or after its COMMIT")

    def succeeded(self, checked: Checked) -> Flow[None]:
        """After a text of SQL has succeeded, complete the commits in it that savepoints have replaced."""
        if not checked.from_commit:
            return
        if (yield from self._imitate_commit()):
            if len(checked.from_commit) > 1:
                raise self.refuse_imitation("A script goes on after a COMMIT that ends SET LOCAL or empties a table")
            with self._own_statements():
                yield self.execute(Statement(checked.from_commit[0].text))
        for part in checked.from_commit:
            if part.name.startswith(PREFIX):
                self._checkpoints.adopt(part.name)
                self._committed()
            else:
                self.record([part])

    def record(self, parts: list[Part]) -> None:
        """Record statements that go to the database as they are. Raises ConfigurationError."""
        for part in parts:
            self.history.ran(part)
            if part.kind is Kind.PROCEDURE:
                self.require_single("A stored procedure that commits")
                self.may_have_committed = True
            elif part.kind in ENDINGS:
                if not self.only_watches:
                    raise self.refuse(part.name)
                # After a COMMIT statement, only the database can tell whether the messages can still follow.
                self.has_ended |= part.kind is Kind.ROLLBACK
            elif part.name:
                self.note_savepoint(part.name)
                if self._effects is not None:
                    self._effects.settings.savepoints.executed([part])

    def _admit(self, parts: list[Part]) -> None:
        self.is_idle = False
        if self.only_watches:
            self._is_open()
        elif parts[0].kind not in _CLEANUPS:
            self._require_usable()

    def _require_usable(self) -> None:
        if self.is_broken or not self._is_open():
            self.is_broken = True
            raise self._ended()

    def _note_effects(self, effects: CommitEffects, parts: list[Part], parameters: object) -> Flow[None]:
        with self._own_statements():
            only_sets = yield from effects.note(parts, parameters)
        if only_sets:
            return
        if effects.unknown:
            raise self.refuse_imitation(next(iter(effects.unknown.values())))
        if effects.settings.outlasts_commit:
            self.require_single("A commit that ends a local setting")
            call_site().log_once(logging.WARNING, _SETTING_STAYS)

    def _instead_of_commits(self, parts: list[Part]) -> Checked:
        """Put a savepoint in the place of each COMMIT, and of each BEGIN that commits."""
        if refused := control.ending_in([each for each in parts if each.kind not in COMMITS]):
            raise self.refuse(refused)
        sent: list[Part] = []
        from_commit: list[Part] = []
        for part in parts:
            if part.kind in COMMITS:
                name = self._checkpoints.next_name()
                sent.append(Part(Kind.SAVEPOINT, name, f" SAVEPOINT {name}{';' * (len(parts) > 1)}"))
            else:
                sent.append(part)
            if part.kind is Kind.BEGIN and len(sent) == 1:
                # This BEGIN is the first statement, so nothing before it can fail. Its checkpoint counts at once, and a
                # rollback after a later failure goes back to it.
                self._checkpoints.adopt(sent[0].name)
                self._committed()
            elif from_commit or part.kind in COMMITS:
                from_commit.append(sent[-1])
            if part.kind not in COMMITS and (not from_commit or part.kind is Kind.PROCEDURE):
                self.record([part])
        return Checked("".join(each.text for each in sent), sent, tuple(from_commit))

    def _instead_of_rollback(self) -> Checked:
        loses_work = self._note_own_rollback()
        if self._checkpoints.name:
            sql = f"ROLLBACK TO SAVEPOINT {self._checkpoints.name}"
        else:
            # The other databases also lose the block's mark.
            if loses_work or self.dialect != "postgresql":
                self.note_rollback()
            self._lacked_checkpoint = True
            self.is_broken |= self._has_messages_elsewhere or self.dialect == "sqlite"
            sql = "ROLLBACK" if self.dialect == "sqlite" else "ROLLBACK AND CHAIN"
        return Checked(sql, control.parts_of(self.dialect, sql))
