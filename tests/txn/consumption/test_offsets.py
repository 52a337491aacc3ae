"""Groups that consume by offsets: commits, send-backs, locks, and how they meet resets, trimming and leases."""

from random import Random

import pytest

from tallymq.txn.consumption.in_flight import entries_at
from tallymq.txn.consumption.offsets import RESERVATION_MS
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.answers import DeliveryStage
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import Batch
from tallymq.txn.queries import lookup, offsets, progress
from tallymq.txn.queries.group_delivery import Position
from tests.support.txn.commands import begin_epoch
from tests.support.txn.offsets import AT, Queue

CONFLICT = Rejection.CONSUMER_KIND_CONFLICT


def test_an_offset_goes_back_only_for_a_consumer_that_may_rewind_and_never_beyond_the_end():
    queue = Queue()
    for offset, options, expected in (
        (2, {"is_read": True}, 2),
        (5, {"is_read": True}, 2),
        (4, {}, 4),
        (3, {}, 4),
        (7, {}, 4),
        (1, {"may_rewind": True}, 1),
    ):
        assert queue.commit(offset, **options) == Done()
        assert queue.position().next_offset == expected


@pytest.mark.parametrize("ordered", [False, True])
def test_a_retry_is_appended_for_its_group_only_and_holds_retention_until_then(ordered):
    queue = Queue(ordered)
    queue.commit(0)
    assert [queue.send_back(4), queue.send_back(4)] == [Done(), Done()]
    assert (queue.position().floor_offset, queue.position().waiting, queue.trim()) == (0, 1, 0)
    queue.commit(6)
    queue.after(99)
    assert (queue.position().floor_offset, queue.trim(), queue.read(6)) == (4, 3, [])
    queue.after(1)
    assert (queue.read(6), queue.read(6, "other"), queue.trim()) == ([(4, 1)], [], 6)
    assert lookup.key_hashes(queue.view, "t", 0, 6, 1) == {2} if ordered else not queue.lease("other").spans
    queue.send_back(6)
    queue.after(100)
    assert queue.read(7) == [(4, 2)]
    queue.send_back(7, dead_letter=True)
    (letter,) = lookup.dead_letters(queue.view, "g", "t", 0, -1, 10)
    assert (letter.attempts, letter.sequence, letter.position) == (3, 1, 1)
    queue.do(c.RedriveDeadLetters(*AT, (7,), (2,), 9))
    assert queue.read(8) == [(4, 0)]


def test_a_group_cannot_send_back_the_retry_of_another():
    queue = Queue()
    queue.do(c.SendBack("other", "t", 1, 0, 1, 0))
    queue.after(0)
    assert queue.read(6, "other") == [(1, 1)]
    for offset in (6, 7):
        queue.send_back(offset, dead_letter=True)
    assert queue.dead() == []


def test_after_a_reset_stale_commits_and_send_backs_are_ignored_until_the_consumer_reads_from_there():
    queue = Queue()
    queue.commit(5)
    queue.send_back(3)
    queue.reset(1)
    queue.commit(6)
    queue.commit(6, is_read=True)
    queue.send_back(5)
    assert (queue.position().next_offset, queue.position().waiting) == (1, 0)
    queue.commit(1, is_read=True)
    queue.commit(2)
    assert queue.position().next_offset == 2


def test_in_a_new_epoch_an_offset_of_the_lost_history_commits_nothing():
    queue = Queue()
    queue.commit(2)
    begin_epoch(queue, survivor=None)
    queue.commit(6)
    assert queue.position().next_offset == 2
    queue.commit(2, is_read=True)
    queue.commit(3)
    assert queue.position().next_offset == 3


def test_a_lock_excludes_other_holders_until_it_ends_and_gives_the_group_no_offset():
    queue = Queue()

    def lock(holder, lock_ms=100):
        return queue.do(c.LockQueue(*AT, holder, lock_ms)) == Done()

    assert [lock(1), lock(2), lock(2, 0), lock(1)] == [True, False, False, True]
    queue.after(100)
    assert [lock(2), lock(1), lock(2, 0), lock(1)] == [True, False, True, True]
    queue.commit(4, is_read=True)
    assert queue.position().next_offset == 4


def test_offsets_and_leases_exclude_each_other_until_the_other_kind_has_finished():
    queue = Queue()
    leased = queue.lease()
    assert [queue.commit(6), queue.send_back(0), queue.do(c.LockQueue(*AT, 1, 100))] == [CONFLICT] * 3
    queue.acknowledge(leased)
    assert queue.commit(1, may_rewind=True) == Done()
    queue.send_back(0, dead_letter=True)
    queue.send_back(2, dead_letter=True)
    queue.send_back(3, 2 * RESERVATION_MS)
    queue.after(RESERVATION_MS)
    assert queue.lease() == CONFLICT
    queue.commit(2)
    queue.after(RESERVATION_MS - 1)
    assert queue.lease() == CONFLICT
    queue.after(1)
    assert not queue.lease().spans
    queue.after(0)
    assert (queue.acknowledge(queue.lease()), queue.dead()) == ([2, 3, 4, 5, 3], [0])


def test_a_dead_letter_between_two_that_leases_stored_together_joins_them():
    queue = Queue()
    leased = queue.do(c.Lease("g", "t", 0, 1, 3, 10_000, 1_000, False)).spans[0].lease
    queue.do(c.Acknowledge("g", (c.LeasedRange("t", 0, leased, 1, 1),)))
    queue.do(c.NegativeAcknowledge("g", (c.LeasedRange("t", 0, leased, 0, 3),), 0, "", True))
    queue.send_back(1, dead_letter=True)
    assert (queue.dead(), queue.position().dead_letters) == ([0, 1, 2], 3)


def test_what_is_sent_back_above_the_cursor_is_shown_but_is_not_finished():
    queue = Queue()
    queue.commit(1)
    queue.send_back(2)
    queue.send_back(3, dead_letter=True)
    draft = reading(queue.view)
    entries = list(entries_at(draft, keys.queue_id_of(1, 0), 0))
    stages = [Position(draft, "t", 0, entries[n // 3], n, lambda *_: True).groups(1)[0].stage for n in range(4)]
    assert stages == [DeliveryStage[each] for each in ("PASSED", "NOT_YET", "AWAITS_RETRY", "DEAD_LETTER")]
    # Reconciliation expects no inbox row for the first, and none yet for the others.
    assert progress.progress(queue.view, *AT).fates(0, 4) == (0b1110, 0b1000, 0b0001)
    assert (queue.position().floor_offset, queue.trim()) == (1, 0)


@pytest.mark.parametrize(("offset", "count"), [(0, 2), (2, 1)], ids=["shortened", "behind another"])
def test_a_compaction_skips_a_run_of_dead_letters_that_has_changed_meanwhile(offset, count):
    queue = Queue()
    ranges = (c.LeasedRange("t", 0, queue.lease().spans[0].lease, 0, 3),)
    queue.do(c.NegativeAcknowledge("g", ranges, 0, "failed", True))
    queue.do(c.DiscardDeadLetters(*AT, (1,)))
    before = lookup.dead_letters(queue.view, "g", "t", 0, -1, 10)
    queue.do(c.CompactDeadLetters(*AT, offsets=(offset,), batches=(Batch("t", 0, 1, count, 0, 10, 0),)))
    assert (queue.dead(), lookup.dead_letters(queue.view, "g", "t", 0, -1, 10)) == ([0, 2], before)


def test_a_dead_letter_above_the_cursor_is_compacted_and_outlives_its_queue_entry():
    queue = Queue()
    queue.send_back(4, dead_letter=True)
    queue.do(c.CompactDeadLetters(*AT, offsets=(4,), batches=(Batch("t", 0, 1, 1, 0, 10, 0),)))
    copy = lookup.dead_letters(queue.view, "g", "t", 0, -1, 10)
    queue.send_back(4)
    queue.commit(6)
    assert (queue.trim(), queue.position().waiting) == (6, 0)
    assert lookup.dead_letters(queue.view, "g", "t", 0, -1, 10) == copy
    queue.do(c.RedriveDeadLetters(*AT, (4,), (), 9))
    (span,) = lookup.browse(queue.view, "t", 0, 6, 10, offsets.standing(queue.view, *AT).group_number)
    assert (span.sequence, span.first_position, span.reference.count) == (1, 1, 1)


def random_step(queue, random):
    offset = random.randrange(lookup.queue(queue.view, "t", 0).next_offset + 1)
    match random.randrange(11):
        case 0 | 1:
            queue.commit(offset, may_rewind=random.random() < 0.5)
        case 2 | 3:
            queue.send_back(offset, random.choice((0, 10, 3 * RESERVATION_MS)), dead_letter=random.random() < 0.3)
        case 4:
            queue.after(random.choice((10, RESERVATION_MS)))
        case 5 if random.random() < 0.3:
            queue.reset(offset)
            queue.commit(offset, is_read=True)
        case 6 if random.random() < 0.3:
            queue.trim()
        case 7 if (leased := queue.lease()) != CONFLICT:
            queue.acknowledge(leased)
        case 8:
            queue.do(c.DiscardDeadLetters(*AT, (offset,)))
        case 9 if dead := queue.dead():
            queue.do(c.RedriveDeadLetters(*AT, (random.choice(dead),), (1,), 9))
        case 10 if dead := queue.dead():
            queue.do(
                c.CompactDeadLetters(*AT, offsets=(random.choice(dead),), batches=(Batch("t", 0, 1, 1, 0, 10, 0),))
            )


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("ordered", [False, True])
def test_any_sequence_keeps_the_counts_right_lets_leases_finish_and_leaks_no_body(ordered):
    for seed in range(40):
        random, queue = Random(seed), Queue(ordered)
        queue.commit(0)
        for _ in range(40):
            random_step(queue, random)
            assert queue.position().dead_letters == len(queue.dead()), seed
        for _ in range(20):
            queue.after(4 * RESERVATION_MS)
            queue.acknowledge(queue.lease())
        end = lookup.queue(queue.view, "t", 0).next_offset
        assert (queue.position().floor_offset, queue.position().waiting, queue.trim()) == (end, 0, end), seed
        queue.do(c.DiscardDeadLetters(*AT, tuple(queue.dead())))
        assert not queue.view.range(keys.BODIES, keys.end_of(keys.BODIES), 1), seed
