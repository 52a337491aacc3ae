"""The state machine's entry point: deterministically apply one Raft entry and return its results and effects."""

from collections.abc import Callable
from typing import Any

from tallymq.txn.consumption import (
    acknowledgement,
    dead_letter,
    failover,
    group,
    group_deletion,
    group_options,
    lease,
    offsets,
    reapplying,
    redrive,
    reset,
    reset_log,
    retry_now,
    starting,
)
from tallymq.txn.maintenance import counting, ownership, purging, time_steps, timer, trimming
from tallymq.txn.messages import (
    cancellation,
    check_schedule,
    coordinator,
    copies,
    participant,
    publication,
    request,
    shipment,
    transaction,
)
from tallymq.txn.metadata import access, audit, layout, mirror, node, operation, tenant, topic, versioning, webhook
from tallymq.txn.model.commands import (
    Acknowledge,
    AddKey,
    AdvanceGroup,
    Barrier,
    BeginAdd,
    BeginRemove,
    BeginReplace,
    BeginReset,
    CancelDelayed,
    CancelOperation,
    ChangeGrants,
    CloseMqttSession,
    CommitOffset,
    CompactDeadLetters,
    Confirm,
    ConfirmDelete,
    CopyDeparture,
    CopyPosition,
    CountUsage,
    CreateTopic,
    CreateUser,
    CreateWebhook,
    Decide,
    DeleteGroup,
    DeleteKey,
    DeleteMirror,
    DeleteMqttSession,
    DeleteTenant,
    DeleteTopic,
    DeleteUser,
    DeleteWebhook,
    DisableWebhook,
    DiscardDeadLetters,
    DropDeadLetters,
    DropGroup,
    DropMqttServer,
    DropQueue,
    EndOperation,
    EndReset,
    EnsureQueue,
    Entry,
    Expire,
    ExpireGroup,
    Extend,
    FenceSource,
    FilteredLease,
    ForgetGroups,
    Inquire,
    Join,
    JoinGroup,
    Lease,
    LeaveTopic,
    LockQueue,
    NegativeAcknowledge,
    OpenMqttSession,
    Prepare,
    PrepareCoordinator,
    PrepareEach,
    PrepareOnce,
    PrepareParticipant,
    Publish,
    PublishEach,
    PublishOnce,
    PurgeDelayed,
    PurgeQueue,
    PutDefaultQuotas,
    PutGroup,
    PutLayout,
    PutMirror,
    PutNode,
    PutQuotas,
    PutTopicPolicy,
    RaiseVersion,
    ReapplyRange,
    RecordAudit,
    RecordChecks,
    RecoverAdministrator,
    Redeliver,
    RedriveDeadLetters,
    Release,
    RemoveTopic,
    ResetQueue,
    Resolve,
    RetainMqttMessage,
    RetryNow,
    SaveMqttSession,
    SendBack,
    SetAuthMode,
    Ship,
    StepTime,
    StoreCopies,
    SuspendUser,
    SweepMqtt,
    TrimQueue,
    UndeleteTopic,
    UpdateGroup,
    UpdateTopic,
    UpdateWebhook,
)
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection, Result
from tallymq.txn.model.types import Effect, View
from tallymq.txn.mqtt import cleanup, retained, sessions


def _barrier(draft: Draft, command: Barrier) -> Done:
    return Done()


def _refuse(draft: Draft, command: Any) -> Rejection:  # noqa: ANN401 - any command of the metadata shard
    return Rejection.NOT_METADATA_SHARD


# The handlers of commands that carry record batches. The third argument is the number, within the entry, of the
# command's first batch.
_FRAMES: dict[type[Any], Callable[[Draft, Any, int], Result]] = {
    Publish: publication.publish,
    StoreCopies: copies.store,
    CompactDeadLetters: dead_letter.compact,
    Prepare: transaction.prepare,
    PrepareCoordinator: transaction.prepare,
    PrepareParticipant: transaction.prepare,
    PublishOnce: request.store_once,
    PrepareOnce: request.store_once,
    PublishEach: request.store_each,
    PrepareEach: request.store_each,
    Ship: shipment.ship,
}

_COMMANDS: dict[type[Any], Callable[[Draft, Any], Result]] = {
    Barrier: _barrier,
    Decide: transaction.decide,
    FenceSource: shipment.fence,
    RecordChecks: check_schedule.record_checks,
    Inquire: coordinator.inquire,
    Resolve: participant.resolve,
    Confirm: coordinator.confirm,
    RaiseVersion: versioning.raise_version,
    Lease: lease.lease,
    FilteredLease: lease.lease,
    Acknowledge: acknowledgement.acknowledge,
    NegativeAcknowledge: acknowledgement.negative_acknowledge,
    Extend: acknowledgement.extend,
    Release: acknowledgement.release,
    RetryNow: retry_now.retry_now,
    JoinGroup: lease.join_group,
    ResetQueue: reset.reset_queue,
    CopyPosition: starting.copy_position,
    AdvanceGroup: failover.advance,
    CommitOffset: offsets.commit,
    SendBack: offsets.send_back,
    LockQueue: offsets.lock,
    Expire: timer.expire,
    StepTime: time_steps.step,
    EnsureQueue: ownership.ensure,
    DropQueue: ownership.drop,
    PutGroup: group.put_group,
    CopyDeparture: group_options.copy_departure,
    DropGroup: group_deletion.drop,
    ForgetGroups: group_deletion.forget,
    DropDeadLetters: dead_letter.drop,
    Redeliver: redrive.redeliver,
    ReapplyRange: reapplying.reapply_range,
    RedriveDeadLetters: redrive.redrive,
    DiscardDeadLetters: redrive.discard,
    CancelDelayed: cancellation.cancel,
    TrimQueue: trimming.trim,
    PurgeQueue: purging.purge_queue,
    PurgeDelayed: purging.purge_delayed,
    CountUsage: counting.count,
}

_METADATA_COMMANDS: dict[type[Any], Callable[[Draft, Any], Result]] = {
    CreateTopic: topic.create,
    UpdateTopic: topic.update,
    DeleteTopic: topic.delete,
    UndeleteTopic: topic.undelete,
    ConfirmDelete: topic.confirm,
    RemoveTopic: topic.remove,
    DeleteGroup: group_deletion.delete,
    PutTopicPolicy: group.put_topic_policy,
    RecordAudit: audit.record,
    EndReset: reset_log.end,
    BeginReset: reset_log.begin,
    PutMirror: mirror.put,
    DeleteMirror: mirror.delete,
    ExpireGroup: group_deletion.expire,
    UpdateGroup: group_options.update,
    LeaveTopic: group_options.leave,
    CreateWebhook: webhook.create,
    UpdateWebhook: webhook.update,
    DisableWebhook: webhook.disable,
    DeleteWebhook: webhook.delete,
    PutQuotas: tenant.put_quotas,
    PutDefaultQuotas: tenant.put_defaults,
    DeleteTenant: tenant.delete,
    PutNode: node.put,
    PutLayout: layout.put,
    BeginAdd: operation.begin_add,
    Join: operation.join,
    BeginRemove: operation.begin_remove,
    BeginReplace: operation.begin_replace,
    CancelOperation: operation.cancel,
    EndOperation: operation.end,
    OpenMqttSession: sessions.open_session,
    SaveMqttSession: sessions.save,
    CloseMqttSession: sessions.close,
    DeleteMqttSession: sessions.delete,
    DropMqttServer: sessions.drop_server,
    RetainMqttMessage: retained.retain,
    SweepMqtt: cleanup.sweep,
    CreateUser: access.create_user,
    AddKey: access.add_key,
    DeleteKey: access.delete_key,
    DeleteUser: access.delete_user,
    SuspendUser: access.suspend,
    ChangeGrants: access.change_grants,
    SetAuthMode: access.set_mode,
    RecoverAdministrator: access.recover_administrator,
}


class UnknownCommandError(Exception):
    """The entry has a command that this version does not know. The shard must stop, or its replicas would diverge."""


def apply(view: View, entry: Entry, *, metadata_shard: bool = True) -> tuple[tuple[Result, ...], tuple[Effect, ...]]:
    """Apply the commands of `entry` in order, and return one result per command and the effects.

    Every replica must compute the same writes from the same view and entry. A command therefore reads only the view,
    its own fields, and the entry's index and timestamp. Each command sees the writes of the earlier commands in the
    entry. The caller must store the effects atomically, together with the entry's index.

    If several effects touch one key, the last effect wins. `metadata_shard` is false for shards that must not hold
    topics or nodes.

    Raises UnknownCommandError. Any other exception is a bug in the state machine, and no part of the entry takes
    effect.
    """
    draft = Draft(view, entry.index, entry.stamped_ms, metadata_shard=metadata_shard)
    results: list[Result] = []
    batch_next = 0
    for command in entry.commands:
        kind = type(command)
        if kind in _FRAMES:
            results.append(_FRAMES[kind](draft, command, batch_next))
            # Rejected batches are numbered too, because their bytes are in the entry's body region.
            batch_next += len(command.batches)  # type: ignore[union-attr]
        elif kind in _COMMANDS:
            results.append(_COMMANDS[kind](draft, command))
        elif kind in _METADATA_COMMANDS:
            rule = _METADATA_COMMANDS[kind] if metadata_shard else _refuse
            results.append(rule(draft, command))
        else:
            raise UnknownCommandError(f"no handler for command {kind.__name__}")
    transaction.append_visible(draft)
    return tuple(results), draft.effects()
