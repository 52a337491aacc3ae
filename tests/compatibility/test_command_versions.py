"""Whatever the last release lacks in a command raises the entry's version, so no node of that release gets it."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import pytest
from msgspec.structs import fields, replace

from tallymq.proto import replicated_pb2
from tallymq.raftlog.transport.codec import LENGTH
from tallymq.txn.model.commands import Command
from tallymq.txn.model.types import STATE_MACHINE_VERSION, Struct
from tallymq.txn.model.versions import TABLE, machine_version
from tests.compatibility import entry_program
from tests.compatibility.releases import code_of, run_python
from tests.support.releases import LATEST_RELEASE

SAMPLES = {int: 7, bool: True, str: "x", bytes: b"x"}


def empty(kind: type) -> object:
    if get_args(kind) or not issubclass(kind, Struct):
        return kind()
    return kind(*[empty(field.type) for field in fields(kind) if field.required])


def samples(kind: type, path: str) -> Iterator[tuple[str, object]]:
    """Yield a value of `kind` for each of its fields, at any depth, in which only that field is set."""
    if get_args(kind):
        yield from ((name, (item,)) for name, item in samples(get_args(kind)[0], path))
    elif issubclass(kind, Struct):
        blank = empty(kind)
        yield path, blank
        for field in fields(kind):
            for name, value in samples(field.type, f"{path}.{field.name}"):
                yield name, replace(blank, **{field.name: value})
    else:
        yield path, SAMPLES[kind]


def header_of(entry: str) -> replicated_pb2.Entry:
    payload = bytes.fromhex(entry)
    (length,) = LENGTH.unpack_from(payload)
    return replicated_pb2.Entry.FromString(payload[LENGTH.size : LENGTH.size + length])


@pytest.fixture(scope="module")
def commands() -> dict[str, Command]:
    return {path: command for kind in get_args(Command) for path, command in samples(kind, kind.__name__)}


def test_every_command_has_one_row_with_a_supported_version() -> None:
    listed = [row.struct.__name__ for row in TABLE if not row.field and not row.when]
    assert sorted(listed) == sorted(kind.__name__ for kind in get_args(Command))
    assert max(row.version for row in TABLE) <= STATE_MACHINE_VERSION


def test_changing_a_field_to_its_default_needs_the_version_of_the_field(commands: dict[str, Command]) -> None:
    updates = {path: command for path, command in commands.items() if hasattr(command, "changed")}
    assert machine_version([updates["UpdateGroup.options.dead_letters_kept_ms"]]) == 12
    for path, command in updates.items():
        # `changed` names a field of the command or of its options, and none of a struct inside an option.
        to_default = replace(empty(type(command)), changed=(path.split(".")[:3][-1],))
        assert machine_version([to_default]) == machine_version([command]), path


@pytest.mark.long
@pytest.mark.needs_release
def test_what_the_last_release_lacks_raises_the_version(commands: dict[str, Command], tmp_path: Path) -> None:
    entries = {path: entry_program.encoded(command) for path, command in commands.items()}
    file = tmp_path / "entries.json"
    file.write_text(json.dumps(entries))
    release = code_of(LATEST_RELEASE)
    released_version, understood = json.loads(run_python(release, entry_program.__file__, file))

    def is_safe(path: str) -> bool:
        sent = header_of(entries[path])
        if understood[path] is None:
            return sent.machine_version > released_version
        received = header_of(understood[path])
        return sent.commands == received.commands and sent.machine_version >= received.machine_version

    unsafe = [path for path in entries if not is_safe(path)]
    assert not unsafe, f"these need a row in txn/model/versions.py; new ones, a version above {released_version}"
