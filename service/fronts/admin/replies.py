"""Encodes the results of the administration use cases as the messages of proto/admin.proto."""

from dataclasses import asdict
from typing import Any

from msgspec import structs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.encoding import transaction_message
from tallymq.proto.broker_logic.groups import group_message, settings_message
from tallymq.proto.broker_logic.handler_conflicts import conflict_message
from tallymq.proto.broker_logic.lag import lag_messages
from tallymq.service.core.admin.cluster.joining import Admission
from tallymq.service.core.admin.cluster.membership import MembershipChange, Operation
from tallymq.service.core.admin.cluster.nodes import NodeReport, NodeStatus, ShardReport, ShardStatus
from tallymq.service.core.admin.cluster.plans import Step, StepKind
from tallymq.service.core.admin.groups.handlers import ListedGroup
from tallymq.service.core.admin.transactions.handlers import StoredMessage
from tallymq.service.core.admin.transactions.timeline import Event
from tallymq.service.core.clients.expiry import ExpiringCredential
from tallymq.txn.model.audit import AuditRecord

_STEP_KINDS = {
    StepKind.JOIN: pb.PLAN_STEP_KIND_JOIN,
    StepKind.ADD_LEARNER: pb.PLAN_STEP_KIND_COPY,
    StepKind.PROMOTE: pb.PLAN_STEP_KIND_COUNT,
    StepKind.TRANSFER_LEADERSHIP: pb.PLAN_STEP_KIND_HAND_OVER,
    StepKind.REMOVE_REPLICA: pb.PLAN_STEP_KIND_TAKE_AWAY,
}


def message(found: StoredMessage) -> pb.GetMessageReply:
    """Encode a stored message."""
    batch = found.record_batch
    return pb.GetMessageReply(
        topic=found.topic,
        queue=found.queue,
        record=None if batch is None else messaging_pb2.RecordBatch.FromString(batch).records[0],
        transaction=transaction_message(found.transaction) if found.transaction else None,
    )


def event(found: Event) -> pb.TransactionEvent:
    """Encode an event of a transaction's timeline."""
    values = vars(found).copy()
    values["kind"] = f"TRANSACTION_EVENT_KIND_{values.pop('exact_kind') or found.kind.name}"
    return pb.TransactionEvent(**values)


def audit_record(record: AuditRecord) -> pb.AuditRecord:
    """Encode a record of the audit log."""
    return pb.AuditRecord(**{name: getattr(record, name) for name in pb.AuditRecord.DESCRIPTOR.fields_by_name})


def node(status: NodeStatus) -> pb.NodeStatus:
    """Encode the status of a node."""
    address, registered = status.address, status.registered
    return pb.NodeStatus(
        node=address.node,
        client_address=address.client_address,
        peer_address=address.peer_address,
        connected=status.connected,
        stage=pb.NODE_STAGE_UNSPECIFIED if registered is None else f"NODE_STAGE_{registered.stage.name}",
        zone="" if registered is None else registered.zone,
        drained=status.drained,
    )


def node_report(report: NodeReport) -> pb.NodeReport:
    """Encode a node's report about itself."""
    topics = dict(report.dead_letter_topics)
    counts = [
        pb.DeadLetterCount(group=name, messages=messages, topic=topics.get(name))
        for name, messages in report.dead_letters or ()
    ]
    expiry = report.certificate_expiry_ms
    return pb.NodeReport(
        version=report.version,
        time_ms=report.time_ms,
        uptime_ms=report.uptime_ms,
        cpu_ms=report.cpu_ms,
        free_bytes=report.free_bytes,
        free_bytes_min=report.free_bytes_min,
        log_bytes=report.log_bytes,
        state_bytes=report.state_bytes,
        largest_topics=[pb.TopicSpace(**vars(each)) for each in report.largest_topics],
        refusal=report.write_error,
        open_to_anyone=report.is_open,
        certificates=[pb.CertificateStatus(shown_to=side, end_time_ms=end_ms) for side, end_ms in expiry.items()],
        connected_nodes=report.connected_nodes,
        shards=report.shards,
        shards_led=report.shards_led,
        admits=report.can_sign,
        setup=None if report.setup is None else pb.NodeSetup(**asdict(report.setup)),
        removed=report.removed,
        overload_stage=report.overload_stage,
        memory_alarm=report.memory_alarm,
        refuses_copies=report.rejects_new_replicas,
        group_lags=lag_messages(report.group_lags),
        group_lags_unknown=report.group_lags_unknown,
        gateways=[pb.GatewayStatus(**vars(gateway)) for gateway in report.gateways],
        dead_letters=None if report.dead_letters is None else pb.DeadLetterCounts(groups=counts),
        silent_producers=[pb.StalledGroup(**vars(each)) for each in report.warnings.silent_producers],
        idle_consumers=[pb.StalledGroup(**vars(each)) for each in report.warnings.idle_consumers],
        stalled_consumers=[pb.StalledConsumers(**vars(each)) for each in report.warnings.stalled_consumers],
        unread_topics=[pb.UnreadTopic(**vars(each)) for each in report.warnings.unread_topics],
        unreceived_topics=report.warnings.unreceived_topics,
        expiring_credentials=map(expiring_message, report.warnings.expiring_credentials),
        unprotected_groups=[pb.UnprotectedGroup(**vars(each)) for each in report.warnings.unprotected_groups],
        disk_full_ms=report.warnings.disk_full_ms,
        disk=None if report.disk is None else pb.DiskStatus(**vars(report.disk)),
        stalled_replicas=[pb.StalledReplica(**vars(each)) for each in report.warnings.stalled_replicas],
        blocked_keys=[pb.BlockedKey(**vars(each)) for each in report.warnings.blocked_keys],
        handler_conflicts=map(conflict_message, report.warnings.handler_conflicts),
        database_conflicts=[pb.DatabaseConflict(**structs.asdict(each)) for each in report.warnings.database_conflicts],
        refused_names=[pb.RefusedName(**structs.asdict(each)) for each in report.warnings.refused_names],
        load=None if report.warnings.load is None else pb.NodeLoad(**asdict(report.warnings.load)),
        upgrade=None if report.upgrade is None else pb.UpgradeStatus(**vars(report.upgrade)),
    )


def expiring_message(use: ExpiringCredential) -> pb.ExpiringCredential:
    """Encode a credential that expires soon."""
    return pb.ExpiringCredential(**structs.asdict(use))


def shard(status: ShardStatus) -> pb.ShardStatus:
    """Encode the status of a shard."""
    return pb.ShardStatus(
        shard=status.shard,
        leader=status.leader,
        term=status.term,
        majority_index=status.commit_index,
        applied_index=status.applied_index,
        last_index=status.last_index,
        in_doubt=status.in_doubt,
        health=status.health,
    )


def shard_report(report: ShardReport) -> pb.ShardReport:
    """Encode the report of a local replica."""
    peers = [
        pb.PeerCopy(
            node=peer.member,
            connected=connected,
            synced_index=peer.synced_index,
            behind_entries=max(0, report.status.last_index - peer.synced_index),
            silent_ms=peer.silent_ms,
            waits_for_snapshot=peer.waits_for_snapshot,
        )
        for peer, connected in report.peers
    ]
    return pb.ShardReport(**dict[str, Any](vars(report), status=shard(report.status), peers=peers))


def operation(found: Operation) -> pb.Operation:
    """Encode a membership operation."""
    info = found.info
    return pb.Operation(
        operation=info.operation,
        kind=f"OPERATION_KIND_{info.kind.name}",
        node=info.node,
        by=info.by,
        principal=info.principal,
        begun_time_ms=info.begun_ms,
        stage=f"OPERATION_STAGE_{info.stage.name}",
        ended_time_ms=info.ended_ms,
        text=found.text,
        wants=info.node_to_add,
        unwanted=info.node_to_remove,
        waits_for=info.waits_for,
        token_end_time_ms=found.token_end_time_ms,
        wanted_shards=found.target_shards,
    )


def step(found: Step) -> pb.PlanStep:
    """Encode a step of a plan."""
    return pb.PlanStep(kind=_STEP_KINDS[found.kind], node=found.node, shards=found.shards, text=found.text)


def change(found: MembershipChange) -> dict[str, Any]:
    """Return the fields that the replies to all membership changes share."""
    return {"steps": map(step, found.steps), "operation": operation(found.operation) if found.operation else None}


def admission(found: Admission, cluster: str) -> pb.JoinReply:
    """Encode what an admitted node receives."""
    settings = [pb.Setting(name=name, value=value) for name, value in found.settings.items()]
    return pb.JoinReply(cluster=cluster, **dict[str, Any](vars(found), nodes=map(node, found.nodes), settings=settings))


def listed_group(name: str, listed: ListedGroup) -> pb.Group:
    """Encode an entry of the list of groups."""
    if (outline := listed.outline) is None:
        return pb.Group(name=name, settings=settings_message(listed.settings), lags=lag_messages(listed.lags))
    group = group_message(outline.group, lags=listed.lags)
    group.read_topics.SetInParent()
    group.read_topics.missing_shards.extend(outline.missing_shards)
    for topic, is_started in sorted(outline.topics.items()):
        (group.read_topics.started if is_started else group.read_topics.unstarted).append(topic)
    return group
