"""Nodes of different versions must understand each other's forwarded calls, whose names come from the source.

`forwarded_calls.txt` lists the methods, parameters and fields. Additions with a default are compatible: record them
with `python -m tests.compatibility.test_forwarded_calls`.
"""

from pathlib import Path

from msgspec import inspect

from tallymq.service.core.admin.transactions.timeline import EventKind
from tallymq.service.gateway.admission import GatewayHello, NodeHello
from tests.support.service.forwarded_calls import SIGNATURES

RECORD = Path(__file__).with_name("forwarded_calls.txt")


def fields_of(kind, owner=""):
    """Yield `Type.field` for all named fields within a type, and `Type.position.field` for positional ones."""
    is_positional = isinstance(kind, inspect.NamedTupleType) or getattr(kind, "array_like", False)
    for position, field in enumerate(getattr(kind, "fields", ())):
        name = owner or getattr(kind.cls, "__origin__", kind.cls).__name__
        yield f"{name}.{position}.{field.name}" if is_positional else f"{name}.{field.name}"
        yield from fields_of(field.type)
    inner = [getattr(kind, name) for name in ("item_type", "value_type") if hasattr(kind, name)]
    for each in (*inner, *getattr(kind, "item_types", ()), *getattr(kind, "types", ())):
        yield from fields_of(each)


def names():
    found = {name for hello in (GatewayHello, NodeHello) for name in fields_of(inspect.type_info(hello))}
    for name, signature in SIGNATURES.items():
        found.update(fields_of(inspect.type_info(signature.arguments.type), name))
        found.update(fields_of(inspect.type_info(signature.result.type)))
    return found


def test_no_name_in_a_forwarded_call_is_renamed_moved_or_removed():
    assert set(RECORD.read_text().split()) - names() == set()


def test_a_forwarded_timeline_has_only_the_kinds_of_events_that_released_gateways_decode():
    assert {each.value for each in EventKind} == set(range(1, 11))


if __name__ == "__main__":
    RECORD.write_text("".join(f"{name}\n" for name in sorted(names())))
