"""The state machine version that each replicated command and field needs.

An entry is stamped with the lowest version that can apply it, and a leader proposes a command only once every member
supports that version. An older member would ignore a field that it lacks, and diverge or crash. So whatever is added to
a command, or to a struct inside a command, needs a row in `TABLE` with a version that is not released yet.
"""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, NamedTuple, get_args

from msgspec.structs import FieldInfo, fields

from tallymq.txn.model import commands as c
from tallymq.txn.model.access import AccessKey
from tallymq.txn.model.mirror import Checkpoint, Copy, Mirror
from tallymq.txn.model.types import Batch, GroupOptions, QueueTarget, Quotas, Reset, Struct, TopicOptions

Condition = Callable[[Any], object]


class Since(NamedTuple):
    """The version that added a command, a `field`, or the values of older fields for which `when` is true.

    A command uses a field if the value is not the default, or if the command's `changed` names the field. A row with a
    `field` or `when` also applies to the subclasses of `struct`, and to every command that contains `struct`.
    """

    version: int
    struct: type[Struct]
    field: str = ""
    when: Condition | None = None


def needs_more_nodes(command: Struct) -> bool:
    """Return whether a command sets a node limit above what versions before 9 support."""
    # This runs for every metadata command, and isinstance would build a union of the two types each time.
    return (type(command) is c.PutNode or type(command) is c.BeginAdd) and command.nodes_max > c.NODES_MAX_DEFAULT


TABLE = (
    Since(1, c.Barrier),
    Since(1, c.Publish),
    Since(1, c.Prepare),
    Since(1, c.Decide),
    Since(1, c.RecordChecks),
    Since(1, c.Lease),
    Since(1, c.Acknowledge),
    Since(1, c.NegativeAcknowledge),
    Since(1, c.Extend),
    Since(1, c.Expire),
    Since(1, c.CreateTopic),
    Since(1, c.DeleteTopic),
    Since(1, c.UndeleteTopic),
    Since(1, c.RemoveTopic),
    Since(1, c.EnsureQueue),
    Since(1, c.DropQueue),
    Since(1, c.PutGroup),
    Since(1, c.ConfirmDelete),
    Since(2, c.TrimQueue),
    Since(3, c.PutNode),
    Since(3, c.BeginAdd),
    Since(3, c.Join),
    Since(3, c.BeginRemove),
    Since(3, c.BeginReplace),
    Since(3, c.CancelOperation),
    Since(3, c.EndOperation),
    Since(4, c.CheckSent, "asked"),
    Since(4, c.CheckSent, "answered"),
    Since(5, Batch, "key_hashes"),
    Since(5, c.CreateTopic, "ordered_by_key"),
    Since(5, c.EnsureQueue, "ordered_by_key"),
    Since(6, c.PrepareCoordinator),
    Since(6, c.PrepareParticipant),
    Since(6, c.Inquire),
    Since(6, c.Resolve),
    Since(6, c.Confirm),
    Since(6, c.RaiseVersion),
    Since(7, c.DeleteGroup),
    Since(7, c.DropGroup),
    Since(7, c.Lease, "key_records_max"),
    Since(7, c.PutGroup, "deletion"),
    Since(9, c.PutNode, when=needs_more_nodes),
    Since(9, c.BeginAdd, when=needs_more_nodes),
    Since(10, c.DropDeadLetters),
    Since(11, c.RedriveDeadLetters),
    Since(11, c.DiscardDeadLetters),
    Since(11, c.CancelDelayed),
    Since(11, c.UpdateTopic),
    Since(11, c.Release),
    Since(11, c.FilteredLease),
    Since(11, c.PutTopicPolicy),
    Since(11, c.JoinGroup),
    Since(11, c.PutLayout),
    Since(11, c.ResetQueue),
    Since(11, c.PutMirror),
    Since(11, c.DeleteMirror),
    Since(11, c.StoreCopies),
    Since(11, c.AdvanceGroup),
    Since(11, c.RecordAudit),
    Since(11, c.EndReset),
    Since(11, c.BeginReset),
    Since(11, c.ExpireGroup),
    Since(11, c.CreateWebhook),
    Since(11, c.UpdateWebhook),
    Since(11, c.DeleteWebhook),
    Since(11, c.PutQuotas),
    Since(11, c.DeleteTenant),
    Since(11, c.UpdateGroup),
    Since(11, c.PublishOnce),
    Since(11, c.PrepareOnce),
    Since(11, c.PublishEach),
    Since(11, c.PrepareEach),
    Since(11, c.OpenMqttSession),
    Since(11, c.SaveMqttSession),
    Since(11, c.CloseMqttSession),
    Since(11, c.DropMqttServer),
    Since(11, c.RetainMqttMessage),
    Since(11, c.SweepMqtt),
    Since(11, c.CreateUser),
    Since(11, c.AddKey),
    Since(11, c.DeleteKey),
    Since(11, c.DeleteUser),
    Since(11, c.ChangeGrants),
    Since(11, c.SetAuthMode),
    Since(11, c.RecoverAdministrator),
    Since(11, c.CreateTopic, "options"),
    Since(11, c.EnsureQueue, "options"),
    Since(11, c.EnsureQueue, "grown_count"),
    Since(11, c.Lease, "refund_expired"),
    Since(11, c.Lease, "start_at_ms"),
    Since(11, c.Lease, "no_backoff"),
    Since(11, c.Extend, "begin_attempt"),
    Since(11, c.PutGroup, "sets_policies"),
    Since(11, c.PutGroup, "options_version"),
    Since(11, c.Decide, when=lambda command: command.principal == c.ANY_PRINCIPAL),
    Since(12, c.CompactDeadLetters),
    Since(12, c.CountUsage),
    Since(12, c.DeleteMqttSession),
    Since(12, c.Redeliver),
    Since(12, c.CommitOffset),
    Since(12, c.SendBack),
    Since(12, c.LockQueue),
    Since(12, c.ForgetGroups),
    Since(12, c.DisableWebhook),
    Since(12, c.PutDefaultQuotas),
    Since(12, c.SuspendUser),
    Since(12, c.OpenMqttSession, "principal"),
    Since(12, c.OpenMqttSession, "client_id"),
    Since(12, GroupOptions, "dead_letters_kept_ms"),
    Since(12, Quotas, "groups"),
    Since(12, AccessKey, "expires_ms"),
    Since(12, Mirror, "owner"),
    Since(13, c.Ship),
    Since(13, c.FenceSource),
    Since(13, c.Redeliver, "marks_repair"),
    Since(13, c.Redeliver, "skip_held"),
    Since(14, c.StepTime),
    Since(14, c.RedriveDeadLetters, "checked_offsets"),
    Since(15, c.PurgeQueue),
    Since(15, c.PurgeDelayed),
    Since(15, GroupOptions, "holds_messages"),
    Since(17, c.Lease, "reserves_tokens"),
    Since(17, c.Release, "delay_ms"),
    Since(17, GroupOptions, "max_rate_per_hour"),
    Since(17, c.PrepareEach, when=lambda command: len(command.batches) > 1),
    Since(18, c.RetryNow),
    Since(19, c.LeaveTopic),
    Since(19, c.CopyDeparture),
    Since(19, GroupOptions, "left_ms"),
    Since(20, GroupOptions, "filter_setter"),
    Since(20, GroupOptions, "inherited_filter_ms"),
    Since(20, c.DeleteGroup, "leaves_mirrors"),
    Since(20, Copy, "is_plain"),
    Since(20, TopicOptions, "is_retention_explicit"),
    Since(20, c.CopyPosition),
    Since(20, Reset, "like"),
    Since(20, Reset, "until"),
    Since(20, QueueTarget, "until_offset"),
    Since(20, c.ResetQueue, "until_offset"),
    Since(21, c.Redeliver, "checked_offsets"),
    Since(21, c.FilteredLease, "skips_nothing"),
    Since(21, c.ReapplyRange),
    Since(21, c.ResetQueue, "spares_unread"),
    Since(21, Reset, "appends"),
    Since(21, Reset, "include_overtaken"),
    Since(21, Reset, "spares_unread"),
    Since(21, GroupOptions, "database_exclusions"),
    Since(21, GroupOptions, "mirrored_until_ms"),
    Since(21, Checkpoint, "idle_time_ms"),
)


def machine_version(joined: Iterable[c.Command], at_least: int = 1) -> int:
    """Return the lowest state machine version, from `at_least` on, that can apply all of these commands."""
    needed = at_least
    for command in joined:
        needed = max(needed, _COMMAND_VERSIONS[type(command)])
        for version, applies_to in _CONDITIONS[type(command)]:
            if version > needed and applies_to(command):
                needed = version
        if type(command) is c.RaiseVersion:
            needed = max(needed, command.version)
    return needed


def _struct_in(field: FieldInfo) -> type[Struct] | None:
    """Return the type of the struct, or of the tuple of structs, that a field holds."""
    kind = (get_args(field.type) or (field.type,))[0]
    return kind if issubclass(kind, Struct) else None


def _conditions(struct: type[Struct]) -> Iterator[tuple[Since, Condition]]:
    """Yield each row that some values of `struct` need, with the condition that recognizes those values."""
    by_name = {field.name: field for field in fields(struct)}
    rows = [row for row in TABLE if (row.field or row.when) and issubclass(struct, row.struct)]
    found = [(row, row.when or _is_set(by_name[row.field])) for row in rows]
    for field in by_name.values():
        if inner := _struct_in(field):
            found += [(row, _inside(field, condition)) for row, condition in _conditions(inner)]
    yield from found
    if "changed" in by_name:
        yield from ((row, _is_changed(row.field)) for row, _ in found if row.field)


def _is_set(field: FieldInfo) -> Condition:
    value_of = attrgetter(field.name)
    return (lambda struct: value_of(struct) != field.default) if field.default else value_of


def _is_changed(name: str) -> Condition:
    return lambda command: name in command.changed


def _inside(field: FieldInfo, condition: Condition) -> Condition:
    value_of = attrgetter(field.name)
    if get_args(field.type):
        return lambda struct: any(map(condition, value_of(struct)))
    return lambda struct: condition(value_of(struct))


_COMMAND_VERSIONS = {row.struct: row.version for row in TABLE if not row.field and not row.when}
_CONDITIONS = {
    command: [(row.version, condition) for row, condition in _conditions(command)] for command in _COMMAND_VERSIONS
}
