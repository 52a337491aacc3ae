"""Nodes and operations: the registry stays consistent under any order of commands."""

import random

import pytest
from msgspec.structs import replace

from tallymq.txn.metadata import node, operation
from tallymq.txn.model import keys
from tallymq.txn.model.commands import (
    NODES_MAX_DEFAULT,
    BeginAdd,
    BeginRemove,
    BeginReplace,
    CancelOperation,
    Command,
    EndOperation,
    Join,
    PutNode,
)
from tallymq.txn.model.outcomes import Done, OperationBegun, Rejection
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage
from tallymq.txn.model.versions import machine_version
from tallymq.txn.queries import cross_shard, lookup
from tests.support.view import Shard

pytestmark = pytest.mark.sample(1, rest="long")

NAMES = [f"n{number}" for number in range(1, 8)]
SECRETS = (b"a", b"b")
UNENDED = (OperationStage.RUNNING, OperationStage.CANCELLING)
ALONE = [
    PutNode("n", "n:1", "n", 1, ""),
    BeginAdd("n", "", b"d", 1, "p"),
    Join("n", b"d", b"k", "n:1", "n", 1),
    BeginRemove("n", "p"),
    BeginReplace("n", "m", "", b"d", 1, "p"),
    CancelOperation(1, "p"),
    EndOperation(1, OperationStage.DONE, ""),
]


def put(name: str) -> PutNode:
    return PutNode(name, f"{name}:7070", name, 7071, "")


def add(name: str, shard: Shard) -> BeginAdd:
    return BeginAdd(name, "", b"a", shard.now_ms + 1_000, "han")


def bootstrapped(count: int = 3) -> Shard:
    shard = Shard()
    for name in NAMES[:count]:
        shard.do(put(name))
    return shard


def asked(chance: random.Random, shard: Shard) -> Command:
    """Return a random command from an operator, a joining node or a leader."""
    name, secret = chance.choice(NAMES), chance.choice(SECRETS)
    number = chance.choice([shard.index, *(one.operation for one in lookup.operations(shard.view, 0, 2))])
    ends_ms = shard.now_ms + chance.choice([0, 1_000, 60_000])
    return chance.choice(
        [
            put(name),
            BeginAdd(name, "", secret, ends_ms, "han"),
            BeginRemove(name, "han"),
            BeginReplace(name, chance.choice(NAMES), "", secret, ends_ms, "han"),
            *[Join(name, secret, chance.choice(SECRETS), "c:1", "h", 1)] * 4,
            CancelOperation(number, "han"),
            *[EndOperation(number, chance.choice(list(OperationStage)), "")] * 3,
        ]
    )


def check(shard: Shard) -> None:
    """Assert the invariants that hold after every entry."""
    stages = {one.name: one.stage for one in lookup.nodes(shard.view)}
    unended = [one for one in lookup.operations(shard.view, 0, 500) if one.stage in UNENDED]
    running = lookup.running_operation(shard.view)
    assert unended == ([] if running is None else [running])
    moving = {name for name, stage in stages.items() if stage in (NodeStage.WAITING, NodeStage.LEAVING)}
    assert moving <= (set() if running is None else {running.node, running.by})
    replaced = 1 if running is not None and running.kind is OperationKind.REPLACE else 0
    assert sum(stage is NodeStage.JOINED for stage in stages.values()) >= 1
    assert sum(stage is not NodeStage.REMOVED for stage in stages.values()) <= NODES_MAX_DEFAULT + replaced
    if running is not None:
        assert not running.node_to_add or stages[running.node_to_add] in (NodeStage.JOINED, NodeStage.WAITING)
        assert not running.node_to_remove or stages[running.node_to_remove] is not NodeStage.REMOVED
        assert (running.waits_for != "") == (NodeStage.WAITING in stages.values())
        assert running.node_to_add or running.node_to_remove


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sample(6)
def test_any_command_order_keeps_a_node_and_runs_one_operation_at_most(seed: int) -> None:
    chance = random.Random(seed)
    shard = bootstrapped(chance.randint(1, 5))
    begun = ended = 0
    for _ in range(600):
        shard.now_ms += chance.choice([0, 0, 500])
        before = shard.view.items()
        results = shard.apply(*[asked(chance, shard) for _ in range(chance.choice([1, 1, 2]))])
        if all(isinstance(result, Rejection) for result in results):
            assert shard.view.items() == before
        begun += sum(isinstance(result, OperationBegun) for result in results)
        ended += lookup.running_operation(shard.view) is None
        check(shard)
    assert begun > 5
    assert ended > 5


def test_a_command_can_raise_the_node_limit_above_five() -> None:
    """Only a limit set by a command makes an entry mean the same to every version that applies it."""
    shard = bootstrapped(5)
    sixth = replace(put("n6"), nodes_max=7)
    assert [shard.do(put("n6")), shard.do(sixth)] == [Rejection.TOO_MANY_NODES, Done()]
    assert shard.do(add("n7", shard)) == Rejection.TOO_MANY_NODES
    assert isinstance(shard.do(replace(add("n7", shard), nodes_max=7)), OperationBegun)
    shard = bootstrapped(5)
    shard.do(sixth)
    assert shard.do(replace(add("n7", shard), nodes_max=6)) == Rejection.TOO_MANY_NODES


@pytest.mark.parametrize("count", [4, 5])
def test_raising_the_node_limit_records_the_state_machine_version(count: int) -> None:
    shard = bootstrapped(count)
    assert shard.do(replace(add("n7", shard), nodes_max=count)) == Rejection.TOO_MANY_NODES
    assert cross_shard.recorded_version(shard.view) == 0
    enters = replace(put("n6"), nodes_max=16) if count == 4 else replace(add("n6", shard), nodes_max=16)
    assert not isinstance(shard.do(enters), Rejection)
    assert cross_shard.recorded_version(shard.view) == machine_version([enters]) == 9


def test_only_the_metadata_shard_accepts_node_commands() -> None:
    shard = Shard(metadata_shard=False)
    assert {shard.do(command) for command in ALONE} == {Rejection.NOT_METADATA_SHARD}
    assert shard.view.items() == []


def test_every_change_of_a_node_or_operation_is_announced() -> None:
    """The controllers that connect nodes and move replicas run only on an announcement."""
    chance = random.Random(7)
    shard = bootstrapped()
    for _ in range(300):
        before = [lookup.nodes(shard.view), lookup.operations(shard.view, 0, 500)]
        shard.do(asked(chance, shard))
        changed = before != [lookup.nodes(shard.view), lookup.operations(shard.view, 0, 500)]
        assert changed == bool(shard.notices)


@pytest.mark.long
def test_node_and_operation_records_are_bounded() -> None:
    shard = bootstrapped()
    for number in range(node.RECORDS_MAX + 20):
        begun = shard.do(add(f"m{number}", shard))
        assert isinstance(begun, OperationBegun)
        assert shard.do(CancelOperation(begun.operation, "han")) == Done()
    names = [one.name for one in lookup.nodes(shard.view)]
    assert len(names) == node.RECORDS_MAX
    assert {"n1", "n2", "n3", f"m{number}"} <= set(names)
    assert "m0" not in names
    numbers = [one.operation for one in lookup.operations(shard.view, 0, 1_000)]
    assert len(numbers) == operation.RECORDS_MAX
    assert numbers == sorted(numbers, reverse=True)
    assert numbers[0] == begun.operation
    assert len(shard.view.items()) == node.RECORDS_MAX + operation.RECORDS_MAX + 1


def test_operations_are_listed_page_by_page_the_newest_first() -> None:
    shard = bootstrapped()
    for number in range(7):
        begun = shard.do(add(f"m{number}", shard))
        shard.do(CancelOperation(begun.operation, "han"))
    found, before = [], 0
    while page := lookup.operations(shard.view, before, 3):
        found += [one.node for one in page]
        before = page[-1].operation
    assert found == [f"m{number}" for number in reversed(range(7))]


def test_no_query_returns_a_token_digest() -> None:
    shard = bootstrapped()
    shard.do(BeginAdd("m", "", b"the digest", shard.now_ms + 1_000, "han"))
    answers = [lookup.nodes(shard.view), lookup.operations(shard.view, 0, 10)]
    assert "the digest" not in str(answers)
    assert any(b"the digest" in value for key, value in shard.view.items() if key.startswith(keys.NODES))
