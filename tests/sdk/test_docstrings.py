"""Every public class, function and method has an example, as docs/reference.md says."""

import ast
import importlib
import inspect
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallymq import TallyError
from tests.compatibility.surface_declared import CLASS_HOOKS, HOOKS, MODULES

pytestmark = pytest.mark.long

REFERENCE = Path(__file__).resolve().parents[2] / "docs" / "reference.md"
LISTED = re.findall(r"^\| `(tallymq[\w.]*)` \|", REFERENCE.read_text(encoding="utf-8"), re.MULTILINE)
EXAMPLE = re.compile(r"^Example:\n((?: .*\n?|\n)+)", re.MULTILINE)
INTERNAL_METHODS = CLASS_HOOKS | {"Broker": {"now_ms"}, "Step": {"topic_of"}}


def needs_example(value: object) -> bool:
    if inspect.isclass(value) and TallyError in value.__mro__[1:]:
        return False
    is_definition = inspect.isclass(value) or inspect.isfunction(value) or inspect.ismethod(value)
    return is_definition and value.__module__.startswith("tallymq")


def public_definitions(path: str) -> Iterator[tuple[str, object]]:
    module = importlib.import_module(path)
    for name in (*getattr(module, "__all__", ()), *MODULES[path].split()):
        value = getattr(module, name)
        if not needs_example(value):
            continue
        yield name, value
        internal = HOOKS | INTERNAL_METHODS.get(name, set())
        for attribute, member in inspect.getmembers(value, needs_example):
            if not attribute.startswith("_") and attribute not in internal:
                yield f"{name}.{attribute}", member


def example_of(value: object) -> str:
    found = EXAMPLE.search(inspect.cleandoc(value.__doc__ or ""))
    return textwrap.dedent(found[1]) if found else ""


def test_every_public_name_has_an_example_in_python() -> None:
    examples = {f"{path}.{name}": example_of(value) for path in LISTED for name, value in public_definitions(path)}
    assert {"tallymq.Tally.run", "tallymq.Transaction.publish", "tallymq.admin.Admin.create_topic"} <= examples.keys()
    assert [name for name, example in examples.items() if not ast.parse(example, name).body] == []
