"""Log replication: windows, resets, and slow or lost messages."""

from dataclasses import replace

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry
from tallymq.raftlog.raft.progress import Progress
from tests.raftlog.raft.memory_log import MemoryLog
from tests.raftlog.raft.world import SETTINGS, SHARD, Node, World


def appends(world: World, target: str) -> list[AppendEntries]:
    return [m for s, t, m in world.in_flight if t == target and isinstance(m, AppendEntries)]


def test_bytes_in_flight_to_a_follower_are_bounded() -> None:
    settings = replace(SETTINGS, append_bytes_max=1_000, in_flight_bytes_max=4_000)
    world = World("ab", manual=True, settings=settings)
    leader = world.elect("a")
    world.in_flight.clear()
    for _ in range(100):
        world.propose(leader, b"x" * 100)
    sent = sum(len(entry.payload) for message in appends(world, "b") for entry in message.entries)
    assert 4_000 <= sent < 4_000 + 1_000
    # Acknowledged entries free window space.
    for _ in range(3):
        world.deliver()
        world.nodes["b"].sync()
    world.deliver()
    assert world.nodes["b"].consensus.last_index == leader.consensus.last_index


def test_messages_hold_whole_entries_up_to_a_size_limit() -> None:
    settings = replace(SETTINGS, append_bytes_max=1_000)
    world = World("ab", settings=settings)
    assert world.run(5_000, lambda: world.leader() is not None)
    leader = world.leader()
    follower = next(node for node in world.nodes.values() if node is not leader)
    follower.crash()
    leader.consensus.disconnected(follower.name)
    for size in (300, 300, 300, 300, 5_000, 10, 10):
        world.propose(leader, b"x" * size)
    follower.start()
    leader.consensus.connected(follower.name)
    world.sent.clear()
    assert world.run(5_000, lambda: follower.consensus.last_index == leader.consensus.last_index)
    messages = [m for _, _, m in world.sent if isinstance(m, AppendEntries) and m.entries]
    sizes = [[len(entry.payload) for entry in message.entries] for message in messages]
    assert [300, 300, 300] in sizes
    assert all(sum(one) <= 1_000 or len(one) == 1 for one in sizes)


def test_after_a_reset_only_empty_messages_are_sent_until_the_logs_match() -> None:
    world = World("ab", manual=True)
    leader = world.elect("a")
    world.in_flight.clear()
    for _ in range(10):
        world.propose(leader, b"x" * 1000)
    world.in_flight.clear()
    for _ in range(5):
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
    # After an election timeout without a reply, the leader considers the messages lost.
    world.in_flight.clear()
    world.now += world.settings.heartbeat_ms
    leader.consensus.tick()
    for _ in range(3):
        world.propose(leader, b"more")
    assert [m.entries for m in appends(world, "b")] == [()]
    world.deliver()
    assert world.nodes["b"].consensus.last_index == leader.consensus.last_index


def test_a_conflict_skips_the_whole_term_in_one_step() -> None:
    world = World("abc", manual=True)
    follower = world.nodes["b"]
    mine = tuple(LogEntry(2, b"%d" % number) for number in range(500))
    follower.consensus.received("a", AppendEntries(2, 1, 0, 0, 0, (LogEntry(1, b"shared"), *mine)))
    follower.sync()
    follower.consensus.received("c", AppendEntries(3, 1, 400, 3, 0))
    follower.sync()
    assert world.in_flight[-1][2].reset_index == 2
    follower.consensus.received("c", AppendEntries(3, 2, 1, 1, 0, (LogEntry(3, b"theirs"),)))
    assert follower.log.shard_state(SHARD).entries == [(1, b"shared"), (3, b"theirs")]


def test_a_gap_is_rejected_with_the_end_of_the_log() -> None:
    world = World("abc", manual=True)
    follower = world.nodes["b"]
    follower.consensus.received("a", AppendEntries(2, 7, 400, 2, 0))
    follower.sync()
    assert world.in_flight[-1][2] == AppendReply(2, 7, 0, 0, 1)


def test_the_commit_index_does_not_pass_what_the_message_shows_to_match() -> None:
    world = World("abc", manual=True)
    follower = world.nodes["b"]
    follower.consensus.received("a", AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, b"1"), LogEntry(1, b"never shared"))))
    follower.sync()
    world.quorum_checked = False
    follower.consensus.received("c", AppendEntries(2, 1, 1, 1, 2))
    follower.sync()
    assert follower.consensus.commit_index == 1
    assert [payload for _, payload in follower.state] == [b"1"]


def test_the_last_of_several_resets_does_not_undo_the_first() -> None:
    progress = Progress(next_index=100, now_ms=0)
    first, second = progress.next_sequence(), progress.next_sequence()
    assert progress.rejected(first, 50)
    assert not progress.rejected(second, 100)
    assert progress.next_index == 50
    probe = progress.next_sequence()
    progress.accepted(probe, 49, 49, 1)
    assert (progress.probing, progress.next_index) == (False, 50)


@pytest.mark.parametrize("claimed", [0, 1, 10])
def test_a_probe_does_not_go_below_the_synced_index(claimed: int) -> None:
    progress = Progress(next_index=21, now_ms=0)
    progress.accepted(progress.next_sequence(), 20, 10, 1)
    assert progress.rejected(progress.next_sequence(), claimed)
    assert progress.next_index == 11
    assert progress.synced_index == 10
    assert progress.match_index == 10, "a power failure may have taken the rest"


def test_a_follower_that_lost_unsynced_entries_gets_them_again() -> None:
    world = World("ab", manual=True)
    leader, follower = world.elect("a"), world.nodes["b"]
    for _ in range(5):
        world.propose(leader, b"x")
    world.deliver()
    assert follower.consensus.last_index == leader.consensus.last_index
    world.in_flight.clear()
    follower.crash()
    follower.start()
    assert follower.consensus.last_index == 1
    # No link went down, so the leader notices only after an election timeout without a reply.
    for _ in range(1 + world.settings.election_ms_min // world.settings.heartbeat_ms):
        world.now += world.settings.heartbeat_ms
        leader.consensus.tick()
        world.deliver()
    assert follower.consensus.last_index == leader.consensus.last_index
    for _ in range(3):
        follower.sync()
        leader.sync()
        world.deliver()
    assert len(world.acknowledged) == 5


def test_a_follower_whose_disk_lost_synced_entries_gets_them_again_from_the_same_leader(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Some disks report a sync too early. Until the entries are resent, they may exist on one disk only."""
    world = World("abc", manual=True)
    world.quorum_checked = False
    leader, follower = world.elect("a"), world.nodes["b"]
    for number in range(10):
        world.propose(leader, b"%d" % number)
    for _ in range(3):
        world.deliver()
        follower.sync()
        leader.sync()
    last_index = leader.consensus.last_index
    follower.crash()
    follower.log = MemoryLog(follower.log._recovered[:-5])
    follower.start()
    assert follower.consensus.last_index == last_index - 5
    world.in_flight.clear()
    world.sent.clear()
    leader.consensus.disconnected("b")
    leader.consensus.connected("b")
    world.deliver(lambda source, target, message: "b" in (source, target))
    assert follower.consensus.last_index == last_index
    assert sum(target == "b" for _, target, _ in world.sent) < 8
    follower.sync()
    world.deliver()
    assert leader.consensus._raft.tracker.progress["b"].synced_index == leader.consensus.last_index
    assert [record.getMessage()[:18] for record in caplog.records] == ["b lost log entries"]


def test_followers_get_the_commit_index_at_once() -> None:
    world = World("abc")
    assert world.run(5_000, lambda: world.leader() is not None)
    world.run(1_000)
    leader = world.leader()
    world.propose(leader, b"x")
    done = world.run(90, lambda: all(node.state[-1][1] == b"x" for node in world.nodes.values()))
    assert done, "no heartbeat is needed: two round trips, and a sync on each side"


def test_a_follower_that_cannot_apply_stops_appending_and_gets_the_entries_again() -> None:
    world = World("ab", settings=replace(SETTINGS, append_bytes_max=1_000))
    assert world.run(5_000, lambda: world.leader() is not None)
    leader = world.leader()
    follower = next(node for node in world.nodes.values() if node is not leader)
    follower.may_append = False
    had = follower.consensus.last_index
    for number in range(5):
        world.propose(leader, b"%d" % number)
    world.run(3 * SETTINGS.election_ms_max, lambda: False)
    assert follower.consensus.last_index == had
    assert leader.consensus.is_leader, "it still replies, so the leader does not consider it dead"
    follower.may_append = True
    assert world.run(5_000, lambda: follower.consensus.applied_index == leader.consensus.last_index > had)


@pytest.mark.long
def test_a_follower_that_accepts_nothing_is_sent_little_until_it_does() -> None:
    """Its disk may be full for hours. It would reject each full window on arrival, and be sent it again."""
    world = World("ab", settings=replace(SETTINGS, append_bytes_max=1_000))
    assert world.run(5_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    follower = next(node for node in world.nodes.values() if node is not leader)
    follower.may_append = False
    for number in range(100):
        world.propose(leader, b"%d" % number * 300)
    world.run(2 * SETTINGS.election_ms_min)
    world.sent.clear()
    world.run(10 * SETTINGS.election_ms_min)
    assert 3 <= len([m for _, _, m in world.sent if isinstance(m, AppendEntries) and m.entries]) <= 10
    follower.may_append = True
    assert world.run(5_000, lambda: follower.consensus.applied_index == leader.consensus.last_index)


@pytest.mark.parametrize("at", ["the search for where the logs agree", "an entry a follower needs"])
def test_log_damage_found_during_replication_stops_only_the_shard(at: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World("ab", manual=True)
    leader = world.elect("a")

    def damaged(*_place: int) -> bytes:
        raise BodyDamaged("entry 1 is damaged")

    if at.startswith("an entry"):
        world.deliver()
        monkeypatch.setattr(leader.log, "read_entry", damaged)
        world.propose(leader, b"x")
        node = leader
    else:
        node = world.nodes["b"]
        # The last entry's term is cached, so the search fails at an earlier entry.
        node.consensus.received("a", AppendEntries(9, 1, 1, 1, 0, (LogEntry(9, b"x"),)))
        monkeypatch.setattr(node.log, "term_at", damaged)
        node.consensus.received("a", AppendEntries(9, 2, 1, 1, 0, (LogEntry(9, b"x"),)))
    assert "entry 1 is damaged" in node.consensus.health


LINK_MS, SYNC_MS_MAX = 1, 15
SPREAD = replace(SETTINGS, heartbeat_ms=400, election_ms_min=1_000, election_ms_max=2_000)


def led_world() -> tuple[World, Node]:
    """Return three idle nodes with a leader, whose links take one millisecond."""
    world = World("abc", settings=SPREAD)
    world.delay_ms = (LINK_MS, LINK_MS)
    assert world.run(10_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    world.run(100)
    return world, leader


def test_followers_of_an_idle_shard_apply_soon_after_the_leader() -> None:
    world, leader = led_world()
    for number in range(50):
        outcomes = world.propose(leader, b"%d" % number)
        assert world.run(1_000, lambda: bool(outcomes))  # noqa: B023 - run at once
        # The slower follower may still have to sync and reply.
        limit_ms = SYNC_MS_MAX + SPREAD.commit_update_ms + 2 * LINK_MS + 1
        assert world.run(limit_ms, lambda: all(node.state == leader.state for node in world.nodes.values())), number
        world.run(number)


def test_under_load_each_entry_costs_one_message_and_one_reply_per_follower() -> None:
    world, leader = led_world()
    world.sync_ms = lambda: 3  # type: ignore[method-assign]
    del world.sent[:]
    for number in range(40):
        outcomes = world.propose(leader, b"%d" % number)
        assert world.run(10, lambda: bool(outcomes))  # noqa: B023 - run at once
    # The first commit after a pause is sent at once, and there may be a heartbeat.
    assert len(world.sent) <= 40 * 4 + 2 * 4
