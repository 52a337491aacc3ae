"""Puts a simulated Raft group under CPU contention or random faults."""

import random
from dataclasses import replace

from tallymq.raftlog.raft.consensus import ConsensusSettings, ProposalKind, ProposalOutcome
from tests.raftlog.raft.world import SETTINGS, Node, World

DEFERRING = replace(SETTINGS, heartbeat_ms=400, election_ms_min=1_000, election_ms_max=2_000, commit_update_late_ms=50)
SYNC_MS = 2
ROUND_MS = SYNC_MS + 2
"""Links take one millisecond each way."""


def contended(
    names: str = "abc", *, is_contended: bool = True, settings: ConsensusSettings = DEFERRING
) -> tuple[World, Node]:
    """Return a cluster with a leader, one entry after a heartbeat."""
    world = World(names, settings=settings)
    world.delay_ms = (1, 1)
    world.sync_ms = lambda: SYNC_MS  # type: ignore[method-assign]
    assert world.run(10_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    world.run(100)
    world.run(leader.consensus.next_deadline_ms - world.now + 10)
    leader.consensus.set_cpu_contended(is_contended=is_contended)
    store(world, leader)
    world.run(1)
    del world.sent[:]
    return world, leader


def store(world: World, leader: Node, size_bytes: int = 10) -> int:
    """Propose an entry that followers may wait for, and return the milliseconds until it is applied."""
    began_ms = world.now
    outcomes: list[ProposalOutcome] = []
    leader.consensus.propose([b"x" * size_bytes], outcomes.append, may_wait=True)
    leader.turn()
    assert world.run(5_000, lambda: bool(outcomes))
    assert outcomes[0].kind is ProposalKind.APPLIED
    return world.now - began_ms


def disturb(world: World, chance: random.Random) -> None:
    """Start or end one fault."""
    nodes = list(world.nodes.values())
    alive = [node for node in nodes if node.alive]
    dead = [node for node in nodes if not node.alive]
    what = chance.random()
    if what < 0.2 and alive:
        chance.choice(alive).crash(chance=chance)
    elif what < 0.55 and dead:
        chance.choice(dead).start()
    elif what < 0.6:
        for node in alive:
            node.crash(chance=chance if chance.random() < 0.5 else None)
    elif what < 0.75:
        names = "".join(chance.sample(world.names, chance.randint(1, len(world.names) // 2)))
        world.block(names, one_way=chance.random() < 0.3)
    elif what < 0.9:
        world.heal(reconnect=chance.random() < 0.5)
    else:
        world.loss = chance.choice((0.0, 0.0, 0.1, 0.3))
        world.duplicates = chance.choice((0.0, 0.1))
        world.delay_ms = chance.choice(((1, 5), (1, 60), (1, 400)))
        world.slow_sync = chance.choice((0.0, 0.0, 0.2))
