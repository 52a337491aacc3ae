"""The service level of the simulator generates every command, makes features meet, and replays exactly."""

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from typing import get_args

import pytest

from tallymq.txn.model import commands
from tallymq.txn.model.outcomes import DeadLettersRemoved, RangesDone, Rejection
from tallymq.txn.model.types import MACHINE_VERSION_MIN, Put
from tallymq.txn.queries import cross_shard
from tests.simulator.reduction import Reduction
from tests.simulator.run import SERVICE, run, run_with
from tests.simulator.shape import SECOND_US, Fault
from tests.simulator.swarm import coverage, epochs
from tests.simulator.swarm.actions import ACTIONS, ALWAYS, FEATURES
from tests.simulator.swarm.actions.client import KEYED, PLAIN, RANKED, Client
from tests.simulator.swarm.faults import FAULTS, NAMES
from tests.simulator.swarm.node import Node
from tests.simulator.swarm.plan import BEGIN_US, Plan, draw_plan, draw_schedule
from tests.simulator.swarm.world import Swarm
from tests.support.paths import ROOT

SCENARIOS = {
    "redrive": (
        Plan(features=("dead letters", "resets", "retention", "redelivery", "filters"), topics=(KEYED,)),
        [coverage.RESET_IN_REDRIVE],
    ),
    "growth": (
        Plan(
            features=("growth", "transactions across shards", "request ids", "delays", "shipments"),
            faults=("kill after entry",),
            topics=(KEYED,),
        ),
        [coverage.GROWTH_IN_TRANSACTION],
    ),
    "restore": (
        Plan(features=("tenants", "transactions", "mqtt", "offsets"), faults=("restore",), topics=(KEYED,)),
        [coverage.QUOTA_IN_NEW_EPOCH, coverage.TRANSACTION_IN_NEW_EPOCH],
    ),
    "counting": (
        Plan(features=("tenants", "delays"), faults=("small steps",), first_tenant_us=3 * SECOND_US),
        [coverage.CHANGE_IN_COUNTING],
    ),
    "upgrade": (
        Plan(faults=("upgrade", "go back", "finish upgrade", "new leader"), old_version=MACHINE_VERSION_MIN),
        [coverage.MIXED_VERSIONS, coverage.GOING_BACK, coverage.HELD_UPGRADE_FINISHED, coverage.UPGRADE_WITH_DATA],
    ),
    "deletion": (
        Plan(
            features=("deletion", "joining", "group settings", "pauses"), faults=("snapshot",), topics=(PLAIN, RANKED)
        ),
        [coverage.DELETION_IN_TRANSACTION],
    ),
    "clocks": (
        Plan(features=("request ids", "transactions across shards"), faults=("wrong clock", "wrong clocks")),
        [coverage.STEP_BACK],
    ),
    "purges": (
        Plan(features=("purges", "groups in advance", "delays", "growth", "retries"), topics=(KEYED,)),
        [coverage.PURGE_OF_LEASES],
    ),
    "departures": (
        Plan(
            features=("departures", "groups in advance", "dead letters"),
            faults=("kill after entry",),
            groups=("first", "acme/second"),
        ),
        [],
    ),
    "joined frames": (
        Plan(features=("joined frames", "growth", "tenants"), faults=("kill after entry",), topics=(KEYED, PLAIN)),
        [coverage.JOINED_MESSAGES, coverage.JOINED_DECISIONS],
    ),
    "administration": (Plan(features=("users", "webhooks", "mirrors", "nodes"), topics=(PLAIN,)), []),
}
"""Together they have every feature and every meeting."""

SLOW_COUNTING = [Fault(3 * SECOND_US, "slow commits", NAMES, 2 * SECOND_US, 8)]
"""The shards then count their usage slowly, while clients change it."""

SEEDS_MAX = 12


def test_every_command_has_an_action_that_leads_to_it() -> None:
    generated = {command for action in ACTIONS.values() for command in action.commands}
    # The leader adds StepTime itself, after the faults of the clocks.
    assert {*generated, commands.StepTime} == set(get_args(commands.Command)), (
        "add an action to tests/simulator/swarm/actions"
    )


def test_every_feature_and_meeting_has_a_scenario() -> None:
    assert {feature for plan, _ in SCENARIOS.values() for feature in plan.features} == set(FEATURES)
    assert {meeting for _, meetings in SCENARIOS.values() for meeting in meetings} == set(coverage.MEETINGS)


def test_any_two_features_or_faults_occur_together_and_apart() -> None:
    enabled = [{*plan.features, *plan.faults} for plan in map(draw_plan, range(100))]
    seeds = [{seed for seed, names in enumerate(enabled) if name in names} for name in (*FEATURES, *FAULTS)]
    assert all(one & other and one - other for one in seeds for other in seeds if one is not other)


def test_a_command_that_does_nothing_is_not_counted() -> None:
    command, written = commands.Acknowledge("g", ()), [Put(b"key", b"value")]
    assert coverage.took_effect(command, RangesDone((None,)), written)
    assert not coverage.took_effect(command, RangesDone((None,)), [])
    for result in (Rejection.UNKNOWN_GROUP, RangesDone((Rejection.LEASE_LOST,)), DeadLettersRemoved(0)):
        assert not coverage.took_effect(command, result, written)


@pytest.mark.soak
@pytest.mark.parametrize("name", SCENARIOS)
def test_the_commands_take_effect_and_the_features_meet(name: str) -> None:
    """Seeds run in order until all has happened, since any change of timing changes what one seed does."""
    plan, meetings = SCENARIOS[name]
    plan = replace(plan, per_second_min=1)
    actions = [action for action in ACTIONS.values() if action.feature in (ALWAYS, *plan.features)]
    wanted, counts = {*meetings, *(command.__name__ for action in actions for command in action.commands)}, Counter()
    for seed in range(SEEDS_MAX):
        report = run_with(seed, plan, draw_schedule(seed, plan) + (SLOW_COUNTING if plan.first_tenant_us else []))
        assert report.violation == "", f"seed {seed}"
        counts.update(report.figures.counts)
        if wanted <= counts.keys():
            break
    assert not wanted - counts.keys(), "these never happened"


@pytest.mark.long
@pytest.mark.sample(2)
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("entry", range(1, 8))
@pytest.mark.parametrize("rolls_back", [False, True])
def test_a_transaction_across_shards_is_atomic_whichever_entry_its_leader_dies_at(
    rolls_back: bool, entry: int, when: str
) -> None:
    """Three prepares, the decision, two deliveries and their confirmation. Some kills take the producer too."""
    schedule = [
        Fault(BEGIN_US, f"kill {when} entry", NAMES, SECOND_US, entry),
        Fault(BEGIN_US, "transact_across_shards", NAMES, seed=3),
    ]
    trace: list[str] = []
    world = Swarm(1, Plan(chaos_us=3 * SECOND_US), schedule, trace)
    if rolls_back:
        world.ledger.decide(1, commit=False)
    world.run()
    assert any(line.startswith("   1.0") and " end " in line for line in trace), "the transaction has fewer entries"


@pytest.mark.long
@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(4))
def test_the_shards_catch_up_after_a_suspend_and_forget_nothing_early(seed: int) -> None:
    plan = Plan(features=("request ids", "transactions across shards"))
    report = run_with(seed, plan, [*draw_schedule(seed, plan), Fault(2 * SECOND_US, "suspend", NAMES)])
    assert report.violation == ""
    assert report.figures.counts["StepTime"]


@pytest.mark.long
def test_a_restore_just_after_a_suspend_forgets_nothing_early() -> None:
    schedule = [
        Fault(2 * SECOND_US, "suspend", NAMES),
        Fault(2 * SECOND_US + 1_000, "publish", NAMES),
        Fault(2 * SECOND_US + 200_000, "restore", NAMES),
    ]
    report = run_with(1, Plan(topics=(PLAIN,), chaos_us=4 * SECOND_US), schedule)
    assert report.violation == ""
    assert report.figures.counts["Expire"]


@pytest.mark.long
def test_a_recovery_names_a_topic_that_comes_back_without_its_messages() -> None:
    """The survivor's metadata shard ends before the topic's deletion, and its other shards after it."""

    async def delete(client: Client) -> None:
        await client.admin("DeleteTopic", name=PLAIN)

    published = [Fault(BEGIN_US, "publish", NAMES, seed=seed) for seed in range(3)]
    world = Swarm(1, Plan(topics=(PLAIN,), chaos_us=2 * SECOND_US), published)
    backup = epochs.Backup(world)
    world.at(1_200_000, backup.add, world.logs[0])
    world.at(1_300_000, world.act, delete, 0)
    for log in world.logs[1:]:
        world.at(1_800_000, backup.add, log)
    world.at(1_900_000, epochs.begin, world, backup, world.nodes["a"])
    assert world.run().counts["RemoveTopic"] == 2, "the topic did not come back"


@pytest.mark.long
def test_one_exception_in_a_controller_that_retries_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    real = cross_shard.undelivered_decisions

    def fail_once(*_: object) -> None:
        monkeypatch.setattr(cross_shard, "undelivered_decisions", real)
        raise AssertionError("broken by the test")

    monkeypatch.setattr(cross_shard, "undelivered_decisions", fail_once)
    schedule = [Fault(BEGIN_US, "transact_across_shards", NAMES, seed=3)]
    assert "broken by the test" in run_with(1, Plan(chaos_us=2 * SECOND_US), schedule).violation


@pytest.mark.soak
def test_a_seed_is_one_history_in_any_process() -> None:
    program = "from tests.simulator.run import run; print(run(38, level='service').figures.trace_hash)"
    environment = {**os.environ, "PYTHONHASHSEED": "4711", "PYTHONPATH": str(ROOT)}
    told = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True, cwd=ROOT)
    assert int(told.stdout) == run(38, level=SERVICE).figures.trace_hash


@pytest.mark.soak
def test_a_snapshot_that_lacks_a_key_is_caught_and_the_schedule_reduced(monkeypatch: pytest.MonkeyPatch) -> None:
    install = Node.install_snapshots

    def install_damaged(node: Node) -> None:
        install(node)
        node.flushed = [(key, value) for key, value in node.flushed if KEYED.encode() not in key]

    monkeypatch.setattr(Node, "install_snapshots", install_damaged)
    plan = Plan(chaos_us=2 * SECOND_US)
    snapshot = Fault(BEGIN_US, "snapshot", NAMES, SECOND_US // 2)
    schedule = [Fault(BEGIN_US, "slow links", NAMES, SECOND_US, 1), snapshot]
    reduction = Reduction(run_with(1, plan, schedule), plan, schedule)
    assert reduction.report.kind == "replicas"
    reduction.reduce()
    assert reduction.faults == [snapshot]
