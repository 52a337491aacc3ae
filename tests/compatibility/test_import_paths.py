"""Packages that implement commands are internal, but the names that they had up to 0.7.0 can still be imported."""

import ast
import importlib

import pytest

from tests.compatibility.releases import VERSION_0_7, unpack_commit

FOLDERS = ("sdk/cli", "sdk/doctor", "sdk/load", "sdk/relay", "sdk/sink", "proto/broker_logic")


def defined_names(path):
    for node in ast.parse(path.read_text()).body:
        match node:
            case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                yield name
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                yield from (each.id for each in ast.walk(target) if isinstance(each, ast.Name))


@pytest.mark.long
@pytest.mark.parametrize("folder", FOLDERS)
def test_released_names_can_still_be_imported(folder, tmp_path):
    unpack_commit(f"{VERSION_0_7}:{folder}", tmp_path)
    package = "tallymq." + folder.removeprefix("sdk/").replace("/", ".")
    released = {}
    for path in tmp_path.rglob("*.py"):
        parts = [part for part in path.relative_to(tmp_path).with_suffix("").parts if part != "__init__"]
        if not any(part.startswith("_") for part in parts):
            released[".".join([package, *parts])] = [name for name in defined_names(path) if not name.startswith("_")]
    assert released
    missing = [
        f"{module}.{name}"
        for module, names in released.items()
        for name in names
        if not hasattr(importlib.import_module(module), name)
    ]
    assert missing == []


@pytest.mark.parametrize("name", ["EXPIRES_AFTER_MS_MIN", "FOREVER_MS", "IGNORED", "UnknownGroup"])
def test_the_names_that_moved_out_of_admin_operations_can_still_be_imported(name):
    assert hasattr(importlib.import_module("tallymq.admin.operations"), name)
