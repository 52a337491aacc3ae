"""Messages and entries round-trip, and invalid encodings are rejected."""

import random

import msgspec
import pytest

from tallymq.proto import raft_pb2, replicated_pb2
from tallymq.raftlog.raft.messages import (
    AppendEntries,
    AppendReply,
    LogEntry,
    RemovalNotice,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tallymq.raftlog.transport.codec import (
    LENGTH,
    DecodeError,
    UnknownEntry,
    decode_addressed,
    decode_entry,
    encode_entry,
    encode_message,
)
from tallymq.txn.model import commands as c
from tallymq.txn.model.draft import decode, encode
from tallymq.txn.model.mirror import Checkpoint, Copy, Mirror, Origin
from tallymq.txn.model.state import Counts, FrameState, HalfState, Source
from tallymq.txn.model.types import (
    STATE_MACHINE_VERSION,
    Batch,
    Coordinator,
    DatabaseExclusion,
    GroupOptions,
    Identity,
    Participant,
    QueueTarget,
    Reference,
    Request,
    Reset,
    Role,
    Shipment,
    TopicPolicy,
)
from tallymq.txn.model.versions import machine_version, needs_more_nodes

MESSAGES = [
    AppendEntries(3, 4, 5, 2, 5),
    AppendEntries(3, 4, 5, 2, 5, (LogEntry(2, b"abc"), LogEntry(3, b""), LogEntry(3, bytes(70_000)))),
    AppendEntries(1, 1, 0, 0, 0, (LogEntry(1, b"first"),)),
    AppendReply(3, 4, 9, 8, 0, 1_700_000_000_000),
    AppendReply(3, 4, 0, 0, 7),
    AppendReply(3, 4, 9, 8, lacks_space=True, rejects_new_replicas=True, sync_ms=200),
    AppendReply(3, 4, 9, 8, has_backlog=True),
    RequestVote(4, 5, 3, pre_vote=True),
    RequestVote((1 << 63) - 1, (1 << 63) - 1, 3),
    VoteReply(3, granted=True, pre_vote=True),
    TimeoutNow(3),
    RemovalNotice(3, 9),
]
IDENTITY = Identity((1 << 64) - 1, (1 << 32) - 1, 77)
RANGES = (c.LeasedRange("t", 1, 2, 3, 4), c.LeasedRange("u", 5, 6, 7, 8))


def batch(length: int, *times_ms: int) -> Batch:
    return Batch("orders", 3, 8, len(times_ms) or 1, 0, length, 0xFFFFFFFF, times_ms)


def keyed(length: int, *key_hashes: int) -> Batch:
    return Batch("orders", 3, 8, len(key_hashes), 0, length, 0xFFFFFFFF, (), key_hashes)


STARTS = [
    c.ResetQueue("g", 3, "t", 5, 1_023, 1 << 40, 1 << 41, True, 256, until_offset=1 << 42),
    c.BeginReset("g", 5, Reset("t", "earliest", "", "r", True, 1, 2, until="offset 9"), (QueueTarget(0, 1, 9),)),
    c.BeginReset("g", 5, Reset("t", "like h", "", "r", False, 0, 0, like="h"), (QueueTarget(0, 1),)),
    c.CopyPosition("g", 3, "t", 5, 1_023, 1 << 40, 1 << 41, "h"),
]
COMMANDS = [
    c.Barrier(),
    c.Publish(IDENTITY, "group", "principal", (batch(5), batch(0, 1, 2))),
    c.Prepare(IDENTITY, "group", "principal", (batch(5), batch(4)), 9),
    c.Decide("g", "p", "operator x: why", (c.Decision(1, 2, 3, 4, 5 << 200, 0), c.Decision(9, 0, 3, 4, 0, 255))),
    c.RecordChecks((c.CheckSent(1, 2, 3), c.CheckSent(1, 2, 3, counted=False))),
    c.RecordChecks((c.CheckSent(1, 2, 3, asked="teller"), c.CheckSent(1, 2, 3, counted=False, answered=True))),
    c.Lease("g", "t", 1, (1 << 64) - 1, 100, 1 << 40, 30_000, start_at_latest=True),
    c.Lease("g", "t", 1, 1, 100, 1 << 40, 30_000, False, key_records_max=16),
    c.Acknowledge("g", RANGES),
    c.NegativeAcknowledge("g", RANGES, 5, "why", dead_letter=True),
    c.Extend("g", (), 5),
    c.Expire(10),
    c.CreateTopic("tenant/topic", (0, 1, 2, 3), 5, 6),
    c.DeleteTopic("t"),
    c.UndeleteTopic("t", 5),
    c.RemoveTopic("t", 5),
    c.EnsureQueue("t", 1, 2, 3, 4, 5, 6),
    c.DropQueue("t", 1, 2, 0, 4),
    c.PutGroup("g", 1, 2, 3, 4, True),
    c.ConfirmDelete("t", 5, 6),
    c.TrimQueue("t", 1, 2, (1 << 63) - 1, 4),
    c.PurgeQueue("t", 1, 2, (1 << 63) - 1, 4),
    c.PurgeDelayed("t", 1, 2, 3, 4, 5, b"start", 6),
    c.RetryNow("g", "t", 1, 2, 3, (1 << 63) - 1, 4),
    c.PutGroup("g", 1, 2, 3, 4, options=(GroupOptions("t", left_ms=1 << 40),), options_version=8),
    c.LeaveTopic("g", "t"),
    c.UpdateGroup(
        "g", GroupOptions("t", database_exclusions=(DatabaseExclusion("a", "1", "b", "2"),)), ("database_exclusions",)
    ),
    c.UpdateGroup("g", GroupOptions("t", tags="a", filter_setter=2, inherited_filter_ms=1 << 40), ("tags",)),
    c.UpdateGroup("g", GroupOptions(mirrored_until_ms=1 << 40), ("mirrored_until_ms",)),
    c.DeleteGroup("g", leaves_mirrors=True),
    *STARTS,
    c.CopyDeparture("g", 9, (GroupOptions("t", left_ms=1 << 40),), 8),
    c.PutNode("n1", "n1:7070", "n1", 7071, "z"),
    c.PutNode("n1", "n1:7070", "n1", 7071, "z", nodes_max=16),
    c.BeginAdd("n4", "z", bytes(range(32)), 1 << 41, "p"),
    c.BeginAdd("n4", "z", bytes(range(32)), 1 << 41, "p", nodes_max=16),
    c.Join("n4", bytes(range(32)), bytes(32), "n4:7070", "n4", 65_535),
    c.BeginRemove("n4", "p"),
    c.BeginReplace("n1", "n4", "z", bytes(range(32)), 1 << 41, "p"),
    c.CancelOperation((1 << 63) - 1, "p"),
    c.EndOperation(7, 2, "done"),
    c.Publish(IDENTITY, "group", "principal", (batch(5), keyed(5, 1, (1 << 64) - 1))),
    c.Prepare(IDENTITY, "group", "principal", (keyed(5, 7),), 9),
    c.CreateTopic("tenant/topic", (0, 1, 2, 3), 5, 6, ordered_by_key=True),
    c.EnsureQueue("t", 1, 2, 3, 4, 5, 6, ordered_by_key=True),
    c.PutGroup("g", 1, 2, 3, 4, new_only=True, deletion=(1 << 63) - 1),
    c.DeleteGroup("g"),
    c.DropGroup("g", (1 << 63) - 1, 1_000),
    c.ForgetGroups(9, (c.DeletedGroup("g", 8),)),
    c.DropDeadLetters("g", "t", 1, 2, (1 << 63) - 1, 1_000),
    c.CompactDeadLetters("g", "t", 1, 2, (1 << 40,), (batch(5),)),
    c.CountUsage(1_000),
    c.DeleteMqttSession(bytes(32)),
]
LISTED = (Participant(4095, (1 << 63) - 1, 3), Participant(0, 1, 0))
NAMED = Coordinator(4095, (1 << 64) - 1, (1 << 32) - 1, 1 << 41)
CROSS_SHARD = [
    c.PrepareCoordinator(IDENTITY, "group", "principal", (batch(5), keyed(4, 7)), 9, LISTED),
    c.PrepareCoordinator(IDENTITY, "group", "principal", (batch(5),), 9, ()),
    c.PrepareParticipant(IDENTITY, "group", "principal", (batch(5), batch(0, 1, 2)), 9, NAMED),
    c.Inquire((c.Question(LISTED[0], NAMED, "g", "p"), c.Question(LISTED[1], NAMED, "g", ""))),
    c.Resolve((c.Resolution(1, 2, NAMED, "g", "p", commit=True), c.Resolution(3, 0, NAMED, "g", "p", commit=False))),
    c.Confirm((c.Confirmation(1, 2, LISTED[0]),)),
    c.RaiseVersion(6),
]
POLICY = TopicPolicy("t", 1, 2, 3, 4)
REFUNDS = [
    c.UpdateTopic("t", 5, ("retention_ms",), (1, 2), 3, 4, c.TopicOptions(priority=True)),
    c.Lease("g", "t", 1, 1, 100, 1 << 40, 30_000, False, key_records_max=16, refund_expired=True),
    c.Extend("g", RANGES, 5, begin_attempt=True),
    c.Release("g", RANGES),
    c.PutGroup("g", 1, 2, 3, 4, sets_policies=True, policies=(POLICY, POLICY)),
    c.PutTopicPolicy("g", POLICY, remove=True),
    c.PutGroup("g", 1, 2, 3, 4, options=(GroupOptions("t", paused=True),), options_version=7),
    c.UpdateGroup("g", GroupOptions(expires_after_ms=1 << 40), ("expires_after_ms", "paused")),
    c.ExpireGroup("g", 1 << 40),
    c.PutLayout(c.Layout(1, 5, 3, ("a", "b"), ("", "z"), (b"\0\1",), ("b",)), (c.AddedShard(4, b"\xff"),)),
    c.CreateWebhook(c.Webhook("g", "t", "url", "ann", 1, 2, 1 << 40, c.WebhookSecret(b"d", b"v", True))),
    c.UpdateWebhook("g", "url", "ann", 1, 2, c.WebhookSecret(), 1 << 33),
    c.DeleteWebhook("g checks"),
    c.PutQuotas("acme/", c.Quotas(1, 2, 1 << 62, 4, 5, 6), ("topics",), True),
    c.DeleteTenant("acme/"),
    c.Lease("g", "t", 1, 1, 100, 1 << 40, 30_000, False, start_at_ms=1 << 40),
    c.BeginReset("g", 5, Reset("t", "latest", "é", "r", True, 1 << 40, 2), (QueueTarget(1_023, 1 << 40),)),
    c.EndReset("g", "t", 1 << 40),
    c.RecordAudit((c.AuditRecord(1 << 41, 1 << 62, *"nutcsakré", "OK", True, 2, 1 << 42),), 1 << 40, 5),
    c.PutMirror(Mirror("m", "paris", ("a:1",), ("t",), ("g",), "ca", "certificate", b"sealed")),
    c.DeleteMirror("m"),
    c.StoreCopies(
        "t", 5, 1, "a", 2, (Checkpoint(1, 2, 3, 4, 5),), 6, (batch(5),), (Copy(Origin("a", 1, 2, 3), 1 << 63, 2, 3),)
    ),
    c.AdvanceGroup("g", "t", 5, 1_023, 1 << 40, 1 << 41, 1 << 42),
    c.ResetQueue("g", 3, "t", 5, 1_023, 1 << 40, 1 << 41, True, 256),
    c.FilteredLease("g", "t", 1, 2, 3, 4, 5, True, 6, True, 9, True, False, 7, 8, 1 << 40, 16_384, b"\0\0\xfe"),
    c.JoinGroup("g", "t", 5, (0, 1_023), start_at_latest=True),
    c.CreateUser("é", c.AccessKey("id", bytes(32))),
    c.AddKey("u", c.AccessKey("id", bytes(32), 1 << 40)),
    c.DeleteKey("u", "id"),
    c.DeleteUser("u"),
    c.ChangeGrants("u", (c.Grant("publish", "topic", "t*"),), (c.Grant("administer", "cluster"),)),
    c.SetAuthMode(0),
    c.SetAuthMode(2, "u", c.AccessKey("id", bytes(32))),
    c.RecoverAdministrator("u", c.AccessKey("id", bytes(32))),
    c.CancelDelayed(bytes(range(16))),
    c.OpenMqttSession(bytes(32), "acme/", 1 << 63, 2, True, 3, b"will", 4),
    c.SaveMqttSession(1, 2, 3, b"progress"),
    c.CloseMqttSession(1, 2, 3, True, b"progress"),
    c.DropMqttServer(1, 2),
    c.RetainMqttMessage("sensors", "sensors/7", b"message", 1),
    c.SweepMqtt((b"a", b"b"), 1, 2),
    c.DiscardDeadLetters("g", "t", 1, 2, (0, (1 << 63) - 1)),
    c.RedriveDeadLetters("g", "t", 1, 2, (3, 4), (0, (1 << 64) - 1), 1 << 63),
    c.PublishOnce(IDENTITY, "group", "principal", (batch(5),), Request("é" * 127, bytes(range(16)), 1 << 40)),
    c.PublishEach(IDENTITY, "group", "principal", (batch(5),), (Request("é", b"f", 1), Request("r", b"g", 2))),
    c.PrepareEach(IDENTITY, "group", "principal", (keyed(5, 7),), 9, (Request("r", b"f", 1),)),
    c.PrepareOnce(IDENTITY, "group", "principal", (keyed(5, 7),), 9, LISTED, Request("r", b"f", 1)),
]
IDENTITIES = [
    c.DisableWebhook("g", 1 << 40),
    c.SuspendUser("u", True),
    c.PutDefaultQuotas("user", c.Quotas(1), ("topics",)),
    c.CreateUser("u", c.AccessKey("id", bytes(32), expires_ms=1 << 41)),
    c.AddKey("u", c.AccessKey("id", bytes(32), expires_ms=1 << 41)),
    c.PutMirror(Mirror("m", "paris", ("a:1",), ("t",), owner="ann")),
]
COMMANDS += CROSS_SHARD + REFUNDS
COMMANDS += IDENTITIES
REDELIVER = c.Redeliver("g", "t", 1, 2, (3, 4), 1 << 63)
COMMANDS.append(REDELIVER)
IDLE_COPIES = c.StoreCopies("t", 5, 1, "a", 2, (Checkpoint(1, 2, idle_time_ms=1 << 41),), 0, (), ())
REPAIRS = [
    c.Redeliver("g", "t", 1, 2, (3, 4), 1 << 63, checked_offsets=(5, 1 << 62)),
    c.ReapplyRange("g", 3, "t", 5, 1_023, 1 << 40, 1 << 41, 7, 1 << 42, 1 << 41, (8, 9), (10,), 2),
    c.ResetQueue("g", 3, "t", 5, 0, 1, 2, True, 256, spares_unread=True),
    c.BeginReset("g", 5, Reset("t", "earliest", "", "r", True, 1, 2, appends=True, include_overtaken=True), ()),
    c.BeginReset("g", 5, Reset("t", "earliest", "", "r", True, 1, 2, spares_unread=True), ()),
]
COMMANDS += [*REPAIRS, IDLE_COPIES]
BY_OFFSETS = [
    c.CommitOffset("g", "t", 5, 1_023, 1 << 40, True, True),
    c.SendBack("g", "t", 5, 1_023, 1 << 40, 7_200_000, True),
    c.LockQueue("g", "t", 5, 1_023, (1 << 64) - 1, 60_000),
]
SHIPMENTS = [
    c.Ship(IDENTITY, "group", "principal", (batch(5),), 7, 1, Shipment(bytes(16), 2**63 - 1, b"rows")),
    c.FenceSource("topic", 7, 1, bytes(16), 9),
]
STEP = c.StepTime(9, 5)
CHECKED_REDRIVE = c.RedriveDeadLetters("g", "t", 1, 2, (3,), (4,), 5, (6, 1 << 62))
COMMANDS += [*BY_OFFSETS, *SHIPMENTS, STEP, CHECKED_REDRIVE]
COMMANDS.append(c.FilteredLease("g", "t", 1, 2, 3, 4, 5, True, key_records_max=6, reserves_tokens=True))
COMMANDS.append(c.Release("g", RANGES, delay_ms=86_400_000))
NODES = (c.PutNode, c.BeginAdd, c.Join, c.BeginRemove, c.BeginReplace, c.CancelOperation, c.EndOperation)


def joined(message) -> bytes:
    return b"".join(encode_message(3, message))


def payload(*commands: c.Command) -> bytes:
    with_bodies = [(command, [b"x" * b.length for b in getattr(command, "batches", ())]) for command in commands]
    return b"".join(encode_entry(1_700_000_000_000, with_bodies))


@pytest.mark.parametrize("message", MESSAGES)
def test_a_message_round_trips(message) -> None:
    shard, decoded = decode_addressed(joined(message))[:2]
    assert shard == 3
    assert decoded == message


def test_a_message_names_its_sender_and_recipient() -> None:
    frame = b"".join(encode_message(3, TimeoutNow(5), "a", "d+57"))
    assert decode_addressed(frame) == (3, TimeoutNow(5), "a", "d+57")
    assert decode_addressed(frame)[:2] == (3, TimeoutNow(5))
    assert decode_addressed(joined(TimeoutNow(5)))[2:] == ("", "")


def test_payloads_of_a_message_are_passed_on_and_not_copied() -> None:
    body = bytes(1000)
    buffers = encode_message(1, AppendEntries(3, 4, 5, 2, 5, (LogEntry(2, body),)))
    assert buffers[1] is body
    frame = b"".join(buffers)
    _, decoded = decode_addressed(frame)[:2]
    assert isinstance(decoded, AppendEntries)
    assert decoded.entries[0].payload.obj is frame


@pytest.mark.parametrize("message", MESSAGES)
def test_a_message_cut_short_or_with_more_behind_it_is_refused(message) -> None:
    frame = joined(message)
    for end in (0, 1, 3, 4, len(frame) // 2, len(frame) - 1):
        with pytest.raises(DecodeError):
            decode_addressed(frame[:end])
    with pytest.raises(DecodeError):
        decode_addressed(frame + b"x")


@pytest.mark.long
def test_any_garbage_is_refused_and_nothing_else_happens() -> None:
    chance = random.Random(1)
    refused = 0
    for _ in range(20_000):
        frame = bytearray(joined(chance.choice(MESSAGES[:1] + MESSAGES[2:])))
        for _ in range(chance.randint(1, 4)):
            frame[chance.randrange(len(frame))] = chance.randrange(256)
        try:
            decode_addressed(bytes(frame))
        except DecodeError:
            refused += 1
    assert refused > 5_000


@pytest.mark.parametrize(
    "change",
    [
        {"format_version": 2},
        {"append_entries": {"term": 0}},
        {"append_entries": {"term": 1 << 63}},
        {"append_entries": {"term": 5, "entry_terms": [3], "entry_lengths": [0, 0]}},
        {"append_entries": {"term": 5, "entry_terms": [3, 2], "entry_lengths": [0, 0]}},
        {"append_entries": {"term": 5, "entry_terms": [6], "entry_lengths": [0]}},
        {"append_entries": {"term": 5, "previous_term": 6}},
        {"append_entries": {"term": 5, "entry_terms": [0], "entry_lengths": [0]}},
        {"append_entries": {"term": 5, "previous_index": 0, "previous_term": 1}},
        {"append_entries": {"term": 5, "previous_index": (1 << 64) - 1}},
        {"append_entries": {"term": 5, "entry_terms": [1] * 5000, "entry_lengths": [0] * 5000}},
        {"append_reply": {"term": 5, "match_index": 4, "synced_index": 5}},
        {"request_vote": {"term": 0}},
        {"timeout_now": {"term": 0}},
        {"removal_notice": {"term": 0, "index": 5}},
        {"removal_notice": {"term": 3, "index": 1 << 63}},
        {"removal_notice": {"term": 3, "index": 0}},
        {"timeout_now": {"term": 3}, "from_member": "d+0"},
        {"timeout_now": {"term": 3}, "to_member": "d+57+1"},
        {"timeout_now": {"term": 3}, "to_member": "d" * 200},
        {"timeout_now": {"term": 3}, "to_member": "d@zz"},
        {"request_vote": {"term": 4, "last_term": 5}},
        {},
    ],
)
def test_a_semantically_invalid_message_is_rejected(change) -> None:
    header = raft_pb2.Message(**{"format_version": 1, "shard": 1, **change}).SerializeToString()
    with pytest.raises(DecodeError):
        decode_addressed(LENGTH.pack(len(header)) + header)


def test_every_command_round_trips_with_its_batches_in_place() -> None:
    assert {type(command) for command in COMMANDS} == set(c.Command.__args__)
    packed = payload(*COMMANDS)
    entry = decode_entry(41, packed)
    assert (entry.index, entry.stamped_ms) == (41, 1_700_000_000_000)
    starts = []
    for stored, command in zip(entry.commands, COMMANDS, strict=True):
        if isinstance(command, c.Publish | c.Prepare | c.StoreCopies | c.CompactDeadLetters):
            for one, other in zip(stored.batches, command.batches, strict=True):
                assert packed[one.start : one.start + one.length] == b"x" * other.length
                starts.append((one.start, one.length))
            fields = {name: getattr(stored, name) for name in stored.__struct_fields__ if name != "batches"}
            assert fields == {name: getattr(command, name) for name in fields}
        else:
            assert stored == command
    assert starts[-1][0] + starts[-1][1] == len(packed)
    assert [start for start, _ in starts] == sorted(start for start, _ in starts)


def test_each_command_field_has_a_stored_field_of_the_same_name_and_position() -> None:
    for struct in [*c.Command.__args__, c.Decision, c.CheckSent, c.LeasedRange, Identity, Batch]:
        twin = getattr(replicated_pb2, struct.__name__).DESCRIPTOR
        assert [field.name for field in twin.fields] == list(struct.__struct_fields__)


def test_bodies_that_are_not_the_commands_own_are_refused() -> None:
    publish = c.Publish(IDENTITY, "g", "p", (batch(5),))
    for bodies in ([], [b"1234"], [b"12345", b""]):
        with pytest.raises(ValueError, match="bodies"):
            encode_entry(1, [(publish, bodies)])


@pytest.mark.parametrize(
    "header",
    [
        replicated_pb2.Entry(format_version=3, machine_version=STATE_MACHINE_VERSION),
        replicated_pb2.Entry(format_version=1, machine_version=STATE_MACHINE_VERSION + 1),
        replicated_pb2.Entry(
            format_version=1, machine_version=STATE_MACHINE_VERSION, commands=[replicated_pb2.Command()]
        ),
    ],
)
def test_an_entry_of_a_newer_version_is_not_guessed_at(header) -> None:
    packed = header.SerializeToString()
    with pytest.raises(UnknownEntry, match="install"):
        decode_entry(7, LENGTH.pack(len(packed)) + packed)


def test_recording_the_checked_producer_needs_a_newer_state_machine_version() -> None:
    plain = c.RecordChecks((c.CheckSent(1, 2, 3), c.CheckSent(1, 2, 3, counted=False)))
    assert machine_version([plain]) == 1
    assert machine_version([c.RecordChecks((c.CheckSent(1, 2, 3, asked="teller"),))]) == 4
    assert machine_version([c.RecordChecks((c.CheckSent(1, 2, 3, answered=True),))]) == 4
    # The bytes that the first version wrote.
    before = replicated_pb2.CheckSent.FromString(bytes.fromhex("0801100218032001"))
    assert (before.index, before.batch, before.next_check_ms, before.counted) == (1, 2, 3, True)
    assert (before.asked, before.answered) == ("", False)


def test_a_half_batch_of_an_earlier_version_decodes_as_never_checked() -> None:
    source = Source(Reference(5, 0, 24, 10, 1, 1), 7, 1, 0)
    half = HalfState(source, "pay", 0, "bank", "lilei", 1_000, 7_000, checks=3)
    before = msgspec.msgpack.encode(msgspec.msgpack.decode(encode(half))[:12])
    assert decode(before, HalfState) == half
    counts = msgspec.msgpack.encode(msgspec.msgpack.decode(encode(Counts(4, 2, 3, 9)))[:4])
    assert decode(counts, Counts) == Counts(4, 2, 3, 9)


def test_a_half_batch_of_an_earlier_version_decodes_without_participants() -> None:
    source = Source(Reference(5, 0, 24, 10, 1, 1), 7, 1, 0)
    half = HalfState(source, "pay", 0, "bank", "lilei", 1_000, 7_000, checks=3, ordered_by_key=True)
    before = msgspec.msgpack.encode(msgspec.msgpack.decode(encode(half))[:18])
    assert decode(before, HalfState) == half
    assert (half.role, half.coordinator) == (Role.ALONE, None)
    frame = FrameState(True, 9, "bank", "lilei", (), 1)
    before = msgspec.msgpack.encode(msgspec.msgpack.decode(encode(frame))[:6])
    assert decode(before, FrameState) == frame
    part = HalfState(source, "pay", 0, "bank", "lilei", 1, 7, role=Role.PARTICIPANT, coordinator=NAMED)
    assert decode(encode(part), HalfState) == part


def test_a_batch_outside_its_entry_is_refused() -> None:
    packed = payload(c.Publish(IDENTITY, "g", "p", (batch(5),)))
    with pytest.raises(DecodeError):
        decode_entry(7, packed[:-1])


def test_an_entry_carries_the_lowest_state_machine_version_that_can_apply_it() -> None:
    """A node of the previous version then keeps working until an entry really needs the newer one."""
    trim = c.TrimQueue("t", 1, 2, 3, 4)
    of_nodes = [command for command in COMMANDS if type(command) in NODES]
    with_node = [*(command for command in of_nodes if not needs_more_nodes(command)), trim]
    for joined, version in (([], 1), ([c.Barrier()], 1), ([c.Barrier(), trim], 2), (with_node, 3)):
        payload = b"".join(encode_entry(1, [(command, []) for command in joined]))
        (length,) = LENGTH.unpack_from(payload)
        assert replicated_pb2.Entry.FromString(payload[LENGTH.size : LENGTH.size + length]).machine_version == version
    assert {machine_version([command]) for command in of_nodes} == {3, 9}
    assert [type(command) for command in of_nodes if machine_version([command]) == 9] == [c.PutNode, c.BeginAdd]
    ordered = [command for command in COMMANDS if machine_version([command]) == 5]
    assert [type(command) for command in ordered] == [c.Publish, c.Prepare, c.CreateTopic, c.EnsureQueue]
    assert {machine_version([command]) for command in CROSS_SHARD} == {6}
    assert [machine_version([command]) for command in COMMANDS if type(command) is c.Lease] == [1, 7, 11, 11]
    assert [type(command) for command in COMMANDS if machine_version([command]) == 10] == [c.DropDeadLetters]
    assert [command for command in COMMANDS if machine_version([command]) == 11] == REFUNDS
    assert {machine_version([command]) for command in (*IDENTITIES, REDELIVER, *BY_OFFSETS)} == {12}
    assert {machine_version([command]) for command in REPAIRS} == {21}
    assert {machine_version([command]) for command in SHIPMENTS} == {13}
    assert machine_version([STEP]) == machine_version([CHECKED_REDRIVE]) == 14
    assert {machine_version([command]) for command in STARTS} == {20}
    assert machine_version(COMMANDS) == machine_version([IDLE_COPIES]) == 21
    assert machine_version([c.RaiseVersion(8)]) == 8


def test_fields_that_the_second_release_would_ignore_need_version_12() -> None:
    options = c.GroupOptions(dead_letters_kept_ms=60_000)
    newer = (
        c.UpdateGroup("g", options, ("dead_letters_kept_ms",)),
        c.PutGroup("g", 1, 1, 1, 1, options=(options,), options_version=1),
        c.PutQuotas("acme/", c.Quotas(groups=1), ("groups",), False),
        c.OpenMqttSession(bytes(32), "", 1, 2, True, 3, b"", 4, "", "lamp"),
    )
    assert [machine_version([command]) for command in newer] == [12] * 4


def test_an_entry_from_before_key_ordering_keeps_its_meaning() -> None:
    recorded = bytes.fromhex(
        "940000000801100118e807223212300a0d090100000000000000100218031201671a017022190a01741001180220022d98000000300"
        "33d070000004202000922351a330a0d090100000000000000100318031201671a017022190a01741001180220022d9b00000030033d"
        "070000004202000928f02e220d5a0b0a0174120200011805200622117a0f0a0174100118012002280530063807616263616263"
    )
    whole = Batch("t", 1, 2, 2, 0, 3, 7, (0, 9))
    commands = [
        c.Publish(Identity(1, 2, 3), "g", "p", (whole,)),
        c.Prepare(Identity(1, 3, 3), "g", "p", (whole,), 6000),
        c.CreateTopic("t", (0, 1), 5, 6),
        c.EnsureQueue("t", 1, 1, 2, 5, 6, 7),
    ]
    assert (
        b"".join(encode_entry(1000, [(command, [b"abc"] * (n < 2)) for n, command in enumerate(commands)])) == recorded
    )
    for stored, command in zip(decode_entry(7, recorded).commands, commands, strict=True):
        for batch in getattr(stored, "batches", ()):
            assert (batch.key_hashes, batch.delivery_times_ms) == ((), (0, 9))
        assert getattr(stored, "ordered_by_key", False) is False
        assert type(stored) is type(command)
