"""Guards the transaction of an SQLAlchemy connection or session.

SQLAlchemy's async classes pass their calls on to the blocking classes, in a greenlet. So the methods of the blocking
classes are overridden. A warning from the flush of an overridden `commit()` therefore names a file of the client. The
application sees its own line if it calls `flush()` first.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Self

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_only, greenlet_spawn

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db import patches
from tallymq._db.adapter import Adapter, driver_adapter_of
from tallymq._db.guard import FlowRunner, Guard, Hooks
from tallymq._db.guard.beneath import watch_beneath
from tallymq._db.guard.checkpoints import Checkpoints
from tallymq._db.guard.intercept import Overrides, Stop, intercept, stop_all
from tallymq._sqlalchemy.asyncio_kinds import AsyncConnection, AsyncSession
from tallymq._sqlalchemy.events import follow, is_undone, note_last_check, release_quietly, report_to
from tallymq._sqlalchemy.listeners import CommitListeners, of_application
from tallymq._sqlalchemy.scoped import pinned_sessions


class Guarded:
    """The hooks of one transaction. `db` is the application's object, and `target` the blocking object behind it."""

    def __init__(
        self,
        db: object,
        target: Connection | Session,
        connection: Connection,
        guard: Guard,
        blocking: Adapter,
    ) -> None:
        self._blocking = blocking
        self._target = target
        self._guard = guard
        self._is_async = db is not target
        self._run: FlowRunner = _run_in_greenlet if self._is_async else flows.run
        self._overrides = dict(guard.overrides(self._run))
        self._checkpoints = _SessionCheckpoints(target, guard, self) if isinstance(target, Session) else None
        self._stops: list[Stop] = []
        self._connection_stops: list[Stop] = []
        if not guard.only_watches:
            self._override(db, target)
        self._watch(connection)
        if isinstance(target, Session):
            event.listen(target, "after_begin", self._after_begin)
            self._stops.append(self._stop_listening)

    @property
    def is_active(self) -> bool:
        """False once the guard has stopped."""
        return bool(self._stops)

    def hooks(self) -> Hooks:
        """Return what the guard needs."""
        return Hooks(
            stop=self._stop,
            is_open=lambda: not is_undone(self._connection),
            checkpoints=self._checkpoints,
            # A session refuses to give out its connection while its `after_begin` listeners run.
            execute=lambda statement: self.call(self._blocking.execute, self._connection, statement),
            listeners=self._listeners,
        )

    def _listeners(self) -> list[object]:
        targets = dict.fromkeys((self._target, self._connection))
        return of_application(each for target in targets for each in patches.sqlalchemy_all_listeners(target))

    def _override(self, db: object, target: Connection | Session) -> None:
        overrides = {**self._overrides, "begin": self._begin, "close": self._close}
        if (checkpoints := self._checkpoints) is not None:
            overrides["in_nested_transaction"] = lambda plain: plain() and not checkpoints.is_only_savepoint
        self._stops.append(intercept(target, overrides, Connection if checkpoints is None else Session))
        if self._is_async:
            of_async = {name: each for name, each in self._guard.overrides().items() if name.startswith("__a")}
            self._stops.append(intercept(db, of_async, AsyncConnection if checkpoints is None else AsyncSession))

    def override(self, savepoint: SessionTransaction, overrides: Overrides) -> None:
        """Override methods of a savepoint until the guard stops."""
        self._stops.append(intercept(savepoint, overrides))

    def _watch(self, connection: Connection) -> None:
        guard = self._guard
        self._connection = connection
        self._connection_stops = [
            follow(guard.messages.savepoints, self._target, connection, may_end=guard.only_watches),
            report_to(guard, connection, self._run),
        ]
        if guard.only_watches:
            return
        driver = connection.connection.driver_connection
        beneath = [watch_beneath(guard, driver_adapter_of(driver), driver)]

        def roll_back(plain: Callable[[], object]) -> None:
            # A rollback of the pool's connection, as after a failed flush. The connection then returns to its pool, and
            # the session's later statements use another connection.
            guard.transaction.note_real_rollback()
            if connection is not self._target:
                stop_all(beneath)
            plain()

        of_pool = {"commit": lambda _plain: guard.transaction.note_ignored_commit(), "rollback": roll_back}
        self._connection_stops += [lambda: stop_all(beneath), intercept(connection.connection, of_pool)]
        if connection is not self._target:
            ends = {name: self._overrides[name] for name in ("commit", "rollback")}
            self._connection_stops.append(intercept(connection, ends, Connection))

    def _after_begin(self, _session: Session, transaction: SessionTransaction, connection: Connection) -> None:
        """Follow a session to its next connection, however its last transaction ended."""
        if transaction.parent is None and self._is_successor(connection):
            stop_all(self._connection_stops)
            self._watch(connection)

    def _stop_listening(self) -> None:
        if event.contains(self._target, "after_begin", self._after_begin):
            event.remove(self._target, "after_begin", self._after_begin)

    def _is_successor(self, connection: Connection) -> bool:
        watched = self._connection
        return connection.engine is watched.engine or (watched.closed and connection.engine.url == watched.engine.url)

    def restart(self, session: Session) -> None:
        """Roll a session back, and guard its next transaction."""
        stop_all(self._connection_stops)
        if (transaction := session.get_transaction()) is not None:
            while (nested := session.get_nested_transaction()) is not None:
                nested.rollback()
            transaction.rollback()
        self._blocking.begin(session)
        connection = session.connection()
        if not self._connection_stops:
            # get_bind() has chosen another engine.
            self._watch(connection)

    def call(self, function: Callable[..., object], *arguments: object) -> object:
        """Call blocking SQLAlchemy code from a flow."""
        return greenlet_spawn(function, *arguments) if self._is_async else function(*arguments)

    def _begin(self, plain: Callable[..., object], nested: bool = False) -> object:
        if nested:
            return plain(nested=True)
        if not self._target.in_transaction():
            return plain()
        self._run(self._guard.transaction.set_checkpoint())
        return _Begun(self._target)

    def _close(self, plain: Callable[[], object]) -> object:
        history = self._guard.history
        if history.is_of_call and not history.has_committed:
            has_only_read = not (history.has_uncommitted_work or history.has_error)
            if has_only_read and isinstance(self._target, Session) and self._target in pinned_sessions:
                self._target.expunge_all()
                return None
            # After scoped_session.remove(), the handler would commit in a new session, on every attempt.
            raise self._guard.state.refuse("close() or remove()")
        return self._overrides["close"](plain)

    def _stop(self) -> None:
        note_last_check(self._connection)
        stop_all(self._connection_stops)
        stop_all(self._stops)


def _ignore(*_arguments: object) -> None:
    pass


def _run_in_greenlet(flow: Flow[Any]) -> Any:
    return await_only(flows.run_async(flow))


class _Begun:
    """What begin() returns inside a guarded transaction: it runs from one checkpoint to the next."""

    def __init__(self, target: Connection | Session) -> None:
        self._target = target
        self.is_active = True

    def commit(self) -> None:
        self._target.commit()
        self.is_active = False

    def rollback(self) -> None:
        if self.is_active:
            self.is_active = False
            self._target.rollback()

    close = rollback

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_error: object) -> None:
        if kind is not None:
            self.rollback()
            return
        try:
            self.commit()
        except Exception:
            self.rollback()
            raise


class _SessionCheckpoints(Checkpoints):
    """Checkpoints that are the session's own savepoints.

    Rolling back to such a savepoint restores the session's objects, and a failed flush rolls back only that far.
    """

    def __init__(self, session: Session, guard: Guard, guarded: Guarded) -> None:
        super().__init__(guard.link.dialect, guard.link.execute)
        self._session = session
        self._guard = guard
        self._guarded = guarded
        self._nested: SessionTransaction | None = None
        self._unreleased: set[SessionTransaction] = set()
        """Checkpoints that await their release. A savepoint of the application keeps the earlier ones open."""
        self._listeners = CommitListeners(session, guard)
        self._is_outermost = not session.in_nested_transaction()

    @property
    def is_only_savepoint(self) -> bool:
        """Whether the checkpoint is the only savepoint, so that `in_nested_transaction()` must return False.

        The application's listeners call that method in order to ignore savepoints.
        """
        nested = self._nested
        return nested is self._session.get_nested_transaction() and not (
            nested and nested.parent and nested.parent.nested
        )

    @property
    def is_set(self) -> bool:
        return self._nested is not None or bool(self.name)

    @property
    def has_unflushed(self) -> bool:
        return bool(self._session.new or self._session.dirty or self._session.deleted)

    def adopt(self, name: str) -> None:
        self._nested = None
        super().adopt(name)

    def flush(self, *, is_repeat: bool = False) -> Flow[None]:
        if is_repeat and not self._is_outermost:
            # The end of the task's savepoint calls the listeners.
            return
        if self._guarded.is_active and self._listeners.are_paired:
            self._guard.transaction.require_single("A commit of a session with after_commit listeners")
        yield self._guarded.call(lambda: self._listeners.run(is_repeat=is_repeat))

    def prepare_real_commit(self) -> None:
        # The end of a task's savepoint in its caller's transaction is not the real commit.
        if self._is_outermost:
            self._listeners.prepare_real_commit()

    def set(self) -> Flow[None]:
        yield from self.release()
        yield self._guarded.call(self._begin_nested)
        self._listeners.note_checkpoint()
        if self._session.expire_on_commit:
            self._session.expire_all()

    def _begin_nested(self) -> None:
        enclosing = self._session.get_nested_transaction()
        while enclosing is not None and enclosing.nested:
            self._guarded.override(enclosing, {"commit": self._release_enclosing})
            enclosing = enclosing.parent
        self._nested = self._session.begin_nested()
        # This sends SAVEPOINT, which must precede what the application runs on the connection itself.
        self._session.connection()

    def release(self) -> Flow[None]:
        if self._nested is not None:
            self._unreleased.add(self._nested)
        while (nested := self._session.get_nested_transaction()) is not None and nested in self._unreleased:
            self._unreleased.remove(nested)
            yield self._guarded.call(self._release, nested.commit)
        self.forget()

    def _release_enclosing(self, plain: Callable[..., object], **named: object) -> None:
        """Release a savepoint in which the application has committed. Its listeners have seen that commit already."""
        if self.has_unflushed:
            self._listeners.run(is_repeat=False)
        self._release(partial(plain, **named))

    def _release(self, commit: Callable[[], object]) -> None:
        """Release the savepoint without calling the `before_commit` listeners, which `flush` calls."""
        with patches.sqlalchemy_listeners(self._session, before_commit=_ignore):
            release_quietly(self._session, commit)

    def forget(self) -> None:
        super().forget()
        self._nested = None

    def restore(self) -> Flow[None]:
        self._listeners.note_rollback()
        if self._nested is None:
            # A COMMIT statement has set this checkpoint, unknown to the session.
            self._session.expunge_all()
            yield from super().restore()
            return
        yield self._guarded.call(self._roll_back, self._nested)
        self._session.expire_all()
        yield self._guarded.call(self._begin_nested)

    def _roll_back(self, nested: SessionTransaction) -> None:
        """Roll back to the checkpoint, without losing what the application has collected for `after_commit`.

        `after_commit` has not run for the imitated commit yet, and rollback listeners usually discard what was
        collected for it. So they are not called if no work is lost, and otherwise the transaction is refused.
        """
        dispatch = self._session.dispatch
        has_listeners = of_application(dispatch.after_commit) and of_application(
            [*dispatch.after_rollback, *dispatch.after_soft_rollback]
        )
        if not (self._listeners.have_run and has_listeners):
            nested.rollback()
        elif self._guard.history.loss is not None:
            nested.rollback()
            raise self._guard.state.refuse_imitation(
                "A session with after_commit and rollback listeners commits and rolls back"
            )
        else:
            with patches.sqlalchemy_listeners(self._session, after_rollback=_ignore, after_soft_rollback=_ignore):
                nested.rollback()

    def restart(self) -> Flow[None]:
        yield self._guarded.call(self._guarded.restart, self._session)
