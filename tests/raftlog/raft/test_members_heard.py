"""Who is heard, and who is counted on, while not everybody knows of the same members."""

from tallymq.raftlog.membership import Refusal, Remove
from tallymq.raftlog.raft.consensus import ProposalKind
from tests.raftlog.raft.test_added_again import counted_again
from tests.raftlog.raft.test_membership import beat, change, refusal, settle
from tests.raftlog.raft.world import World


def test_who_has_not_answered_a_new_leader_yet_is_not_counted_on() -> None:
    """It may be dead, and what is left would stand still for good: nobody could take the removal back."""
    world = World("abc", manual=True)
    world.elect("c").alive = False
    world.in_flight.clear()
    leader = world.elect("a")
    assert refusal(world, leader, Remove("b")) is Refusal.WOULD_LOSE_QUORUM
    outcomes = change(world, leader, Remove("c"))
    settle(world)
    assert [outcome.kind for outcome in outcomes] == [ProposalKind.APPLIED]


def test_a_former_leader_hears_one_that_was_added_at_a_lower_index_than_its_own_last_word_on_the_members() -> None:
    """Its own word is withdrawn by whoever leads now: were that one a stranger to it, it would never come back."""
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
