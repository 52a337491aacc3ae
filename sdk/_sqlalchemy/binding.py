"""Sends messages with the commit of SQLAlchemy sessions.

`before_commit` and `after_commit` also fire for savepoints. Only the outermost commit sends
the messages; rolling back a savepoint withdraws those that were published in it.
"""

import sys
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine, RootTransaction
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, scoped_session, sessionmaker
from sqlalchemy.pool import ConnectionPoolEntry, Pool, PoolResetState

from tallymq._base import tracing
from tallymq._base.call_sites import CallSite
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing
from tallymq._db.guard.intercept import Stop
from tallymq._db.guard.savepoints import Savepoints
from tallymq._db.guard.swallowed import FailedPublish, require_no_failure
from tallymq._db.patches import sqlalchemy_is_busy, sqlalchemy_is_flushing
from tallymq._runtime import sending
from tallymq._runtime.open_transactions import OpenTransactions
from tallymq._runtime.sending import UnitOfWork
from tallymq._sqlalchemy.adapter import adapter_for, need_transactions
from tallymq._sqlalchemy.asyncio_kinds import AsyncSession, async_scoped_session, async_sessionmaker
from tallymq._sqlalchemy.changes import Changes
from tallymq._sqlalchemy.dropped import not_committed, publishing_site, warn_of_dropped
from tallymq._sqlalchemy.events import (
    follow,
    note_all_errors,
    note_last_check,
    note_message,
    too_late,
    was_refused,
)
from tallymq._sqlalchemy.scoped import PinningRegistry
from tallymq._sqlalchemy.separate_work import bound_classes
from tallymq.exceptions import ConfigurationError, SimulatedCrash
from tallymq.types import DeliveryPath

Drive = Callable[[Flow[None]], None]

FLUSHES_MAX = 100
"""SQLAlchemy's own limit on the flushes of one commit."""
_AUTOCOMMIT = "tallymq autocommit"
"""A key of session.info: the error that explains why the open transaction cannot send messages."""
_ENGINES = "tallymq engines"
"""A key of session.info: the engines on which the open transaction has begun, each with its `_Begun`."""
_HAS_COMMITTED = "tallymq has committed"
"""A key of session.info: an earlier transaction of the session has committed."""
_UNCOMMITTED = "tallymq uncommitted"
"""A key of connection.info: a session has written markers on the connection, and has not committed them."""


class _Begun(NamedTuple):
    """A session's transaction on one engine."""

    root: RootTransaction | None
    changes: Changes


@dataclass(frozen=True, slots=True)
class _Published:
    """A message, its timeout, and the line that published it."""

    outgoing: Outgoing
    timeout_s: float
    site: CallSite | None


@dataclass
class _Pending:
    """The messages of one outermost transaction."""

    root: SessionTransaction
    messages: list[Any] = field(default_factory=list)
    """Each is a `_Published` or a `FailedPublish`."""
    is_collected: bool = False
    """True once the commit has collected the messages. Messages that are published later must be stored separately."""
    stored: list[UnitOfWork] = field(default_factory=list)
    within_savepoints: list[UnitOfWork] = field(default_factory=list)
    """The messages that were stored while a savepoint was open. The savepoint may still roll their markers back, so
    only the check can decide them.
    """
    marked: RootTransaction | None = None
    """The database transaction that holds the markers."""
    marked_info: dict[Any, Any] = field(default_factory=dict)
    """The `info` of that transaction's connection."""
    unawaited_starts: int = 0
    delivery_path: DeliveryPath | None = None
    """The delivery path, reported once the transaction has committed."""
    has_committed: bool = False
    is_outcome_known: bool = False
    """Whether the program knows what became of the messages: it called commit() or rollback(), or got an error."""
    has_changes: bool = False
    """Whether the session had unflushed changes at a publish, or has discarded some since."""
    has_own_listener: bool = False
    """Whether the commit is left to a listener on the session itself, which runs after those of its class."""
    crash: SimulatedCrash | None = None
    savepoints: Savepoints = field(init=False)
    stops: list[Stop] = field(default_factory=list)
    """The functions that stop tracking savepoints. Tracking begins with the first message, so this is empty before."""

    def __post_init__(self) -> None:
        # The savepoints are kept in a global table, and must not keep a dropped session alive.
        withdraw = partial(_withdraw, weakref.ref(self.root), self.messages)
        self.savepoints = Savepoints(self.messages.__len__, withdraw)

    def note_discarded(self, _session: Session, state: InstanceState[Any]) -> None:
        self.has_changes |= state.modified

    def report_dropped(self) -> None:
        if not self.is_outcome_known:
            self.is_outcome_known = True
            warn_of_dropped(each.site for each in self.messages if isinstance(each, _Published))

    def __del__(self) -> None:
        # The session may never have been closed.
        self.report_dropped()

    def release_ownerships(self) -> None:
        """Let checks decide the stored messages whose outcome has not been reported."""
        for work in self.stored + self.within_savepoints:
            work.ownership.is_released = True


def _withdraw(root: weakref.ref[SessionTransaction], messages: list[Any], kept: int) -> None:
    # A session that has joined a test's outer transaction rolls back a savepoint when it is closed. The program has not
    # asked for that rollback, so the messages stay, and are reported as dropped.
    if (transaction := root()) and transaction.session.get_transaction() is transaction:
        del messages[kept:]


class Binding:
    """The listeners of one client on one session class."""

    def __init__(self, session_class: type[Session], transactions: OpenTransactions, group: str, drive: Drive) -> None:
        self._transactions = transactions
        self._group = group
        self._key, self._delivery_path_key = ("tallymq", id(self)), ("tallymq delivery path", id(self))
        """Keys of session.info."""
        self.session_class: type = session_class
        self._drive = drive

    def listen(self) -> None:
        """Add the listeners, unless this class or one of its bases is already bound."""
        if any(issubclass(self.session_class, each.session_class) for each in self._transactions.bindings):
            return
        note_all_errors()
        event.listen(self.session_class, "after_begin", self._once(self._after_begin))
        event.listen(self.session_class, "before_commit", self._once(self._before_commit))
        event.listen(self.session_class, "after_flush_postexec", self._once(self._after_flush))
        event.listen(self.session_class, "after_commit", self._once(self._after_commit))
        event.listen(self.session_class, "after_rollback", self._once(self._after_rollback))
        event.listen(self.session_class, "after_transaction_end", self._once(self._after_transaction_end))
        self._transactions.bindings.append(self)
        bound_classes[self.session_class] = self._once(self.add_failure)

    def covers(self, session: object) -> bool:
        """Return whether a session is of the bound class."""
        return isinstance(_plain(session), self.session_class)

    def pending_of(self, given: object) -> _Pending:
        """Return the messages that wait for a session's commit, and begin its transaction if needed.

        Raises ConfigurationError.
        """
        session = _plain(given)
        if session.get_transaction() is None:
            session.begin()
        if _AUTOCOMMIT in session.info:
            raise session.info[_AUTOCOMMIT]
        pending = self._pending(session)
        if pending is None or pending.root is not session.get_transaction():
            return self._new_pending(session)
        return pending

    def add(self, given: object, outgoing: Outgoing, timeout_s: float) -> None:
        """Queue a message for a session's commit. Raises ConfigurationError if its engine uses autocommit."""
        session = _plain(given)
        pending = self.pending_of(session)
        if pending.is_collected and _is_ending(pending.root) and not sqlalchemy_is_flushing(session):
            raise ConfigurationError("The session is committing already; publish before commit().")
        note_message([*_begun(session), session.bind])
        pending.has_changes |= bool(session.new or session.dirty or session.deleted)
        self._queue(session, pending, _Published(tracing.created(outgoing), timeout_s, publishing_site()))

    def add_failure(self, given: object, failure: FailedPublish) -> None:
        """Keep the session from committing, unless a rollback withdraws the failure."""
        session = _plain(given)
        if _AUTOCOMMIT not in session.info:
            pending = self.pending_of(session)
            # After COMMIT there is nothing left to refuse.
            if pending.root.is_active:
                self._queue(session, pending, failure)

    def _queue(self, session: Session, pending: _Pending, message: _Published | FailedPublish) -> None:
        if not pending.stops:
            own = [connection for connection in _begun(session) if _is_for_markers(session, connection)]
            may_end = not self._transactions.policy.intercepts
            pending.stops.append(follow(pending.savepoints, session, *own, may_end=may_end))
            # close() discards the unflushed changes before it ends the transaction.
            for name in ("pending_to_transient", "persistent_to_detached"):
                # Without `raw`, SQLAlchemy wraps the listener, and the inbox would take it for the application's.
                event.listen(session, name, pending.note_discarded, raw=True)
                pending.stops.append(partial(event.remove, session, name, pending.note_discarded))
            if len(session.dispatch.before_commit) > 1 and not _is_ending(pending.root):
                # Storing the messages flushes the session, and the application's listeners must see the unflushed
                # objects first. A listener on the session itself runs after theirs.
                pending.has_own_listener = True
                event.listen(session, "before_commit", self._collect)
                pending.stops.append(lambda: event.remove(session, "before_commit", self._collect))
        pending.messages.append(message)

    def delivery_path_of(self, session: object) -> DeliveryPath | None:
        """Return the delivery path of a session's last transaction."""
        delivery_path: DeliveryPath | None = _plain(session).info.get(self._delivery_path_key)
        return delivery_path

    def _once(self, listener: Callable[..., None]) -> Callable[..., None]:
        """Make a listener skip sessions that an earlier binding covers. Their messages would be sent twice."""

        def filtered(session: Session, *others: Any) -> None:
            if self._transactions.binding_of(session) is self:
                listener(session, *others)

        return filtered

    def _pending(self, session: Session) -> _Pending | None:
        return session.info.get(self._key)

    def _new_pending(self, session: Session) -> _Pending:
        root = session.get_transaction()
        assert root is not None
        pending = session.info[self._key] = _Pending(root)
        session.info[self._delivery_path_key] = None
        return pending

    def _after_begin(self, session: Session, transaction: SessionTransaction, connection: Connection) -> None:
        # The event fires again for each savepoint.
        if connection.engine not in (begun := session.info.setdefault(_ENGINES, {})):
            begun[connection.engine] = _Begun(connection.get_transaction(), Changes(connection))
        # The session's other engines may use autocommit, as read-only ones often do.
        if _is_for_markers(session, connection):
            pending = self._pending(session)
            if pending is not None and pending.stops and transaction.parent is None:
                pending.stops.append(follow(pending.savepoints, connection))
            try:
                need_transactions(connection)
            except ConfigurationError as error:
                if pending is not None and pending.messages:
                    raise
                session.info[_AUTOCOMMIT] = error

    def _before_commit(self, session: Session) -> None:
        if (pending := self._pending(session)) is None or not pending.has_own_listener:
            self._collect(session)

    def _collect(self, session: Session) -> None:
        if not _is_outermost_commit(session):
            return
        pending = self._pending(session) or self._new_pending(session)
        pending.is_outcome_known = True
        sending.require_awaited(pending.unawaited_starts)
        pending.is_collected = False
        require_no_failure(pending.messages)
        if pending.messages:
            # SQLAlchemy would release these savepoints now anyway. Iterate a snapshot: a listener may open a new one
            # for each that ends.
            for savepoint in _open_transactions(session)[:-1]:
                savepoint.commit()
            # Flush first: hooks may publish, and writing the markers last keeps a concurrent check's wait short.
            _flush_all(session)
            self._store(session, pending)
        # Without messages, leave the flush to SQLAlchemy: other listeners of this event inspect unflushed objects.
        pending.is_collected = True

    def _after_flush(self, session: Session, _context: object) -> None:
        """Store what hooks published during the commit's own flush. No later event precedes COMMIT."""
        pending = self._pending(session)
        if pending is not None and pending.is_collected and sqlalchemy_is_busy(pending.root):
            self._store(session, pending)

    def _store(self, session: Session, pending: _Pending) -> None:
        """Store the messages published since the last call. A retried commit does not store the earlier ones again."""
        require_no_failure(pending.messages)
        if not pending.messages:
            return
        self._require_one_database(session)
        timeout_s = min(message.timeout_s for message in pending.messages)
        work = self._transactions.new(adapter_for(session), session, timeout_s)
        work.outgoing.extend(message.outgoing for message in pending.messages)
        if pending.delivery_path is DeliveryPath.OUTBOX:
            # Earlier messages of this transaction are in the outbox but uncommitted, so the test that keeps key order
            # cannot see them. Put these messages into the outbox too.
            work.outbox_group = self._group
        try:
            self._drive(sending.store(work))
            note_last_check(connection := session.connection())
            pending.marked = connection.get_transaction()
            pending.marked_info = connection.info
            pending.marked_info[_UNCOMMITTED] = True
            pending.messages.clear()
            pending.savepoints.reset()
            pending.delivery_path = work.delivery_path
            (pending.within_savepoints if session.in_nested_transaction() else pending.stored).append(work)
        except BaseException:
            work.ownership.is_released = True
            raise

    def _require_one_database(self, session: Session) -> None:
        """Raise ConfigurationError if the session has changed another database than that of the markers.

        The databases commit separately, so a crash or a failure between the two commits would split them.
        """
        begun: dict[Engine, _Begun] = session.info.get(_ENGINES, {})
        own = session.get_bind().engine
        others = sorted(repr(each) for each in begun if each is not own and begun[each].changes.exist)
        if others:
            raise ConfigurationError(
                f"The session's messages commit with {own!r}, but it has changed {others[0]}, which commits by "
                "itself. Nothing commits.",
                hint="Publish with a session that changes only the database that the messages are about, and give "
                "that as database= (or checker=). Change other databases in a transaction without messages.",
            )

    def _after_commit(self, session: Session) -> None:
        pending = self._pending(session)
        if pending is None or not _is_outermost_commit(session):
            return
        if pending.messages:
            pending.messages.clear()
            raise too_late()
        pending.has_committed = True
        session.info[_HAS_COMMITTED] = True
        pending.marked_info.pop(_UNCOMMITTED, None)
        try:
            while pending.stored:
                self._drive(sending.committed(pending.stored[0]))
                del pending.stored[0]
        except SimulatedCrash as crash:
            # Raise it after the session has returned its connection. The test did not ask for a connection leak.
            pending.crash = crash
        finally:
            pending.release_ownerships()

    def _after_rollback(self, session: Session) -> None:
        # After the rollback of a savepoint, the root is still active.
        if (pending := self._pending(session)) is not None and not pending.root.is_active:
            pending.is_outcome_known = True

    def _after_transaction_end(self, session: Session, transaction: SessionTransaction) -> None:
        pending = self._pending(session)
        forgotten = _forgotten_publish(session, pending) if pending and transaction is pending.root else None
        if transaction.parent is None:
            session.info.pop(_AUTOCOMMIT, None)
            session.info.pop(_ENGINES, None)
            session.info[self._delivery_path_key] = (
                pending.delivery_path if pending is not None and pending.has_committed else None
            )
        if pending is None or transaction is not pending.root:
            return
        pending.release_ownerships()
        del session.info[self._key]
        for stop in pending.stops:
            stop()
        if forgotten is not None:
            pending.report_dropped()
            raise not_committed(forgotten)
        # An exception explains the loss, unless the messages may be about rows that have committed.
        pending.is_outcome_known |= sys.exception() is not None and _HAS_COMMITTED not in session.info
        pending.report_dropped()
        if pending.crash is not None:
            raise pending.crash
        # The messages were stored, but no commit was confirmed. It may have failed, or only its reply was lost.
        report = sending.rolled_back if was_refused(pending.marked) else sending.leave_to_check
        for work in pending.stored + pending.within_savepoints:
            self._drive(report(work))


@event.listens_for(Pool, "reset")
def _roll_back_markers(driver: Any, entry: ConnectionPoolEntry | None, state: PoolResetState) -> None:
    """Roll back a commit that was interrupted before COMMIT. SQLAlchemy would pool the connection with its locks."""
    if entry is not None and entry.info.pop(_UNCOMMITTED, False) and state.asyncio_safe:
        driver.rollback()


def _forgotten_publish(session: Session, pending: _Pending) -> CallSite | None:
    """Return the line of a publish if its session ends without a commit, a rollback or an error."""
    # A view that publishes and then aborts looks the same to Flask's teardown and to an async session's close(), which
    # see no exception. Its 404 becomes a 500, which is the lesser harm.
    if pending.is_outcome_known or sys.exception() is not None:
        return None
    if pending.has_changes or any(each.changes.exist for each in session.info.get(_ENGINES, {}).values()):
        # The messages end together with their changes, as they should after an error. A framework may have handled that
        # error before it closes the session, and an async session closes in a new task, which sees no exception.
        return None
    return next((each.site for each in pending.messages if isinstance(each, _Published) and each.site), None)


def _begun(session: Session) -> list[Connection]:
    return [each.root.connection for each in session.info.get(_ENGINES, {}).values() if each.root is not None]


def _is_for_markers(session: Session, connection: Connection) -> bool:
    """Return whether the session's markers are written on this connection."""
    try:
        return session.get_bind().engine is connection.engine
    except Exception:  # noqa: BLE001 - a custom get_bind() may need arguments
        return False


def _flush_all(session: Session) -> None:
    """Flush until the session is clean, as SQLAlchemy does after before_commit. Hooks change objects and publish."""
    for _ in range(FLUSHES_MAX):
        if not (session.new or session.dirty or session.deleted):
            return
        session.flush()


def _is_outermost_commit(session: Session) -> bool:
    """Return whether the outermost transaction is committing, rather than one of its savepoints.

    The event is the same for both and no public API tells them apart, so this reads SQLAlchemy's private state.
    """
    return not any(sqlalchemy_is_busy(savepoint) for savepoint in _open_transactions(session)[:-1])


def _open_transactions(session: Session) -> list[SessionTransaction]:
    """Return the open transactions, from the innermost savepoint to the root."""
    found: list[SessionTransaction] = []
    each = session.get_nested_transaction() or session.get_transaction()
    while each is not None:
        found.append(each)
        each = each.parent
    root = session.get_transaction()
    # A savepoint that was opened while the previous root was ending is still listed, although it ended too.
    return found if root is None or found[-1] is root else [root]


def _is_ending(transaction: SessionTransaction) -> bool:
    return sqlalchemy_is_busy(transaction) or not transaction.is_active


def _plain(session: Any) -> Any:
    if isinstance(session, scoped_session | async_scoped_session):
        session = session()
    return session.sync_session if isinstance(session, AsyncSession) else session


def class_of_blocking(target: object) -> type[Session]:
    """Return the class to bind for a Session class, sessionmaker or scoped_session. Raises ConfigurationError."""
    if isinstance(target, scoped_session):
        PinningRegistry.of(target)
        target = target.session_factory
    if isinstance(target, sessionmaker):
        target = target.class_
    if not (isinstance(target, type) and issubclass(target, Session)):
        raise ConfigurationError("Tally.bind() takes a Session class, a sessionmaker or a scoped_session.")
    return target


def class_of_async(target: object) -> type[Session]:
    """Return the blocking class behind an AsyncSession class or async_sessionmaker. Raises ConfigurationError."""
    if isinstance(target, async_scoped_session):
        PinningRegistry.of(target)
        target = target.session_factory
    if isinstance(target, async_sessionmaker):
        chosen = target.kw.get("sync_session_class")
        if chosen is None:
            # Use a subclass: listeners on the default class would fire for every session in the process.
            chosen = type("TallySession", (target.class_.sync_session_class,), {})
            target.configure(sync_session_class=chosen)
        if not issubclass(chosen, Session):
            raise ConfigurationError("sync_session_class must be a Session class.")
        return chosen
    if isinstance(target, type) and issubclass(target, AsyncSession):
        return target.sync_session_class
    raise ConfigurationError("AsyncTally.bind() takes an AsyncSession class or an async_sessionmaker.")
