"""The simulator is deterministic and detects violations, and fixed seeds satisfy every invariant."""

import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tallymq.raftlog.storage.keys import stage_key
from tallymq.raftlog.wal.payloads import DISCARDED
from tests.linearizability.models import build_models
from tests.simulator.calls import Script
from tests.simulator.leftovers import replicas_left
from tests.simulator.linearizability import judge
from tests.simulator.node import Node
from tests.simulator.producers import Producer
from tests.simulator.reduction import Reduction
from tests.simulator.run import Report, run_with
from tests.simulator.shape import DECAY, LOST_ENDS, SECOND_US, Fault, draw_faults, draw_shape
from tests.simulator.world import World
from tests.support.paths import ROOT
from tests.support.simulation import SHORT
from tests.workloads.history import Acknowledge, Decide, Deliver, Outcome, Publish, Topic, TopicCall

POINTS = [
    f"{when} {what}"
    for what in ("write", "synchronize", "store write", "flush", "send")
    for when in ("before", "after")
]
pytestmark = pytest.mark.long

SEEDS = (0, 42, 48, 51, 7)
"""Seeds that are cheap to run and have many kinds of faults."""
PROBES = 24


def short_run(seed: int, chaos_s: int = 12) -> Report:
    """Run a seed of the long runs with a shortened fault phase. Other files cover growth and silence."""
    shape = replace(draw_shape(seed), chaos_us=chaos_s * SECOND_US, grows=False, silence="")
    return run_with(seed, shape, [fault for fault in draw_faults(seed, shape) if fault.at_us < shape.chaos_us])


def first_run_where(
    happened: Callable[[World, list[str]], bool], build: Callable[[int, list[str]], World]
) -> tuple[World, list[str]]:
    """Run seeds until one brings about a situation, since any change of timing changes what a fixed seed does."""
    for seed in range(20):
        trace: list[str] = []
        world = build(seed, trace)
        world.run()
        if happened(world, trace):
            return world, trace
    raise AssertionError("no seed brought the situation about")


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.sample(2)
def test_every_promise_is_kept_whatever_goes_wrong(seed: int) -> None:
    report = short_run(seed)
    assert report.violation == ""
    assert report.figures.acknowledged > 10
    assert report.figures.faults > 0


@pytest.mark.parametrize("with_power", [False, True], ids=["process", "power"])
def test_a_node_may_end_before_and_after_whatever_it_stores_or_sends(with_power: bool) -> None:
    """Crash once at each crash point, rotating through the nodes."""
    trace: list[str] = []
    shape = replace(SHORT, chaos_us=(len(POINTS) + 1) * SECOND_US, flush_us=(200_000, 400_000))
    world = World(4, shape, [], trace)

    def end_at(name: str, point: str) -> None:
        world.point_crash[name] = (with_power, SECOND_US // 10)
        world.nodes[name].crash_at = point

    ends = [("abc"[number % 3], point) for number, point in enumerate(POINTS)]
    for number, (name, point) in enumerate(ends, 1):
        world.at(number * SECOND_US, end_at, name, point)
    world.run()
    ended = [line.partition(" end ")[2] for line in trace if " end " in line]
    assert ended == [f"{name} {point} {'power cut' if with_power else 'process'}" for name, point in ends]


@pytest.mark.soak
def test_members_come_and_go_and_a_lost_machine_is_replaced() -> None:
    """Replace a bootstrap member and restore it, with a lost disk and leadership transfers in between.

    The machine that lost its disk returns as a new member.
    """
    shape = replace(SHORT, spares=1, is_tended=True, chaos_us=14 * SECOND_US, segment_bytes=8 << 10)
    faults = [
        Fault(2 * SECOND_US, "members", ("a", "b", "d", "c"), 0, 1),
        Fault(5 * SECOND_US, "transfer", ("a",), 0, 0, 1),
        Fault(6 * SECOND_US, "lost disk", ("b", "a", "c", "d")),
        Fault(7 * SECOND_US, "transfer", ("a",), 0, 1, 2),
        Fault(12 * SECOND_US, "members", ("a", "b", "c", "d"), 0, 1),
    ]
    world = World(11, shape, faults)
    figures = world.run()
    # Each of two shards adds a learner, promotes it and removes a member: for the spare, the lost disk and the return.
    assert figures.changes >= 2 * 9
    for shard in range(2):
        configuration = world.roster.newest(shard)
        assert {place.node for place in configuration.voters} == {"a", "b", "c"}
        assert world.roster.disk_of(shard, configuration.member_on("b")) == 1


@pytest.mark.soak
def test_partially_replicated_shards_move_with_membership_and_return() -> None:
    """A machine leaves and rejoins while another one crashes; then a third loses its disk."""
    shape = replace(SHORT, nodes=4, shards=4, copies=3, is_tended=True, chaos_us=20 * SECOND_US)
    faults = [
        Fault(2 * SECOND_US, "members", ("a", "b", "c", "d"), 0, 1),
        Fault(5 * SECOND_US, "kill", ("b", "a", "c", "d"), SECOND_US),
        Fault(9 * SECOND_US, "members", ("a", "b", "c", "d"), 0, 3),
        Fault(15 * SECOND_US, "lost disk", ("c", "a", "b", "d")),
    ]
    world = World(11, shape, faults)
    world.run()
    assert world.watch.removals > 0
    places = [{place.node for place in world.roster.newest(shard).voters} for shard in range(4)]
    assert places[0] == {"a", "b", "c", "d"}
    assert all(len(voters) == 3 for voters in places[1:])
    assert len(set(map(frozenset, places))) == 4, "each begins elsewhere"
    returned = [
        place for shard in range(4) for place in world.roster.newest(shard).voters if place.storage_id >= DISCARDED
    ]
    assert returned, "a copy that was given up came back, as another member"
    leaders = [leader for shard in range(4) if (leader := world.leader(shard)) is not None]
    assert [*replicas_left(leaders)] == []
    (outside,) = places[0] - places[1]
    world.nodes[outside].store.write([(stage_key(1), b"half a snapshot")])
    assert [*replicas_left(leaders)] == [f"{outside} keeps what it got of shard 1, of which it is no member"]


@pytest.mark.soak
def test_five_of_seven_nodes_vote_on_the_metadata_through_disk_loss_and_corruption() -> None:
    """A learner among the bootstrap members is promoted, then demoted while it leads, so it must transfer first."""
    shape = replace(SHORT, nodes=7, copies=3, is_tended=True, chaos_us=14 * SECOND_US)
    shape = replace(shape, flush_us=(4 * SECOND_US, 5 * SECOND_US), producers=1)
    faults = [
        Fault(1 * SECOND_US, "members", tuple("acdefgb"), 0, 1),
        Fault(3 * SECOND_US, "lost disk", tuple("gabcdef")),
        Fault(6 * SECOND_US, DECAY, tuple("fabcdeg"), SECOND_US // 2, 0, 11),
        Fault(10 * SECOND_US, "members", tuple("abcdefg"), 0, 0),
    ]

    def let_lead(world: World, name: str) -> None:
        leader = world.leader(0)
        assert leader is not None
        member = world.roster.newest(0).member_on(name)
        leader.do(leader.life, leader.members[0].transfer, member, lambda refusal: world.note("leads", name, refusal))

    def build(seed: int, trace: list[str]) -> World:
        world = World(seed, shape, faults, trace)
        world.at(9 * SECOND_US, let_lead, world, "f")
        return world

    def was_rebuilt_and_led(world: World, trace: list[str]) -> bool:
        return world.roster.newest(0).member_on("f") != "f" and any(line.endswith("leads f None") for line in trace)

    world, trace = first_run_where(was_rebuilt_and_led, build)
    newest = world.roster.newest(0)
    voters, learners = [{place.node for place in places} for places in (newest.voters, newest.learners)]
    assert (voters, learners) == (set("abcde"), set("fg"))
    came_back = newest.member_on("f")
    (demoted,) = [line for line in trace if line.endswith(f"Demote(member='{came_back}')")]
    assert " place f " not in demoted


def test_a_replica_being_rebuilt_stays_until_its_replacement_is_ready() -> None:
    """A shard moves from b, c and d to c, d and e, and e is down when b's log is corrupted."""
    shape = replace(SHORT, nodes=5, copies=3, is_tended=True, chaos_us=10 * SECOND_US, producers=1)
    faults = [
        Fault(3 * SECOND_US, "power cut", tuple("eabcd"), 5 * SECOND_US),
        Fault(3 * SECOND_US + 1, DECAY, tuple("bacde"), SECOND_US // 10, 0, 12),
        Fault(3 * SECOND_US + 2, "members", tuple("bcdea"), 0, 3),
    ]
    world, _ = first_run_where(
        lambda _, trace: any(" lost memory b 1 " in line for line in trace),
        lambda seed, trace: World(seed, replace(shape, flush_us=(4 * SECOND_US, 5 * SECOND_US)), faults, trace),
    )
    assert {place.node for place in world.roster.newest(1).voters} == set("cde")


@pytest.mark.soak
def test_a_delayed_message_comes_in_time_also_where_a_shard_is_an_hour_ahead_of_another() -> None:
    """Two clocks are an hour ahead when a shard changes leader, and the shard takes the majority's time (seed 147)."""
    faults = [
        Fault(1 * SECOND_US, "wall clock", ("a", "b", "c"), 0, 3),
        Fault(1 * SECOND_US, "wall clock", ("b", "a", "c"), 0, 3),
        *(Fault((2 + at) * SECOND_US, "transfer", ("a",), 0, 1, at) for at in range(3)),
    ]
    world = World(5, replace(SHORT, chaos_us=30 * SECOND_US, think_us=200_000), faults)
    world.run()
    behind_ms, ahead_ms = sorted(node.handles[shard].clock_ms for shard in range(2) if (node := world.leader(shard)))
    assert ahead_ms - behind_ms > 3_000_000


def test_a_leader_of_an_expired_term_need_not_hold_later_entries() -> None:
    """Seed 228009443, where this was misreported as a violation of leader completeness."""
    assert short_run(228009443).violation == ""


def test_an_entry_may_be_applied_before_its_predecessor_was_observed() -> None:
    """Seed 11000436: the first node to apply the earlier entry lost power just after storing its effects."""
    assert short_run(11000436, chaos_s=20).violation == ""


def test_a_shard_with_a_corrupted_log_is_rebuilt_and_keeps_every_promise() -> None:
    """Corrupt one node twice, the second time during its rebuild, and another node once. A third loses power."""
    shape = replace(SHORT, chaos_us=12 * SECOND_US, flush_us=(4 * SECOND_US, 5 * SECOND_US), segment_bytes=16 << 10)
    faults = [
        Fault(3 * SECOND_US, DECAY, ("b", "a", "c"), SECOND_US // 2, 0, 11),
        Fault(4 * SECOND_US, DECAY, ("b", "a", "c"), SECOND_US // 10, 0, 21),
        Fault(5 * SECOND_US, "power cut", ("a", "b", "c"), SECOND_US // 2),
        Fault(11 * SECOND_US, DECAY, ("c", "a", "b"), SECOND_US // 2, 0, 32),
    ]
    # Each decay must hit one shard at least.
    world, _ = first_run_where(lambda world, _: world.watch.losses >= 3, lambda seed, _: World(seed, shape, faults))
    places = [place for shard in range(2) for place in world.roster.newest(shard).voters]
    assert {place.node for place in places if place.storage_id} == {"b", "c"}
    assert len(places) == 6, "each of them counts again"


@pytest.mark.parametrize("with_power", [False, True], ids=["process", "power"])
@pytest.mark.parametrize("kind", LOST_ENDS)
@pytest.mark.sample(2)
def test_a_log_that_lost_its_end_keeps_every_promise(kind: str, with_power: bool) -> None:
    """Only a and b have the newest entries. b is damaged, and meets c while a is down."""
    shape = replace(SHORT, flush_us=(20 * SECOND_US, 21 * SECOND_US), producers=2, segment_bytes=1 << 20)
    faults = [
        Fault(2 * SECOND_US, "kill", ("c", "a", "b"), 3 * SECOND_US),
        Fault(5 * SECOND_US, kind, ("b", "a", "c"), SECOND_US // 10, int(with_power), 11),
        Fault(5 * SECOND_US + 1, "power cut", ("a", "b", "c"), 4 * SECOND_US),
    ]
    world = World(3, replace(shape, chaos_us=10 * SECOND_US), faults)
    world.run()
    assert world.watch.losses == (0 if kind == "lost high mark" else 2)


@pytest.mark.soak
def test_topics_are_deleted_while_others_make_and_use_them_and_nothing_of_them_is_left() -> None:
    """Leadership of the metadata shard is transferred repeatedly, and each node crashes once."""
    faults = [Fault((3 + 2 * at) * SECOND_US, "transfer", ("a",), 0, 2, at) for at in range(10)]
    faults += [
        Fault((4 + 6 * at) * SECOND_US, "kill", (name, *"abc".replace(name, "")), SECOND_US)
        for at, name in enumerate("abc")
    ]
    shape = replace(SHORT, chaos_us=24 * SECOND_US, producers=1)

    def has_many_deletions_and_met_one(world: World, _trace: list[str]) -> bool:
        told = [event for event in world.history if isinstance(event, Topic)]
        deleted = [event for event in told if event.call is TopicCall.DELETE and event.outcome is Outcome.OK]
        return len(deleted) > 10 and any(event.deleting for event in told)

    # The run itself checks that nothing is left.
    world, _ = first_run_where(has_many_deletions_and_met_one, lambda seed, _: World(6 + seed, shape, faults))
    assert world.figures().faults > 0


def test_dead_letters_are_deleted_while_leaders_change_and_nothing_of_them_is_left() -> None:
    faults = [Fault((2 + at) * SECOND_US, "transfer", ("a",), 0, 2, at) for at in range(8)]
    faults += [
        Fault((3 + 3 * at) * SECOND_US, "kill", (name, *"abc".replace(name, "")), SECOND_US)
        for at, name in enumerate("abc")
    ]
    shape = replace(SHORT, chaos_us=12 * SECOND_US, producers=1, gives_up=True)
    # The run itself checks that nothing is left.
    world, _ = first_run_where(
        lambda world, _: any(clerk.deleted for clerk in world._clerks), lambda seed, _: World(seed, shape, faults)
    )
    assert world.figures().faults > 0


def test_one_seed_is_one_history_in_any_process() -> None:
    faults = draw_faults(5, SHORT)
    here = run_with(5, SHORT, faults).figures
    assert run_with(5, SHORT, faults).figures == here
    program = (
        "from tests.support.simulation import SHORT\n"
        "from tests.simulator.run import run_with\n"
        "from tests.simulator.shape import draw_faults\n"
        "print(run_with(5, SHORT, draw_faults(5, SHORT)).figures.trace_hash)\n"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "4711", "PYTHONPATH": str(ROOT)}
    told = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True, cwd=ROOT)
    assert int(told.stdout) == here.trace_hash


@pytest.mark.needs_go
def test_the_linearizability_check_accepts_a_run_and_rejects_a_tampered_history(tmp_path: Path) -> None:
    models = build_models(tmp_path)
    world = World(2, SHORT, [])
    world.run()
    kinds = {type(event) for event in world.history}
    assert {Publish, Decide, Deliver, Acknowledge, Topic} <= kinds
    assert judge(models, world.history) == ""
    first = next(event for event in world.history if isinstance(event, Topic) and event.outcome is Outcome.OK)
    end_us = world.now_us
    # Whether or not the topic exists at the end, it cannot be both there and absent.
    there = Topic("late", end_us, end_us + 1, Outcome.OK, TopicCall.GET, first.name, first.queues)
    absent = Topic("late", end_us + 2, end_us + 3, Outcome.REFUSED, TopicCall.GET, first.name, absent=True)
    assert judge(models, [*world.history, there, absent]).startswith("linearizability: metadata")


def test_another_seed_is_another_history() -> None:
    hashes = {run_with(seed, SHORT, []).figures.trace_hash for seed in (1, 2)}
    assert len(hashes) == 2


def test_a_disk_that_lies_about_its_syncs_is_caught_and_the_schedule_reduced_to_what_it_takes() -> None:
    shape = replace(SHORT, lies=True)
    cut = Fault(4 * SECOND_US, "power cut of all", ("a", "b", "c"), SECOND_US)
    others = [
        Fault(SECOND_US, "loss", ("a", "b", "c"), SECOND_US, 10),
        Fault(2 * SECOND_US, "pause", ("b", "a", "c"), SECOND_US // 2),
        Fault(3 * SECOND_US, "wall clock", ("c", "a", "b"), 0, 2),
    ]
    report = run_with(3, shape, [*others, cut])
    assert report.violation
    reduction = Reduction(report, shape, [*others, cut])
    reduction.reduce()
    assert reduction.faults == [cut]
    assert run_with(3, reduction.shape, reduction.faults) == reduction.report


def test_the_faults_never_leave_only_a_replica_with_undetected_damage() -> None:
    """Two voters cannot survive a loss, so a shard must not shrink to two while one is damaged (seed 400017)."""
    shape = replace(SHORT, spares=1, is_tended=True, chaos_us=14 * SECOND_US)
    faults = [
        Fault(4 * SECOND_US, "bit flip", ("b", "a", "c", "d"), SECOND_US, 0, 1),
        Fault(6 * SECOND_US, "members", ("b", "d", "a", "c"), 0, 0),
    ]
    world = World(11, shape, faults)
    world.run()
    assert world.nodes["b"].disk_life == 1, "it was replaced"
    assert {place.node for place in world.roster.newest(0).voters} == {"b", "d"}


def test_a_full_store_rejects_writes_and_resumes_with_space() -> None:
    """Fill each node's disk in turn, then the first one's again while its process is killed."""
    faults = [
        Fault((1 + 2 * number) * SECOND_US, "full disk", (name, *"abc".replace(name, "")), 3 * SECOND_US, 7)
        for number, name in enumerate("abca")
    ]
    faults.append(Fault(8 * SECOND_US, "kill", ("a", "b", "c"), SECOND_US))
    trace: list[str] = []
    world = World(5, replace(SHORT, chaos_us=12 * SECOND_US, flush_us=(500_000, 1_000_000)), faults, trace)
    figures = world.run()
    for name in "abc":
        assert any(line.endswith(f"store full {name}") for line in trace)
    assert figures.acknowledged > 10
    assert not any(node.is_store_full for node in world.nodes.values())


@pytest.mark.parametrize("what", ["log", "store"])
def test_a_leader_without_space_transfers_and_new_messages_are_accepted(what: str) -> None:
    """Fill the leader's disk, and check the cluster before freeing the space."""
    world = World(5, replace(SHORT, chaos_us=16 * SECOND_US, flush_us=(300_000, 600_000)), [])
    # The other producers may all be waiting for a decision, and a lost call costs two seconds.
    probe, world.client_loss = Producer(world, "probe", 100), 0.0
    filled: list[Node] = []

    def publish() -> Script:
        for _ in range(PROBES):
            yield from probe._publish()

    def fill() -> None:
        node = world.leader(0)
        assert node is not None
        filled.append(node)
        if what == "log":
            node.disk.capacity = node.disk.used_bytes()
        else:
            node.store.is_full = True

    def look_and_free() -> None:
        (node,) = filled
        leaders = [world.leader(shard) for shard in range(2)]
        assert None not in leaders
        assert node not in leaders
        sent = [event for event in world.history if isinstance(event, Publish) and event.client == probe.name]
        assert [event.outcome for event in sent] == [Outcome.OK] * PROBES
        assert {0, 1} <= {event.messages[0].queue for event in sent}
        node.disk.capacity, node.store.is_full = 1 << 40, False

    world.at(5 * SECOND_US, fill)
    world.at(10 * SECOND_US, probe.start, publish())
    world.at(14 * SECOND_US, look_and_free)
    world.run()
    assert filled
