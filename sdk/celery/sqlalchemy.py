"""`{"transactional": Sessions(tally, sessions)}`: tasks go out with the commit of SQLAlchemy sessions.

`delay()` takes no session, so the sessions that a thread or an asyncio task has used are kept in a context variable.

A session begins a transaction with its first query, and one that only reads is usually closed without a commit. Its
tasks wait like any others, since it may still write. If it is closed without having changed anything, they are sent.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Unpack

from sqlalchemy import event
from sqlalchemy.engine import Connection
from sqlalchemy.orm import (
    ORMExecuteState,
    Session,
    SessionTransaction,
    SessionTransactionOrigin,
    scoped_session,
    sessionmaker,
)

from tallymq._db.drivers.asyncio_kinds import async_scoped_session, async_sessionmaker
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError
from tallymq.types import MessageOptions

log = logging.getLogger("tallymq")


@dataclass(slots=True)
class _Transaction:
    """The outermost transaction of a session."""

    session: weakref.ref[Session]
    needs_commit: bool = False
    """Whether the program began it or has called `commit()` or `rollback()`, or it has written."""
    has_queried: bool = False
    """Whether it did more than reload attributes, as `order.id` after `commit()` does."""
    has_ended: bool = False
    tasks: list[tuple[str, bytes, MessageOptions]] = field(default_factory=list)
    """Those to send if it is closed and needs no commit."""

    def __del__(self) -> None:
        if self.tasks:
            log.warning("%d tasks were not sent, because their session was never committed or closed", len(self.tasks))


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
        event.listen(session_class, "do_orm_execute", self._before_query)
        event.listen(session_class, "after_rollback", self._require_commit)
        event.listen(session_class, "before_commit", self._require_commit, insert=True)
        # First, so that a task from the application's own listener is sent at once.
        event.listen(session_class, "after_commit", self._after_commit, insert=True)
        event.listen(session_class, "after_transaction_end", self._after_end)
        self._watch_discarded_changes(session_class)

    def client(self) -> Tally:
        """Return the client."""
        return self._tally

    def in_transaction(self) -> bool:
        """Return whether the caller has a transaction that carries tasks."""
        return self._current() is not None

    def publish(self, topic: str, body: bytes, **options: Unpack[MessageOptions]) -> None:
        """Publish with that transaction."""
        session = self._current()
        assert session is not None
        self._tally.publish(session, topic, body, **options)
        transaction = self._transaction_of(session)
        transaction.needs_commit |= _has_changes(session)
        if not transaction.needs_commit:
            transaction.tasks.append((topic, body, options))

    @contextmanager
    def transaction(self) -> Iterator[Session]:
        """Open a transaction. Raises ConfigurationError for async sessions."""
        if not isinstance(self._sessions, sessionmaker | scoped_session):
            raise ConfigurationError("An InboxTask needs blocking sessions.", hint="Give the worker a sessionmaker.")
        with self._sessions() as session:
            # A scoped session may have a transaction left from an earlier task.
            session.close()
            with session.begin():
                yield session

    def _current(self) -> Session | None:
        """Return the latest session that needs a commit, or else the latest that has queried."""
        reader = None
        for transaction in reversed(self._used.get()):
            session = None if transaction.has_ended else transaction.session()
            if session is None or not session.in_transaction():
                continue
            if transaction.needs_commit or _has_changes(session):
                return session
            if transaction.has_queried and reader is None:
                reader = session
        return reader

    def _transaction_of(self, session: Session) -> _Transaction:
        if self not in session.info:
            session.info[self] = _Transaction(weakref.ref(session))
        found: _Transaction = session.info[self]
        return found

    def _use(self, session: Session) -> None:
        """Make a session the caller's latest. A framework may have begun it in another thread."""
        transaction, used = session.info.get(self), self._used.get()
        if transaction is not None and not (used and used[-1] is transaction):
            others = (each for each in used if each is not transaction and not each.has_ended and each.session())
            self._used.set((*others, transaction))

    def _after_create(self, session: Session, transaction: SessionTransaction) -> None:
        self._transaction_of(session).needs_commit |= transaction.origin is not SessionTransactionOrigin.AUTOBEGIN
        self._use(session)

    def _before_query(self, state: ORMExecuteState) -> None:
        is_reload = state.is_column_load or state.is_relationship_load
        self._transaction_of(state.session).has_queried |= not is_reload
        self._use(state.session)

    def _watch_discarded_changes(self, session_class: type[Session]) -> None:
        """Note the unflushed changes that `close()` discards. The class belongs to one sessionmaker alone.

        No event reports `delete()`, and `expunge_all()` forgets the deletions before `close()` fires any event.
        """
        discard = session_class.expunge_all

        def expunge_all(session: Session) -> None:
            if _has_changes(session):
                self._require_commit(session)
            discard(session)

        session_class.expunge_all = expunge_all  # type: ignore[method-assign,assignment]

    def _require_commit(self, session: Session) -> None:
        if self in session.info:
            session.info[self].needs_commit = True

    def _after_begin(self, session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
        transaction = session.info.get(self)

        def note_write(_connection: Connection, _cursor: object, statement: str, *_others: object) -> None:
            if transaction is not None and not _only_reads(statement):
                transaction.needs_commit = True

        if transaction is not None and not transaction.needs_commit:
            event.listen(connection, "before_cursor_execute", note_write)

    def _after_commit(self, session: Session) -> None:
        if not session.in_nested_transaction() and self in session.info:
            committed = session.info.pop(self)
            committed.has_ended, committed.tasks = True, []

    def _after_end(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None and self in session.info:
            ended = session.info.pop(self)
            tasks, ended.tasks, ended.has_ended = ended.tasks, [], True
            for topic, body, options in [] if ended.needs_commit else tasks:
                self._tally.publish(topic, body, **options)


def _has_changes(session: Session) -> bool:
    return bool(session.new or session.dirty or session.deleted)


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
