"""Makes an application's `scoped_session` return the inbox's session while a handler's transaction is open."""

import asyncio
import inspect
import logging
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction, scoped_session

from tallymq._db import patches
from tallymq._db.guard import Guard, guard_of
from tallymq._inbox.late_use import used_late
from tallymq._sqlalchemy.asyncio_kinds import async_scoped_session
from tallymq._sqlalchemy.listeners import of_application
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

pinned_sessions: weakref.WeakSet[Session] = weakref.WeakSet()
"""The sessions that `remove()` cannot replace at present."""

_NO_SCOPE = object()
_HAS_FAILED = "tallymq inner scope has failed"
"""A key of session.info: an exception has ended an inner scope, whose work is not rolled back yet."""
_REPLACED = (
    "A handler has added a listener to its scoped session. The next message gets a new session, without that listener "
    "and with a new `info`. If the listener is meant to stay, add it to the session maker"
)
_NOT_SHARED = (
    "The scoped session's scope is neither a thread nor a task, so each message gets a new session, without the "
    "listeners and the `info` of an earlier one. If they are meant to stay, give them to the session maker"
)


@dataclass(slots=True)
class Pin:
    """The session of one inbox transaction, and the scopes that get it."""

    session: Any
    scope: object
    thread: int | None
    """If set, every other scope that the handler enters on this thread gets the session too."""
    inner_scopes: dict[object, BaseException | None] = field(default_factory=dict)
    """Those other scopes that have used the session, each with the exception that was being handled at that time."""
    has_ended: bool = False
    """Tasks that the handler has started may outlive the transaction, and keep a copy of its context."""


class PinningRegistry:
    """Stands in for the registry of a scoped session. Outside of handlers it passes every call on."""

    def __init__(self, scoped: Any) -> None:
        self._plain = scoped.registry
        self._factory = scoped.session_factory
        self._is_async = isinstance(scoped, async_scoped_session)
        self._pin: ContextVar[Pin | None] = ContextVar("tallymq pinned session", default=None)
        self._warned: set[str] = set()

    @classmethod
    def of(cls, scoped: Any) -> PinningRegistry:
        """Return a scoped session's registry, which is installed on first use."""
        if not isinstance(scoped.registry, cls):
            scoped.registry = cls(scoped)
        registry: PinningRegistry = scoped.registry
        return registry

    # The interface of SQLAlchemy's registries

    def __call__(self) -> Any:
        if (pin := self.current_pin()) is None:
            return self._plain()
        if (scope := self.scope()) != pin.scope and scope not in pin.inner_scopes:
            pin.inner_scopes[scope] = sys.exception()
            # The inner scope's commit or rollback would also decide the work of the outer scope.
            if (guard := guard_of(pin.session)) is not None and _has_unfinished_work(guard):
                raise guard.state.refuse_with(_unfinished)
        return pin.session

    def has(self) -> bool:
        """Return whether the scope has a session. An inner scope has none, so its `remove()` closes nothing."""
        pin = self.current_pin()
        return bool(self._plain.has() if pin is None else self.scope() == pin.scope)

    def clear(self) -> None:
        """Forget the scope's session. A pin stays, because a new session would commit by itself."""
        pin = self.current_pin()
        if pin is None or self._is_scope_private():
            self._plain.clear()
        elif (scope := self.scope()) in pin.inner_scopes:
            _end_inner_scope(pin.session, has_failed=sys.exception() not in (pin.inner_scopes.pop(scope), None))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plain, name)

    def __setattr__(self, name: str, value: object) -> None:
        object.__setattr__(self._plain if name in {"createfunc", "scopefunc", "registry"} else self, name, value)

    # For the inbox

    def scope(self) -> object:
        """Return the key of the current scope."""
        try:
            return getattr(self._plain, "scopefunc", threading.get_ident)()
        except Exception:  # noqa: BLE001 - a function that looks for the current request may raise anything
            return _NO_SCOPE

    def current_pin(self) -> Pin | None:
        """Return the pin that applies to the caller."""
        pin = self._pin.get()
        if pin is None or pin.has_ended:
            return None
        return pin if pin.thread == threading.get_ident() or pin.scope == self.scope() else None

    @contextmanager
    def pinned(self, *, covers_inner_scopes: bool = False) -> Iterator[Pin]:
        """Give the current scope a session that no other worker has.

        If there is no scope outside of requests, handlers must enter one of their own, so those scopes are covered too.
        """
        scope = self.scope()
        is_reused = self._is_scope_private()
        pin = Pin(
            session=self._plain() if is_reused else self._factory(),
            scope=scope,
            thread=threading.get_ident() if covers_inner_scopes or scope is _NO_SCOPE else None,
        )
        session = _blocking(pin.session)
        listeners = _stateful_listeners(session)
        # Without the client, a scope such as None would keep one session. Those that handlers enter never would.
        fresh = _additions_to(session) if not is_reused and pin.thread is None else None
        if fresh is not None and self._plain.has() and _additions_to(_blocking(self._plain())) != fresh:
            self._warn_once(_NOT_SHARED)
        pinned_sessions.add(session)
        self._pin.set(pin)
        try:
            yield pin
        finally:
            pin.has_ended = True
            pinned_sessions.discard(session)
            if is_reused and _stateful_listeners(session) != listeners and self._plain.has():
                # The handler has added a listener, which would repeat this message's effect with each later message.
                self._plain.clear()
                self._warn_once(_REPLACED)
            elif fresh is not None and _additions_to(session) != fresh:
                self._warn_once(_NOT_SHARED)

    def _warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            log.warning(text)

    @contextmanager
    def around_transaction(self) -> Iterator[Callable[[], None]]:
        """See `Source.around_transaction`."""
        is_reused = self._is_scope_private()
        with ExitStack() as afterwards, self.pinned() as pin:
            if not is_reused:
                afterwards.callback(retire, pin.session)
            try:
                yield lambda: None
            except BaseException:
                if is_reused and self._is_async:
                    # A task of a failed gather() may still have the session, so the next attempt needs another.
                    self._plain.clear()
                    afterwards.callback(retire, pin.session)
                raise

    def _is_scope_private(self) -> bool:
        """Return whether the scope is the worker's thread or task. Other keys, such as None, may be shared."""
        if not self._is_async:
            return self.scope() in (threading.get_ident(), threading.current_thread())
        scope = self.scope()
        return isinstance(scope, asyncio.Task) and scope is asyncio.current_task()


def is_scoped(value: object) -> bool:
    """Return whether a value is a scoped session, blocking or async."""
    return isinstance(value, scoped_session | async_scoped_session)


def retire(session: Any) -> None:
    """Refuse every further transaction of a handler's session. A closed session would begin one with its next use."""
    event.listen(_blocking(session), "after_transaction_create", _refuse_transaction)


def _refuse_transaction(_session: Session, transaction: SessionTransaction) -> None:
    # Otherwise the next use would find the transaction, and go on.
    transaction.close()
    raise used_late()


def _stateful_listeners(session: Session) -> list[object]:
    """Return the listeners that may refer to a message. A module's function cannot, and SQLAlchemy adds it once."""
    listeners = of_application(patches.sqlalchemy_all_listeners(session))
    return [each for each in listeners if not inspect.isfunction(each) or "<locals>" in each.__code__.co_qualname]


def _additions_to(session: Session) -> tuple[int, set[object]]:
    """Return the number of the application's listeners on a session, and its keys in `info`."""
    listeners = of_application(patches.sqlalchemy_all_listeners(session))
    return len(listeners), {key for key in session.info if "tallymq" not in str(key)}


def _has_unfinished_work(guard: Guard) -> bool:
    # A guard that only watches does not record commits.
    return not guard.only_watches and guard.history.has_certain_work


def _end_inner_scope(session: Any, *, has_failed: bool) -> None:
    """Keep the unfinished work of an inner scope from committing. A session of its own would discard it."""
    if (guard := guard_of(session)) is None:
        return
    if not has_failed:
        if _has_unfinished_work(guard):
            guard.state.refuse_with(_unfinished)
    elif guard.only_watches:
        session.info[_HAS_FAILED] = True
        event.listen(_blocking(session), "before_commit", _refuse_after_failure)
        event.listen(_blocking(session), "after_rollback", _forget_failure)
    elif guard.history.has_uncommitted_work or guard.history.has_error:
        guard.state.refusal_until_rollback = _unfinished


def _unfinished() -> ConfigurationError:
    return ConfigurationError(
        "An application context or a session scope began or ended inside the handler while their shared session was "
        "neither committed nor rolled back. The unfinished work cannot commit.",
        hint="Commit or roll back before the context begins, and before it ends or where you catch its error.",
    )


def _refuse_after_failure(session: Session) -> None:
    if _HAS_FAILED in session.info:
        raise _unfinished()


def _forget_failure(session: Session) -> None:
    session.info.pop(_HAS_FAILED, None)


def _blocking(session: Any) -> Any:
    return getattr(session, "sync_session", session)
