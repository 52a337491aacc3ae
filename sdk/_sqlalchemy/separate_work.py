"""Notices work that looks like a part of a transaction, but takes effect by itself.

That is a plain `publish()` or a `cancel()` beside a bound session, and the commit of a second session in a handler. A
correct program may do each, so the client only warns.
"""

from __future__ import annotations

import logging
import sys
import weakref
from contextvars import ContextVar
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, RootTransaction
from sqlalchemy.orm import Session, SessionTransaction, SessionTransactionOrigin

from tallymq._base.call_sites import CallSite, call_site
from tallymq._db.guard import current_guards
from tallymq._runtime import immediate
from tallymq._sqlalchemy.events import has_changes, note_changes
from tallymq._sqlalchemy.scoped import USED_AT

bound_classes: weakref.WeakSet[type] = weakref.WeakSet()

_begun: ContextVar[tuple[weakref.ref[SessionTransaction], ...]] = ContextVar("tallymq bound transactions", default=())
_after_commit: weakref.WeakKeyDictionary[Session, weakref.WeakSet[RootTransaction]] = weakref.WeakKeyDictionary()
"""For each bound session that has committed, the database transactions that it has begun by itself since."""
_BEGUN_AT = "tallymq begun in a handler"
"""A key of session.info: the line at which a handler began a transaction of a session that is not its own."""
_SECOND_SESSION = (
    "%s:%d opens a second session in a handler. It commits outside the handler's transaction, so its work may happen "
    "twice. Use the handler's db instead"
)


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


@event.listens_for(Session, "after_transaction_create")
def _note_second_session(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None or not (dbs := _dbs_of_handlers()) or session in dbs:
        return
    if _is_bound(session) or any(_share_engine(session, db) for db in dbs):
        session.info[_BEGUN_AT] = _caller()


@event.listens_for(Session, "after_commit")
def _warn_of_second_session(session: Session) -> None:
    if session.in_nested_transaction() or (site := session.info.pop(_BEGUN_AT, None)) is None:
        return
    is_joined = isinstance(session.bind, Connection) and session.bind.in_transaction()
    # A scoped session has a warning of its own.
    if _dbs_of_handlers() and not is_joined and USED_AT not in session.info:
        site.log_once(logging.WARNING, _SECOND_SESSION)


def _is_bound(session: Session) -> bool:
    return any(each in bound_classes for each in type(session).__mro__)


def _dbs_of_handlers() -> list[object]:
    """Return the `db` of each handler that the calling code runs in, or the blocking object behind an async one."""
    dbs = [guard.link.connection for guard in current_guards() if guard.history.is_of_call]
    return [getattr(db, "sync_session", None) or getattr(db, "sync_connection", db) for db in dbs]


def _share_engine(session: Session, db: Any) -> bool:
    bind = db.bind if isinstance(db, Session) else db
    return session.bind is not None and session.bind.engine is getattr(bind, "engine", None)


def _caller() -> CallSite:
    """Return the application's line. An async session works in a greenlet, and that line is in the parent."""
    greenlet = sys.modules.get("greenlet")
    current = greenlet and greenlet.getcurrent()
    if current and type(current).__module__.startswith("sqlalchemy."):
        return call_site(current.parent.gr_frame)
    return call_site()
