"""The state machine appends each page of a range once, and nothing that was overtaken after the leader's check."""

import pytest

from tallymq.txn.model import commands as c
from tallymq.txn.model.outcomes import Redelivered
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import lookup, resets
from tests.support.view import Shard

EPOCH = 77


@pytest.fixture
def shard():
    """The group has finished three messages, with the key hashes 1, 2 and 3. Then key 2 has got another."""
    made = Shard()
    made.apply(c.EnsureQueue("t", 1, 0, 1, 0, 0, ordered_by_key=True), c.PutGroup("g", 3, 30_000, 1, 1))
    publish(made, 1, (1, 2, 3))
    (span,) = lease(made)
    made.do(c.Acknowledge("g", (c.LeasedRange("t", 0, span.lease, 0, 3),)))
    publish(made, 2, (2,))
    return made


def publish(shard, sequence, hashes):
    batch = Batch("t", 0, 1, len(hashes), 0, len(hashes), 0, key_hashes=hashes)
    shard.do(c.Publish(Identity(1, sequence, shard.now_ms + 60_000), "", "", (batch,)))


def lease(shard):
    return shard.do(c.Lease("g", "t", 0, 1, 10, 1_000, 1_000, False)).spans


def page(*offsets, checked_offsets=()):
    return c.ReapplyRange("g", 0, "t", 1, 0, offsets[0], EPOCH, 0, 3, offsets[-1] + 1, offsets, checked_offsets, 0)


def test_a_repair_leaves_out_a_key_that_got_a_message_after_the_check(shard):
    assert shard.do(c.Redeliver("g", "t", 1, 0, (0, 1, 2), 1, checked_offsets=(3,))) == Redelivered(2, overtaken=1)


def test_a_range_counts_what_it_leaves_out(shard):
    shard.do(page(0, 1, 2, checked_offsets=(3,)))
    assert resets.plan(shard.view, "g", "t", 1, 0, 0, 0).overtaken == 1
    assert [span.replay_epoch for span in lease(shard) for _ in range(span.count)] == [0, EPOCH, EPOCH]


def test_a_page_that_is_repeated_or_out_of_turn_appends_nothing(shard):
    for each in (page(2), page(0, 1), page(0, 1), page(2), page(2)):
        shard.do(each)
    assert lookup.queue(shard.view, "t", 0).next_offset == 4 + 3


def test_an_epoch_reaches_as_far_as_the_group_has_gone_since_the_plan(shard):
    shard.do(c.ResetQueue("g", 0, "t", 1, 0, 0, EPOCH, True, 100, until_offset=1, spares_unread=True))
    assert [span.replay_epoch for span in lease(shard) for _ in range(span.count)] == [EPOCH] * 3
