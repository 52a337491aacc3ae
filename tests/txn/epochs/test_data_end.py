"""From which time on a cluster may lack what a sender has stored."""

from tallymq.txn.model.state import EpochStart
from tallymq.txn.queries.epoch import data_end_ms

RESTORE = EpochStart(epoch=200, end_ms=100)
LATER_RESTORE = EpochStart(epoch=400, end_ms=300)
RECOVERY = EpochStart(epoch=200, end_ms=190, shard_ends_ms=(10, 190, 150))


def test_nothing_is_missing_in_the_epoch_that_the_sender_knows():
    assert data_end_ms([], []) is None
    assert data_end_ms([RESTORE], [200]) is None


def test_only_the_restores_that_the_sender_has_missed_count():
    assert data_end_ms([RESTORE, LATER_RESTORE], []) == 100
    assert data_end_ms([RESTORE, LATER_RESTORE], [200]) == 300


def test_all_of_another_restore_is_missing():
    assert data_end_ms([LATER_RESTORE], [200]) == 200
    assert data_end_ms([], [200]) == 200


def test_after_a_recovery_a_topic_ends_with_the_first_of_its_own_shards():
    assert data_end_ms([RECOVERY], [], topic_id=1, shards=[1]) == 190
    assert data_end_ms([RECOVERY], [], topic_id=1, shards=[1, 2]) == 150


def test_a_topic_that_a_recovery_has_lost_may_have_had_any_shard():
    assert data_end_ms([RECOVERY], [], topic_id=0) == 10
    assert data_end_ms([RECOVERY], [], topic_id=200, shards=[1]) == 10
