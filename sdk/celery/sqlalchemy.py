"""`{"transactional": Sessions(tally, sessions)}`: tasks go out with the commit of SQLAlchemy sessions.

`delay()` takes no session, so the sessions that a thread or an asyncio task has used are kept in a context variable.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Unpack

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin, scoped_session, sessionmaker

from tallymq.client import Tally
from tallymq.databases.asyncio_kinds import async_scoped_session, async_sessionmaker
from tallymq.exceptions import ConfigurationError
from tallymq.types import MessageOptions


@dataclass(slots=True)
class _Transaction:
    """The outermost transaction of a session."""

    session: weakref.ref[Session]
    carries_tasks: bool
    """Whether the program began it, or it has written. One that a mere read began is often never committed."""
    has_ended: bool = False


class Sessions:
    """Makes `task.delay()` wait for the commit of the session that the caller has used last.

    Args:
        tally: A client with `group=` and `checker=`. The sessions are bound to it.
        sessions: A `sessionmaker`, `scoped_session` or `async_sessionmaker`.

    Raises:
        ConfigurationError: The client is no `Tally` or has no `checker`, or `sessions` is of another type.

    Example:
        app.conf.broker_transport_options = {"transactional": Sessions(tally, sessions)}
    """

    def __init__(self, tally: Tally, sessions: object) -> None:
        given: object = tally
        if not isinstance(given, Tally):
            raise ConfigurationError("Sessions takes a Tally, also for async sessions: delay() is a blocking call.")
        self._tally = tally
        self._sessions = sessions
        self._used: ContextVar[tuple[_Transaction, ...]] = ContextVar("tallymq sessions", default=())
        session_class = _class_of(sessions)
        tally.bind(session_class)
        event.listen(session_class, "after_transaction_create", self._after_create)
        event.listen(session_class, "after_begin", self._after_begin)
        event.listen(session_class, "after_attach", lambda session, _instance: self._use(session))
        event.listen(session_class, "do_orm_execute", lambda state: self._use(state.session))
        # First, so that a task from the application's own listener is sent at once.
        event.listen(session_class, "after_commit", self._after_commit, insert=True)
        event.listen(session_class, "after_transaction_end", self._after_end, insert=True)

    def client(self) -> Tally:
        """Return the client."""
        return self._tally

    def in_transaction(self) -> bool:
        """Return whether the caller has a transaction that carries tasks."""
        return self._current() is not None

    def publish(self, topic: str, body: bytes, **options: Unpack[MessageOptions]) -> None:
        """Publish with that transaction."""
        self._tally.publish(self._current(), topic, body, **options)

    @contextmanager
    def transaction(self) -> Iterator[Session]:
        """Open a transaction. Raises ConfigurationError for async sessions."""
        if not isinstance(self._sessions, sessionmaker | scoped_session):
            raise ConfigurationError("An InboxTask needs blocking sessions.", hint="Give the worker a sessionmaker.")
        with self._sessions() as session:
            # A scoped session may have a transaction left from an earlier task.
            session.rollback()
            with session.begin():
                yield session

    def _current(self) -> Session | None:
        for transaction in reversed(self._used.get()):
            session = None if transaction.has_ended else transaction.session()
            if session is not None and (transaction.carries_tasks or session.new or session.dirty or session.deleted):
                return session
        return None

    def _use(self, session: Session) -> None:
        """Make a session the caller's latest. A framework may have begun it in another thread."""
        transaction, used = session.info.get(self), self._used.get()
        if transaction is not None and not (used and used[-1] is transaction):
            others = (each for each in used if each is not transaction and not each.has_ended and each.session())
            self._used.set((*others, transaction))

    def _after_create(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            session.info[self] = _Transaction(weakref.ref(session), carries_tasks=False)
        if transaction.origin is not SessionTransactionOrigin.AUTOBEGIN and self in session.info:
            session.info[self].carries_tasks = True
        self._use(session)

    def _after_begin(self, session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
        transaction = session.info.get(self)

        def note_write(_connection: Connection, _cursor: object, statement: str, *_others: object) -> None:
            if transaction is not None and not _only_reads(statement):
                transaction.carries_tasks = True

        if transaction is not None and not transaction.carries_tasks:
            event.listen(connection, "before_cursor_execute", note_write)

    def _after_commit(self, session: Session) -> None:
        if not session.in_nested_transaction() and self in session.info:
            session.info.pop(self).has_ended = True

    def _after_end(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None and self in session.info:
            session.info.pop(self).has_ended = True


def _only_reads(statement: str) -> bool:
    words = statement.upper().replace("(", " ").split()
    is_query = bool(words) and words[0] in {"SELECT", "WITH", "SHOW", "SET", "PRAGMA", "BEGIN"}
    return is_query and {"INSERT", "UPDATE", "DELETE", "MERGE"}.isdisjoint(words)


def _class_of(sessions: Any) -> type[Session]:  # noqa: ANN401 - checked here
    maker = sessions.session_factory if isinstance(sessions, scoped_session | async_scoped_session) else sessions
    if isinstance(maker, async_sessionmaker):
        # A subclass, since listeners on the default class would fire for every session of the process.
        base = maker.kw.get("sync_session_class") or maker.class_.sync_session_class
        found: type[Session] = type("TaskSession", (base,), {})
        maker.configure(sync_session_class=found)
        return found
    if not isinstance(maker, sessionmaker):
        raise ConfigurationError("Sessions takes a sessionmaker, a scoped_session or an async_sessionmaker.")
    return maker.class_
