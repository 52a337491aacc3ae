"""Overrides methods of one connection for the length of a transaction. The program keeps its own connection object.

A connection of a Python class gets a subclass for that time. For what a subclass cannot reach, see `routing`. A call
may pass the same override twice: once in the subclass, and once in a routed method beneath it.
"""

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any

Overrides = Mapping[str, Callable[..., Any]]
"""By method name. Each is called with the original, bound method, and then the caller's arguments."""
Stop = Callable[[], object]
"""Removes a hook. It may be called again, and then finishes what an interrupted call has left."""

ROUTED_CURSOR = "cursor."
"""The prefix of the overrides of cursors' methods."""
_IMMUTABLE_TYPE = 1 << 8

active_overrides: dict[int, Overrides] = {}
"""The active overrides, by the id() of their connection, because not every connection can be hashed."""


def intercept(connection: object, overrides: Overrides, base: type | None = None) -> Stop:
    """Override methods of one connection. Return a function that removes the overrides.

    The special methods of `with` are overridden only if the driver's class has them.

    `base` is the driver's class. The methods of an application's subclass still run, and reach the overrides with
    their calls of super().
    """
    target: Any = unwrapped(connection)
    original: Any = type(target)
    if id(target) in active_overrides:
        # The connection has overrides already: this is a block on a session that has joined a guarded connection. The
        # outer overrides stay.
        return lambda: None
    has_subclass = base is None or not is_immutable(base)
    if has_subclass:
        target.__class__ = _subclass(original, base or original, tuple(overrides))
    active_overrides[id(target)] = overrides

    def stop() -> None:
        if active_overrides.get(id(target)) is overrides:
            if has_subclass:
                target.__class__ = original
            del active_overrides[id(target)]

    return stop


def stop_all(stops: list[Stop]) -> None:
    """Remove hooks, the newest first. Each leaves the list only once it is removed, so a second call resumes."""
    while stops:
        stops[-1]()
        stops.pop()


def is_immutable(kind: type) -> bool:
    """Return whether Python refuses to assign a class's attributes, and the `__class__` of its instances."""
    return bool(kind.__flags__ & _IMMUTABLE_TYPE)


def unwrapped(connection: Any) -> Any:
    """Return the connection behind any proxies, such as `django.db.connection` or those of OpenTelemetry."""
    while connection.__class__ is not type(connection) and hasattr(connection, "__wrapped__"):
        connection = connection.__wrapped__
    if type(connection).__module__ == "django.utils.connection":
        return connection._connections[connection._alias]
    return connection


@functools.lru_cache(maxsize=256)
def _subclass(original: Any, base: Any, names: tuple[str, ...]) -> Any:
    def method(owner: Any, name: str) -> Callable[..., Any]:
        def call(self: Any, /, *arguments: object, **named: object) -> Any:
            plain = getattr(owner, name).__get__(self) if hasattr(owner, name) else self.__getattr__(name)
            # The program may have kept the bound method beyond the transaction.
            if (override := active_overrides.get(id(self), {}).get(name)) is None:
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
