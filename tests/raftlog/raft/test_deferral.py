"""On CPU-contended nodes, followers that the quorum does not need are deferred and get entries in batches."""

from collections import Counter
from collections.abc import Callable

import pytest

from tallymq.raftlog.membership import Demote
from tallymq.raftlog.raft.consensus import ProposalOutcome
from tallymq.raftlog.raft.deferral import HELD_BYTES_MAX, HELD_ENTRIES_MAX
from tallymq.raftlog.raft.messages import AppendEntries
from tests.raftlog.raft.world import Node, World
from tests.support.raftlog.disturbances import DEFERRING, ROUND_MS, SYNC_MS, contended, store


def behind(world: World, leader: Node) -> list[str]:
    """Return the nodes whose log is shorter than the leader's."""
    return [name for name, node in world.nodes.items() if node.consensus.last_index < leader.consensus.last_index]


def with_entries(world: World) -> list[int]:
    """Return the number of messages with entries sent to each follower, in ascending order."""
    sent = Counter(peer for _, peer, message in world.sent if type(message) is AppendEntries and message.entries)
    return sorted(sent.values())


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("names", "deferred"), [("ab", 0), ("abc", 1), ("abcd", 1), ("abcde", 2)])
def test_a_quorum_gets_each_entry_and_the_other_followers_get_batches(names: str, deferred: int) -> None:
    world, leader = contended(names)
    count = 3 * HELD_ENTRIES_MAX
    assert {store(world, leader) for _ in range(count)} == {ROUND_MS}, "and no caller waits for the batches"
    assert with_entries(world) == [3] * deferred + [count] * (len(names) - 1 - deferred)


def test_pipelined_entries_are_held_from_one_follower_without_delaying_commits() -> None:
    world, leader = contended()
    outcomes: list[ProposalOutcome] = []
    count = 3 * HELD_ENTRIES_MAX
    for _ in range(count):
        leader.consensus.propose([b"x"], outcomes.append, may_wait=True)
        leader.turn()
        world.run(1)
    assert world.run(ROUND_MS + SYNC_MS, lambda: len(outcomes) == count)
    deferred, needed = with_entries(world)
    assert deferred < needed // 2


def test_a_leader_without_cpu_contention_defers_no_follower() -> None:
    world, leader = contended(is_contended=False)
    for _ in range(10):
        store(world, leader)
    assert with_entries(world) == [10, 10]


def test_a_full_sdk_frame_is_held_from_a_deferred_follower() -> None:
    world, leader = contended()
    store(world, leader)
    store(world, leader, 256 << 10)
    assert behind(world, leader)


def test_entries_large_enough_for_a_group_commit_go_to_all_followers() -> None:
    world, leader = contended()
    store(world, leader)
    assert behind(world, leader)
    for _ in range(10):
        store(world, leader, HELD_BYTES_MAX)
        assert not behind(world, leader)


def test_a_stalled_follower_delays_callers_briefly_and_only_once() -> None:
    world, leader = contended()
    store(world, leader)
    (needed,) = set(world.nodes) - {leader.name, *behind(world, leader)}
    world.block(needed)
    assert [store(world, leader) for _ in range(4)] == [DEFERRING.defer_ms + ROUND_MS] + [ROUND_MS] * 3


def test_a_deferred_follower_is_at_most_one_heartbeat_behind() -> None:
    world, leader = contended()
    apart_ms = DEFERRING.commit_update_late_ms - ROUND_MS - 1
    lags = []
    for _ in range(3 * HELD_ENTRIES_MAX):
        store(world, leader)
        world.run(apart_ms)
        lags.append(leader.consensus.last_index - min(node.consensus.last_index for node in world.nodes.values()))
    assert 1 < max(lags) <= DEFERRING.heartbeat_ms // apart_ms + 1


def test_deferral_ends_when_the_commit_update_would_have_been_due() -> None:
    world, leader = contended()
    for _ in range(3):
        store(world, leader)
    assert behind(world, leader)
    world.run(DEFERRING.commit_update_late_ms + ROUND_MS)
    assert all(node.state == leader.state for node in world.nodes.values())


def test_a_lone_entry_reaches_all_followers_at_once() -> None:
    world, leader = contended()
    world.run(2 * DEFERRING.commit_update_late_ms + 2 * ROUND_MS)
    store(world, leader)
    world.run(ROUND_MS)
    assert all(node.state == leader.state for node in world.nodes.values())


def _read(leader: Node, _deferred: str, _needed: str) -> None:
    leader.consensus.read_index(lambda _: None)


def _transfer(leader: Node, deferred: str, _needed: str) -> None:
    leader.consensus.transfer(deferred, lambda _: None)


def _demote(leader: Node, _deferred: str, needed: str) -> None:
    leader.consensus.propose_configuration(Demote(needed), lambda _: None)


@pytest.mark.parametrize("ask", [_read, _transfer, _demote])
def test_held_entries_are_sent_at_once_when_a_caller_may_depend_on_them(ask: Callable[[Node, str, str], None]) -> None:
    world, leader = contended()
    store(world, leader)
    (deferred,) = behind(world, leader)
    (needed,) = set(world.nodes) - {leader.name, deferred}
    ask(leader, deferred, needed)
    world.run(2)
    assert not behind(world, leader)


def test_a_follower_that_is_catching_up_is_not_deferred() -> None:
    world, leader = contended()
    store(world, leader)
    (away,) = behind(world, leader)
    world.block(away)
    for _ in range(40):
        store(world, leader, 1 << 20)
    world.heal()
    # Its window holds eight entries.
    for _ in range(10):
        store(world, leader)
    assert world.nodes[away].consensus.last_index >= leader.consensus.last_index - 10


def test_acknowledged_entries_survive_a_leader_that_deferred_a_follower() -> None:
    world, leader = contended()
    for _ in range(5):
        store(world, leader)
    assert behind(world, leader)
    acknowledged = list(leader.state)
    leader.crash()
    others = [node for node in world.nodes.values() if node is not leader]
    assert world.run(10_000, lambda: all(node.state[: len(acknowledged)] == acknowledged for node in others))
