"""Keeps the integers that arrive on a gateway's link within the ranges that protobuf imposes on every other caller.

The core relies on those ranges: a value that does not fit a state key would stop every replica of its shard. A
parameter or field has the range of the protobuf fields with its name, or that of a uint64 if there is none.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from msgspec import inspect

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.validation import BITS_BYTES_MAX
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import Signature

_Check = Callable[[Any], None]

_UINT64 = (0, (1 << 64) - 1)
_BY_TYPE = {
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_UINT64: _UINT64,
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
}
_BIT_SETS = dict.fromkeys(("commit", "roll_back"), (0, (1 << 8 * BITS_BYTES_MAX) - 1))


def check_arguments(signature: Signature, arguments: Mapping[str, object]) -> None:
    """Raise Refused OUT_OF_RANGE if a decoded call holds an integer that no client could have sent."""
    for name, check in _checks_of(signature):
        check(arguments[name])


@cache
def _checks_of(signature: Signature) -> list[tuple[str, _Check]]:
    return _field_checks(inspect.type_info(signature.arguments.type))


def _field_checks(kind: Any) -> list[tuple[str, _Check]]:  # noqa: ANN401 - a struct, dataclass or named tuple
    return [(each.name, check) for each in kind.fields if (check := _check_of(each.type, each.name))]


def _check_of(kind: inspect.Type, name: str) -> _Check | None:
    """Return the check for the values of a field, or None if they hold no integer."""
    if isinstance(kind, inspect.IntType):
        return _in_range(name)
    if isinstance(kind, inspect.UnionType):
        # Only an optional value is checked; the other member of the union is None.
        present = [each for each in kind.types if not isinstance(each, inspect.NoneType)]
        inner = _check_of(present[0], name) if len(present) == 1 else None
        return inner and _each(inner, lambda value: () if value is None else (value,))
    if isinstance(kind, inspect.CollectionType):
        inner = _check_of(kind.item_type, name)
        return inner and _each(inner, _extremes if isinstance(kind.item_type, inspect.IntType) else iter)
    if isinstance(kind, inspect.DictType):
        keys, values = _check_of(kind.key_type, name), _check_of(kind.value_type, name)
        sides = [(side, _each(check, iter)) for side, check in ((dict.keys, keys), (dict.values, values)) if check]
        return _parts(sides, lambda value, side: side(value))
    if isinstance(kind, inspect.TupleType):
        items = [(at, check) for at, each in enumerate(kind.item_types) if (check := _check_of(each, name))]
        return _parts(items, tuple.__getitem__)
    return _parts(_field_checks(kind), getattr) if hasattr(kind, "fields") else None


def _in_range(name: str) -> _Check:
    low, high = _ranges().get(name, _UINT64)

    def check(value: int) -> None:
        if not low <= value <= high:
            raise Refused(Error.OUT_OF_RANGE, f"{name} is negative or too large")

    return check


def _each(inner: _Check, items_of: Callable[[Any], Any]) -> _Check:
    def check(value: object) -> None:
        for item in items_of(value):
            inner(item)

    return check


def _parts(checks: Sequence[tuple[Any, _Check]], part_of: Callable[[Any, Any], object]) -> _Check | None:
    def check(value: object) -> None:
        for key, inner in checks:
            inner(part_of(value, key))

    return check if checks else None


def _extremes(values: Sequence[int]) -> tuple[int, ...]:
    return (min(values), max(values)) if values else ()


@cache
def _ranges() -> dict[str, tuple[int, int]]:
    found: dict[str, tuple[int, int]] = {}
    for name, (low, high) in _protobuf_ranges():
        known = found.get(name, (low, high))
        found[name] = min(low, known[0]), max(high, known[1])
    return found | _BIT_SETS


def _protobuf_ranges() -> Iterator[tuple[str, tuple[int, int]]]:
    for module in (messaging_pb2, admin_pb2):
        for message in module.DESCRIPTOR.message_types_by_name.values():
            yield from [(each.name, _BY_TYPE[each.cpp_type]) for each in message.fields if each.cpp_type in _BY_TYPE]
