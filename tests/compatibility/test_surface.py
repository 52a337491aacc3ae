"""The public surface of the last release stays, except for the breaks that the changelog names."""

import enum
import json
import lzma
import sys
from dataclasses import dataclass
from typing import NotRequired, TypedDict, overload

import click
import msgspec
import pytest

from tests.compatibility.breaks import (
    GO,
    JAVA,
    NODE_OPTIONS,
    PROGRAMS,
    PROTOBUF,
    SPRING_SETTINGS,
    SURFACE,
    current_name,
    rule_for,
    upgrading_steps,
)
from tests.compatibility.comparison import breaks
from tests.compatibility.releases import cases, recordings, run_python
from tests.compatibility.schemas import schema_facts
from tests.compatibility.surface_declared import command, python_object
from tests.compatibility.surface_observed import json_shape, metrics
from tests.compatibility.surface_peers import is_retired
from tests.support.nodes import Node
from tests.support.paths import ROOT
from tests.support.releases import LATEST_RELEASE, RELEASES

SURFACES = recordings("surface.json*")
ONLY_UNDER_LOAD = "output `cluster rebalance --dry-run` $.steps[]"
"""The recorder's cluster is idle, and so gets no new shards. `tests/cli/test_rebalance.py` checks those steps."""


def load(path):
    content = path.read_bytes()
    return json.loads(lzma.decompress(content) if path.suffix == ".xz" else content)


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    folder = tmp_path_factory.mktemp("surface")
    output = folder / "surface.json.xz"
    run_python({}, "-m", "tests.compatibility.surface", ROOT / "pyproject.toml", folder, output)
    return load(output)


@pytest.mark.long
def test_everything_that_a_release_offered_is_still_there(current):
    released = {current_name(name): fact for name, fact in load(SURFACES[-1]).items() if not is_retired(name)}
    released = {name: fact for name, fact in released.items() if not name.startswith(ONLY_UNDER_LOAD)}
    broken = {name: found for name, fact in released.items() if (found := breaks({name: fact}, current))}
    rules = {name: rule_for(name, is_gone=name not in current) for name in broken}
    assert [broken[name] for name, rule in rules.items() if rule not in SURFACE] == []
    assert SURFACE.keys() - rules.values() == set()


def test_each_intended_break_has_its_step_in_the_changelog():
    steps = [step for table in (SURFACE, PROTOBUF, GO, JAVA, SPRING_SETTINGS, NODE_OPTIONS) for step in table.values()]
    steps += [program.step for program in PROGRAMS]
    assert [step for step in steps if step not in upgrading_steps()] == []


def test_every_release_is_recorded():
    assert tuple(path.parent.name for path in SURFACES) == RELEASES


def test_the_output_of_every_command_of_the_latest_release_is_recorded():
    released = load(SURFACES[-1])
    paths = [name.split()[2:-1] for name in released if name.startswith("cli tallymq ") and name.endswith(" requires")]
    commands = [path for path in paths if not any(other[:-1] == path for other in paths if other)]
    lines = [name.split("`")[1].split() for name in released if name.startswith("output `")]
    unused = [" ".join(path) for path in commands if not any(line[: len(path)] == path for line in lines)]
    assert unused == ["completion", "relay run", "sink", "worker"], "only these print no JSON"


@pytest.mark.parametrize("recording", cases("surface.json*", in_ci=LATEST_RELEASE))
def test_a_node_starts_with_every_released_variable(recording, tmp_path):
    released = load(recording)
    node = Node("node-1", tmp_path, arguments=[f"--data={tmp_path / 'data'}"])
    settings = [name.removesuffix(" variable") for name in released if name.endswith(" variable")]
    settings = [name for name in settings if not name.startswith("setting upstream")]  # only for gateways
    node.environment = {released[f"{name} variable"]: str(released[f"{name} default"]) for name in settings} | {
        "TALLYMQ_LISTEN": node.client_address,
        "TALLYMQ_LISTEN_PEERS": node.peer_address,
        "TALLYMQ_LISTEN_METRICS": f"127.0.0.1:{node.metrics_port}",
        "TALLYMQ_SEGMENT_BYTES": "1048576",
        "TALLYMQ_BALLAST_BYTES": "0",
    }
    node.start()
    try:
        node.wait_ready()
    finally:
        exit_code = node.stop()
    assert exit_code == 0


def is_break(describe, old, new):
    return bool(breaks(describe("it", old), describe("it", new)))


def publish(topic, /, body, key="", *, timeout_s=30.0): ...


async def publish_later(topic, /, body, key="", *, timeout_s=30.0): ...


@pytest.mark.parametrize(
    ("expected", "new"),
    [
        (False, publish),
        (False, lambda name, /, body, key="", *, timeout_s=30: None),
        (False, lambda topic, body, key="", tag="", *, timeout_s=30.0, delay=None: None),
        (False, lambda topic, /, body=b"", key="", timeout_s=30.0: None),
        (False, lambda topic, /, body, key="", **options: None),
        (True, lambda topic, /, body, *, timeout_s=30.0: None),
        (True, lambda topic, /, body, key="": None),
        (True, lambda topic, /, payload, key="", *, timeout_s=30.0: None),
        (True, lambda topic, /, body, tag="", key="", *, timeout_s=30.0: None),
        (True, lambda topic, /, body, key, *, timeout_s=30.0: None),
        (True, lambda topic, /, body, *, key="", timeout_s=30.0: None),
        (True, lambda topic, body, /, key="", *, timeout_s=30.0: None),
        (True, lambda topic, /, body, key="", *, timeout_s=30.0, group: None),
        (True, lambda topic, /, body, key="", *, timeout_s=5.0: None),
        (True, publish_later),
        (True, "no longer callable"),
    ],
)
def test_signatures_are_compared_by_the_calls_they_accept(expected, new):
    assert is_break(python_object, publish, new) is expected


def test_losing_an_overload_or_variadic_parameters_is_a_break():
    @overload
    def send(topic): ...
    @overload
    def send(session, topic): ...
    def send(*arguments): ...

    assert not is_break(python_object, send, send)
    assert is_break(python_object, send, lambda topic: None)
    assert is_break(python_object, lambda **options: None, lambda key="": None)


@dataclass
class Receipt:
    id: str
    queue: int


class Base:
    def __init__(self):
        self.id = ""

    def close(self): ...
    def __enter__(self): ...


def subclass(base, **members):
    return type("Changed", (base,), {"__module__": __name__, **members})


def only(*names):
    return subclass(object, **{name: vars(Base)[name] for name in names})


@pytest.mark.parametrize(
    ("expected", "old", "new"),
    [
        (False, Base, subclass(Base, flush=lambda self: None)),
        (True, Base, subclass(Base, close=lambda self, timeout_s: None)),
        (True, Base, only("__init__", "__enter__")),
        (True, Base, only("__init__", "close")),
        (True, Base, only("close", "__enter__")),
        (True, Receipt, dataclass(subclass(object, __annotations__={"queue": int, "id": str}))),
        (False, subclass(Exception), subclass(ValueError)),
        (True, subclass(ValueError), subclass(Exception)),
        (True, subclass(Exception, definite=True), subclass(Exception, definite=False)),
        (False, enum.Enum("Way", {"A": "a"}), enum.Enum("Way", {"A": "a", "B": "b"})),
        (True, enum.Enum("Way", {"A": "a"}), enum.Enum("Way", {"A": "b"})),
        (False, TypedDict("Options", {"key": str}), TypedDict("Options", {"key": str, "tag": NotRequired[str]})),
        (True, TypedDict("Options", {"key": str}), TypedDict("Options", {"key": str, "tag": str})),
        (True, TypedDict("Options", {"key": str}), TypedDict("Options", {})),
    ],
)
def test_changes_to_classes(expected, old, new):
    assert is_break(python_object, old, new) is expected


def option(*names, **changes):
    settings = {"type": click.IntRange(1, 8), "default": 4, "envvar": "QUEUES"} | changes
    return click.Option(names or ["--queues"], **settings)


@pytest.mark.parametrize(
    ("expected", "name", "parameters"),
    [
        (False, "create", [option("--partitions", "--queues", type=click.IntRange(1)), option("--more")]),
        (True, "make", [option()]),
        (True, "create", []),
        (True, "create", [option("--partitions")]),
        (True, "create", [option(), click.Argument(["name"])]),
        (True, "create", [option(required=True)]),
        (True, "create", [option(default=2)]),
        (True, "create", [option(envvar=None)]),
        (True, "create", [option(is_flag=True)]),
        (True, "create", [option(type=click.IntRange(1, 4))]),
    ],
)
def test_changes_to_commands(expected, name, parameters):
    old = click.Group(commands=[click.Command("create", params=[option()])])
    new = click.Group(commands=[click.Command(name, params=parameters)])
    assert is_break(lambda key, group: command(group, key), old, new) is expected


@pytest.mark.parametrize(
    ("expected", "new"),
    [
        (False, {"state": "ready", "queues": [{"lag": 0.5, "leader": "node-1", "more": 1}]}),
        (True, {"state": "READY", "queues": [{"lag": 1, "leader": None}]}),
        (True, {"state": "ready", "queues": [{"lag": "1", "leader": None}]}),
        (True, {"state": "ready", "queues": [{"lag": 1}]}),
        (True, {"state": "ready", "queues": {"lag": 1, "leader": None}}),
    ],
)
def test_changes_to_json(expected, new):
    assert is_break(json_shape, {"state": "ready", "queues": [{"lag": 1, "leader": None}]}, new) is expected


def struct(*fields, **options):
    return msgspec.defstruct("Other", fields, **options)


@pytest.mark.parametrize(
    ("breaks_input", "breaks_output", "new"),
    [
        (False, False, struct(("token", int), ("tag", str, ""))),
        (False, True, struct(("token", int | str))),
        (True, False, struct(("token", int), ("tag", str))),
        (True, True, struct(("token", str))),
        (True, True, struct(("fence", int))),
        (True, True, struct(("token", int), array_like=True)),
    ],
)
def test_changes_to_schemas(breaks_input, breaks_output, new):
    for is_input, expected in ((True, breaks_input), (False, breaks_output)):

        def describe(key, kind, is_input=is_input):
            schema = msgspec.json.schema(list[kind])
            return schema_facts(key, schema, schema, is_input=is_input)

        assert is_break(describe, msgspec.defstruct("Lease", [("token", int)]), new) is expected


@pytest.mark.parametrize(
    ("expected", "new"),
    [
        (False, '# TYPE lag gauge\nlag{shard="1"} 7\n# TYPE more gauge\nmore 1\n'),
        (True, '# TYPE behind gauge\nbehind{shard="0"} 1\n'),
        (True, '# TYPE lag counter\nlag{shard="0"} 1\n'),
        (True, '# TYPE lag gauge\nlag{partition="0"} 1\n'),
        (True, '# TYPE lag gauge\nlag{shard="0",topic="a"} 1\n'),
    ],
)
def test_changes_to_metrics(expected, new):
    assert is_break(metrics, '# TYPE lag gauge\nlag{shard="0"} 1\n', new) is expected


@pytest.mark.parametrize(
    ("name", "changed"),
    [
        ("error TMQ-TXN-003", "ALREADY_COMMITTED: status=ABORTED, definite=False, retryable=True, exit_code=4"),
        ("exit code NOT_FOUND", 4),
        ("output `topic show missing` exit code", 1),
        ("package extras", {"at_least": ["server"]}),
        ("package Python 3 minor versions", {"range": [sys.maxsize, None]}),
        ("protobuf tallymq.v1.Record 5", "string body"),
        ("protobuf tallymq.v1.StartAt 1", "START_AT_NEWEST"),
        ("protobuf tallymq.v1.Messaging Fetch", "(tallymq.v1.FetchRequest) returns (stream tallymq.v1.FetchReply)"),
        ("setting shards default", 8),
        ("setting shards range", {"range": [2, 4096]}),
        ("setting shards variable", "TALLYMQ_GROUPS"),
        ("setting log_level choices", {"at_least": ["info"]}),
        ("tallymqd --insecure", "a value"),
    ],
)
def test_changing_or_removing_a_recorded_fact_is_reported_by_name(name, changed):
    released = load(SURFACES[0])
    (change,) = breaks(released, released | {name: changed})
    assert change.startswith(f"{name} was ")
    assert breaks(released, {key: fact for key, fact in released.items() if key != name}) == [f"{name} is gone"]
