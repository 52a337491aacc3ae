"""Build valid seed values from type annotations."""

from enum import Enum
from types import UnionType
from typing import get_args, get_origin, get_type_hints

import msgspec

SIMPLE: dict[object, object] = {int: 5, str: "orders", bytes: b"\x05", bool: True}


def sample(kind: object) -> object:
    """Some value of an annotated type."""
    origin, parts = get_origin(kind), get_args(kind)
    if kind in SIMPLE:
        return SIMPLE[kind]
    if origin in (tuple, list):
        return tuple(sample(part) for part in parts if part is not ...)
    if origin is dict:
        return {sample(parts[0]): sample(parts[1])}
    if origin is UnionType:
        return sample(parts[0])
    if isinstance(kind, type) and issubclass(kind, Enum):
        return next(iter(kind))
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return kind(*[sample(field.type) for field in msgspec.structs.fields(kind)])
    if isinstance(kind, type) and issubclass(kind, tuple):
        return tuple(map(sample, get_type_hints(kind).values()))
    raise TypeError(f"no sample of {kind}")
