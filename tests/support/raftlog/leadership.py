"""Simulated Raft groups that have a leader, for tests of leadership transfer."""

from tallymq.raftlog.membership import ChangeRejection
from tests.raftlog.raft.world import SETTINGS, Node, World

LONG_MS = 60 * SETTINGS.election_ms_max
ELECTION_MS = SETTINGS.election_ms_max


def settle(world: World, rounds: int = 4) -> None:
    for _ in range(rounds):
        world.deliver()
        for node in world.nodes.values():
            if node.alive:
                node.sync()


def led() -> tuple[World, Node, list[ChangeRejection | None]]:
    world = World("abc", manual=True)
    leader = world.elect("a")
    settle(world)
    world.in_flight.clear()
    return world, leader, []


def ready(names: str = "abc", seed: int = 1) -> World:
    """Return a leader whose followers have the whole log."""
    world = World(names, seed)
    assert world.run(LONG_MS, lambda: world.leader() is not None)
    world.run(ELECTION_MS)
    return world


def leader_of(world: World) -> str:
    leader = world.leader()
    assert leader is not None
    return leader.name


def leads(world: World, name: str) -> bool:
    leader = world.leader()
    return leader is not None and leader.name == name
