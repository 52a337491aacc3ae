"""Membership changes that a node starts itself are persisted although no caller waits for them."""

import asyncio

from tallymq.raftlog.membership import DIRECTORY_BYTES, AddLearner
from tallymq.raftlog.node.shard import MemberChanges
from tallymq.raftlog.raft.consensus import ProposalOutcome
from tests.raftlog.raft.world import World
from tests.support.raftlog.leadership import led, settle


async def test_a_change_started_by_the_node_joins_the_next_group_commit() -> None:
    world = World("a", manual=True)
    leader = world.elect("a")
    leader.sync()
    woken: list[int] = []
    changes = MemberChanges(leader.consensus, lambda: None, lambda: woken.append(leader.consensus.last_index))
    before = leader.consensus.last_index
    changes.maybe_bind(lambda node: bytes(DIRECTORY_BYTES))
    assert woken == [before + 1]
    outcomes: list[ProposalOutcome] = []
    changes.ask(AddLearner("b", "host", 7071), outcomes.append)
    assert woken == [before + 1], "one change at a time"
    leader.sync()
    # The waiting change is requested in the next loop iteration.
    await asyncio.sleep(0)
    assert woken == [before + 1, before + 2]
    leader.sync()
    assert len(outcomes) == 1


async def test_a_change_that_waited_for_a_transfer_is_made_once_the_transfer_fails() -> None:
    world, leader, told = led()
    changes = MemberChanges(leader.consensus, lambda: None, lambda: None)

    def bind() -> None:
        changes.maybe_bind(lambda node: bytes(DIRECTORY_BYTES))

    # Run in the next loop iteration, as the host does.
    leader.on_configuration = lambda: asyncio.get_running_loop().call_soon(bind)
    world.nodes["c"].alive = False
    leader.consensus.transfer("c", told.append)
    bind()
    while not told:
        assert leader.consensus.configuration_index == 0
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
        settle(world, 2)
    await asyncio.sleep(0)
    assert leader.consensus.configuration_index == leader.consensus.last_index
