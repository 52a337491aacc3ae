"""Every public field documents its unit and limits, and the service enforces the documented request limits."""

import re
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from tallymq.proto import admin_pb2, messaging_pb2, request_ids
from tallymq.proto.access_keys import generate_key
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic import (
    batches,
    broadcast,
    dead_letters,
    delayed,
    filter_marks,
    filters,
    group_options,
    groups,
    handler_conflicts,
    purges,
    quotas,
    reconciliation,
    requests,
    resets,
    retry_now,
    topics,
    trace,
    unfinished,
    validation,
)
from tallymq.proto.broker_logic.encoding import to_message
from tallymq.proto.broker_logic.limits import RATE_MAX
from tallymq.proto.credentials import CREDENTIAL_BYTES_MAX
from tallymq.proto.refusals import BY_NAME
from tallymq.raftlog.membership import NODES_MAX, VOTERS_MAX
from tallymq.raftlog.node.placement import REPLICATION_FACTOR_MIN
from tallymq.service.config import settings
from tallymq.service.core import errors
from tallymq.service.core.admin.access import users as access
from tallymq.service.core.admin.cluster import connections, erasure, joining, monitoring
from tallymq.service.core.admin.transactions import handlers as transactions
from tallymq.service.core.clients.registry import ConnectionFilter
from tallymq.service.core.consume import subscription
from tallymq.service.core.transactions.sessions import CHECKS_MAX, CLIENT_BYTES_MAX
from tallymq.service.features.backups import admin as backups
from tallymq.service.features.mirrors import model as mirroring
from tallymq.service.features.mirrors import validation as mirror_limits
from tallymq.service.features.mqtt.admin import SESSION_ID_BYTES
from tallymq.service.features.webhooks import admin as webhooks
from tallymq.service.features.webhooks import values as webhook_values
from tallymq.txn.consumption import lease
from tallymq.txn.messages import frame
from tallymq.txn.messages.shipment import ROWS_BYTES_MAX
from tallymq.txn.metadata.audit import PLACE_BYTES
from tallymq.txn.queries.epoch import STARTS_MAX
from tests.proto.schema import comments_of, public_schema
from tests.support.tables import for_each

F = FieldDescriptorProto
MAX = {
    F.TYPE_UINT32: (1 << 32) - 1, F.TYPE_FIXED32: (1 << 32) - 1, F.TYPE_UINT64: (1 << 64) - 1,
    F.TYPE_FIXED64: (1 << 64) - 1, F.TYPE_INT64: (1 << 63) - 1, F.TYPE_INT32: (1 << 31) - 1,
}  # fmt: skip
SIGNED = {F.TYPE_INT64, F.TYPE_INT32}
EXEMPT = {F.TYPE_MESSAGE, F.TYPE_ENUM, F.TYPE_BOOL}
FRAME_BYTES_MAX = batches.RECORD_BYTES_MAX

# The only valid units for counts.
COUNTS = {
    "attempts", "checks", "consumers", "entries", "groups", "messages", "offsets", "operations", "queues", "records",
    "nodes",
    "sessions", "shards", "topics", "transactions", "calls", "users",
}  # fmt: skip
PLACES = {
    "batch number", "check number", "correlation", "CRC32C", "hash", "format version", "index", "lease token", "level",
    "port", "position", "queue number", "random number", "sequence", "shard number", "term", "token", "topic number",
}  # fmt: skip
UNITS = COUNTS | PLACES | {"ms", "Unix ms", "bytes", "offset", "messages/s", "bytes/s", "connections", "overload stage"}
UNITS |= {"microseconds", "messages/min", "cores", "samples", "percent"}
AUDIT_FILTERS = ("user", "action", "resource", "tenant")
TEXTS = {"name", "text", "host:port"}
BINARY = {"anything", "bits", "id", "place"}
# Reply lists whose length follows from something else, and which have no limit of their own.
AS_MANY = {"one for each topic that it reads", "one for each node", "one for each queue of the topics it reads"}
AHEAD_MS = {"days": 24 * 60 * 60 * 1_000, "minutes": 60 * 1_000}
NUMBER = r"-?(?:\d{1,3}(?:,\d{3})*|2\^\d+(?: - 1)?)"
RANGE = re.compile(
    rf"(?P<or>0 or )?(?:(?P<low>{NUMBER}) to )?(?P<high>{NUMBER})(?: (?P<ahead>days|minutes) ahead)?(?P<bytes> bytes)?"
)


@dataclass(frozen=True)
class Limits:
    """The limits stated in a comment. `high` is a duration in ms if the limit is relative to now."""

    unit: str
    low: int
    high: int
    or_zero: bool


def number(text: str) -> int:
    """Read 1,024 or 2^64 - 1."""
    power = re.fullmatch(r"(-?)2\^(\d+)( - 1)?", text)
    if power is None:
        return int(text.replace(",", ""))
    return (-1 if power[1] else 1) * (1 << int(power[2])) - (1 if power[3] else 0)


def limits(stated: str, units: set[str], in_bytes: bool) -> Limits:
    """Read `ms, 0 to 60,000`."""
    unit, comma, range_text = stated.partition(", ")
    assert comma, f"{stated!r} is not a unit and its limits"
    assert unit in units, f"{unit!r} is no unit of {sorted(units)}"
    found = RANGE.fullmatch(range_text)
    assert found, f"{range_text!r} are no limits"
    assert bool(found["bytes"]) == in_bytes, f"{range_text!r}: the length of a string is bytes, a number is none"
    assert found["low"] or in_bytes, f"{range_text!r} has one end only"
    high = number(found["high"]) * AHEAD_MS.get(found["ahead"], 1)
    low = number(found["low"]) if found["low"] else high
    assert low <= high
    return Limits(unit, low, high, bool(found["or"]))


@dataclass(frozen=True)
class Field:
    name: str
    descriptor: FieldDescriptorProto
    comment: str

    @property
    def is_list(self) -> bool:
        return self.descriptor.label == F.LABEL_REPEATED

    @property
    def stated(self) -> str:
        """The text in the brackets at the end of the comment."""
        found = re.fullmatch(r".*\S \[([^\[\]]+)\]", " ".join(self.comment.split()))
        assert found, f"{self.name} does not end with [unit, limits]: {self.comment!r}"
        return found[1]

    def elements(self) -> Limits | None:
        """The limits on a list's length, or None if the length follows from something else."""
        many = self.stated.partition("; ")[0]
        if many in AS_MANY:
            return None
        found = re.fullmatch(rf"({NUMBER}) to ({NUMBER}) elements", many)
        assert found, f"{self.name}: {many!r} is not how many elements"
        return Limits("elements", number(found[1]), number(found[2]), or_zero=False)

    def each(self) -> Limits:
        """The limits on the field's value, or on each of its elements."""
        stated = self.stated.partition("; ")[2] if self.is_list else self.stated
        if self.descriptor.type in (F.TYPE_STRING, F.TYPE_BYTES):
            return limits(stated, TEXTS if self.descriptor.type == F.TYPE_STRING else BINARY, in_bytes=True)
        return limits(stated, UNITS, in_bytes=False)


def fields() -> Iterator[Field]:
    for file in public_schema().values():
        comments = comments_of(file)
        for place, message in enumerate(file.message_type):
            assert not message.nested_type
            for position, descriptor in enumerate(message.field):
                name = f"{message.name}.{descriptor.name}"
                yield Field(name, descriptor, comments.get((4, place, 2, position), ""))


FIELDS = {field.name: field for field in fields()}
LISTS = [name for name, field in FIELDS.items() if field.is_list]
SIMPLE = [name for name, field in FIELDS.items() if field.descriptor.type not in EXEMPT]


def unit_by_name(name: str) -> str | None:
    """Return the unit that the suffix of a field's name implies."""
    if re.search(r"(_time|_times|_until|^time|deadline)_ms$", name):
        return "Unix ms"
    endings = {"ms": r"_ms(_min|_max)?$", "bytes": r"(_bytes(_max)?|_lengths)$", "offset": r"(^|_)offset$",
               "bits": r"_bits$", "host:port": r"_address$", "random number": r"^(instance|consumer)$",
               "sequence": r"^sequence$", "index": r"index$", "id": r"_id$", "term": r"^term$"}  # fmt: skip
    return next((unit for unit, ending in endings.items() if re.search(ending, name)), None)


@for_each(SIMPLE)
def test_a_field_states_its_unit_and_its_limits(name: str) -> None:
    field = FIELDS[name]
    each = field.each()
    kind = field.descriptor.type
    if kind in MAX:
        assert each.high <= MAX[kind]
        assert each.low >= (-(1 << 63) if kind in SIGNED else 0)
    else:
        assert 0 <= each.low <= each.high <= FRAME_BYTES_MAX
    promised = unit_by_name(field.descriptor.name)
    assert promised in (None, each.unit) or name.endswith(
        (".request_id", ".key_id", ".topic_id", ".client_id", ".erasure_id")
    ), f"{name} is called as {promised} and says {each.unit}"


@for_each(LISTS)
def test_a_list_states_how_many_elements_it_may_have(name: str) -> None:
    elements = FIELDS[name].elements()
    if elements is None:
        assert name.partition(".")[0] not in REQUESTED, "a list of a request has a limit of its own"
    else:
        assert 0 <= elements.low <= elements.high <= validation.RECORDS_MAX


def reached(message: Descriptor) -> Iterator[str]:
    yield message.name
    for field in message.fields:
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            yield from reached(field.message_type)


def requested() -> set[str]:
    """Return the request messages and the messages nested in them."""
    services = [*messaging_pb2.DESCRIPTOR.services_by_name.values(), *admin_pb2.DESCRIPTOR.services_by_name.values()]
    return {name for service in services for method in service.methods for name in reached(method.input_type)}


REQUESTED = requested()
LIST_MAX = {
    "FindDataEndRequest.epochs": STARTS_MAX,
    "SetZonesRequest.zones": NODES_MAX, "TraceQueueRequest.further_queues": trace.FURTHER_QUEUES_MAX,
    **{f"{rpc}Request.more_message_ids": dead_letters.MORE_IDS_MAX
       for rpc in ("RedriveDeadLetters", "RedriveUnlessOvertaken", "DiscardDeadLetters")},
    "RedeliverMessagesRequest.offsets": validation.LIMIT_MAX,
    "RedeliverMessagesRequest.following": reconciliation.FOLLOWING_MAX,
    "Record.keys": batches.SEARCH_KEYS_MAX, "Record.headers": batches.HEADERS_MAX,
    "RecordBatch.records": validation.RECORDS_MAX, "BatchHeader.record_lengths": validation.RECORDS_MAX,
    "BatchHeader.delivery_times_ms": validation.RECORDS_MAX, "PublishRequest.batches": batches.BATCHES_MAX,
    "PrepareRequest.batches": batches.BATCHES_MAX, "DecideRequest.decisions": validation.DECISIONS_MAX,
    "CommitRequest.handles": validation.DECISIONS_MAX, "RollBackRequest.handles": validation.DECISIONS_MAX,
    "AcknowledgeRequest.ranges": validation.RANGES_MAX, "NegativeAcknowledgeRequest.ranges": validation.RANGES_MAX,
    "ExtendRequest.ranges": validation.RANGES_MAX, "RouteRequest.topics": 256,
    "CreateMirrorRequest.servers": mirror_limits.SERVERS_MAX, "CreateMirrorRequest.topics": mirror_limits.TOPICS_MAX,
    **{f"{rpc}Request.groups": mirroring.GROUPS_MAX for rpc in ("CreateMirror", "GetMirrorSource", "BrowseForMirror")},
    "BrowseForMirrorRequest.checkpoints": validation.QUEUE_COUNT_MAX,
    "ResetGroupRequest.planned_offsets": validation.QUEUE_COUNT_MAX,
    "ReleaseRequest.ranges": validation.RANGES_MAX, "PostponeRequest.ranges": validation.RANGES_MAX,
    "AddGrantsRequest.grants": access.GRANTS_MAX, "RemoveGrantsRequest.grants": access.GRANTS_MAX,
    "Participants.halves": validation.PARTICIPANTS_MAX, "Shipment.batches": batches.BATCHES_MAX,
}  # fmt: skip
SHARDS_MAX = next(setting.high for setting in settings.CORE_SETTINGS if setting.key == "shards")
FILTERED = ("SubscribeStart", "FetchRequest", "ClaimFilterRequest", "ReadRequest", "GroupOptions", "StartGroupRequest")
SELECTIONS = [f"{verb}DeadLettersRequest" for verb in ("Browse", "Redrive", "Discard")] + [
    "RedriveUnlessOvertakenRequest"
]
KEYED = ("CreateUser", "AddUserKey", "SetAuthMode")
OF_WEBHOOKS = ("CreateWebhookRequest", "UpdateWebhookRequest")
OF_PRINCIPALS = ("DeleteUser", "SuspendUser", "ResumeUser", "GetUser", "AddGrants", "RemoveGrants", "GetPermission")
LENGTH_MAX = {
    "EraseDeletedRequest.erasure_id": erasure.ID_BYTES_MAX,
    **{f"{each}Request.key_id": len(generate_key()[0]) for each in (*KEYED, "DeleteUserKey")},
    **{f"{each}Request.secret_sha256": 2 * access.DIGEST_BYTES for each in KEYED},
    **{f"{each}Request.secret": access.SECRET_BYTES_MAX for each in ("CreateUser", "AddUserKey")},
    **{f"{each}.url": webhook_values.URL_BYTES_MAX for each in OF_WEBHOOKS},
    **{f"{each}.secret": len(b"whsec_" + b64encode(bytes(webhook_values.SECRET_BYTES_MAX))) for each in OF_WEBHOOKS},
    **{f"{each}Request.name": validation.NAME_BYTES_MAX for each in OF_PRINCIPALS},
    **{f"{each}.permission": max(map(len, access.ACTIONS)) for each in ("Grant", "GetPermissionRequest")},
    **{f"{each}.kind": len("consumer_group") for each in ("Grant", "GetPermissionRequest")},
    **{f"{each}.pattern": validation.NAME_BYTES_MAX for each in ("Grant", "GetPermissionRequest")},
    "GetBackupPageRequest.after_key": backups.KEY_BYTES_MAX,
    "ListUsersRequest.after": validation.NAME_BYTES_MAX,
    "Handler.name": validation.NAME_BYTES_MAX, "Handler.code_digest": handler_conflicts.DIGEST_BYTES_MAX,
    **{f"{each}.tags": filters.TAGS_BYTES_MAX for each in FILTERED}, "ReadRequest.cursor": broadcast.CURSOR_LENGTH_MAX,
    **{f"{each}.where": filters.WHERE_BYTES_MAX for each in FILTERED},
    "SubscribeStart.filter_mark": filter_marks.MARK_DIGITS,
    "Record.key": batches.KEY_BYTES_MAX, "Record.tag": batches.TAG_BYTES_MAX, "Record.body": FRAME_BYTES_MAX,
    "Record.keys": batches.SEARCH_KEY_BYTES_MAX, "Header.name": batches.HEADER_NAME_BYTES_MAX,
    "Header.value": batches.HEADERS_BYTES_MAX, "SessionHello.client": CLIENT_BYTES_MAX,
    "NegativeAcknowledgeRequest.reason": validation.REASON_BYTES_MAX,
    "ResetGroupRequest.operator": resets.TEXT_BYTES_MAX, "ResetGroupRequest.request_id": resets.TEXT_BYTES_MAX,
    **{f"ListAuditRecordsRequest.{name}": validation.NAME_BYTES_MAX for name in AUDIT_FILTERS},
    **{f"{rpc}ConnectionsRequest.{name}": connections.TEXT_BYTES_MAX
       for rpc in ("List", "Close") for name in ConnectionFilter.__struct_fields__},
    "ListConnectionsRequest.after": connections.TEXT_BYTES_MAX,
    "ListAuditRecordsRequest.after": PLACE_BYTES,
    **{f"CreateMirrorRequest.tls_{name}": mirror_limits.PEM_BYTES_MAX for name in ("ca", "certificate", "key")},
    "CreateMirrorRequest.credential": CREDENTIAL_BYTES_MAX, "CreateMirrorRequest.servers": joining.ADDRESS_BYTES_MAX,
    "TraceQueueRequest.key": batches.KEY_BYTES_MAX, "TraceTransactionsRequest.key": batches.KEY_BYTES_MAX,
    "PurgeTopicRequest.after": purges.PLACE_BYTES,
    "TraceQueueRequest.after": trace.PLACE_BYTES, "TraceTransactionsRequest.after": trace.PLACE_BYTES,
    "FindMessagesRequest.key": batches.KEY_BYTES_MAX,
    **{f"{verb}TenantRequest.name": quotas.TENANT_BYTES_MAX for verb in ("Create", "Update", "Delete", "Get")},
    **{f"{verb}UserQuotasRequest.name": validation.PRINCIPAL_BYTES_MAX for verb in ("Update", "Get")},
    **{f"{verb}DefaultQuotasRequest.kind": len("tenant") for verb in ("Update", "Get")},
    "JoinRequest.token": joining.TOKEN_BYTES_MAX,
    **{f"{name}.after": dead_letters.PLACE.size for name in SELECTIONS},
    **{f"{name}.reason": validation.REASON_BYTES_MAX for name in SELECTIONS},
    **{f"{name}Request.tenant": quotas.TENANT_BYTES_MAX for name in ("ListMqttSessions", "DeleteMqttSession")},
    "ListMqttSessionsRequest.after": SESSION_ID_BYTES, "DeleteMqttSessionRequest.session_id": SESSION_ID_BYTES,
    **{f"ListRetainedMessagesRequest.{name}": batches.KEY_BYTES_MAX for name in ("prefix", "after")},
    "DeleteRetainedMessageRequest.name": batches.KEY_BYTES_MAX,
    "ListDelayedMessagesRequest.after": delayed.PLACE.size,
    "ListUnfinishedMessagesRequest.after": unfinished.PLACE.size,
    "MoveGroupRequest.database": 48,
    "Shipment.rows": ROWS_BYTES_MAX,
    "IdempotentBatch.request_id": request_ids.REQUEST_ID_BYTES_MAX,
    "JoinRequest.certificate_request": joining.REQUEST_BYTES_MAX,
    "JoinRequest.client_address": joining.ADDRESS_BYTES_MAX,
    "JoinRequest.peer_address": joining.ADDRESS_BYTES_MAX,
    "JoinRequest.version": joining.VERSION_BYTES_MAX,
    "DecideTransactionRequest.operator": transactions.OPERATOR_BYTES_MAX,
    "DecideTransactionRequest.reason": transactions.REASON_BYTES_MAX,
    "AddNodeRequest.node": validation.NODE_BYTES_MAX, "AddNodeRequest.zone": validation.ZONE_BYTES_MAX,
    "RemoveNodeRequest.node": validation.NODE_BYTES_MAX, "TransferShardRequest.node": validation.NODE_BYTES_MAX,
    "DrainNodeRequest.node": validation.NODE_BYTES_MAX, "UndrainNodeRequest.node": validation.NODE_BYTES_MAX,
    "ReplaceNodeRequest.node": validation.NODE_BYTES_MAX, "ReplaceNodeRequest.by": validation.NODE_BYTES_MAX,
    "FindDataEndRequest.cluster": validation.NODE_BYTES_MAX,
    "NodeZone.node": validation.NODE_BYTES_MAX, "NodeZone.zone": validation.ZONE_BYTES_MAX,
    "ReplaceNodeRequest.zone": validation.ZONE_BYTES_MAX,
}  # fmt: skip
BY_UNIT = {"name": validation.NAME_BYTES_MAX, "bits": validation.BITS_BYTES_MAX, "id": validation.ID_BYTES,
           "place": transactions._CURSOR.size}  # fmt: skip
TOKEN_LIFETIME = (validation.TOKEN_LIFETIME_MS_MIN, validation.TOKEN_LIFETIME_MS_MAX)
LEASE = (LEASE_MS_MIN, LEASE_MS_MAX)
# Ranges that are narrower than the field's type.
RANGES = {
    **dict.fromkeys(("Shipment.token", "FenceSourceRequest.token"), (1, 2**63 - 1)),
    **dict.fromkeys(("Shipment.epoch", "FindDataEndRequest.epochs"), (0, 2**63 - 1)),
    "Coordinator.instance": (1, None),
    "Coordinator.deadline_ms": (1, frame.DEADLINE_AHEAD_MS_MAX),
    "UpdateTopicRequest.queue_count": (1, validation.QUEUE_COUNT_MAX),
    "UpdateTopicRequest.retention_ms": (1, topics.RETENTION_MS_MAX),
    "UpdateTopicRequest.retention_bytes": (0, 1 << 62),
    "Record.priority": (0, batches.PRIORITY_MAX),
    "TopicSettings.dedup_window_ms": (requests.WINDOW_MS_MIN, requests.WINDOW_MS_MAX),
    "UpdateTopicRequest.dedup_window_ms": (requests.WINDOW_MS_MIN, requests.WINDOW_MS_MAX),
    "BatchHeader.queue_count": (0, validation.QUEUE_COUNT_MAX),
    "BatchHeader.record_lengths": (0, FRAME_BYTES_MAX),
    "BatchHeader.delivery_times_ms": (0, frame.DELIVERY_AHEAD_MS_MAX),
    "FrameIdentity.deadline_ms": (0, frame.DEADLINE_AHEAD_MS_MAX),
    "PrepareRequest.check_after_ms": (validation.CHECK_AFTER_MS_MIN, validation.CHECK_AFTER_MS_MAX),
    "Handle.record": (0, validation.RECORDS_MAX - 1),
    "BeginBackupRequest.session": (1, None),
    "BeginBackupRequest.pause_ms": (1, backups.PAUSE_MS_MAX),
    "SessionHello.instance": (1, None),
    "SessionHello.checks_max": (0, CHECKS_MAX),
    "CheckAnswer.check": (1, None),
    "SubscribeStart.consumer": (1, None),
    "SubscribeStart.lease_ms": LEASE,
    "SubscribeStart.heartbeat_ms": (validation.HEARTBEAT_MS_MIN, validation.HEARTBEAT_MS_MAX),
    "SessionHello.heartbeat_ms": (validation.HEARTBEAT_MS_MIN, validation.HEARTBEAT_MS_MAX),
    "SubscribeStart.delivery_records_max": (0, validation.RECORDS_MAX),
    "SubscribeStart.key_records_max": (0, lease.KEY_RECORDS_MAX),
    "Credit.key_run_max": (0, lease.KEY_RECORDS_MAX),
    "PostponeRequest.delay_ms": (1, validation.DELAY_MS_MAX),
    "Credit.records": (0, subscription.CREDIT_RECORDS_MAX),
    "Credit.record_bytes": (0, subscription.CREDIT_BYTES_MAX),
    "FetchRequest.consumer": (1, None),
    "FetchRequest.records_max": (0, validation.RECORDS_MAX),
    "FetchRequest.record_bytes_max": (0, validation.FETCH_BYTES_MAX),
    "FetchRequest.wait_ms": (0, validation.WAIT_MS_MAX),
    "FetchRequest.lease_ms": LEASE,
    "FetchRequest.key_records_max": (0, lease.KEY_RECORDS_MAX),
    "ReadRequest.records_max": (0, validation.RECORDS_MAX),
    "ReadRequest.record_bytes_max": (0, validation.FETCH_BYTES_MAX),
    "ReadRequest.start_at_time_ms": (0, validation.TIME_MS_MAX),
    "ReadRequest.wait_ms": (0, validation.WAIT_MS_MAX),
    "LeasedRange.lease": (1, None),
    "LeasedRange.first_offset": (0, (1 << 63) - 1),
    "LeasedRange.count": (1, validation.RECORDS_MAX),
    "NegativeAcknowledgeRequest.delay_ms": (0, validation.DELAY_MS_MAX),
    "ExtendRequest.lease_ms": LEASE,
    "TopicSettings.retention_ms": (0, topics.RETENTION_MS_MAX),
    "TopicSettings.retention_bytes": (0, 1 << 62),
    "CreateTopicRequest.queue_count": (0, validation.QUEUE_COUNT_MAX),
    "ListTopicsRequest.limit": (0, validation.LIMIT_MAX),
    "GroupSettings.attempts_max": (0, groups.ATTEMPTS_MAX),
    "GroupSettings.lease_ms": LEASE,
    "GroupSettings.backoff_ms_min": (0, validation.DELAY_MS_MAX),
    "GroupSettings.backoff_ms_max": (0, validation.DELAY_MS_MAX),
    "GroupOptions.dead_letters_kept_ms": (group_options.KEPT_MS_MIN, group_options.KEPT_MS_MAX),
    "GroupOptions.expires_after_ms": (group_options.EXPIRES_AFTER_MS_MIN, group_options.EXPIRES_AFTER_MS_MAX),
    "GroupOptions.max_rate": (0, RATE_MAX),
    "GroupOptions.max_rate_per_hour": (0, RATE_MAX),
    "TopicSettings.max_rate": (0, RATE_MAX),
    **{f"Quotas.{name}": (0, high) for name, high in quotas.MAXIMA.items()},
    **{f"{each}.concurrency": (0, webhooks.CONCURRENCY_MAX) for each in OF_WEBHOOKS},
    **{f"{each}.timeout_ms": (webhooks.TIMEOUT_MS_MIN, webhooks.TIMEOUT_MS_MAX) for each in OF_WEBHOOKS},
    "CreateWebhookRequest.start_at_time_ms": (0, validation.TIME_MS_MAX),
    "UpdateWebhookRequest.overlap_ms": (0, webhooks.OVERLAP_MS_MAX),
    "UpdateTopicRequest.max_rate": (0, RATE_MAX),
    "ResetGroupRequest.time_ms": (0, validation.TIME_MS_MAX),
    "ResetGroupRequest.until_time_ms": (0, validation.TIME_MS_MAX),
    "ListAuditRecordsRequest.since_time_ms": (0, validation.TIME_MS_MAX),
    "ListConnectionsRequest.limit": (0, validation.LIMIT_MAX),
    "ListAuditRecordsRequest.limit": (0, validation.LIMIT_MAX),
    **{
        f"Trace{what}Request.{end}_time_ms": (0, validation.TIME_MS_MAX)
        for what in ("Queue", "Transactions")
        for end in ("since", "until")
    },
    "ScanGroupRequest.since_time_ms": (0, validation.TIME_MS_MAX),
    "RedeliverMessagesRequest.offsets": (0, (1 << 63) - 1),
    "FindMessagesRequest.since_time_ms": (0, validation.TIME_MS_MAX),
    "FindMessagesRequest.records_max": (0, validation.LIMIT_MAX),
    "SubscribeStart.start_at_time_ms": (0, validation.TIME_MS_MAX),
    "FetchRequest.start_at_time_ms": (0, validation.TIME_MS_MAX),
    "JoinGroupRequest.start_at_time_ms": (0, validation.TIME_MS_MAX),
    "SyncShardTimeRequest.caller_time_ms": (0, validation.TIME_MS_MAX),
    "ListGroupsRequest.limit": (0, validation.LIMIT_MAX),
    "ListDeadLettersRequest.limit": (0, validation.LIMIT_MAX),
    **{f"{name}.limit": (0, validation.LIMIT_MAX) for name in SELECTIONS},
    **{f"{name}.until_time_ms": (0, validation.TIME_MS_MAX) for name in SELECTIONS},
    "ListMqttSessionsRequest.limit": (0, validation.LIMIT_MAX),
    "ListRetainedMessagesRequest.limit": (0, validation.LIMIT_MAX),
    "ListDelayedMessagesRequest.limit": (0, validation.LIMIT_MAX),
    "ListUnfinishedMessagesRequest.limit": (0, unfinished.PAGE_MAX),
    **{f"RetryMessagesRequest.{end}_offset": (0, retry_now.OFFSET_MAX) for end in ("first", "end")},
    "PurgeTopicRequest.since_time_ms": (0, validation.TIME_MS_MAX),
    "PurgeTopicRequest.before_time_ms": (0, validation.TIME_MS_MAX),
    "DeleteDeadLettersRequest.until_time_ms": (0, validation.TIME_MS_MAX),
    "BrowseRequest.records_max": (0, validation.LIMIT_MAX),
    "BrowseForMirrorRequest.record_bytes_max": (0, mirroring.PAGE_BYTES_MAX),
    "BrowseForMirrorRequest.wait_ms": (0, validation.WAIT_MS_MAX),
    "BrowseRequest.wait_ms": (0, validation.WAIT_MS_MAX),
    "GetHistoryRequest.limit": (0, monitoring.SAMPLES_MAX),
    "ResizeClusterRequest.shard_count": (0, SHARDS_MAX),
    "ResizeClusterRequest.replication_factor": (REPLICATION_FACTOR_MIN, VOTERS_MAX),
    "ListShardsRequest.limit": (0, validation.LIMIT_MAX),
    "AddNodeRequest.token_lifetime_ms": TOKEN_LIFETIME,
    "ReplaceNodeRequest.token_lifetime_ms": TOKEN_LIFETIME,
    "ListOperationsRequest.before": (0, (1 << 63) - 1),
    "ListOperationsRequest.limit": (0, validation.LIMIT_MAX),
    "GetOperationRequest.operation": (1, (1 << 63) - 1),
    "CancelOperationRequest.operation": (1, (1 << 63) - 1),
    "JoinRequest.machine_version": (0, joining.FORMAT_VERSION_MAX),
    **{f"{each}Request.expires_time_ms": (0, validation.TIME_MS_MAX) for each in ("CreateUser", "AddUserKey")},
    "ListUsersRequest.limit": (0, access.USERS_LISTED_MAX),
    "JoinRequest.format_version": (1, joining.FORMAT_VERSION_MAX),
    "JoinRequest.format_version_max": (0, joining.FORMAT_VERSION_MAX),
    "ListTransactionsRequest.limit": (0, validation.LIMIT_MAX),
    "ListTransactionsRequest.older_ms": (0, transactions.AGE_MS_MAX),
}
BY_NUMBER = {"queue number": (0, validation.QUEUE_COUNT_MAX - 1), "shard number": (0, SHARDS_MAX - 1)}


def held(field: Field, unit: str) -> tuple[int, int]:
    """Return the range that the service enforces. A field that is not in the tables has its type's full range."""
    kind = field.descriptor.type
    low, high = RANGES.get(field.name, BY_NUMBER.get(unit, (-(1 << 63) if kind in SIGNED else 0, None)))
    return low, MAX[kind] if high is None else high


@for_each([name for name in SIMPLE if name.partition(".")[0] in REQUESTED])
def test_a_requests_limits_are_those_the_service_holds(name: str) -> None:
    field = FIELDS[name]
    each = field.each()
    if field.descriptor.type in MAX:
        assert (each.low, each.high) == held(field, each.unit)
    else:
        assert each.high == (LENGTH_MAX[name] if name in LENGTH_MAX else BY_UNIT[each.unit])


@for_each([name for name in LISTS if name.partition(".")[0] in REQUESTED])
def test_a_requests_lists_may_be_as_long_as_the_service_takes(name: str) -> None:
    elements = FIELDS[name].elements()
    assert elements is not None
    assert elements.high == LIST_MAX[name]


def test_the_tables_of_limits_name_fields_of_requests() -> None:
    there = {name for name in FIELDS if name.partition(".")[0] in REQUESTED}
    assert {*LIST_MAX, *LENGTH_MAX, *RANGES} <= there


def test_error_texts_keep_their_limits() -> None:
    for row in BY_NAME.values():
        said = to_message(errors.Refused(errors.Error[row.name], "é" * 5_000, "h" * 200))
        for name in ("code", "name", "message", "hint", "leader_address"):
            each = FIELDS[f"Refusal.{name}"].each()
            assert each.low <= len(getattr(said, name).encode()) <= each.high, (row.name, name)


@pytest.mark.parametrize(
    "phrase",
    ["some number", "ms", "ms, small", "ms, up to 5", "things, 0 to 5", "ms, 5", "ms, 9 to 5", "ms, 0 to 5 bytes", ""],
)
def test_an_empty_phrase_is_no_limit(phrase: str) -> None:
    with pytest.raises(AssertionError):
        limits(phrase, UNITS, in_bytes=False)
