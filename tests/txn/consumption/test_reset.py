"""A reset does bounded work per entry, however much state the group has, and what it reapplies stays a repair."""

import pytest

from tallymq.txn.model import keys
from tallymq.txn.model.commands import (
    EnsureQueue,
    Expire,
    Lease,
    NegativeAcknowledge,
    Publish,
    PutGroup,
    RedriveDeadLetters,
    ResetQueue,
)
from tallymq.txn.model.types import REAPPLY_MARKS_VERSION, Batch, Identity
from tallymq.txn.queries import lookup
from tallymq.txn.queries.apply_cost import expiry_limit
from tests.support.view import Shard

COUNT, LIMIT = 3_000, 100


def test_thousands_of_key_locks_are_removed_in_chunks():
    shard = Shard()
    batch = Batch("t", 0, 1, COUNT, 0, COUNT, 0, key_hashes=tuple(number // 2 for number in range(COUNT)))
    lease = Lease("g", "t", 0, 1, COUNT, COUNT, 0, False)
    shard.apply(EnsureQueue("t", 1, 0, 1, 0, 0, ordered_by_key=True), PutGroup("g", 3, 30_000, 1, 1))
    shard.apply(Publish(Identity(1, 1, shard.now_ms + 60_000), "", "", (batch,)), lease, lease, lease)
    assert lookup.group_queue(shard.view, "g", "t", 0).next_offset == COUNT
    command = ResetQueue("g", 0, "t", 1, 0, 0, 1, False, LIMIT)
    while not lookup.has_leasable(shard.view, "g", "t", 0, shard.now_ms):
        shard.changed.clear()
        shard.do(command)
        # A range goes with its timer. The cursor and the reset's own timer change too.
        assert len(shard.changed) <= 2 * LIMIT + 2
        command = Expire(expiry_limit(shard.view, shard.now_ms, LIMIT))
    assert not [key for key, _ in shard.view.items() if key[:1] in (keys.IN_FLIGHT, keys.KEY_LOCKS, keys.WAITING)]


@pytest.mark.parametrize("version", [REAPPLY_MARKS_VERSION - 1, REAPPLY_MARKS_VERSION])
def test_a_redrive_marks_only_reapplied_messages_and_only_once_every_replica_would(one_queue, version):
    queue = one_queue(version=version)
    queue.publish(1, 2)
    queue.do(ResetQueue("g", 0, "t", 1, 0, 1, queue.now_ms + 1, True, LIMIT))
    queue.do(ResetQueue("g", 0, "t", 1, 0, 0, queue.now_ms + 2, False, LIMIT))
    queue.do(NegativeAcknowledge("g", tuple(queue.lease().values()), 0, "no", True))
    queue.do(RedriveDeadLetters("g", "t", 1, 0, (0, 1), key_hashes=(), redrive_id=1))
    spans = queue.do(Lease("g", "t", 0, 1, 10, 1_000, 1_000, False)).spans
    assert [bool(each.redrive.repair_ms) for each in spans] == [False, version == REAPPLY_MARKS_VERSION]


def test_a_bounded_epoch_finds_the_copies_of_a_batch_that_was_redriven_with_a_gap(one_queue):
    queue = one_queue()
    queue.publish(1, 2, 3, 4)
    queue.do(NegativeAcknowledge("g", tuple(queue.lease().values()), 0, "no", True))
    queue.do(RedriveDeadLetters("g", "t", 1, 0, (0, 2, 3), key_hashes=(), redrive_id=1))
    queue.do(ResetQueue("g", 0, "t", 1, 0, 2, 77, True, LIMIT, until_offset=3))
    spans = queue.do(Lease("g", "t", 0, 1, 10, 1_000, 1_000, False)).spans
    # The messages 2 and 3, and then the copies of 0, 2 and 3.
    assert [span.replay_epoch for span in spans for _ in range(span.count)] == [77, 0, 0, 77, 0]
