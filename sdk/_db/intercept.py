"""Overrides methods of one connection for the length of a transaction. Other connections are not affected.

The connection's class is swapped for a subclass, so it stays the same object, and `with` is covered too. Python does
not allow that for a class that is written in C; such a connection gets a proxy.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping
from typing import Any

from tallymq._db.savepoints import Stop

Overrides = Mapping[str, Callable[..., Any]]
"""By method name. Each is called with the original, bound method, and then the caller's arguments."""

_overrides: dict[int, Overrides] = {}
_NEEDS_REAL_CONNECTION = re.compile(r"must be .*connection", re.IGNORECASE)


def intercept(connection: Any, overrides: Overrides) -> tuple[Any, Stop]:
    """Override methods, and those of `with` that the class has. Return the object to use, and how to undo it."""
    target = unwrapped(connection)
    original: Any = type(target)
    if id(target) in _overrides:
        # A block on a session that has joined a guarded connection. The outer overrides stay.
        return connection, lambda: None
    try:
        target.__class__ = _subclass(original, original, tuple(overrides))
    except TypeError:
        proxy = _subclass(_Proxy, original, tuple(overrides))(connection)
        _overrides[id(proxy)] = overrides
        return proxy, lambda: _overrides.pop(id(proxy))
    _overrides[id(target)] = overrides

    def stop() -> None:
        target.__class__ = original
        del _overrides[id(target)]

    return connection, stop


def unwrapped(connection: Any) -> Any:
    """Return the driver's connection behind any proxies, such as those of OpenTelemetry's instrumentation."""
    while connection.__class__ is not type(connection) and hasattr(connection, "__wrapped__"):
        connection = connection.__wrapped__
    return connection


def rejects_proxy(db: object, error: BaseException) -> bool:
    """Return whether a driver's C function raised this error because `db` is a proxy."""
    return isinstance(db, _Proxy) and isinstance(error, TypeError) and bool(_NEEDS_REAL_CONNECTION.search(str(error)))


@functools.lru_cache(maxsize=256)
def _subclass(base: Any, original: Any, names: tuple[str, ...]) -> Any:
    def method(name: str) -> Callable[..., Any]:
        def call(self: Any, /, *arguments: object, **named: object) -> Any:
            plain = getattr(super(subclass, self), name, None) or self.__getattr__(name)
            # The program may have kept the bound method beyond the transaction.
            if (override := _overrides.get(id(self), {}).get(name)) is None:
                return plain(*arguments, **named)
            return override(plain, *arguments, **named)

        return call

    methods = {name: method(name) for name in names if not name.startswith("__") or hasattr(original, name)}
    subclass = type(base)(base.__name__, (base,), {"__slots__": (), "__module__": base.__module__, **methods})
    return subclass


class _Proxy:
    """Stands for a connection, also in `isinstance()` and as a key."""

    __slots__ = ("__weakref__", "__wrapped__")

    def __init__(self, connection: object) -> None:
        object.__setattr__(self, "__wrapped__", connection)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self.__wrapped__.__class__

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.__wrapped__, name, value)

    def __eq__(self, other: object) -> bool:
        return unwrapped(self) is unwrapped(other)

    def __hash__(self) -> int:
        return hash(self.__wrapped__)
