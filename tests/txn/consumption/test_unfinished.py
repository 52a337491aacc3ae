"""A group's unfinished messages are listed with bounded work, tell what is overdue, and can be retried now."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import unfinished as listing
from tallymq.proto.broker_logic.retry_now import Retrier, Retry
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import STATE_MACHINE_VERSION, Batch, Identity
from tallymq.txn.queries import unfinished as reads
from tests.support.view import Shard

DAY_MS = 86_400_000
START = listing.Place(0, 0, 0, 0)


class Group:
    """A group on the queues of one topic. A message's key is a number."""

    def __init__(self, *, ordered=True, queues=1):
        self.shard = Shard()
        self.ordered = ordered
        self.queues = [listing.QueueName("t", 1, queue) for queue in range(queues)]
        self.shard.do(c.RaiseVersion(STATE_MACHINE_VERSION))
        self.shard.do(c.PutGroup("g", 1_000, DAY_MS, 0, 0))
        for queue in range(queues):
            self.shard.do(c.EnsureQueue("t", 1, queue, queues, 0, 0, ordered_by_key=ordered))

    def publish(self, *keys, queue=0):
        batch = Batch("t", queue, len(self.queues), len(keys), 0, len(keys), 1, key_hashes=keys if self.ordered else ())
        self.shard.do(c.Publish(Identity(1, self.shard.index, self.shard.now_ms + 60_000), "p", "", (batch,)))

    def lease(self, count=1_000, queue=0, **options):
        """Return a range and the attempt of each leased message."""
        runs = self.shard.do(c.Lease("g", "t", queue, 1, count, 1 << 30, 0, False, **options)).spans
        return [
            (c.LeasedRange("t", queue, run.lease, run.first_offset + number, 1), run.attempt)
            for run in runs
            for number in range(run.count)
        ]

    def take(self, count=1_000, queue=0, **options):
        return [leased for leased, _ in self.lease(count, queue, **options)]

    def fail(self, *ranges, reason="KeyError"):
        self.shard.do(c.NegativeAcknowledge("g", ranges, DAY_MS, reason, False))

    def postpone(self, *ranges):
        self.shard.do(c.Release("g", ranges, DAY_MS))

    def page(self, first=START, limit=20):
        lister = listing.Lister(lambda: self.shard.view, lambda _: b"", "g", first, limit)
        list(lister.run(self.queues))
        return lister.page

    def all_rows(self, limit):
        rows = []
        first = START
        while first is not None:
            page = self.page(first, limit)
            rows += page.rows
            first = page.next
        return rows

    def retry(self, after_step=lambda: None, **fields):
        retrier = Retrier(lambda: self.shard.view, 1, Retry("g", "t", **fields))
        for command in filter(None, retrier.steps(self.shard.now_ms)):
            retrier.applied(self.shard.do(command))
            after_step()
        assert not retrier.reply.HasField("next_offset")
        return retrier.reply.messages

    def overdue(self):
        return reads.unfinished(self.shard.view, "g", "t", 1, 0).overdue(self.shard.now_ms)


@pytest.fixture
def small_reads(monkeypatch):
    monkeypatch.setattr(reads, "RANGES_MAX", 4)
    monkeypatch.setattr(reads, "SAMPLED", 2)
    monkeypatch.setattr("tallymq.proto.broker_logic.retry_now.RANGES_MAX", 4)


def test_each_key_is_listed_once_with_its_state_and_what_waits_behind_it():
    group = Group()
    group.publish(1, 2, 3, 1, 1, 3)
    failing, postponed, *_ = group.take(key_records_max=2)
    group.fail(failing)
    group.postpone(postponed)
    group.publish(4, 5)

    retrying, waiting_a_day, running, new = group.page().rows

    assert retrying.state == pb.UNFINISHED_STATE_RETRYING
    assert retrying.attempts == 1
    assert retrying.error == "KeyError"
    assert retrying.next_attempt_time_ms == group.shard.now_ms + DAY_MS
    assert retrying.behind == 2
    assert waiting_a_day.state == pb.UNFINISHED_STATE_POSTPONED
    assert waiting_a_day.attempts == 0
    assert running.state == pb.UNFINISHED_STATE_RUNNING
    assert running.behind == 1
    assert new.state == pb.UNFINISHED_STATE_WAITING
    assert new.behind == 1


@pytest.mark.parametrize("limit", [1, 3, 100])
def test_pages_have_every_message_once_and_the_oldest_first(small_reads, limit):
    group = Group(ordered=False, queues=3)
    for turn in range(6):
        for queue in (2, 0, 1):
            group.publish(0, 0, queue=queue)
            for leased in group.take(queue=queue):
                group.fail(leased)
        group.shard.now_ms += turn % 2

    places = [row.place for row in group.all_rows(limit)]

    assert len(set(places)) == 36
    assert places == sorted(set(places))


@pytest.mark.long
def test_the_work_does_not_grow_with_the_messages_behind_a_key(monkeypatch):
    monkeypatch.setattr(listing, "BEHIND_MAX", 100)
    group = Group()
    group.publish(1)
    group.fail(*group.take())
    for _ in range(2_000):
        group.publish(1)
        group.take()
    group.publish(2)
    group.take()
    read = []
    whole_range = group.shard.view.range
    monkeypatch.setattr(
        group.shard.view, "range", lambda *bounds: read.extend(pairs := whole_range(*bounds)) or pairs, raising=False
    )

    failing, running = group.page().rows

    assert len(read) < 200
    assert failing.behind == 100
    assert failing.has_more_behind
    assert running.place.offset == 2_001


def test_merged_pages_end_where_the_first_shard_stopped():
    group = Group(ordered=False)
    group.publish(0, 0, 0)
    group.take()
    first, second, third = group.page().rows

    page = listing.merged([listing.Page([first], second.place), listing.Page([third])], limit=20)

    assert page == listing.Page([first], second.place)


def test_a_retry_keeps_attempts_and_key_order():
    group = Group()
    group.publish(1, 1, 2, 2, 3)
    failing, postponed, _ = group.take()
    group.fail(failing)
    group.postpone(postponed)
    assert group.take() == []

    assert group.retry() == 2

    attempts = {leased.first_offset: attempt for leased, attempt in group.lease(key_records_max=5)}
    assert attempts == {0: 2, 2: 1}


def test_one_message_of_a_range_is_retried_by_its_id():
    group = Group(ordered=False)
    group.publish(0, 0, 0)
    first, *_ = group.take()
    group.fail(c.LeasedRange("t", 0, first.lease, 0, 3))
    _, middle, _ = group.page().rows

    assert group.retry(message_id=bytes(16)) == 0
    assert group.retry(message_id=middle.message_id) == 1
    assert group.retry(message_id=middle.message_id) == 0
    assert [leased.first_offset for leased in group.take()] == [1]


def test_a_message_that_fails_again_during_a_long_retry_is_retried_once(small_reads):
    group = Group(ordered=False)
    group.publish(*[0] * 20)
    for leased in group.take():
        group.fail(leased)

    assert group.retry(after_step=lambda: group.fail(*group.take())) == 20

    assert {row.attempts for row in group.all_rows(20)} == {2}


def test_a_postponed_message_and_those_behind_it_are_overdue_only_once_it_is_due():
    group = Group()
    group.publish(1, 1)
    group.postpone(*group.take())
    due_ms = group.shard.now_ms + DAY_MS

    group.shard.now_ms = due_ms - 1
    assert group.overdue() is None
    group.shard.now_ms = due_ms + 1
    assert group.overdue().since_ms == due_ms


def test_a_message_that_runs_or_fails_after_a_postponement_is_overdue_from_its_end():
    group = Group()
    group.publish(1)
    group.postpone(*group.take())
    group.shard.now_ms += DAY_MS
    due_ms = group.shard.now_ms

    running = group.take()
    assert group.overdue().since_ms == due_ms
    group.fail(*running)
    group.shard.now_ms += DAY_MS
    group.take()
    assert group.overdue().since_ms == due_ms


def test_a_failing_message_is_overdue_although_many_postponed_ones_are_older(small_reads):
    group = Group()
    group.publish(*range(1, 20))
    for leased in group.take():
        group.postpone(leased)
    group.shard.now_ms += 5
    group.publish(20)
    group.shard.do(c.NegativeAcknowledge("g", tuple(group.take()), 1_000, "KeyError", False))

    assert group.overdue() == reads.Overdue(group.shard.now_ms, "KeyError")


def test_a_retry_is_planned_while_it_ends_later_than_any_backoff():
    group = Group()
    group.shard.do(c.PutGroup("g", 1_000, DAY_MS, 60_000, 60_000))
    group.publish(1, 1)
    group.fail(*group.take())
    due_ms = group.shard.now_ms + DAY_MS

    group.shard.now_ms = due_ms - 70_000
    assert group.overdue() is None
    group.shard.now_ms = due_ms - 60_000
    assert group.overdue().error == "KeyError"


def test_a_running_message_is_overdue_although_many_planned_retries_are_older():
    group = Group()
    group.publish(*range(1, 20))
    for leased in group.take():
        group.fail(leased)
    group.shard.now_ms += 5
    group.publish(20)
    group.take()

    assert group.overdue() == reads.Overdue(group.shard.now_ms, "")
