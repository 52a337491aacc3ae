"""A removed replica is discarded atomically despite crashes, and a snapshot can restore it."""

import pytest

from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.snapshot.messages import Ack
from tallymq.raftlog.snapshot.receiver import Phase
from tallymq.raftlog.storage.keys import location_key, location_range, state_key
from tests.raftlog.snapshot.pair import SETTINGS, SHARD, CrashError, Node, Pair2, check_equal, fill, is_done
from tests.support.raftlog.snapshot_crashes import Fuse, disarm


def with_a_replica() -> Pair2:
    """Return a pair whose follower has a state, and an entry that it does not know to be committed."""
    pair = Pair2()
    fill(pair.a, 30)
    fill(pair.b, 12)
    pair.b.flush()
    fill(pair.b, 4, first=12)
    pair.b.log.append_entry(SHARD, pair.b.applied + 1, 5, [b"not applied"])
    pair.b.sync()
    return pair


def is_gone(node: Node) -> bool:
    """Return whether a replica left nothing behind: no entries, no state and no pinned segments."""
    state = node.log.shard_state(SHARD)
    is_empty = (state.last_index, state.base_index, node.applied) == (0, 0, 0)
    return is_empty and not node.surplus() and not node.store.range(*location_range(SHARD, 1), 1)


def whole(node: Node) -> tuple[object, ...]:
    state = node.log.shard_state(SHARD)
    return state.storage_id, state.last_index, node.applied, node.state()


def test_a_removed_replica_is_discarded_and_restored_by_a_snapshot() -> None:
    pair = with_a_replica()
    assert not is_gone(pair.b)
    pair.b.place.is_left_over = True
    pair.run(lambda: is_gone(pair.b))
    assert pair.b.log.shard_state(SHARD).storage_id
    assert pair.b.installed == 0
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    pair.b.flush()
    pair.crash("b", power=True)
    check_equal(pair)


def test_an_abandoned_partial_snapshot_is_discarded_and_frees_its_segments() -> None:
    """A node that was removed while it was down does not know it, and is not told."""
    pair = Pair2()
    fill(pair.a, 60)
    pair.a.snapshots.behind("b")
    pair.run(lambda: sum(isinstance(message, Ack) for _, message in pair.sent) >= 8)
    pair.b.flush()
    pair.a.place.is_leader = False
    node = pair.crash("b", power=False)
    reclaiming = Reclaiming(node.log, node.store, {SHARD: node.replica}, 0.2, lambda shard, index: None)
    for _ in range(3):
        # The node's other shards continue.
        node.log.append_entry(SHARD + 1, node.log.shard_state(SHARD + 1).last_index + 1, 1, [bytes(60_000)])
        node.sync()

    def first_file() -> int:
        node.flush()
        while reclaiming.step() is not None:
            node.sync()
        node.flush()
        node.log.flushes.remove(node.log.flushes.detach())
        return node.log.segments.numbers()[0]

    begun_ms, first = pair.now_ms, first_file()
    assert node.snapshots.receiver.stage is not None
    while pair.now_ms - begun_ms < 3_600_000:
        pair.step()
        pair.now_ms += 1_000
        if pair.now_ms - begun_ms < SETTINGS.progress_ms_max:
            assert node.snapshots.receiver.stage is not None, "it may be gone on with"
    assert is_gone(node)
    assert first_file() > first


def test_a_partial_snapshot_is_kept_while_a_leader_is_in_contact() -> None:
    """A leader that has much to send to other followers may take long to resume."""
    pair = Pair2()
    fill(pair.a, 60)
    pair.a.snapshots.behind("b")
    pair.run(lambda: pair.b.snapshots.receiver.stage is not None)
    pair.a.place.is_leader = False
    for _ in range(3_600):
        pair.now_ms += 1_000
        pair.b.place.leader_contact_ms = pair.now_ms
        pair.step()
    assert pair.b.snapshots.receiver.stage is not None


def test_the_old_state_is_deleted_at_the_switch_without_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scan would skip the tombstones of all locations ever deleted, and block the node meanwhile."""
    pair = with_a_replica()
    pair.b.place.is_left_over = True
    pair.b.snapshots.tick()
    looked_at: list[bytes] = []
    look = pair.b.store.range

    def noted(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        looked_at.append(start)
        return look(start, end, limit)

    def delete(start: bytes, end: bytes) -> bool:
        return pair.b.store.write([(key, None) for key, _ in look(start, end, 1_000)])

    with monkeypatch.context() as patch:
        patch.setattr(pair.b.store, "range", noted)
        patch.setattr(pair.b.store, "delete_range", delete)
        pair.b.sync()
    assert is_gone(pair.b)
    assert not [start for start in looked_at if start[:1] in (location_key(SHARD, 1)[:1], state_key(SHARD, 0, b"")[:1])]


def test_removal_discards_a_partial_snapshot_too() -> None:
    """Otherwise it would be part of the replica's initial state when the replica returns."""
    pair = with_a_replica()
    pair.a.snapshots.behind("b")
    pair.run(lambda: pair.b.snapshots.receiver.stage is not None and pair.b.snapshots.receiver.stage.pairs_after != b"")
    pair.cut()
    pair.b.place.is_left_over = True
    pair.run(lambda: is_gone(pair.b))
    assert pair.b.replica.view.range(b"", b"\xff" * 9, 1) == []


def test_a_snapshot_switch_finishes_before_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both reset the log and start a new state generation, so they must not overlap."""
    pair = with_a_replica()
    pair.a.snapshots.behind("b")
    receiver = pair.b.snapshots.receiver
    pair.run(lambda: receiver.phase is Phase.FLUSHING)
    with monkeypatch.context() as patch:
        # Simulate a slow disk.
        patch.setattr(pair.b, "sync", lambda: None)
        pair.run(lambda: receiver.phase is Phase.SWITCHING)
        pair.b.place.is_left_over = True
        for _ in range(10):
            pair.step()
        assert not pair.b.log.shard_state(SHARD).storage_id
    pair.run(lambda: is_gone(pair.b))
    assert pair.b.place.restored_to == [pair.a.applied]
    assert pair.b.log.shard_state(SHARD).storage_id


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.sample(1, rest="long")
def test_removal_is_atomic_when_killed_at_any_step(power: bool, moment: str) -> None:
    seen: set[bool] = set()
    for last in range(1, 1_000):
        pair = with_a_replica()
        pair.b.flush()
        old = whole(pair.b)
        pair.b.place.is_left_over = True
        Fuse(pair, "b", moment, last)
        try:
            pair.run(lambda p=pair: is_gone(p.b))
        except CrashError:
            disarm(pair)
            node = pair.crash("b", power=power)
            is_out = node.log.shard_state(SHARD).storage_id != 0
            seen.add(is_out)
            assert is_out or whole(node) == old
            assert not is_out or (node.log.shard_state(SHARD).last_index, node.applied) == (0, 0)
            # If the replica still exists, the node is notified again.
            node.place.is_left_over = not is_out
            pair.run(lambda p=pair: is_gone(p.b))
            pair.a.snapshots.behind("b")
            pair.run(lambda p=pair: is_done(p))
            check_equal(pair)
            continue
        break
    is_kept = moment == "after" and not power
    assert seen == ({True} if is_kept else {False, True}), "the first step is the record that does it"
