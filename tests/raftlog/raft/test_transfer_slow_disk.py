"""A leader with a slow disk transfers to a voter with a much faster one, and leadership does not flap."""

import itertools

from tallymq.raftlog.maintenance.disk_speed import REMEMBERED_SAMPLES, SAMPLES, SyncTimes
from tallymq.raftlog.raft.state import SLOW_SYNC_MS
from tests.raftlog.raft.world import SETTINGS
from tests.support.raftlog.leadership import ELECTION_MS, leader_of, leads, ready

SETTLED_MS = 12 * ELECTION_MS


def with_sync_times(*times_ms):
    """Return a world and its nodes' names. The first is the leader, which has heard of the others' disks."""
    world = ready()
    names = sorted("abc", key=lambda name: name != leader_of(world))
    for name, sync_ms in reversed(list(zip(names, times_ms, strict=True))):
        world.run(3 * SETTINGS.heartbeat_ms)
        world.nodes[name].consensus.set_sync_times(sync_ms, sync_ms)
    return world, names


def test_a_slow_leader_transfers_to_the_fast_voter_which_does_not_offer_it_back():
    world, (first, slow, fast) = with_sync_times(1_000, 400, 0)
    assert world.run(ELECTION_MS, lambda: leads(world, fast))
    world.run(SETTLED_MS)
    assert leader_of(world) == fast
    peers = world.nodes[fast].consensus.peer_progress()
    assert {peer.member for peer in peers if peer.has_slow_disk} == {first, slow}


def test_the_leader_stays_unless_its_disk_is_slow_and_another_is_much_faster():
    for times_ms in ((1_000, 400, 900), (SLOW_SYNC_MS - 1, 0, 0)):
        world, (first, *_) = with_sync_times(*times_ms)
        term = world.nodes[first].consensus.term
        world.run(SETTLED_MS)
        assert (leader_of(world), world.nodes[first].consensus.term) == (first, term)


def test_equally_slow_voters_may_be_offered_the_leadership():
    world, (first, *_) = with_sync_times(300, 300, 400)
    assert not any(peer.has_slow_disk for peer in world.nodes[first].consensus.peer_progress())


def test_rare_stalls_are_not_typical():
    times = SyncTimes()
    for sample_ms in itertools.islice(itertools.cycle([9_000, 1, 1]), 100):
        times.add(sample_ms)
        assert times.typical_ms <= 1


def test_peers_hear_of_a_slow_disk_before_it_is_typical_and_until_long_after():
    times = SyncTimes()
    times.add(1_000)
    assert (times.typical_ms, times.announced_ms) == (0, 1_000)
    for _ in range(SAMPLES // 2):
        times.add(1_000)
    assert times.typical_ms == 1_000
    for _ in range(REMEMBERED_SAMPLES):
        times.add(1)
    assert (times.typical_ms, times.announced_ms) == (1, 1_000)
    for _ in range(SAMPLES):
        times.add(1)
    assert times.announced_ms == 0


def test_a_leader_acts_only_while_a_follower_with_the_same_disk_announces_it():
    """An idle follower notices up to three samples later, and news takes time. A stall ends for both at once."""
    for late, length in itertools.product(range(6), range(1, 20)):
        leader, follower = SyncTimes(), SyncTimes()
        for second in range(40):
            leader.add(1_000 if second < length else 1)
            follower.add(1_000 if late <= second < length else 1)
            assert leader.lasting_ms < SLOW_SYNC_MS or follower.announced_ms == 1_000 or late >= length
    for _ in range(SAMPLES):
        leader.add(1_000)
    assert leader.lasting_ms == 1_000


def test_one_fast_sample_does_not_withdraw_the_announcement():
    """A sample is low if its only sync has just begun."""
    times = SyncTimes()
    for sample_ms in (300, 10):
        times.add(sample_ms)
    assert times.announced_ms == 300
