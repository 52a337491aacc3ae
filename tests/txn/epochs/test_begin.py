"""A new epoch on shards whose histories were cut off, each at its own point."""

from copy import deepcopy

import pytest

from tallymq.raftlog.storage.epoch_file import EPOCH_MAX
from tallymq.txn.metadata import layout
from tallymq.txn.model.commands import (
    BeginReset,
    Decide,
    Decision,
    ForgetGroups,
    OpenMqttSession,
    PutLayout,
    RaiseVersion,
    SaveMqttSession,
    StepTime,
)
from tallymq.txn.model.layout import AddedShard, Layout
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import Inherited, NodeStage, QueueTarget, Reset
from tallymq.txn.queries import cross_shard, lookup, resets
from tallymq.txn.queries.epoch import inherited_total
from tallymq.txn.queries.revocations import revocations
from tests.scenarios.language import VERBS, Words
from tests.support.txn.commands import EPOCH, SURVIVOR, begin_epoch
from tests.support.view import Shard

TOPIC = "create-topic pay shards=0,1"
COORDINATE, COMMIT = "coordinate 1:7 pay/0*1 to=1.2.0", "decide 3.0 1:7 commit=0"
TAKE_PART, RESOLVE = "take-part 1:8 pay/1*2 of=0.1:7", "resolve 2.0 of=0.1:7 commit"
TRANSACTION_ID = "00000000000000010000000700000000"


def do(shard, line):
    words = Words(line, shard.now_ms)
    return shard.do(VERBS[words.verb](words))


def shard_after(*lines):
    shard = Shard()
    for line in lines:
        assert not isinstance(do(shard, line), Rejection), line
    return shard


def rejection(shard, line):
    return do(shard, line).outcomes[0].refusal


def visible(shard, queue):
    return lookup.queue(shard.view, "pay", queue).next_offset


def two_shards(first, second):
    return shard_after(TOPIC, "ensure pay/0", *first), shard_after("ensure pay/1", *second)


@pytest.mark.parametrize("epoch", [EPOCH, EPOCH_MAX])
def test_lease_tokens_continue_above_those_of_the_lost_history(epoch):
    shard = shard_after(TOPIC, "ensure pay/0", "group g", "publish 1:1 pay/0*9", "lease g pay/0 records=1 lease=1d")
    lost = deepcopy(shard)
    tokens = [do(lost, "lease g pay/0 records=1").spans[0].lease for _ in range(5)]
    begin_epoch(shard, epoch=epoch)
    assert max(tokens) < do(shard, "lease g pay/0").spans[0].lease < 1 << 63
    assert do(shard, f"acknowledge g pay/0 {tokens[0]}:1-1").results == (Rejection.LEASE_LOST,)


def test_lease_tokens_continue_after_a_step_back():
    shard = shard_after(TOPIC, "ensure pay/0", "group g", "publish 1:1 pay/0*9")
    shard.apply(RaiseVersion(14), StepTime(2 * EPOCH, shard.now_ms))
    do(shard, "lease g pay/0 records=1 lease=1d")
    lost_token = do(deepcopy(shard), "lease g pay/0 records=1").spans[0].lease
    begin_epoch(shard)
    assert lost_token < do(shard, "lease g pay/0").spans[0].lease


def test_a_handle_of_the_lost_history_decides_nothing_at_its_reused_index():
    shard = shard_after(TOPIC, "ensure pay/0")
    begin_epoch(shard)
    index = do(shard, "prepare 1:9 pay/0*1").batches[0].index
    assert rejection(shard, f"decide {index}.0 1:7 commit=0") is Rejection.WRONG_HANDLE
    assert rejection(shard, f"decide {index}.0 1:9 rollback=0") is None


def test_only_an_operator_rolls_back_a_transaction_of_an_earlier_epoch():
    shard = shard_after(TOPIC, "ensure pay/0", "prepare 1:7 pay/0*4", "decide 3.0 1:7 rollback=3")
    assert begin_epoch(shard).in_doubt == 3
    assert rejection(shard, "decide 3.0 1:7 rollback=3") is None
    assert rejection(shard, "decide 3.0 1:7 rollback=0 by=check") is Rejection.EARLIER_EPOCH
    assert rejection(shard, "decide 3.0 1:7 commit=1 rollback=0 by=call") is Rejection.EARLIER_EPOCH
    assert visible(shard, 0) == 0
    do(shard, "decide 3.0 1:7 commit=1 rollback=0 by=check")
    do(shard, "decide 3.0 1:7 commit=2 by=call")
    half = lookup.half(shard.view, 3, 0)
    assert (half.in_doubt, half.committed, half.inherited) == (0b1, 0b110, Inherited.ROLLBACK_REFUSED)
    shard.do(Decide.forced("han: no such order", Decision(3, 0, 1, 7, 0, 1)))
    assert (lookup.half(shard.view, 3, 0).rolled_back, inherited_total(shard.view)) == (0b1001, 0)


@pytest.mark.parametrize(
    ("first", "second"),
    [([COORDINATE, COMMIT, "confirm 3.0 of=1.2.0"], [TAKE_PART]), ([COORDINATE], [TAKE_PART, RESOLVE])],
    ids=["participant behind", "coordinator behind"],
)
def test_a_commit_that_one_shard_kept_reaches_the_other(first, second):
    home, other = two_shards(first, second)
    assert begin_epoch(home, other).lines() == []
    assert (visible(home, 0), visible(other, 1)) == (1, 2)


def test_a_whole_cross_shard_transaction_can_still_be_committed_by_its_producer():
    home, other = two_shards([COORDINATE], [TAKE_PART])
    begin_epoch(home, other)
    assert rejection(home, "decide 3.0 1:7 rollback=0") is Rejection.EARLIER_EPOCH
    assert rejection(home, COMMIT) is None
    do(other, RESOLVE)
    assert (visible(home, 0), visible(other, 1)) == (1, 2)


def test_a_coordinator_without_its_participant_waits_for_an_operator():
    home, other = two_shards([COORDINATE], [])
    begin_epoch(home, other)
    assert lookup.checks_due(home.view, 1 << 60, 10) == []
    assert rejection(home, COMMIT) is Rejection.EARLIER_EPOCH
    home.do(Decide.forced("han: resent the rest", Decision(3, 0, 1, 7, 1, 0)))
    assert visible(home, 0) == 1


def test_a_participant_without_its_coordinator_waits_for_an_operator():
    home, other = two_shards([], [TAKE_PART])
    begin_epoch(home, other)
    assert cross_shard.inquiry_queues(other.view) == []
    other.do(Decide.forced("han: resent the rest", Decision(2, 0, 1, 8, 1, 0)))
    assert (visible(other, 1), inherited_total(other.view)) == (2, 0)


def test_in_a_backup_a_participant_without_its_coordinator_inquires_as_usual():
    home, other = two_shards([], [TAKE_PART])
    begin_epoch(home, other, survivor=None)
    assert [queue.shard for queue in cross_shard.inquiry_queues(other.view)] == [0]


@pytest.mark.parametrize(("first", "second"), [([COORDINATE, COMMIT], []), ([], [TAKE_PART, RESOLVE])])
def test_a_committed_transaction_that_lost_a_part_is_reported(first, second):
    assert begin_epoch(*two_shards(first, second)).partly_lost == {TRANSACTION_ID}


def test_a_topic_that_only_its_queues_know_is_adopted():
    metadata, other = shard_after(), shard_after("ensure pay/1 metadata=40", "publish 1:1 pay/1*3")
    assert begin_epoch(metadata, other).adopted_topics == ["pay"]
    assert (lookup.topic(metadata.view, "pay").queue_shards, visible(other, 1)) == ((1, 1), 3)
    assert do(other, f"ensure pay/0 metadata={metadata.index}") == Done()
    assert do(metadata, "create-topic mail shards=0").topic_id == EPOCH


def test_queues_that_were_added_to_an_ordered_topic_are_adopted_with_their_families():
    metadata = shard_after(f"{TOPIC} ordered", "ensure pay/0 ordered")
    other = shard_after("ensure pay/1 ordered", "ensure pay/3 ordered grown=4", "ensure pay/1 ordered grown=4")
    begin_epoch(metadata, other)
    topic = lookup.topic(metadata.view, "pay")
    assert (topic.queue_shards, topic.earlier_counts) == ((0, 1, 0, 1), (2,))


def test_the_queues_of_a_deleted_topic_are_dropped_and_its_name_is_free():
    metadata = shard_after(TOPIC, "delete-topic pay", "confirm-delete pay deletion=2", "remove-topic pay", TOPIC)
    other = shard_after("ensure pay/1", "publish 1:1 pay/1*3", "prepare 1:2 pay/1*2", TAKE_PART)
    assert begin_epoch(metadata, other).in_doubt == 0
    assert do(other, "ensure pay/1 id=2") == Done()


def test_a_deletion_that_a_queue_has_begun_is_finished():
    metadata, other = two_shards([], ["publish 1:1 pay/1*3", "publish 1:2 pay/1*3", "drop pay/1 limit=1"])
    begin_epoch(metadata, other)
    assert (lookup.queue(metadata.view, "pay", 0), lookup.queue(other.view, "pay", 1)) == (None, None)
    assert do(metadata, "remove-topic pay") == Done()


def test_a_topic_whose_deletion_only_a_dropped_queue_has_seen_is_reported_and_keeps_its_other_queues():
    metadata, other = two_shards(["publish 1:1 pay/0*2"], ["publish 1:2 pay/1*3", "drop pay/1 limit=100 metadata=5"])
    (line,) = begin_epoch(metadata, other).lines()
    assert line.startswith("Topic pay may have been deleted in the lost history, and 1 of its queues will start empty")
    assert visible(metadata, 0) == 2


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([], ["ensure mail/0 id=0 metadata=1"]),
        ([], ["ensure pay/1 metadata=5"]),
        ([], ["ensure pay/1 id=2 metadata=9"]),
        (["delete-topic pay", "confirm-delete pay deletion=2"], ["ensure pay/1", "drop pay/1 limit=100 metadata=5"]),
    ],
    ids=["not created yet", "complete", "created again", "deleted"],
)
def test_no_other_topic_is_reported_as_emptied(first, second):
    assert not begin_epoch(shard_after(TOPIC, *first), shard_after(*second)).emptied_topics


def test_the_metadata_learns_of_later_changes_to_groups():
    metadata = shard_after("group gone", "group paused")
    other = shard_after("group gone", "drop-group gone deletion=70", "group paused options=3 paused")
    begin_epoch(metadata, other)
    gone = lookup.group_record(metadata.view, "gone")
    assert (gone.leaving, gone.deletion, metadata.index) == (True, 70, 71)
    assert lookup.group(metadata.view, "paused") == lookup.group(other.view, "paused")


def test_a_forgotten_deletion_deletes_no_later_group_and_is_below_the_new_epoch():
    metadata, other = shard_after("group again"), shard_after("group again deletion=70")
    metadata.do(ForgetGroups(70, ()))
    other.do(ForgetGroups(90, ()))
    begin_epoch(metadata, other)
    assert lookup.group(metadata.view, "again") is not None
    assert metadata.index == 91


def test_a_recovery_removes_the_other_nodes_and_revokes_their_certificates():
    shard = shard_after("put-node n1", "put-node n2", "remove-node n1")
    begin_epoch(shard, survivor=SURVIVOR._replace(peers=("n2", "n3")))
    nodes = lookup.nodes(shard.view)
    assert [node.stage for node in nodes] == [NodeStage.JOINED, NodeStage.REMOVED, NodeStage.REMOVED]
    assert set(revocations(shard.view)) == {"n2", "n3"}
    assert do(shard, "add-node n2").operation == shard.index


def test_a_recovery_lists_every_shard_and_ends_drains_and_a_restore_forgets_the_layout():
    shards = [shard_after() for _ in range(4)]
    shards[0].do(PutLayout(Layout(shard_count=3, drained=("n1",)), (AddedShard(2, b"voters"),)))
    view = shards[0].view
    begin_epoch(*shards)
    assert (layout.current(view), layout.first_configuration(view, 3)) == (Layout(2, shard_count=4), b"")
    begin_epoch(*shards, survivor=None, epoch=EPOCH + 1)
    assert view.range(b"n", b"o", 10) == []


def test_after_a_restore_bootstrap_members_register_again():
    shard = shard_after("put-node n1", "add-node n2")
    begin_epoch(shard, survivor=None)
    do(shard, "put-node other")
    assert [node.name for node in lookup.nodes(shard.view)] == ["other"]


def test_revocations_outlast_restores():
    shard = shard_after("put-node n1", "put-node n2")
    begin_epoch(shard)
    for epoch in (EPOCH + 1, EPOCH + 2):
        begin_epoch(shard, survivor=None, epoch=epoch)
        assert {name: each.before_ms for name, each in revocations(shard.view).items()} == {"n2": EPOCH}


def test_a_pending_reset_does_not_skip_the_offsets_of_lost_messages():
    metadata, other = two_shards(["group g", "publish 1:1 pay/0*5"], ["publish 1:2 pay/1*3"])
    reset = Reset("pay", "latest", "han", "a", False, 0, 0)
    metadata.do(BeginReset("g", 1, reset, (QueueTarget(0, 4), QueueTarget(1, 9))))
    begin_epoch(metadata, other)
    assert resets.pending(metadata.view, None, 1)[0].targets == (QueueTarget(0, 4), QueueTarget(1, 3))


def test_mqtt_connections_end_and_their_sessions_stay():
    shard = shard_after()
    device = {
        "session": bytes(16),
        "tenant": "",
        "clean_start": False,
        "expiry_ms": 60_000,
        "server": 7,
        "will": b"",
        "will_delay_ms": 0,
    }
    shard.do(OpenMqttSession(connection=1, **device))
    shard.do(SaveMqttSession(7, 1, 1, b"kept"))
    begin_epoch(shard)
    assert shard.do(SaveMqttSession(7, 1, 2, b"late")) is Rejection.SESSION_TAKEN_OVER
    assert shard.do(OpenMqttSession(connection=2, **device)).progress == b"kept"


@pytest.mark.parametrize(("recorded", "expected"), [((8, 8), 11), ((17, 17), 17), ((16, 17), 17)])
def test_an_epoch_begins_on_the_version_that_the_data_has(recorded, expected):
    shards = [Shard(), Shard()]
    for shard, version in zip(shards, recorded, strict=True):
        shard.do(RaiseVersion(version))
    begin_epoch(*shards)
    assert {cross_shard.recorded_version(shard.view) for shard in shards} == {expected}
