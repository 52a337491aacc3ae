"""Calls the application's `before_commit` listeners under a guard.

They run at each of the application's commits. They run for the real commit too, since they may keep events where the
client cannot see them. If the application has neither written nor collected anything since its last commit, the real
commit skips those listeners that would repeat their work. `after_commit` runs only after the real commit.
"""

import contextlib
import logging
import weakref
from collections import Counter
from typing import Any, NamedTuple

from sqlalchemy.orm import InstanceState, Session

from tallymq._base.call_sites import CallSite, call_site
from tallymq._base.callables import name_of
from tallymq._db import patches
from tallymq._db.guard import Guard, repeats
from tallymq._db.guard.history import History
from tallymq._sqlalchemy.events import on_end
from tallymq._sqlalchemy.listener_inputs import Collected

_OUT_OF_STEP = (
    "%s:%d: a session commits again inside one transaction, so its before_commit listeners run twice, and after_commit "
    "once. If they pass objects on, they must add to what they have"
)
_PUBLISHED_TWICE = (
    "A session's before_commit listeners have published a message twice. Let them clear the events that they have "
    "published, since after_commit runs only at the end"
)
_OVERWRITTEN = (
    "A session's before_commit listeners have replaced what they had collected for after_commit, which runs only at "
    "the end. Let the listener {name} ({site.file}:{site.line}) add to what it has"
)


class _Run(NamedTuple):
    """One run of the listeners."""

    history: History
    """Stands for the block or the call. The next call of a group repeats nothing of this run."""
    published: set[bytes]
    passed_on: set[InstanceState[Any]]
    """The mapped objects that the listeners have collected on the session."""
    left: Collected
    """What the session held after the run and its flush."""
    unrepeatable: list[Any]
    """The listeners whose effects another call could repeat."""


class _Effects(NamedTuple):
    """What a listener can change that a second call would double or overwrite."""

    writes: int
    unflushed: tuple[int, int, int]
    messages: int
    collected: Counter[int] | None


def of_application(listeners: Any) -> list[Any]:
    """Return the listeners of an event, without those of the client."""
    return [each for each in listeners if not str(getattr(each, "__module__", "")).startswith("tallymq.")]


class CommitListeners:
    """The listeners of a session's commits, during one guarded transaction."""

    def __init__(self, session: Session, guard: Guard) -> None:
        self._session = session
        self._guard = guard
        self.have_run = False
        self._last_run: _Run | None = None
        self._run_at_checkpoint: _Run | None = None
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
        if listeners := of_application(session.dispatch.before_commit):
            self._call(listeners, is_repeat=is_repeat)
        session.flush()
        self.have_run = True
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

    def _call(self, listeners: list[Any], *, is_repeat: bool) -> None:
        history = self._guard.history
        previous = self._last_run if self._last_run is not None and self._last_run.history is history else None
        before = Collected(self._session)
        if previous is not None and is_repeat and before.ids <= previous.left.ids:
            listeners = [each for each in listeners if each not in previous.unrepeatable]
            if not listeners:
                return
        waiting = previous.passed_on & before.objects if previous is not None and self.are_paired else set()
        replacer = None
        unrepeatable = []
        with repeats.recording() as published:
            for listener in listeners:
                effects = self._effects(published)
                listener(self._session)
                if self._effects(published) != effects:
                    unrepeatable.append(listener)
                # A later listener may put the objects back.
                is_intact = not waiting or waiting <= Collected(self._session).objects
                replacer = None if is_intact else replacer or listener
        after = Collected(self._session)
        if previous is not None and (is_repeat or self.are_paired):
            # With real commits, after_commit would have taken what the previous run has left.
            if published & previous.published and previous.left.ids & before.ids:
                raise self._guard.state.refuse_imitation(_PUBLISHED_TWICE)
            if replacer is not None:
                reason = _OVERWRITTEN.format(name=name_of(replacer), site=_site_of(replacer))
                raise self._guard.state.refuse_imitation(reason)
        if self.have_run and self.are_paired:
            _site_of(listeners[0]).log_once(logging.WARNING, _OUT_OF_STEP)
        self._session.flush()
        passed_on = after.objects - before.objects
        self._last_run = _Run(history, published, passed_on, Collected(self._session), unrepeatable)

    def _effects(self, published: set[bytes]) -> _Effects:
        session = self._session
        writes = self._guard.history.write_count
        unflushed = (len(session.new), len(session.dirty), len(session.deleted))
        if not self.are_paired:
            # Only the listener itself can clear the events that it publishes, so a second call finds only new ones.
            return _Effects(writes, unflushed, messages=0, collected=None)
        return _Effects(writes, unflushed, len(published), Collected(session).ids)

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
