"""Which senders are accepted, and which members are relied on, while nodes have different configurations."""

from tallymq.raftlog.membership import ChangeRejection, Remove
from tallymq.raftlog.raft.consensus import ProposalKind
from tests.raftlog.raft.world import World
from tests.support.raftlog.membership import beat, change, counted_again, refusal, settle


def test_a_change_does_not_rely_on_a_voter_that_has_not_replied_to_the_new_leader() -> None:
    """The voter may be dead. The shard would then be stuck permanently, unable to undo the removal."""
    world = World("abc", manual=True)
    world.elect("c").alive = False
    world.in_flight.clear()
    leader = world.elect("a")
    assert refusal(world, leader, Remove("b")) is ChangeRejection.WOULD_LOSE_QUORUM
    outcomes = change(world, leader, Remove("c"))
    settle(world)
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]


def test_a_former_leader_accepts_a_sender_added_below_its_own_uncommitted_configuration() -> None:
    """The current leader will truncate that entry. If the node ignored that leader, it would never recover."""
    world, leader, node, _, again = counted_again()
    leader.consensus.transfer(again, lambda refused: None)
    settle(world, 6, without="a")
    beat(world, node, without="a")
    assert node.consensus.is_ready
    former = world.nodes["a"]
    former.start()
    assert former.consensus.configuration_index > int(again[2:]) > former.consensus.applied_configuration_index
    leader.alive = False
    node.consensus.disconnected("a")
    node.consensus.connected("a")
    beat(world, node, 6)
    assert former.consensus.leader == again
    assert former.state == node.state
