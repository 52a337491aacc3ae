"""Who has the log and much of it still to apply could serve nobody for that long: others lead meanwhile."""

from dataclasses import replace

from tallymq.raftlog.codec import decode_message, encode_message
from tallymq.raftlog.host_stopping import fittest
from tallymq.raftlog.raft.consensus import Space
from tallymq.raftlog.raft.messages import AppendReply, TimeoutNow
from tests.raftlog.raft.test_membership import beat, settle
from tests.raftlog.raft.world import SETTINGS, SHARD, Node, World

MISSED = 200
SLOWLY = replace(SETTINGS, apply_entries_max=1)
"""One entry is applied for each message, sync or tick: so what is sent at once lasts for a while."""


def led_while_c_is_away() -> tuple[World, Node]:
    world = World("abc", settings=SLOWLY, manual=True)
    leader = world.elect("a")
    world.nodes["c"].alive = False
    for number in range(MISSED):
        world.propose(leader, b"%d" % number)
        settle(world)
    return world, leader


def bring_back_c(world: World, leader: Node) -> None:
    """It gets all of the log, durably, and has applied little of it."""
    node = world.nodes["c"]
    node.alive = True
    leader.consensus.disconnected("c")
    leader.consensus.connected("c")
    beat(world, leader, 1)
    assert node.log.durable(SHARD).entries == leader.log.durable(SHARD).entries
    assert node.consensus.applied_index < MISSED / 2


def elect_c(world: World) -> Node:
    """a is gone, and c the first to miss it."""
    node = world.nodes["c"]
    world.nodes["a"].alive = False
    world.now += SETTINGS.election_ms_max + 1
    node.consensus.tick()
    settle(world, 8)
    assert (node.consensus.is_leader, node.consensus.is_ready) == (True, False)
    return node


def test_a_successor_with_a_backlog_is_waited_for() -> None:
    world, leader = led_while_c_is_away()
    bring_back_c(world, leader)
    leader.consensus.transfer("c", lambda _: None)
    beat(world, leader, 1)
    assert not [message for _, _, message in world.sent if isinstance(message, TimeoutNow)]
    for _ in range(MISSED):
        world.nodes["c"].consensus.tick()
    beat(world, leader, 1)
    settle(world)
    assert world.nodes["c"].consensus.is_ready


def test_a_successor_without_room_is_better_than_one_with_a_backlog() -> None:
    world, leader = led_while_c_is_away()
    world.nodes["b"].consensus.set_space(Space.SCARCE)
    bring_back_c(world, leader)
    assert leader.consensus.best_successor == "b"
    assert fittest(leader.consensus.peer_copies(), ["b", "c"]) == ["b"], "also for a node that stops"
    assert fittest(leader.consensus.peer_copies(), ["c"]) == ["c"], "and that one is better than none"


def test_who_is_elected_with_a_backlog_gives_way_to_one_without() -> None:
    world, leader = led_while_c_is_away()
    bring_back_c(world, leader)
    elected = elect_c(world)
    beat(world, elected, 1)
    settle(world)
    assert world.nodes["b"].consensus.is_ready
    assert elected.consensus.applied_index < MISSED


def test_where_all_have_a_backlog_who_is_elected_stays_until_another_has_none() -> None:
    """As after a power cut of all, when each applies again what its store had not flushed."""
    world, leader = led_while_c_is_away()
    bring_back_c(world, leader)
    world.nodes["b"].crash()
    world.nodes["b"].start()
    elected = elect_c(world)
    beat(world, elected, 2)
    assert (elected.consensus.is_leader, elected.consensus.is_transferring) == (True, False)
    for _ in range(MISSED):
        world.nodes["b"].consensus.tick()
    beat(world, elected, 2)
    settle(world)
    assert world.nodes["b"].consensus.is_ready


def test_a_leader_that_serves_stays_however_much_its_callers_wait_for() -> None:
    """To give way would leave all of them without knowing how their entries end."""
    world = World("abc", settings=SLOWLY, manual=True)
    leader = world.elect("a")
    beat(world, leader, 1)
    for number in range(SETTINGS.backlog_entries_max + 1):
        world.propose(leader, b"%d" % number)
    world.now += SETTINGS.heartbeat_ms
    leader.consensus.tick()
    assert (leader.consensus.is_ready, leader.consensus.is_transferring) == (True, False)


def test_an_answer_of_an_earlier_build_says_that_there_is_none() -> None:
    """And one without a backlog is what that build sends, to the byte."""
    earlier = bytes.fromhex("0e0000000801100322080803100418092008")
    assert b"".join(encode_message(SHARD, AppendReply(3, 4, 9, 8))) == earlier
    assert decode_message(earlier) == (SHARD, AppendReply(3, 4, 9, 8, has_backlog=False))
