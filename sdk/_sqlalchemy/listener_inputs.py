"""Notices that an application has left something for its `before_commit` listeners, such as an event to publish."""

from __future__ import annotations

import gc
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from types import ModuleType
from typing import Any

from sqlalchemy.orm import Session

DEPTH_MAX = 3
"""How many levels of containers and objects are searched."""

_CONTAINERS = (dict, list, set, deque)


class ListenerInputs:
    """What the listeners can see after they have run."""

    def __init__(self, session: Session, listeners: list[Any]) -> None:
        self._session = session
        self._values = _values_of(session)
        # Other sessions may share these variables, so only a queue that the listeners have drained counts.
        variables = [each for listener in listeners for each in _variables_of(listener)]
        variables += [each for variable in variables for each in _attributes_of(variable)]
        self._drained = [each for each in variables if isinstance(each, _CONTAINERS) and not each]

    def growth(self) -> int:
        """Return how many values the application has added since."""
        added = Counter(map(id, _values_of(self._session))) - Counter(map(id, self._values))
        return sum(map(len, self._drained)) + added.total()


def _values_of(session: Session) -> list[object]:
    """Return the values in `session.info`, and in unmapped containers on the session and on its objects."""
    attributes = [value for name, value in vars(session).items() if name != "info"]
    for state in session.identity_map.all_states():
        attributes += [value for name, value in state.dict.items() if name not in state.manager]
    holders = [value for key, value in session.info.items() if "tallymq" not in str(key)]
    holders += [each for each in attributes if isinstance(each, _CONTAINERS)]
    return list(_contents(holders, DEPTH_MAX))


def _contents(values: Iterable[object], depth: int) -> Iterator[object]:
    for value in list(values):
        if not depth:
            yield value
        elif isinstance(value, _CONTAINERS):
            yield from _contents(value.values() if isinstance(value, dict) else value, depth - 1)
        else:
            yield value
            yield from _contents(_attributes_of(value), depth - 1)


def _variables_of(listener: Any) -> list[object]:
    """Return the object of a method, and the enclosing and global variables that a function uses."""
    if not hasattr(listener, "__code__"):
        return [listener]
    found = [listener.__globals__.get(name) for name in listener.__code__.co_names]
    return [*found, *gc.get_referents(*listener.__closure__ or ()), getattr(listener, "__self__", None)]


def _attributes_of(value: object) -> list[object]:
    if isinstance(value, ContextVar):
        return [value.get(None)]
    # The attributes of these objects change with each commit.
    is_of_orm = type(value).__module__.startswith(("sqlalchemy", "tallymq")) or hasattr(type(value), "__mapper__")
    return [] if is_of_orm or isinstance(value, ModuleType) else list(getattr(value, "__dict__", {}).values())
