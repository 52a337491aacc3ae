"""With small entries that may wait, a follower's commit index advances in steps, so that it applies in batches."""

from dataclasses import replace

import pytest

from tallymq.raftlog.raft.messages import AppendEntries
from tallymq.raftlog.raft.replication import COMMIT_STEP_ENTRIES_MAX, SMALL_APPEND_BYTES_MAX
from tests.raftlog.raft.world import Node, World
from tests.support.raftlog.disturbances import DEFERRING, ROUND_MS, contended, store

STEPPING = replace(DEFERRING, commit_step_ms=100)


def lag(world: World, leader: Node) -> int:
    """Return how many of the leader's applied entries the slowest follower has not applied."""
    return leader.consensus.applied_index - min(node.consensus.applied_index for node in world.nodes.values())


def withholding() -> tuple[World, Node]:
    """Return a cluster whose followers have synced several entries that they do not know to be committed."""
    world, leader = contended(is_contended=False, settings=STEPPING)
    for _ in range(4):
        store(world, leader)
    assert lag(world, leader) >= 4
    return world, leader


@pytest.mark.parametrize(("apart_ms", "lag_max"), [(ROUND_MS, COMMIT_STEP_ENTRIES_MAX), (10, 10), (40, 3)])
def test_batches_are_bounded_by_count_and_time_and_need_no_extra_message(apart_ms: int, lag_max: int) -> None:
    world, leader = contended(is_contended=False, settings=STEPPING)
    store(world, leader)
    del world.sent[:]
    lags = []
    for _ in range(300 // apart_ms):
        assert store(world, leader) == ROUND_MS
        lags.append(lag(world, leader))
        assert all(node is leader or node.consensus.is_following for node in world.nodes.values())
        world.run(apart_ms - ROUND_MS)
    assert max(lags[len(lags) // 2 :]) == lag_max
    assert all(message.entries for _, _, message in world.sent if type(message) is AppendEntries)


def test_followers_apply_the_rest_when_no_entry_follows() -> None:
    world, leader = withholding()
    world.run(STEPPING.commit_update_late_ms)
    assert lag(world, leader) == 0


def test_the_entries_after_a_pause_share_one_commit_update() -> None:
    world, leader = withholding()
    world.run(2 * STEPPING.commit_step_ms)
    for count in (1, 2, 3):
        store(world, leader)
        world.run(ROUND_MS)
        assert lag(world, leader) == count
    world.run(STEPPING.commit_update_late_ms)
    assert lag(world, leader) == 0


def test_a_large_entry_carries_the_commit_index() -> None:
    world, leader = withholding()
    store(world, leader, SMALL_APPEND_BYTES_MAX + 1)
    assert lag(world, leader) == 1


def test_the_commit_of_an_urgent_entry_is_not_withheld() -> None:
    world, leader = withholding()
    leader.consensus.propose([b"topic"], lambda outcome: None)
    leader.turn()
    assert world.run(1_000, lambda: leader.consensus.applied_index == leader.consensus.last_index)
    store(world, leader)
    assert lag(world, leader) == 1


def test_a_read_index_round_brings_the_followers_up_to_date() -> None:
    world, leader = withholding()
    leader.consensus.read_index(lambda kind: None)
    leader.turn()
    world.run(ROUND_MS)
    assert lag(world, leader) == 0


@pytest.mark.parametrize("is_transfer", [True, False])
def test_the_next_leader_applies_the_withheld_entries_before_it_serves(is_transfer: bool) -> None:
    world, leader = withholding()
    acknowledged = leader.consensus.applied_index
    others = [node.consensus for node in world.nodes.values() if node is not leader]
    if is_transfer:
        leader.consensus.transfer(leader.consensus.best_successor, lambda rejection: None)
        leader.turn()
    else:
        world.block(leader.name)
    assert world.run(5 * ROUND_MS if is_transfer else 10_000, lambda: any(each.is_ready for each in others))
    assert next(each for each in others if each.is_ready).applied_index == acknowledged + 1
