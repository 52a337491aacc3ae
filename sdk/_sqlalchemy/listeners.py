"""Calls the application's `before_commit` listeners under a guard.

They run at each of the application's commits, and for the real commit. `after_commit` runs only after the real commit.
"""

from __future__ import annotations

import contextlib
import logging
import weakref
from typing import Any

from sqlalchemy.orm import InstanceState, Session

from tallymq._base.call_sites import CallSite, call_site
from tallymq._db import patches
from tallymq._db.guard import Guard
from tallymq._db.guard.history import History
from tallymq._db.guard.repeats import ListenerRun
from tallymq._sqlalchemy.events import on_end
from tallymq._sqlalchemy.listener_inputs import ListenerInputs

_OUT_OF_STEP = (
    "%s:%d: a session commits again inside one transaction, so its before_commit listeners run twice, and after_commit "
    "once. If they pass objects on, they must add to what they have, or the client needs guard=False"
)
_NOT_REPEATED = (
    "%s:%d: nothing new was found since the session's own commit(), so its before_commit listeners do not run again at "
    "the end of the transaction. Do not leave work for them after the last commit()"
)
_REPEATED_WORK = (
    "%s:%d: before_commit listeners have run again after the session's own commit(), at the end of the block or "
    "handler, and have written or published. If that doubles their work, leave nothing in the session after commit()"
)
_REPEAT_DROPPED = (
    "%s:%d: before_commit listeners have run again after the session's own commit(), and have published the same "
    "message. It is sent once"
)
_REPEAT_SENT = (
    "%s:%d: before_commit listeners have published the same message at two commits of one transaction, and both are "
    "sent. If that is one event, clear the published events in before_commit: after_commit runs only at the end"
)


def of_application(listeners: Any) -> list[Any]:
    """Return the listeners of an event, without those of the client."""
    return [each for each in listeners if not str(getattr(each, "__module__", "")).startswith("tallymq.")]


class CommitListeners:
    """The listeners of a session's commits, during one guarded transaction."""

    def __init__(self, session: Session, guard: Guard) -> None:
        self._session = session
        self._guard = guard
        self.have_run = False
        self._inputs: ListenerInputs | None = None
        """Set if a needless further run might publish a message again, or overwrite what `after_commit` needs."""
        self._last_run: dict[History, ListenerRun] = {}
        """The latest run, under the history of its call. The next call of a group repeats nothing of it."""
        self._run_at_checkpoint = self._last_run
        self._loaded: weakref.WeakKeyDictionary[InstanceState[Any], dict[str, object]] = weakref.WeakKeyDictionary()
        """The attributes that each object had loaded at the application's commits."""

    @property
    def are_paired(self) -> bool:
        """Whether there are listeners of both `before_commit` and `after_commit`.

        Such a pair often passes the session's new objects on in a place that the next `before_commit` overwrites.
        """
        dispatch = self._session.dispatch
        return bool(of_application(dispatch.before_commit) and of_application(dispatch.after_commit))

    def run(self, *, is_repeat: bool) -> None:
        """Call the listeners while the objects are unflushed, and then flush, as a commit does.

        `is_repeat` is for the client's commit, if the application has written nothing since its own last commit.
        """
        session = self._session
        listeners = of_application(session.dispatch.before_commit)
        if listeners and is_repeat and self._skips_repeat(listeners):
            return
        if self.have_run and self.are_paired:
            _site_of(listeners[0]).log_once(logging.WARNING, _OUT_OF_STEP)
        has_worked = bool(listeners) and self._call(listeners, is_repeat=is_repeat)
        session.flush()
        self.have_run = True
        self._inputs = ListenerInputs(session, listeners) if has_worked or self.are_paired else None
        if of_application(session.dispatch.after_commit):
            for state in session.identity_map.all_states():
                loaded = {name: value for name, value in state.dict.items() if name in state.manager}
                self._loaded.setdefault(state, {}).update(loaded)

    def note_checkpoint(self) -> None:
        """Record that a rollback will keep the messages of the latest run."""
        self._run_at_checkpoint = self._last_run

    def note_rollback(self) -> None:
        """Forget a run whose commit has failed, since its messages are withdrawn."""
        self._last_run = self._run_at_checkpoint

    def _skips_repeat(self, listeners: list[Any]) -> bool:
        if self._inputs is None or self._inputs.growth():
            return False
        _site_of(listeners[0]).log_once(logging.WARNING, _NOT_REPEATED)
        return True

    def _call(self, listeners: list[Any], *, is_repeat: bool) -> bool:
        """Call the listeners, and warn of work that they may have done twice. Return whether they have done any."""
        history = self._guard.history
        previous = self._last_run.get(history)
        is_unasked = is_repeat and previous is not None
        run = ListenerRun(previous, holds_repeats=is_unasked)
        self._last_run = {history: run}
        messages = history.message_count
        writes = history.write_count, len(self._session.new)
        growth = self._growth()
        with run.recording():
            for listener in listeners:
                listener(self._session)
        # Listeners that take new values out of the session publish new events, even if those equal earlier ones.
        has_new_events = self._growth() < growth
        run.release(with_repeats=has_new_events)
        if run.has_repeats and not has_new_events:
            _site_of(listeners[0]).log_once(logging.WARNING, _REPEAT_DROPPED if is_unasked else _REPEAT_SENT)
        may_have_doubled = run.has_further_messages and not has_new_events
        if is_unasked and (may_have_doubled or not history.are_changes_committed):
            _site_of(listeners[0]).log_once(logging.WARNING, _REPEATED_WORK)
        return history.message_count > messages or (history.write_count, len(self._session.new)) != writes

    def _growth(self) -> int:
        return 0 if self._inputs is None else self._inputs.growth()

    def prepare_real_commit(self) -> None:
        """After the last `run`, keep the real commit from calling the listeners again.

        `after_commit` listeners may read objects but cannot load them. So the objects get back the attributes that an
        earlier commit has expired, until the transaction ends.
        """
        session = self._session
        undo = contextlib.ExitStack()
        if skipped := of_application(session.dispatch.before_commit):
            others = [each for each in session.dispatch.before_commit if each not in skipped]

            def before_commit(_session: Session) -> None:
                for listener in others:
                    listener(session)

            undo.enter_context(patches.sqlalchemy_listeners(session, before_commit=before_commit))
        for state, loaded in self._loaded.items():
            for name in loaded.keys() - state.dict.keys():
                state.dict[name] = loaded[name]
                undo.callback(state.dict.pop, name, None)
        on_end(session.get_transaction(), undo.close)


def _site_of(listener: object) -> CallSite:
    code = getattr(listener, "__code__", None)
    return CallSite(code.co_filename, code.co_firstlineno) if code else call_site()
