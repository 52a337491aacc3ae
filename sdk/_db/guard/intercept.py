"""Overrides methods of one connection for the length of a transaction. The program keeps its own connection object.

A connection of a Python class gets a subclass for that time. Python allows no such change to the connections of sqlite3
and psycopg2, which are written in C. Nor does a subclass reach the cursors that a connection already has, or a method
that the program has stored. So `route` changes such methods once, for the whole process: they look for an override, and
otherwise run as before.
"""

from __future__ import annotations

import functools
import inspect
import threading
from collections.abc import Callable, Mapping
from types import FunctionType, MethodDescriptorType
from typing import Any

from tallymq._db.guard import cpython

Overrides = Mapping[str, Callable[..., Any]]
"""By method name. Each is called with the original, bound method, and then the caller's arguments."""
Stop = Callable[[], object]
"""Removes a hook. It may be called again, and then finishes what an interrupted call has left."""

_FUNCTIONS = (FunctionType, MethodDescriptorType)
_STORED = frozenset({"begin", "commit", "rollback", "close", "ensure_closed", "execute"})
"""The methods of a Python class that are routed too, since programs store them. A call may then pass the same override
twice, once in the subclass and once beneath it.
"""

_overrides: dict[int, Overrides] = {}
"""The active overrides, by the id() of their connection, because not every connection can be hashed."""
_routed: dict[type, frozenset[str]] = {}
_routing = threading.Lock()


def intercept(connection: object, overrides: Overrides, base: type | None = None) -> Stop:
    """Override methods of one connection. Return a function that removes the overrides.

    The special methods of `with` are overridden only if the driver's class has them.

    `base` is the driver's class. The methods of an application's subclass still run, and reach the overrides with
    their calls of super().
    """
    target: Any = unwrapped(connection)
    original: Any = type(target)
    if id(target) in _overrides:
        # The connection has overrides already: this is a block on a session that has joined a guarded connection. The
        # outer overrides stay.
        return lambda: None
    has_subclass = base is None or not cpython.is_immutable(base)
    if base is not None and has_subclass:
        _route_stored(base, overrides)
    elif base is not None:
        route(base, *overrides)
    if has_subclass:
        target.__class__ = _subclass(original, base or original, tuple(overrides))
    _overrides[id(target)] = overrides

    def stop() -> None:
        if _overrides.get(id(target)) is overrides:
            if has_subclass:
                target.__class__ = original
            del _overrides[id(target)]

    return stop


def stop_all(stops: list[Stop]) -> None:
    """Remove hooks, the newest first. Each leaves the list only once it is removed, so a second call resumes."""
    while stops:
        stops[-1]()
        stops.pop()


def _route_stored(base: type, overrides: Overrides) -> None:
    """Route the methods of a Python class that programs store, unless an earlier transaction has done so."""
    if names := _STORED.intersection(overrides).difference(_routed.get(base, ())):
        route(base, *(name for name in names if _is_plain(getattr(base, name, None))))


def _is_plain(method: object) -> bool:
    """Return False for mocks and instrumentation, which are not routed so that they stay removable."""
    return type(method) in _FUNCTIONS and not hasattr(method, "mock")


def unwrapped(connection: Any) -> Any:
    """Return the connection behind any proxies, such as `django.db.connection` or those of OpenTelemetry."""
    while connection.__class__ is not type(connection) and hasattr(connection, "__wrapped__"):
        connection = connection.__wrapped__
    if type(connection).__module__ == "django.utils.connection":
        return connection._connections[connection._alias]
    return connection


def route(kind: type, *names: str, connection_of: Callable[[Any], object] | None = None) -> None:
    """Make methods and properties of a class look for overrides from now on. Names that it lacks are ignored.

    `connection_of` is for a class of cursors. Their overrides are those of their connection, named "cursor.NAME".
    The override of a property gets a function that reads or assigns it.
    """
    if _routed.get(kind, frozenset()).issuperset(names):
        return
    with _routing:
        routed = _routed.get(kind, frozenset())
        prefix = "" if connection_of is None else "cursor."
        replacements = {
            name: _routing_to(prefix + name, inspect.getattr_static(kind, name), connection_of)
            for name in names
            if name not in routed and hasattr(kind, name)
        }
        if replacements:
            cpython.replace(kind, replacements)
        _routed[kind] = routed.union(names)


def _routing_to(key: str, plain: Any, connection_of: Callable[[Any], object] | None) -> object:
    if hasattr(plain, "__set__"):
        access: Any = _routing_to(
            key, lambda self, *value: plain.__set__(self, *value) if value else plain.__get__(self), connection_of
        )
        return property(access, access, plain.__delete__, plain.__doc__)

    def call(self: object, /, *arguments: object, **named: object) -> Any:
        overrides = _overrides.get(id(self if connection_of is None else connection_of(self)))
        if overrides is None or key not in overrides:
            # Binding a function here would expose it to `cpython.replace`, which may still run in another thread.
            if type(plain) in _FUNCTIONS:
                return plain(self, *arguments, **named)
            return plain.__get__(self, type(self))(*arguments, **named)
        return overrides[key](plain.__get__(self, type(self)), *arguments, **named)

    async def call_async(self: object, /, *arguments: object, **named: object) -> object:
        return await call(self, *arguments, **named)

    return functools.wraps(plain)(call_async if inspect.iscoroutinefunction(plain) else call)


@functools.lru_cache(maxsize=256)
def _subclass(original: Any, base: Any, names: tuple[str, ...]) -> Any:
    def method(owner: Any, name: str) -> Callable[..., Any]:
        def call(self: Any, /, *arguments: object, **named: object) -> Any:
            plain = getattr(owner, name).__get__(self) if hasattr(owner, name) else self.__getattr__(name)
            # The program may have kept the bound method beyond the transaction.
            if (override := _overrides.get(id(self), {}).get(name)) is None:
                return plain(*arguments, **named)
            return override(plain, *arguments, **named)

        return call

    def derive(bases: tuple[Any, ...], overridden: list[str]) -> type:
        attributes = {"__slots__": (), "__module__": original.__module__, "__qualname__": original.__qualname__}
        methods = {name: method(bases[0], name) for name in overridden}
        made: type = type(bases[0])(original.__name__, bases, attributes | methods)
        return made

    own = [name for name in names if "." not in name and (hasattr(base, name) or not name.startswith("__"))]
    # A subclass's method that calls the driver's class by name, without super(), would bypass a layer beneath the
    # subclass. Such a method is overridden on top of the subclass instead.
    on_top = [name for name in own if not _reaches(original, base, name)]
    layer = derive((base,), [name for name in own if name not in on_top])
    return layer if original is base else derive((original, layer), on_top)


def _reaches(subclass: type, base: type, name: str) -> bool:
    """Return whether a call of the subclass's method gets to `base` by inheritance and super()."""
    methods = [vars(each)[name] for each in subclass.__mro__[: subclass.__mro__.index(base)] if name in vars(each)]
    codes = [getattr(inspect.unwrap(each), "__code__", None) for each in methods]
    return all(code is not None and "super" in code.co_names for code in codes)
