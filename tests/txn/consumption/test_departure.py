"""A group leaves a topic once, keeps its other topics, and can return without stale tokens or doubled effects."""

import pytest
from msgspec.structs import replace

from tallymq.proto.broker_logic.group_options import hold_command
from tallymq.service.core.consume.groups import put_group
from tallymq.txn.consumption import group_options
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import GroupOptions, QueueTarget, Reset, TopicPolicy
from tallymq.txn.queries import lookup, resets
from tallymq.txn.queries.apply_cost import expiry_limit
from tests.support.reference_counts import count_all, wrong_usage
from tests.support.txn.commands import begin_epoch
from tests.support.view import Shard

LEAVE = c.LeaveTopic("g", "t")
OF_A_GROUP = (keys.CURSORS, keys.IN_FLIGHT, keys.WAITING, keys.KEY_LOCKS, keys.DEAD_LETTERS, keys.HOLDERS)


def create_topic(name):
    return c.CreateTopic(name, (0,), 0, 0)


@pytest.fixture
def queue(one_queue):
    """The metadata shard, with the topic's one queue, which is ordered by key."""
    made = one_queue(ordered=True)
    made.do(create_topic("t"))
    return made


def run_timers(shard, limit=1_000):
    while 0 < lookup.next_timer_ms(shard.view) <= shard.now_ms:
        shard.do(c.Expire(expiry_limit(shard.view, shard.now_ms, limit)))


def leave(shard):
    shard.do(LEAVE)
    run_timers(shard)
    shard.now_ms += 1


def state_of_groups(shard):
    return [key for key, _ in shard.view.items() if key.startswith(OF_A_GROUP)]


def make_dead_letter(queue, key):
    queue.publish(key)
    queue.do(c.NegativeAcknowledge("g", tuple(queue.lease().values()), 0, "no", True))


def copy_of_group(metadata):
    return put_group(lookup.group(metadata.view, "g"), deletion=0)


def reset_to_start(reset_ms, *, reapply=False):
    return c.ResetQueue("g", 0, "t", 1, 0, 0, reset_ms, reapply, 100)


def epochs_of_lease(queue):
    spans = queue.do(c.Lease("g", "t", 0, 1, 100, 10_000, 1_000, False)).spans
    return [span.replay_epoch for span in spans for _ in range(span.count)]


def test_retention_stops_waiting_for_the_group(queue):
    queue.lease()
    queue.publish(1, 2)
    assert queue.trim() == 0
    queue.do(LEAVE)
    assert queue.trim() == 2


def test_other_topics_and_other_groups_keep_their_state(queue):
    queue.apply(c.EnsureQueue("tt", 2, 0, 1, 0, 0), default_group("h"))
    queue.apply(c.JoinGroup("g", "tt", 2, (0,), False), c.JoinGroup("h", "t", 1, (0,), False))
    for topic in ("", "t", "tt"):
        queue.do(c.UpdateGroup("g", GroupOptions(topic, max_rate=5), ("max_rate",)))
    for topic in ("t", "tt"):
        queue.do(c.PutTopicPolicy("g", TopicPolicy(topic, 3, 0, 1, 1), remove=False))
    queue.lease()

    leave(queue)

    group = lookup.group(queue.view, "g")
    assert lookup.group_watermarks(queue.view, "t", 0) == {"h": 0}
    assert lookup.group_watermarks(queue.view, "tt", 0) == {"g": 0}
    assert [each.topic for each in group.policies] == ["tt"]
    assert [each.topic for each in group.options if each.max_rate] == ["", "tt"]


def test_leases_retries_key_locks_and_dead_letters_are_removed_in_chunks(queue):
    for key in range(20):
        make_dead_letter(queue, key)
    queue.publish(*[number // 2 for number in range(200)])
    leased = queue.lease(200)
    queue.do(c.NegativeAcknowledge("g", (leased[20],), 5_000, "later", False))

    queue.do(LEAVE)
    while state_of_groups(queue):
        queue.changed.clear()
        assert queue.do(c.Expire(10)).handled
        assert len(queue.changed) < 50

    assert queue.trim() == 220
    assert not wrong_usage(queue.view)
    assert count_all(queue.view) == queue.view.range(keys.BODIES, keys.end_of(keys.BODIES), 100) == []


def test_a_consumer_that_returns_during_the_removal_gets_everything_afterwards(queue):
    queue.publish(1, 2)
    old = queue.lease()
    queue.do(LEAVE)
    assert queue.lease() == {}
    assert queue.do(c.Acknowledge("g", (old[0],))).results == (Rejection.LEASE_LOST,)
    run_timers(queue)
    assert [*queue.lease()] == [0, 1]


@pytest.mark.parametrize(("latest", "offsets"), [(False, [0, 1]), (True, [])])
def test_a_returning_group_starts_where_its_consumer_asks(queue, latest, offsets):
    queue.publish(1, 2)
    queue.do(c.Acknowledge("g", tuple(queue.lease().values())))
    leave(queue)
    assert [*queue.lease(latest=latest)] == offsets


def test_a_returning_group_gets_higher_fencing_tokens_even_after_the_time_stepped_back(queue):
    queue.publish(1)
    old = queue.lease()[0]
    queue.now_ms -= 60_000
    queue.do(c.StepTime(queue.now_ms + 60_001, queue.now_ms))
    leave(queue)
    assert queue.lease()[0].lease > old.lease


def test_a_returning_group_keeps_a_bounded_epoch(queue):
    queue.publish(1, 2)
    queue.do(replace(reset_to_start(77, reapply=True), until_offset=1))
    leave(queue)
    assert epochs_of_lease(queue) == [77, 0]


@pytest.mark.parametrize("first", ["lease", "reset", "offset"])
def test_a_returning_group_gets_its_messages_in_their_replay_epochs(queue, first):
    """The inbox knows the first message only under the epoch, and would apply it again without."""
    queue.publish(1)
    queue.do(reset_to_start(77, reapply=True))
    queue.publish(2)
    assert epochs_of_lease(queue) == [77, 0]
    leave(queue)
    queue.do(hold_command("g", "t"))
    leave(queue)
    if first == "reset":
        queue.do(reset_to_start(queue.now_ms + 1))
    elif first == "offset":
        queue.do(c.CommitOffset("g", "t", 1, 0, 0))
        queue.now_ms += 60_000
    assert epochs_of_lease(queue) == [77, 0]


def test_kept_epochs_go_with_their_queue(queue):
    queue.publish(1)
    queue.do(reset_to_start(77, reapply=True))
    leave(queue)
    assert queue.view.range(keys.KEPT_EPOCHS, keys.end_of(keys.KEPT_EPOCHS), 1)
    queue.do(c.DropQueue("t", 1, 0, 100, 0))
    assert not queue.view.range(keys.KEPT_EPOCHS, keys.end_of(keys.KEPT_EPOCHS), 1)


def copy_of_departure(metadata, deletion=0):
    group = lookup.group(metadata.view, "g")
    return c.CopyDeparture("g", deletion, group.options, group.options_version)


def test_the_departure_of_another_group_of_the_same_name_changes_nothing(queue, one_queue):
    other = one_queue()
    other.lease()
    leave(queue)
    assert other.do(copy_of_departure(queue, deletion=99)) is Rejection.UNKNOWN_GROUP
    assert other.position is not None


@pytest.mark.parametrize("copy_of", [copy_of_group, copy_of_departure])
def test_another_shard_leaves_once_however_often_it_gets_the_options(queue, one_queue, copy_of):
    other = one_queue()
    other.lease()
    leave(queue)
    departure = copy_of(queue)
    other.do(departure)
    assert other.position is None

    other.lease()
    queue.do(c.UpdateGroup("g", GroupOptions("t", max_rate=5), ("max_rate",)))
    other.apply(departure, copy_of(queue), departure)
    assert other.position is not None


@pytest.mark.parametrize("has_dead_letter", [False, True])
def test_a_group_that_is_created_for_the_topic_again_holds_it_on_a_shard_that_missed_a_step(
    queue, one_queue, has_dead_letter
):
    other = one_queue()
    queue.do(hold_command("g", "t"))
    other.do(copy_of_group(queue))
    other.lease()
    if has_dead_letter:
        make_dead_letter(other, 1)
    queue.apply(LEAVE, hold_command("g", "t"))

    other.do(copy_of_group(queue))
    run_timers(other)

    assert other.position.dead_letters == 0
    assert not lookup.has_position(other.view, "g", 1, 0)


def test_a_repeated_reset_from_before_does_not_bring_the_group_back(queue):
    queue.do(c.BeginReset("g", 1, Reset("t", "earliest", "", "id", False, 0, 0), (QueueTarget(0, 0),)))
    (pending,) = resets.pending(queue.view, None, 1)
    queue.do(LEAVE)
    assert queue.do(reset_to_start(pending.reset.time_ms)) == Done()
    assert queue.position is None


def test_a_reset_in_the_same_millisecond_waits_for_the_removal_and_then_brings_the_group_back(queue):
    make_dead_letter(queue, 1)
    queue.apply(LEAVE, c.BeginReset("g", 1, Reset("t", "earliest", "", "id", False, 0, 0), (QueueTarget(0, 0),)))
    (pending,) = resets.pending(queue.view, None, 1)
    assert queue.do(reset_to_start(pending.reset.time_ms)) is Rejection.GROUP_DELETING
    run_timers(queue)
    queue.do(reset_to_start(pending.reset.time_ms))
    assert queue.position.dead_letters == 0


@pytest.mark.parametrize("deletion", [c.DropGroup("g", 99, 100), c.DropQueue("t", 1, 0, 100, 0)])
def test_a_deletion_finishes_a_removal_that_has_begun(queue, deletion):
    make_dead_letter(queue, 1)
    queue.apply(LEAVE, deletion)
    run_timers(queue)
    assert not state_of_groups(queue)


def test_a_restore_finishes_a_departure_that_only_another_shard_has_seen(queue, one_queue):
    metadata = one_queue()
    metadata.do(create_topic("t"))
    metadata.lease()
    other = Shard()
    other.do(default_group("g"))
    leave(queue)
    other.do(copy_of_group(queue))

    begin_epoch(metadata, other)

    assert metadata.position is None


def test_departures_are_limited_and_take_no_room_from_options(queue, monkeypatch):
    monkeypatch.setattr(group_options, "DEPARTURES_MAX", 2)
    monkeypatch.setattr(group_options, "POLICIES_MAX", 1)
    for topic in "cba":
        queue.now_ms += 1
        queue.apply(create_topic(topic), c.LeaveTopic("g", topic))
    assert queue.do(c.UpdateGroup("g", GroupOptions("t", paused=True), ("paused",))) == Done()
    assert [each.topic for each in lookup.group(queue.view, "g").options] == ["a", "b", "t"]


def test_nothing_is_remembered_of_a_topic_that_does_not_exist(queue):
    queue.apply(hold_command("g", "gone"), c.LeaveTopic("g", "gone"))
    assert lookup.group(queue.view, "g").options == ()
    assert not state_of_groups(queue)
