"""Guards the transaction of an SQLAlchemy connection or session.

The async classes pass their calls on to the blocking ones, in a greenlet, so it is those that are overridden.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Self

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_only, greenlet_spawn

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.checkpoints import Checkpoints
from tallymq._db.guard import Guard, Hooks
from tallymq._db.intercept import intercept
from tallymq._db.savepoints import Stop
from tallymq._sqlalchemy.events import follow, is_undone, release_quietly, report_to


class Guarded:
    """The hooks of one transaction. `db` is the application's object, and `target` the blocking one behind it."""

    def __init__(self, db: object, target: Connection | Session, connection: Connection, guard: Guard) -> None:
        self._db = db
        self._target = target
        self._guard = guard
        self._is_async = db is not target
        self._overrides = dict(guard.overrides(_run_in_greenlet if self._is_async else None))
        self._stops = [intercept(target, {**self._overrides, "begin": self._begin, "close": self._close})[1]]
        if self._is_async:
            of_async = {name: each for name, each in guard.overrides().items() if name.startswith("__a")}
            self._stops.append(intercept(db, of_async)[1])
        self._connection_stops: list[Stop] = []
        self._watch(connection)
        if isinstance(target, Session):
            event.listen(target, "after_begin", self._after_begin)
            self._stops.append(lambda: event.remove(target, "after_begin", self._after_begin))

    def hooks(self) -> Hooks:
        """Return what the guard needs."""
        target = self._target
        checkpoints = _SessionCheckpoints(target, self._guard, self) if isinstance(target, Session) else None
        return Hooks(self._db, self._stop, lambda: not is_undone(self._connection), checkpoints)

    def _watch(self, connection: Connection) -> None:
        guard, self._connection = self._guard, connection

        def roll_back(plain: Callable[[], object]) -> None:
            # Such as the rollback after a failed flush. The session's later statements use another connection.
            guard.note_rollback()
            plain()

        of_pool = {"commit": lambda _plain: guard.note_ignored_commit(), "rollback": roll_back}
        self._connection_stops = [
            follow(guard.savepoints, self._target, connection),
            report_to(guard, connection),
            intercept(connection.connection, of_pool)[1],
        ]
        if connection is not self._target:
            ends = {name: self._overrides[name] for name in ("commit", "rollback")}
            self._connection_stops.append(intercept(connection, ends)[1])

    def _after_begin(self, _session: Session, transaction: SessionTransaction, connection: Connection) -> None:
        """Follow a session to its next connection, however its last transaction ended."""
        if transaction.parent is None and self._is_successor(connection):
            _stop_all(self._connection_stops)
            self._watch(connection)

    def _is_successor(self, connection: Connection) -> bool:
        watched = self._connection
        return connection.engine is watched.engine or (watched.closed and connection.engine.url == watched.engine.url)

    def restart(self, session: Session) -> None:
        """Roll a session back, and guard its next transaction."""
        _stop_all(self._connection_stops)
        Session.rollback(session)
        Session.begin(session)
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
        return _Begun(self._target) if self._target.in_transaction() else plain()

    def _close(self, plain: Callable[[], object]) -> object:
        if self._guard.is_in_call and not self._guard.history.has_committed:
            # After scoped_session.remove(), the handler would commit in a new session, on every attempt.
            raise self._guard.refuse("close() or remove()")
        return self._overrides["close"](plain)

    def _stop(self) -> None:
        _stop_all(self._connection_stops)
        _stop_all(self._stops)


def _stop_all(stops: list[Stop]) -> None:
    while stops:
        stops.pop()()


def _run_in_greenlet(flow: Flow[Any]) -> Any:
    return await_only(flows.run_async(flow))


class _Begun:
    """What begin() returns inside a guarded transaction: it runs from one checkpoint to the next."""

    def __init__(self, target: Connection | Session) -> None:
        self._target = target
        self.is_active = True
        target.commit()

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
    """Uses the session's own savepoints: they restore its objects, and a failed flush rolls back no further."""

    def __init__(self, session: Session, guard: Guard, guarded: Guarded) -> None:
        super().__init__(guard.dialect, guard.execute)
        self._session = session
        self._guarded = guarded
        self._nested: SessionTransaction | None = None

    @property
    def is_set(self) -> bool:
        return self._nested is not None or bool(self.name)

    @property
    def has_unflushed(self) -> bool:
        return bool(self._session.new or self._session.dirty or self._session.deleted)

    def next_statement(self) -> str:
        self._nested = None
        return super().next_statement()

    def set(self) -> Flow[None]:
        yield from self.release()
        yield self._guarded.call(self._begin_nested)
        if self._session.expire_on_commit:
            self._session.expire_all()

    def _begin_nested(self) -> None:
        self._nested = self._session.begin_nested()
        # This sends SAVEPOINT, which must precede what the application runs on the connection itself.
        self._session.connection()

    def release(self) -> Flow[None]:
        if self._nested is not None and self._nested is self._session.get_nested_transaction():
            yield self._guarded.call(release_quietly, self._nested)
        self.forget()

    def forget(self) -> None:
        super().forget()
        self._nested = None

    def restore(self) -> Flow[None]:
        if self._nested is None:
            # A COMMIT statement has set this checkpoint, unknown to the session.
            self._session.expunge_all()
            yield from super().restore()
            return
        yield self._guarded.call(self._nested.rollback)
        self._session.expire_all()
        yield self._guarded.call(self._begin_nested)

    def restart(self) -> Flow[None]:
        yield self._guarded.call(self._guarded.restart, self._session)
