"""SQLAlchemy sessions whose commit sends messages.

`before_commit`, `after_commit` and `after_soft_rollback` fire for savepoints too. So a message remembers the savepoints
it was published in; only a savepoint that is rolled back takes its messages along, and only the outermost commit sends.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine, RootTransaction
from sqlalchemy.orm import Session, SessionTransaction, scoped_session, sessionmaker
from sqlalchemy.util import await_only

from tallymq._base.records import Outgoing
from tallymq._base.settings import Settings
from tallymq._runtime.runtime import Runtime
from tallymq._transactions import flows
from tallymq._transactions.flows import Ask, Flow, Work
from tallymq.databases.asyncio_kinds import AsyncSession, async_scoped_session, async_sessionmaker
from tallymq.databases.sqlalchemy import (
    has_changes,
    need_transactions,
    note_changes,
    note_markers,
    rolled_back,
    stack_for,
)
from tallymq.exceptions import ConfigurationError, SimulatedCrash
from tallymq.types import Way

log = logging.getLogger("tallymq")

Drive = Callable[[Flow[None]], None]

FLUSHES_MAX = 100
"""As many as SQLAlchemy makes in a commit before it raises."""
_AUTOCOMMIT = "tallymq autocommit"
"""In a session's info: why its transaction, which is open, can send nothing."""
_ENGINES = "tallymq engines"
"""In a session's info: those on which its transaction, which is open, has begun, each with its own."""


@dataclass(frozen=True, slots=True)
class _Published:
    """A message, the transactions it was published in, innermost first, and how long storing it may take."""

    outgoing: Outgoing
    within: tuple[SessionTransaction, ...]
    timeout_s: float


@dataclass
class _Pending:
    """The messages of one outermost transaction."""

    root: SessionTransaction
    messages: list[_Published] = field(default_factory=list)
    is_seen_to: bool = False
    """True once its commit looked for messages: any that came while it goes on would not be sent."""
    stored: list[Work] = field(default_factory=list)
    within_savepoints: list[Work] = field(default_factory=list)
    """Stored while a savepoint was open, which may yet take the markers along: only the check can tell."""
    is_guarded: bool = False
    way: Way | None = None
    """Which way they went, if that has committed."""
    has_committed: bool = False
    crash: SimulatedCrash | None = None


class Owner(Protocol):
    """The client that session classes are bound to."""

    settings: Settings
    by_status: bool
    _bound: list[type[Any]]


class Binding:
    """The listeners of one client on one session class."""

    def __init__(self, owner: Owner, session_class: type[Session], drive: Drive) -> None:
        self._owner = owner
        self._session_class = session_class
        self._drive = drive
        self._has_warned = False

    def listen(self) -> None:
        """Begin to listen, unless the class is heard already: it was bound before, or one above it was."""
        if issubclass(self._session_class, tuple(self._owner._bound)):
            return
        event.listen(self._session_class, "after_begin", self._once(self._after_begin))
        event.listen(self._session_class, "before_commit", self._once(self._before_commit))
        event.listen(self._session_class, "after_flush_postexec", self._once(self._after_flush))
        event.listen(self._session_class, "after_commit", self._once(self._after_commit))
        event.listen(self._session_class, "after_soft_rollback", self._once(self._after_soft_rollback))
        event.listen(self._session_class, "after_transaction_end", self._once(self._after_transaction_end))

    def _once(self, listener: Callable[..., None]) -> Callable[..., None]:
        """Leave out the sessions that another class was bound for before: what is heard twice would be sent twice."""

        def hear(session: Session, *others: Any) -> None:  # noqa: ANN401 - each event has its own
            if next((each for each in self._owner._bound if isinstance(session, each)), None) is self._session_class:
                listener(session, *others)

        return hear

    def _pending(self, session: Session) -> _Pending | None:
        return session.info.get(_key(self._owner))

    def _after_begin(self, session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
        session.info.setdefault(_ENGINES, {})[connection.engine] = connection.get_transaction()
        # Other engines of the session may commit by themselves, as some do that are only read.
        if _is_for_markers(session, connection):
            try:
                need_transactions(connection)
            except ConfigurationError as error:
                pending = self._pending(session)
                if pending is not None and pending.messages:
                    raise
                session.info[_AUTOCOMMIT] = error
        else:
            note_changes(connection)

    def _before_commit(self, session: Session) -> None:
        if not _is_outermost_commit(session):
            return
        pending = self._pending(session) or _new_pending(self._owner, session)
        pending.is_seen_to = False
        if pending.messages:
            # SQLAlchemy would release them now in any case. Only those: a listener may open another for each that ends.
            for savepoint in _open_transactions(session)[:-1]:
                savepoint.commit()
            # The markers come last: a check that comes now waits for as short as can be. And hooks may publish.
            _flush_all(session)
            self._store(session, pending)
        # Without messages the flush is left to SQLAlchemy: other listeners of this event look at what is not flushed.
        pending.is_seen_to = True

    def _after_flush(self, session: Session, _context: object) -> None:
        """Store what hooks published while the commit itself flushed: there is no later event before it."""
        pending = self._pending(session)
        if pending is not None and pending.is_seen_to and _is_busy(pending.root):
            self._store(session, pending)

    def _store(self, session: Session, pending: _Pending) -> None:
        """Store what was published since the last time; a commit that is tried again finds the rest stored."""
        if not pending.messages:
            return
        self._need_one_database(session)
        timeout_s = min(message.timeout_s for message in pending.messages)
        work = Work(stack_for(session), session, timeout_s, self._owner.by_status)
        work.outgoing.extend(message.outgoing for message in pending.messages)
        if pending.way is Way.OUTBOX:
            # Nobody else sees the rows of those before yet, so nobody can say that these would overtake them.
            self._drive(flows.defer(work, self._owner.settings.group))
        else:
            self._drive(flows.store(work))
        note_markers(session.connection())
        pending.messages.clear()
        pending.way = work.way
        (pending.within_savepoints if session.in_nested_transaction() else pending.stored).append(work)

    def _need_one_database(self, session: Session) -> None:
        """Raise ConfigurationError where the session changed another database, and did nothing in that of the markers.

        Each commits by itself, one after the other: a process may end between two, and the second may fail.
        """
        begun: dict[Engine, RootTransaction | None] = session.info.get(_ENGINES, {})
        own = session.get_bind().engine
        others = sorted(repr(each) for each in begun if each is not own and has_changes(begun[each]))
        if others and own not in begun:
            raise ConfigurationError(
                f"The session has done nothing in {own!r}, with which its messages go, but in {others[0]}, "
                "which commits by itself.",
                hint="Publish with a session of the one database that the messages tell of, and give that as checker=.",
            )
        if others and not self._has_warned:
            self._has_warned = True
            log.warning(
                "A session has transactions in %r and %s: each commits by itself, and messages go with the first alone",
                own,
                others[0],
            )

    def _after_commit(self, session: Session) -> None:
        pending = self._pending(session)
        if pending is None or not _is_outermost_commit(session):
            return
        _need_all_stored(pending)
        pending.has_committed = True
        try:
            while pending.stored:
                self._drive(flows.committed(pending.stored.pop(0)))
        except SimulatedCrash as crash:
            # Raised once the session has given its connection back: losing that is no part of what the test asked for.
            pending.crash = crash

    def _after_soft_rollback(self, session: Session, previous: SessionTransaction) -> None:
        pending = self._pending(session)
        if pending is not None and previous.nested:
            pending.messages = [message for message in pending.messages if previous not in message.within]

    def _after_transaction_end(self, session: Session, transaction: SessionTransaction) -> None:
        pending = self._pending(session)
        if transaction.parent is None:
            session.info.pop(_AUTOCOMMIT, None)
            session.info.pop(_ENGINES, None)
            session.info[_way_key(self._owner)] = pending.way if pending is not None and pending.has_committed else None
        if pending is None or transaction is not pending.root:
            return
        del session.info[_key(self._owner)]
        if pending.crash is not None:
            raise pending.crash
        for work in pending.stored + pending.within_savepoints:
            # Stored, and then something failed, perhaps the commit itself and perhaps only its answer was lost.
            self._drive(flows.left_to_check(work))


def _is_for_markers(session: Session, connection: Connection) -> bool:
    """Tell whether this is the connection on which the session's messages are committed."""
    try:
        return session.get_bind().engine is connection.engine
    except Exception:  # noqa: BLE001 - the user's own choice of a database may need to know what is asked for
        return False


def _new_pending(owner: object, session: Session) -> _Pending:
    root = session.get_transaction()
    assert root is not None
    pending = session.info[_key(owner)] = _Pending(root)
    session.info[_way_key(owner)] = None
    return pending


def _guard(session: Session, pending: _Pending) -> None:
    """See to it that the database does not commit without what is published from now on.

    A flush may end without the event that stores it: when before_flush took all that there was out of the session, or
    when the message came from a later listener of that same event.
    """
    if not pending.is_guarded:
        pending.is_guarded = True

        def need_all_stored(connection: Connection) -> None:
            with rolled_back(connection):
                _need_all_stored(pending)

        event.listen(session.connection(), "commit", need_all_stored)


def _need_all_stored(pending: _Pending) -> None:
    if pending.messages:
        pending.messages.clear()
        raise ConfigurationError("A hook published too late for this commit.", hint="Publish before commit().")


def _flush_all(session: Session) -> None:
    """Flush until nothing is left, as SQLAlchemy does after its event: hooks change objects, and publish."""
    for _ in range(FLUSHES_MAX):
        if not (session.new or session.dirty or session.deleted):
            return
        session.flush()


def _is_outermost_commit(session: Session) -> bool:
    """Tell whether it is the outermost transaction that commits, and none of the savepoints that are open.

    The event is the same for all, and nothing public tells them apart; but SQLAlchemy notes what each is doing.
    """
    return not any(_is_busy(savepoint) for savepoint in _open_transactions(session)[:-1])


def _open_transactions(session: Session) -> list[SessionTransaction]:
    """Return them from the innermost savepoint to the outermost transaction."""
    found: list[SessionTransaction] = []
    each = session.get_nested_transaction() or session.get_transaction()
    while each is not None:
        found.append(each)
        each = each.parent
    root = session.get_transaction()
    # One that was opened while the outermost transaction ended is still named, though it ended with it.
    return found if root is None or found[-1] is root else [root]


def _is_ending(transaction: SessionTransaction) -> bool:
    return _is_busy(transaction) or not transaction.is_active


def _is_busy(transaction: SessionTransaction) -> bool:
    return transaction._current_fn is not None


def _key(owner: object) -> tuple[str, int]:
    return ("tallymq", id(owner))


def _way_key(owner: object) -> tuple[str, int]:
    return ("tallymq way", id(owner))


def way_of(owner: Owner, session: Any) -> Way | None:  # noqa: ANN401 - checked here
    """Return which way the messages of this session's last transaction went. Raises ConfigurationError as `add`."""
    way: Way | None = _bound_session(owner, session).info.get(_way_key(owner))
    return way


def _bound_session(owner: Owner, session: Any) -> Session:  # noqa: ANN401 - checked here
    if isinstance(session, scoped_session | async_scoped_session):
        session = session()
    if isinstance(session, AsyncSession):
        session = session.sync_session
    if not isinstance(session, Session) or not isinstance(session, tuple(owner._bound)):
        raise ConfigurationError(
            f"Sessions of {type(session).__name__} are not bound to this client.",
            hint="Call bind() with the session class or session maker once, at start.",
        )
    return session


def add(
    owner: Owner,
    session: Any,  # noqa: ANN401 - checked here
    outgoing: Outgoing,
    timeout_s: float,
) -> None:
    """Note a message for the commit of this session.

    Raises ConfigurationError if its class was not bound, or its engine commits each statement by itself.
    """
    session = _bound_session(owner, session)
    if session.get_transaction() is None:
        session.begin()
    if _AUTOCOMMIT in session.info:
        raise session.info[_AUTOCOMMIT]
    within = _open_transactions(session)
    pending = session.info.get(_key(owner))
    if pending is None or pending.root is not within[-1]:
        pending = _new_pending(owner, session)
    if pending.is_seen_to and _is_ending(pending.root):
        if not session._flushing:
            raise ConfigurationError("The session is committing already; publish before commit().")
        _guard(session, pending)
    pending.messages.append(_Published(outgoing, tuple(within), timeout_s))


def bind_blocking(owner: Owner, target: object, drive: Drive) -> type[Session]:
    """Listen on a Session class, sessionmaker or scoped_session; return the class."""
    if isinstance(target, scoped_session):
        target = target.session_factory
    if isinstance(target, sessionmaker):
        target = target.class_
    if not (isinstance(target, type) and issubclass(target, Session)):
        raise ConfigurationError("Tally.bind() takes a Session class, a sessionmaker or a scoped_session.")
    Binding(owner, target, drive).listen()
    return target


def bind_async(owner: Owner, target: object, opened: Callable[[], Awaitable[Runtime]]) -> type[Session]:
    """Listen on the blocking class behind an AsyncSession class or async_sessionmaker; return it."""

    def drive(flow: Flow[None]) -> None:
        """SQLAlchemy runs its events in a greenlet: there, awaiting does not block the loop."""
        runtime = await_only(opened())
        try:
            call = next(flow)
            while True:
                try:
                    value = await_only(call.on(runtime)) if isinstance(call, Ask) else call.run()
                except BaseException as error:  # noqa: BLE001 - the flow says what becomes of it
                    call = flow.throw(error)
                else:
                    call = flow.send(value)
        except StopIteration:
            return

    session_class = _blocking_class(target)
    Binding(owner, session_class, drive).listen()
    return session_class


def _blocking_class(target: object) -> type[Session]:
    if isinstance(target, async_scoped_session):
        target = target.session_factory
    if isinstance(target, async_sessionmaker):
        chosen = target.kw.get("sync_session_class")
        if chosen is None:
            # A class of its own: listening on the default one would hear every session of the process.
            chosen = type("TallySession", (target.class_.sync_session_class,), {})
            target.configure(sync_session_class=chosen)
        if not issubclass(chosen, Session):
            raise ConfigurationError("sync_session_class must be a Session class.")
        return chosen
    if isinstance(target, type) and issubclass(target, AsyncSession):
        return target.sync_session_class
    raise ConfigurationError("AsyncTally.bind() takes an AsyncSession class or an async_sessionmaker.")
