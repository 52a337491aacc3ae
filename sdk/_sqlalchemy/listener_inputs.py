"""Finds what an application has collected on a session for its commit listeners, such as events to publish."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any

from sqlalchemy import inspect
from sqlalchemy.orm import InstanceState, Session

DEPTH_MAX = 3
"""How many levels of nested collections are searched."""

_COLLECTIONS = (dict, list, set, deque)
_OF_SQLALCHEMY = frozenset({"info", *vars(Session())})
"""The attributes that every session has."""


class Collected:
    """The items of the collections in `session.info`, in its objects, and in unmapped attributes of the session and of
    the session's objects.
    """

    def __init__(self, session: Session) -> None:
        holders = [value for key, value in session.info.items() if "tallymq" not in str(key)]
        # An object in `info` may be a unit of work, with a list of events. Mapped objects are searched below.
        objects = [each for each in holders if not isinstance(inspect(each, raiseerr=False), InstanceState)]
        holders += [value for each in objects for value in getattr(each, "__dict__", {}).values()]
        holders += [value for name, value in vars(session).items() if name not in _OF_SQLALCHEMY]
        for state in session.identity_map.all_states():
            holders += [value for name, value in state.dict.items() if name not in state.manager]
        self._items = list(_items_of([each for each in holders if isinstance(each, _COLLECTIONS)], DEPTH_MAX))
        """Keeps the items alive, so that no other object takes one of their ids."""
        self.ids = Counter(map(id, self._items))
        states = (inspect(each, raiseerr=False) for each in self._items)
        self.objects: set[InstanceState[Any]] = {each for each in states if isinstance(each, InstanceState)}
        """The mapped objects among the items."""


def _items_of(values: Iterable[object], depth: int) -> Iterator[object]:
    for value in list(values):
        if depth and isinstance(value, (*_COLLECTIONS, tuple)):
            yield from _items_of(value.values() if isinstance(value, dict) else value, depth - 1)
        else:
            yield value
