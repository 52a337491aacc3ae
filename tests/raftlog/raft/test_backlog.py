"""A node with a large apply backlog cannot serve until it has applied it, so other nodes lead meanwhile."""

from dataclasses import replace

from tallymq.raftlog.node.host import best_candidates
from tallymq.raftlog.raft.consensus import Space
from tallymq.raftlog.raft.messages import AppendReply, TimeoutNow
from tallymq.raftlog.transport.codec import decode_addressed, encode_message
from tests.raftlog.raft.world import SETTINGS, SHARD, Node, World
from tests.support.raftlog.membership import beat, settle

MISSED = 200
SLOWLY = replace(SETTINGS, apply_entries_max=1)
"""Apply one entry per message, sync or tick, so that a burst of entries becomes a backlog."""


def led_while_c_is_away() -> tuple[World, Node]:
    world = World("abc", settings=SLOWLY, manual=True)
    leader = world.elect("a")
    world.nodes["c"].alive = False
    for number in range(MISSED):
        world.propose(leader, b"%d" % number)
        settle(world)
    return world, leader


def bring_back_c(world: World, leader: Node) -> None:
    """Let the node sync the whole log but apply little of it."""
    node = world.nodes["c"]
    node.alive = True
    leader.consensus.disconnected("c")
    leader.consensus.connected("c")
    beat(world, leader, 1)
    assert node.log.durable(SHARD).entries == leader.log.durable(SHARD).entries
    assert node.consensus.applied_index < MISSED / 2


def elect_c(world: World) -> Node:
    """Crash a, and let c time out first."""
    node = world.nodes["c"]
    world.nodes["a"].alive = False
    world.now += SETTINGS.election_ms_max + 1
    node.consensus.tick()
    settle(world, 8)
    assert (node.consensus.is_leader, node.consensus.is_ready) == (True, False)
    return node


def test_a_transfer_waits_for_a_target_with_a_backlog() -> None:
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


def test_a_target_with_a_full_disk_is_preferred_to_one_with_a_backlog() -> None:
    world, leader = led_while_c_is_away()
    world.nodes["b"].consensus.set_space(Space.SCARCE)
    bring_back_c(world, leader)
    assert leader.consensus.best_successor == "b"
    assert best_candidates(leader.consensus.peer_progress(), ["b", "c"]) == ["b"], "also when the leader shuts down"
    assert best_candidates(leader.consensus.peer_progress(), ["c"]) == ["c"], (
        "and a target with a backlog is better than none"
    )


def test_a_leader_elected_with_a_backlog_transfers_to_a_voter_without_one() -> None:
    world, leader = led_while_c_is_away()
    bring_back_c(world, leader)
    elected = elect_c(world)
    beat(world, elected, 1)
    settle(world)
    assert world.nodes["b"].consensus.is_ready
    assert elected.consensus.applied_index < MISSED


def test_if_all_have_a_backlog_the_leader_stays_until_another_voter_has_none() -> None:
    """This happens after all nodes lose power and replay what their stores had not flushed."""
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


def test_a_ready_leader_stays_however_many_proposals_are_pending() -> None:
    """A transfer would leave all those callers with an unknown outcome."""
    world = World("abc", settings=SLOWLY, manual=True)
    leader = world.elect("a")
    beat(world, leader, 1)
    for number in range(SETTINGS.backlog_entries_max + 1):
        world.propose(leader, b"%d" % number)
    world.now += SETTINGS.heartbeat_ms
    leader.consensus.tick()
    assert (leader.consensus.is_ready, leader.consensus.is_transferring) == (True, False)


def test_a_reply_from_an_earlier_version_reports_no_backlog() -> None:
    """A reply without a backlog has exactly the bytes that the earlier version sends."""
    earlier = bytes.fromhex("0e0000000801100322080803100418092008")
    assert b"".join(encode_message(SHARD, AppendReply(3, 4, 9, 8))) == earlier
    assert decode_addressed(earlier)[:2] == (SHARD, AppendReply(3, 4, 9, 8, has_backlog=False))
