"""Random histories: no network, disk or power fault loses an acknowledged entry."""

import random

import pytest

from tallymq.raftlog.raft.consensus import ProposalKind
from tests.raftlog.raft.world import SHARD, World
from tests.support.raftlog.disturbances import disturb

VIRTUAL_MS = 60_000
HEALED_MS_MAX = 10_000


def work(world: World, chance: random.Random, number: int, *, forgetful: bool) -> None:
    """Propose to every node that believes it leads, including deposed leaders. Flush a store now and then."""
    leading = [node for node in world.nodes.values() if node.alive and node.consensus.is_leader]
    if leading:
        size = chance.choice((8, 8, 200, 5000))
        world.propose(chance.choice(leading), b"%d:" % number + b"x" * size)
    node = chance.choice(list(world.nodes.values()))
    if chance.random() < 0.1:
        node.flushed = len(node.state)
    if forgetful and node.alive and node.flushed > node.consensus.base_index and chance.random() < 0.2:
        node.drop_prefix(chance.randint(node.consensus.base_index + 1, node.flushed))


def simulate(seed: int, nodes: str, virtual_ms: int = VIRTUAL_MS, *, forgetful: bool = False) -> World:
    chance = random.Random(f"faults {seed}")
    world = World(nodes, seed=seed)
    number, end, next_fault = 0, world.now + virtual_ms, world.now + 2_000
    while world.now < end:
        number += 1
        work(world, chance, number, forgetful=forgetful)
        world.run(chance.randint(5, 120))
        if world.now >= next_fault:
            disturb(world, chance)
            next_fault = world.now + chance.randint(50, 2_500)
    world.check_all()
    return world


def recover(world: World) -> None:
    """Heal all faults. A proposal must then be applied on every node within the time limit."""
    world.loss = world.duplicates = world.slow_sync = 0.0
    world.delay_ms = (1, 5)
    for node in world.nodes.values():
        if not node.alive:
            node.start()
    world.heal()

    def is_led() -> bool:
        # A leader that was elected with a backlog may be transferring its leadership.
        return (leader := world.leader()) is not None and not leader.consensus.is_transferring

    assert world.run(HEALED_MS_MAX, is_led), f"seed {world.seed}: no leader"
    leader = world.leader()
    assert leader is not None
    outcomes = world.propose(leader, b"the end")
    last = [(leader.consensus.term, b"the end")]
    assert world.run(HEALED_MS_MAX, lambda: all(node.state[-1:] == last for node in world.nodes.values()))
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]


@pytest.mark.long
@pytest.mark.parametrize("forgetful", [False, True], ids=["whole logs", "logs that forget"])
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.sample(12)
def test_no_acknowledged_entry_is_lost_and_no_two_nodes_diverge(seed: int, forgetful: bool) -> None:
    world = simulate(seed, "abcde" if seed % 5 == 4 else "abc", forgetful=forgetful)
    recover(world)
    world.check_all()
    assert len(world.acknowledged) > 20, "a history in which nothing happens proves nothing"
    for node in world.nodes.values():
        assert [node.state[index - 1][1] for index in world.acknowledged] == list(world.acknowledged.values())
        assert node.log.shard_state(SHARD).entries[: len(node.state)] == node.state
