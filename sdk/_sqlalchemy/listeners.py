"""Calls the application's `before_commit` listeners under a guard.

They run at each of the application's commits, and for the real commit. `after_commit` runs only after the real commit.
"""

from __future__ import annotations

import contextlib
import logging
import weakref
from collections import Counter, deque
from collections.abc import Iterator
from typing import Any

from sqlalchemy.orm import InstanceState, Session

from tallymq._base.call_sites import call_site
from tallymq._db import patches
from tallymq._sqlalchemy.events import on_end

NOTES_DEPTH_MAX = 3
"""How many levels of containers and objects are searched for what the application has noted for its listeners."""

_OUT_OF_STEP = (
    "%s:%d commits a session again inside one transaction, so its before_commit listeners run twice, and after_commit "
    "once. If they pass objects on, they must add to what they have, or the client needs guard=False"
)
_NOT_REPEATED = (
    "%s:%d ends a transaction whose session has not changed since its own commit(). Its before_commit listeners do not "
    "run again, since they might overwrite what they have collected for after_commit. If they have more to do, end "
    "with another commit()"
)


def of_application(listeners: Any) -> list[Any]:
    """Return the listeners of an event, without those of the client."""
    return [each for each in listeners if not str(getattr(each, "__module__", "")).startswith("tallymq.")]


class CommitListeners:
    """The listeners of a session's commits, during one guarded transaction."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.have_run = False
        self._notes: list[object] = []
        """The result of `_notes_of` when the listeners had last run."""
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
        if self.have_run and self.are_paired:
            if is_repeat and Counter(map(id, _notes_of(session))) <= Counter(map(id, self._notes)):
                call_site().log_once(logging.WARNING, _NOT_REPEATED)
                return
            call_site().log_once(logging.WARNING, _OUT_OF_STEP)
        for listener in of_application(session.dispatch.before_commit):
            listener(session)
        session.flush()
        self.have_run = True
        if self.are_paired:
            self._notes = _notes_of(session)
        if of_application(session.dispatch.after_commit):
            for state in session.identity_map.all_states():
                loaded = {name: value for name, value in state.dict.items() if name in state.manager}
                self._loaded.setdefault(state, {}).update(loaded)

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


def _notes_of(session: Session) -> list[object]:
    """Return the values that the application keeps on a session, and in the unmapped attributes of its objects."""
    holders = [value for key, value in session.info.items() if "tallymq" not in str(key)]
    holders += [value for name, value in vars(session).items() if name != "info" and isinstance(value, list | deque)]
    for state in session.identity_map.all_states():
        holders += [value for name, value in state.dict.items() if name not in state.manager and value is not state]
    return [note for holder in holders for note in _contents(holder, NOTES_DEPTH_MAX)]


def _contents(value: object, depth: int) -> Iterator[object]:
    if depth and isinstance(value, dict | list | set | deque):
        inner = list(value.values() if isinstance(value, dict) else value)
    else:
        yield value
        # The attributes of SQLAlchemy's own objects, and of mapped ones, change with each commit.
        is_of_orm = type(value).__module__.startswith(("sqlalchemy", "tallymq")) or hasattr(type(value), "__mapper__")
        inner = list(getattr(value, "__dict__", {}).values()) if depth and not is_of_orm else []
    for each in inner:
        yield from _contents(each, depth - 1)
