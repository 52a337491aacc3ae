"""New replicas start only if they fit. Started transfers continue, and existing replicas never wait."""

import pytest

from tallymq.raftlog.errors import Accepts
from tallymq.raftlog.snapshot.admission import FULL_MS_MAX, MARGIN_REPLICAS, MARGIN_SHARE, ReplicaAdmission
from tallymq.raftlog.snapshot.messages import Ack, Chunk, Offer, Refused
from tests.raftlog.snapshot.pair import Pair2, check_equal, fill, is_done, started

GIB = 1 << 30


def half_there() -> Pair2:
    pair = started(80)
    pair.run(lambda: sum(isinstance(message, Ack) for _, message in pair.sent) >= 4)
    return pair


def wait(pair: Pair2, steps: int = 1_000) -> None:
    """Let time pass, and restart failed snapshots as Raft would."""
    for _ in range(steps):
        pair.step()
        if pair.a.place.done:
            pair.a.place.done.clear()
            pair.a.snapshots.behind("b")


def count(pair: Pair2, kind: type) -> int:
    return sum(isinstance(message, kind) for _, message in pair.sent)


def offered_bytes(pair: Pair2) -> int:
    return next(message.size_bytes for _, message in pair.sent if isinstance(message, Offer))


def test_a_replica_that_does_not_fit_is_rejected_until_it_does() -> None:
    pair = Pair2()
    fill(pair.a, 80)
    pair.b.free_bytes = 10_000
    pair.a.snapshots.behind("b")
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.a.place.done == [("b", 0)], "the leader asks again later, and others have its slot"
    wait(pair, 50)
    assert count(pair, Chunk) == 0
    assert pair.b.snapshots.receiver.stage is None
    pair.b.free_bytes = (MARGIN_REPLICAS + 2) * offered_bytes(pair)
    wait(pair, 50)
    check_equal(pair)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("entries", [10, 300])
def test_the_offer_includes_a_size_estimate(entries: int) -> None:
    pair = started(entries)
    pair.run(lambda: is_done(pair))
    bodies = sum(len(body.data) for _, said in pair.sent if isinstance(said, Chunk) for body in said.bodies)
    assert bodies <= offered_bytes(pair) <= 1.3 * bodies


def test_a_started_transfer_continues_while_new_messages_are_rejected() -> None:
    """Several paused transfers would together hold the space that each of them needs."""
    pair = half_there()
    pair.b.taken, pair.b.free_bytes = Accepts.KNOWN, 0
    pair.run(lambda: is_done(pair))
    check_equal(pair)


@pytest.mark.long
@pytest.mark.parametrize("taken", [Accepts.FREEING, Accepts.NOTHING])
def test_a_partial_replica_is_discarded_when_the_disk_stays_full(taken: Accepts) -> None:
    """It pins log segments, and nothing else would free the space."""
    pair = half_there()
    pair.b.taken, pair.b.free_bytes = taken, 0
    log, written, began_ms = pair.b.log, pair.b.log._writer.bytes_written, pair.now_ms
    while pair.now_ms - began_ms < FULL_MS_MAX:
        assert pair.b.snapshots.receiver.stage is not None
        pair.step()
    assert log._writer.bytes_written - written < 20_000, "except for the entries in flight"
    pair.run(lambda: pair.b.snapshots.receiver.stage is None and not pair.b.surplus())
    pair.b.taken, marked = None, count(pair, Chunk)
    wait(pair)
    assert count(pair, Refused) > 0
    assert count(pair, Chunk) == marked, "there is no more room than it had"
    pair.b.free_bytes = GIB
    wait(pair)
    check_equal(pair)


@pytest.mark.long
def test_a_brief_dip_below_the_limit_keeps_the_transfer() -> None:
    pair = half_there()
    stage = pair.b.snapshots.receiver.stage
    assert stage is not None
    pair.b.taken, pair.b.free_bytes = Accepts.FREEING, 0
    wait(pair, 500)
    pair.b.taken, marked = None, len(pair.sent)
    wait(pair, 500)
    resent = [body.index for _, said in pair.sent[marked:] if isinstance(said, Chunk) for body in said.bodies]
    assert min(resent) > stage.bodies_after, "what it had is not sent again"
    check_equal(pair)


@pytest.mark.parametrize("has_state", [True, False])
def test_a_voter_or_replica_with_state_gets_its_snapshot_on_a_full_disk(has_state: bool) -> None:
    """The snapshot may be its only way to learn what can be deleted."""
    pair = Pair2()
    if has_state:
        fill(pair.b, 5)
    pair.b.place.membership = "learner" if has_state else "voter"
    fill(pair.a, 60)
    pair.b.taken, pair.b.free_bytes = Accepts.NOTHING, 0
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)


def test_outstanding_bytes_of_other_transfers_are_reserved() -> None:
    intake = ReplicaAdmission(lambda: None, lambda: 100 * GIB, 400 * GIB, lambda: 0)
    margin = 400 // MARGIN_SHARE
    assert intake.admit(1, 50 * GIB, has_begun=False)
    assert not intake.admit(2, (51 - margin) * GIB, has_begun=False)
    assert intake.admit(2, (50 - margin) * GIB, has_begun=False)
    assert intake.admit(1, 50 * GIB, has_begun=False), "it has its room"
    assert not intake.admit(3, 20 * GIB, has_begun=False)
    intake.note_received(1, 20 * GIB)
    assert intake.admit(3, 20 * GIB, has_begun=False)
    assert intake.admit(4, 90 * GIB, has_begun=True), "begun before a restart"
    for shard in (1, 2, 3, 4):
        intake.ended(shard)
    assert intake.admit(5, 80 * GIB, has_begun=False)


def test_a_small_replica_fits_on_a_nearly_full_disk() -> None:
    intake = ReplicaAdmission(lambda: None, lambda: GIB, 1000 * GIB, lambda: 0)
    assert intake.admit(1, 1 << 20, has_begun=False)
    assert not intake.admit(2, GIB // 2, has_begun=False)
    assert intake.admit(3, 0, has_begun=False), "an earlier version does not send the size"
