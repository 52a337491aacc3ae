"""The positional schema of peer queries: the arguments and the answer of each, with their types.

`questions.json` records it. A query may be added, and so may a field with a default at the end of a `Struct`, which
earlier versions ignore. Any other change breaks rolling upgrades, so the test rejects it. Record an allowed change with
`python -m tests.proto.questions`.
"""

import inspect
import json
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, get_type_hints

from msgspec.inspect import (
    CollectionType,
    DictType,
    EnumType,
    NamedTupleType,
    StructType,
    TupleType,
    Type,
    UnionType,
    type_info,
)

from tallymq.service.server.wiring import QUERIES
from tests.proto import fingerprint
from tests.proto.fingerprint import Fingerprint

PATH = Path(__file__).with_suffix(".json")


def kind_of(info: Type, found: Fingerprint) -> str:
    """Return a type's name, and add its fields, if any, to `found`."""
    match info:
        case StructType():
            assert info.array_like, f"{info.cls} is told by names"
            for number, field in enumerate(info.fields):
                default = "" if field.required else " with a default"
                found[f"struct {info.cls.__name__} {number}"] = f"{kind_of(field.type, found)} {field.name}{default}"
            return info.cls.__name__
        case NamedTupleType():
            for number, field in enumerate(info.fields):
                found[f"tuple {info.cls.__name__} {number}"] = f"{kind_of(field.type, found)} {field.name}"
            return info.cls.__name__
        case EnumType():
            return f"{info.cls.__name__} of {', '.join(str(each.value) for each in info.cls)}"
        case TupleType():
            return f"({', '.join(kind_of(each, found) for each in info.item_types)})"
        case DictType():
            return f"{{{kind_of(info.key_type, found)}: {kind_of(info.value_type, found)}}}"
        case CollectionType():
            return f"[{kind_of(info.item_type, found)}]"
        case UnionType():
            return " or ".join(kind_of(each, found) for each in info.types)
        case _:
            return type(info).__name__.removesuffix("Type").lower()


def of(questions: Iterable[tuple[str, Callable[..., Any]]]) -> Fingerprint:
    """Return the fingerprint of these queries."""
    found: Fingerprint = {}
    for wire_name, question in questions:
        hints = get_type_hints(question)
        _, *arguments = inspect.signature(question).parameters
        found[f"question {wire_name}"] = kind_of(type_info(hints["return"]), found)
        for number, name in enumerate(arguments):
            found[f"arguments {wire_name} {number}"] = f"{kind_of(type_info(hints[name]), found)} {name}"
    return found


def current() -> Fingerprint:
    """Return the fingerprint of all current queries."""
    return of(QUERIES)


def recorded() -> Fingerprint:
    """Return the recorded fingerprint."""
    loaded: Fingerprint = json.loads(PATH.read_text(encoding="utf-8"))
    return loaded


def broken(before: Fingerprint, now: Fingerprint) -> list[str]:
    """Return a sentence for each change that an earlier version would misread."""
    found = fingerprint.broken(before, now)
    whole = {place.rpartition(" ")[0] for place in before} | {
        place.replace("question", "arguments") for place in before if place.startswith("question")
    }
    for place in now.keys() - before.keys():
        is_passed_over = place.startswith("struct") and now[place].endswith("with a default")
        if not place.startswith("question") and place.rpartition(" ")[0] in whole and not is_passed_over:
            found.append(f"{place} is new and cannot be passed over: {now[place]!r}")
    return found


def record() -> int:
    """Record additions; refuse anything else."""
    now = current()
    if changes := broken(recorded(), now) if PATH.exists() else []:
        sys.stderr.write("\n  ".join(("Nodes of two versions would misread each other:", *changes, "")))
        return 1
    PATH.write_text(json.dumps(now, indent=1) + "\n", encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(record())
