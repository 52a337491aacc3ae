"""Finds work that looks like a part of a transaction, but would take effect by itself.

That is a plain `publish()` or a `cancel()` beside a bound session, and a second session that writes in a handler.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, RootTransaction
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from tallymq._db.guard import current_guards
from tallymq._runtime import immediate
from tallymq._sqlalchemy.connection_events import listen_on
from tallymq._sqlalchemy.events import has_changes, note_changes, rolled_back
from tallymq.exceptions import ConfigurationError

bound_classes: weakref.WeakSet[type] = weakref.WeakSet()

_begun: ContextVar[tuple[weakref.ref[SessionTransaction], ...]] = ContextVar("tallymq bound transactions", default=())
_after_commit: weakref.WeakKeyDictionary[Session, weakref.WeakSet[RootTransaction]] = weakref.WeakKeyDictionary()
"""For each bound session that has committed, the database transactions that it has begun by itself since."""


def _open_transactions() -> list[SessionTransaction]:
    """Return the open transactions of the bound sessions that the calling code has used."""
    return [transaction for each in _begun.get() if (transaction := each()) and transaction.is_active]


def _may_be_reload(transaction: SessionTransaction) -> bool:
    """After a commit, reading an expired attribute begins a transaction, as in `cancel(order.reminder_id)`."""
    return transaction.origin is SessionTransactionOrigin.AUTOBEGIN and transaction.session in _after_commit


def _has_work(transaction: SessionTransaction) -> bool:
    if not _may_be_reload(transaction):
        return True
    session = transaction.session
    return bool(session.new or session.dirty or session.deleted) or any(map(has_changes, _after_commit[session]))


immediate.in_transaction.append(lambda: any(map(_has_work, _open_transactions())))


@event.listens_for(Session, "after_commit")
def _note_commit(session: Session) -> None:
    if _is_bound(session) and not session.in_nested_transaction():
        _after_commit[session] = weakref.WeakSet()


@event.listens_for(Session, "after_begin")
def _watch_for_changes(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if _may_be_reload(transaction) and (begun := connection.get_transaction()) is not None:
        note_changes(connection)
        _after_commit[session].add(begun)


# Both events, because a web framework may create the transaction in one context and run its statements in another.
@event.listens_for(Session, "after_transaction_create")
@event.listens_for(Session, "after_begin")
def _note_bound_transaction(session: Session, transaction: SessionTransaction, *_connection: Connection) -> None:
    if transaction.parent is None and _is_bound(session) and transaction not in (others := _open_transactions()):
        _begun.set(tuple(map(weakref.ref, (*others, transaction))))


# FastAPI runs a blocking dependency, and so perhaps the first query, in another context than the endpoint.
@event.listens_for(Session, "transient_to_pending")
@event.listens_for(Session, "before_flush")
def _note_write(session: Session, *_event: object) -> None:
    if (transaction := session.get_transaction()) is not None:
        _note_bound_transaction(session, transaction)


@event.listens_for(Session, "after_begin")
def _watch_second_session(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    # A session on a connection is the program's way to ask for a separate transaction.
    if transaction.parent is not None or isinstance(session.bind, Connection):
        return
    if not (dbs := _dbs_of_handlers()) or session in dbs:
        return
    if _is_bound(session) or any(_share_engine(session, db) for db in dbs):
        note_changes(connection)
        listen_on(connection, "commit", _refuse_separate_commit)


def _refuse_separate_commit(connection: Connection) -> None:
    with rolled_back(connection):
        if _dbs_of_handlers() and has_changes(connection.get_transaction()):
            raise ConfigurationError(
                "A second session has written in a handler. It would commit by itself, on every attempt.",
                hint="Use the handler's db. For work that must survive a failure, use `with engine.begin()`.",
            )


def _is_bound(session: Session) -> bool:
    return any(each in bound_classes for each in type(session).__mro__)


def _dbs_of_handlers() -> list[object]:
    """Return the `db` of each handler that the calling code runs in, or the blocking object behind an async one."""
    dbs = [guard.link.connection for guard in current_guards() if guard.history.is_of_call]
    return [getattr(db, "sync_session", None) or getattr(db, "sync_connection", db) for db in dbs]


def _share_engine(session: Session, db: Any) -> bool:
    bind = db.bind if isinstance(db, Session) else db
    return session.bind is not None and session.bind.engine is getattr(bind, "engine", None)
