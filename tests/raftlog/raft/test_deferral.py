"""Followers that a majority does without are sent several entries at a time, where processors are crowded."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest

from tallymq.raftlog.membership import Demote
from tallymq.raftlog.raft.consensus import ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.deferral import HELD_BYTES_MAX, HELD_ENTRIES_MAX
from tallymq.raftlog.raft.messages import AppendEntries
from tests.raftlog.raft.world import SETTINGS, Node, World

SPARING = replace(SETTINGS, heartbeat_ms=400, election_ms_min=1_000, election_ms_max=2_000, commit_update_late_ms=50)
SYNC_MS = 2
ROUND_MS = SYNC_MS + 2
"""With a millisecond each way."""


def crowded(names: str = "abc", *, is_crowded: bool = True) -> tuple[World, Node]:
    """Nodes with a leader, just after a heartbeat, and one entry later."""
    world = World(names, settings=SPARING)
    world.delay_ms = (1, 1)
    world.sync_ms = lambda: SYNC_MS  # type: ignore[method-assign]
    assert world.run(10_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    world.run(100)
    world.run(leader.consensus.next_deadline_ms - world.now + 10)
    leader.consensus.set_cpu_contended(is_contended=is_crowded)
    store(world, leader)
    world.run(1)
    del world.sent[:]
    return world, leader


def store(world: World, leader: Node, size_bytes: int = 10) -> int:
    """Propose what followers may wait for; return after how many milliseconds it is applied."""
    began_ms = world.now
    outcomes: list[ProposalOutcome] = []
    leader.consensus.propose([b"x" * size_bytes], outcomes.append, may_wait=True)
    leader.turn()
    assert world.run(5_000, lambda: bool(outcomes))
    assert outcomes[0].kind is ProposalKind.APPLIED
    return world.now - began_ms


def behind(world: World, leader: Node) -> list[str]:
    """Names of those whose log is shorter than the leader's."""
    return [name for name, node in world.nodes.items() if node.consensus.last_index < leader.consensus.last_index]


def with_entries(world: World) -> list[int]:
    """How many messages with entries each follower was sent, the least first."""
    sent = Counter(peer for _, peer, message in world.sent if type(message) is AppendEntries and message.entries)
    return sorted(sent.values())


@pytest.mark.parametrize(("names", "spared"), [("ab", 0), ("abc", 1), ("abcd", 1), ("abcde", 2)])
def test_a_majority_is_sent_each_entry_and_the_rest_several_at_a_time(names: str, spared: int) -> None:
    world, leader = crowded(names)
    count = 3 * HELD_ENTRIES_MAX
    assert {store(world, leader) for _ in range(count)} == {ROUND_MS}, "and nobody waits for that"
    assert with_entries(world) == [3] * spared + [count] * (len(names) - 1 - spared)


def test_entries_that_overlap_are_kept_from_one_follower_and_wait_for_nothing() -> None:
    world, leader = crowded()
    outcomes: list[ProposalOutcome] = []
    count = 3 * HELD_ENTRIES_MAX
    for _ in range(count):
        leader.consensus.propose([b"x"], outcomes.append, may_wait=True)
        leader.turn()
        world.run(1)
    assert world.run(ROUND_MS + SYNC_MS, lambda: len(outcomes) == count)
    spared, needed = with_entries(world)
    assert spared < needed // 2


def test_nobody_is_spared_by_a_leader_that_has_a_processor_for_itself() -> None:
    world, leader = crowded(is_crowded=False)
    for _ in range(10):
        store(world, leader)
    assert with_entries(world) == [10, 10]


def test_a_full_frame_of_the_sdk_is_kept_from_a_spared_follower() -> None:
    world, leader = crowded()
    store(world, leader)
    store(world, leader, 256 << 10)
    assert behind(world, leader)


def test_entries_that_are_worth_a_round_go_to_all() -> None:
    world, leader = crowded()
    store(world, leader)
    assert behind(world, leader)
    for _ in range(10):
        store(world, leader, HELD_BYTES_MAX)
        assert not behind(world, leader)


def test_a_follower_that_stalls_costs_callers_a_moment_once() -> None:
    world, leader = crowded()
    store(world, leader)
    (needed,) = set(world.nodes) - {leader.name, *behind(world, leader)}
    world.block(needed)
    assert [store(world, leader) for _ in range(4)] == [SPARING.defer_ms + ROUND_MS] + [ROUND_MS] * 3


def test_who_is_spared_is_never_more_than_a_heartbeat_behind() -> None:
    world, leader = crowded()
    apart_ms = SPARING.commit_update_late_ms - ROUND_MS - 1
    lags = []
    for _ in range(3 * HELD_ENTRIES_MAX):
        store(world, leader)
        world.run(apart_ms)
        lags.append(leader.consensus.last_index - min(node.consensus.last_index for node in world.nodes.values()))
    assert 1 < max(lags) <= SPARING.heartbeat_ms // apart_ms + 1


def test_when_nothing_more_comes_all_have_applied_a_round_after_they_would_have_been_told() -> None:
    world, leader = crowded()
    for _ in range(3):
        store(world, leader)
    assert behind(world, leader)
    world.run(SPARING.commit_update_late_ms + ROUND_MS)
    assert all(node.state == leader.state for node in world.nodes.values())


def test_of_a_lone_entry_all_hear_at_once() -> None:
    world, leader = crowded()
    world.run(2 * SPARING.commit_update_late_ms + 2 * ROUND_MS)
    store(world, leader)
    world.run(ROUND_MS)
    assert all(node.state == leader.state for node in world.nodes.values())


def _read(leader: Node, _spared: str, _needed: str) -> None:
    leader.consensus.read_index(lambda _: None)


def _hand_over(leader: Node, spared: str, _needed: str) -> None:
    leader.consensus.transfer(spared, lambda _: None)


def _demote(leader: Node, _spared: str, needed: str) -> None:
    leader.consensus.propose_configuration(Demote(needed), lambda _: None)


@pytest.mark.parametrize("ask", [_read, _hand_over, _demote])
def test_what_was_kept_leaves_at_once_where_it_may_be_waited_for(ask: Callable[[Node, str, str], None]) -> None:
    world, leader = crowded()
    store(world, leader)
    (spared,) = behind(world, leader)
    (needed,) = set(world.nodes) - {leader.name, spared}
    ask(leader, spared, needed)
    world.run(2)
    assert not behind(world, leader)


def test_a_follower_that_catches_up_is_not_held_back() -> None:
    world, leader = crowded()
    store(world, leader)
    (away,) = behind(world, leader)
    world.block(away)
    for _ in range(40):
        store(world, leader, 1 << 20)
    world.heal()
    # Its window holds eight of them.
    for _ in range(10):
        store(world, leader)
    assert world.nodes[away].consensus.last_index >= leader.consensus.last_index - 10


def test_what_was_acknowledged_outlives_a_leader_that_spared_somebody() -> None:
    world, leader = crowded()
    for _ in range(5):
        store(world, leader)
    assert behind(world, leader)
    acknowledged = list(leader.state)
    leader.crash()
    others = [node for node in world.nodes.values() if node is not leader]
    assert world.run(10_000, lambda: all(node.state[: len(acknowledged)] == acknowledged for node in others))
