"""The authorization matrix: a row for every operation, with a request and the grants that it needs.

Operations are taken from the protobuf descriptors and the HTTP route table. A row does not change the cluster in a way
that matters to another: it repeats a change, is a dry run, or names something that does not exist.
"""

from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from itertools import count
from pathlib import Path

from tallymq.proto import messaging_pb2
from tallymq.service.fronts.http.api import ROUTES
from tests.support.service.running import batch, bodies

BODY = "canary-body-7f3a91"
PROTOS = Path(__file__).parents[3] / "proto"
RPCS = {
    f"{service.name}.{method.name}": method
    for path in sorted(PROTOS.glob("*.proto"))
    for service in import_module(f"tallymq.proto.{path.stem}_pb2").DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_BARE = {"SendMessage": "Send", "PrepareMessage": "Prepare", "ReceiveBinary": "Receive"}
_NUMBERS = count(1)


def rpc_of(route):
    """Return the RPC whose rows an HTTP route shares."""
    return f"Admin.{route.name}" if f"Admin.{route.name}" in RPCS else f"Broker.{_BARE.get(route.name, route.name)}"


def routes_of(rpc):
    return [route for route in ROUTES if rpc_of(route) == rpc]


@dataclass(frozen=True)
class Names:
    """What the requests refer to. Everything belongs to the tenant acme."""

    topic: str = "acme/orders"
    group: str = "acme/billing"
    producers: str = "acme/shop"
    user: str = "acme/ann"
    topic_id: int = 0
    message_id: bytes = bytes(16)
    """Of a delayed message."""
    decided_id: bytes = bytes(16)
    """Of a committed transaction, which the next two name as well."""
    transaction: str = ""
    handle: messaging_pb2.Handle | None = None
    receipt: str = ""
    """Of an acknowledged message."""

    def new_group(self):
        """Return a group that has all messages before it."""
        return f"{self.group}-{next(_NUMBERS)}"


@dataclass(frozen=True)
class Row:
    """`request` returns the fields of the request, or of each message of a stream. `allowed` is the allowed result.

    Without `grants`, any authenticated caller is allowed, and must learn nothing of acme. `hidden` is the error for a
    caller that may not know of an ID. `is_open`: anonymous callers are allowed too.
    """

    rpc: str
    grants: tuple[str, ...]
    request: Callable[[Names], dict | list[dict]] = lambda _: {}
    allowed: str = "OK"
    hidden: str = ""
    is_open: bool = False


def on(kind, pattern):
    return lambda permission: (f"{permission} {kind} {pattern}",)


topic, group = on("topic", "acme/orders*"), on("consumer_group", "acme/billing*")
producers, tenant, cluster = on("producer_group", "acme/shop"), on("tenant", "acme"), on("cluster", "")
CONSUME, PREPARE = topic("consume") + group("consume"), topic("publish") + producers("decide")
DEAD_LETTERS = group("administer") + topic("describe")
KEY = {"key_id": "TMQ" + "A" * 16, "secret_sha256": "ab" * 32}
GRANTS = {"grants": [{"permission": "describe", "kind": "topic", "pattern": "acme/other"}]}


def frame(n):
    return {"batches": [batch(n.topic, bodies(BODY), 0, 1)]}


def half_frame(n):
    return frame(n) | {"producer_group": n.producers, "check_after_ms": 3_600_000}


def handles(n):
    return {"producer_group": n.producers, "handles": [n.handle]}


def decisions(n):
    place = {name: getattr(n.handle, name) for name in ("shard", "index", "batch", "instance", "sequence")}
    return {"producer_group": n.producers, "decisions": [place | {"commit_bits": b"\1"}]}


def consumer(n):
    return {"consumer_group": n.new_group(), "topic": n.topic}


def ranges(n):
    return {"consumer_group": n.group, "ranges": [{"topic": n.topic, "lease": 1, "count": 1}]}


def prepare_batch(names):
    fields = {"producer_group": names.producers, "check_after_ms": 3_600_000, "request_id": f"r{next(_NUMBERS)}"}
    return {"transactions": [messages(names) | fields]}


def end_batch(names):
    return {"transactions": [{"transaction_id": names.transaction}]}


def messages(n):
    return {"messages": [{"topic": n.topic, "body": BODY.encode()}]}


def position(n):
    return {"group": n.group, "topic": n.topic}


def subscription(n):
    return [{"start": consumer(n) | {"consumer": 1}}, {"credit": {"records": 1, "record_bytes": 1 << 20}}]


MESSAGING = (
    Row("Messaging.Publish", topic("publish"), frame),
    Row("Messaging.Prepare", PREPARE, half_frame),
    Row("Messaging.Commit", producers("decide"), handles),
    Row("Messaging.RollBack", producers("decide"), handles, "ALREADY_COMMITTED"),
    Row("Messaging.Produce", topic("publish"), lambda n: [{"correlation": 1, "publish": frame(n)}]),
    Row("Messaging.Produce", PREPARE, lambda n: [{"correlation": 1, "prepare": half_frame(n)}]),
    Row("Messaging.Produce", producers("decide"), lambda n: [{"correlation": 1, "decide": decisions(n)}]),
    Row(
        "Messaging.Session", producers("decide"), lambda n: [{"hello": {"producer_group": n.producers, "instance": 1}}]
    ),
    Row("Messaging.FenceSource", topic("publish"), lambda n: {"topic": n.topic, "source": bytes(16), "token": 1}),
    Row("Messaging.FindDataEnd", topic("publish"), lambda n: {"topic": n.topic}),
    Row("Messaging.Subscribe", CONSUME, subscription),
    Row("Messaging.Fetch", CONSUME, lambda n: {"consumer_group": n.group, "topic": n.topic, "consumer": 1}),
    Row("Messaging.ClaimFilter", CONSUME, lambda n: {"consumer_group": n.group, "topic": n.topic, "tags": "*"}),
    Row("Messaging.Read", topic("consume"), lambda n: {"topic": n.topic, "start_at_earliest": True}),
    Row("Messaging.Acknowledge", CONSUME, ranges),
    Row("Messaging.NegativeAcknowledge", CONSUME, ranges),
    Row("Messaging.Extend", CONSUME, lambda n: ranges(n) | {"lease_ms": 1_000}),
    Row("Messaging.Release", CONSUME, ranges),
    Row("Messaging.Postpone", CONSUME, lambda n: ranges(n) | {"delay_ms": 1}),
    Row("Messaging.JoinGroup", CONSUME, lambda n: {"consumer_group": n.group, "topic": n.topic, "shard": 1}),
    Row("Messaging.Route", ()),
    Row("Messaging.WatchRoutes", ()),
    Row("Messaging.Route", topic("describe"), lambda n: {"topics": [n.topic]}),
    Row("Broker.GetLayout", topic("describe"), lambda n: {"topic": n.topic}),
    Row("Broker.Send", topic("publish"), messages),
    Row(
        "Broker.Cancel",
        topic("publish"),
        lambda n: {"message_id": n.message_id.hex()},
        hidden="UNKNOWN_DELAYED_MESSAGE",
    ),
    Row(
        "Broker.Prepare", PREPARE, lambda n: messages(n) | {"producer_group": n.producers, "check_after_ms": 3_600_000}
    ),
    Row("Broker.Commit", producers("decide"), lambda n: {"transaction_id": n.transaction}),
    Row("Broker.Rollback", producers("decide"), lambda n: {"transaction_id": n.transaction}, "ALREADY_COMMITTED"),
    Row("Broker.PrepareBatch", PREPARE, prepare_batch),
    Row("Broker.CommitBatch", producers("decide"), end_batch),
    Row("Broker.RollbackBatch", producers("decide"), end_batch, "ALREADY_COMMITTED"),
    Row("Broker.Checks", producers("decide"), lambda n: {"producer_group": n.producers}),
    Row("Broker.Receive", CONSUME, lambda n: {"consumer_group": n.group, "topic": n.topic}),
    Row(
        "Broker.ClaimGroup",
        CONSUME,
        lambda n: {"consumer_group": n.group, "topic": n.topic, "database": {"dialect": "mysql", "id": "1" * 32}},
    ),
    Row("Broker.Read", topic("consume"), lambda n: {"topic": n.topic, "start_at_earliest": True}),
    Row("Broker.Ack", CONSUME, lambda n: {"receipts": [n.receipt]}),
    Row("Broker.Nack", CONSUME, lambda n: {"receipts": [n.receipt]}),
    Row("Broker.Release", CONSUME, lambda n: {"receipts": [n.receipt]}),
    Row("Broker.Extend", CONSUME, lambda n: {"receipts": [n.receipt]}),
)

RESOURCES = (
    Row("Admin.CreateTopic", topic("administer"), lambda n: {"name": n.topic, "queue_count": 1}),
    Row("Admin.UpdateTopic", topic("administer"), lambda n: {"name": n.topic, "retention_ms": 86_400_000}),
    Row("Admin.DeleteTopic", topic("administer"), lambda n: {"name": f"{n.topic}-none"}, "UNKNOWN_TOPIC"),
    Row("Admin.PurgeTopic", topic("administer"), lambda n: {"topic": n.topic, "queue": 0, "before_time_ms": 1}),
    Row("Admin.ListTopics", (), lambda _: {"with_sizes": True}),
    Row("Admin.GetTopic", topic("describe"), lambda n: {"name": n.topic}),
    Row("Admin.Browse", topic("consume"), lambda n: {"topic": n.topic, "queue": 0}),
    Row("Admin.FindMessages", topic("consume"), lambda n: {"topic": n.topic, "queue": 0, "since_time_ms": 1}),
    Row("Admin.TraceQueue", topic("consume"), lambda n: {"topic": n.topic, "queue": 0, "key": "k"}),
    Row("Admin.TraceTransactions", topic("consume"), lambda n: {"topic": n.topic, "shard": 0, "key": "k"}),
    Row("Admin.GetMessage", topic("consume"), lambda n: {"message_id": n.decided_id}, hidden="UNKNOWN_MESSAGE"),
    Row("Admin.ListDelayedMessages", topic("describe"), lambda n: {"topic": n.topic}),
    Row(
        "Admin.CancelMessage",
        topic("publish"),
        lambda n: {"message_id": n.message_id},
        hidden="UNKNOWN_DELAYED_MESSAGE",
    ),
    Row("Admin.PutGroup", group("administer"), lambda n: {"name": n.group}),
    Row("Admin.PutGroup", CONSUME, lambda n: {"name": n.group, "topic": n.topic, "settings": {"attempts_max": 9}}),
    Row("Admin.UpdateGroup", group("administer"), lambda n: {"name": n.group, "options": {"paused": False}}),
    Row("Admin.ResetGroup", DEAD_LETTERS, lambda n: position(n) | {"to": "RESET_TO_LATEST", "dry_run": True}),
    Row("Admin.LeaveTopic", DEAD_LETTERS, lambda n: position(n) | {"group": f"{n.group}-none"}, "UNKNOWN_GROUP"),
    Row("Admin.MoveGroup", group("administer"), lambda n: {"group": n.group, "database": "x"}, "MALFORMED_REQUEST"),
    Row(
        "Admin.StartGroup",
        DEAD_LETTERS + on("consumer_group", "acme/stock")("describe"),
        lambda n: position(n) | {"like": "acme/stock"},
        "UNKNOWN_GROUP",
    ),
    Row("Admin.ListGroups", ()),
    Row("Admin.GetGroup", group("describe"), lambda n: {"name": n.group}),
    Row("Admin.DeleteGroup", group("administer"), lambda n: {"name": f"{n.group}-none"}, "UNKNOWN_GROUP"),
    Row("Admin.ListDeadLetters", group("describe") + topic("describe"), position),
    Row("Admin.DeleteDeadLetters", DEAD_LETTERS, lambda n: position(n) | {"queue": 0}),
    Row("Admin.BrowseDeadLetters", group("describe") + topic("consume"), position),
    Row("Admin.ScanGroup", group("describe") + topic("consume"), lambda n: position(n) | {"queue": 0}),
    Row(
        "Admin.RedeliverMessages",
        DEAD_LETTERS,
        lambda n: position(n) | {"topic_id": n.topic_id, "queue": 0, "offsets": [1 << 40]},
    ),
    Row("Admin.ListUnfinishedMessages", group("describe") + topic("consume"), position),
    Row("Admin.RetryMessages", DEAD_LETTERS, lambda n: position(n) | {"queue": 0}),
    Row("Admin.RedriveDeadLetters", DEAD_LETTERS, position),
    Row("Admin.RedriveUnlessOvertaken", DEAD_LETTERS, position),
    Row("Admin.DiscardDeadLetters", DEAD_LETTERS, position),
    Row("Admin.ListTransactions", ()),
    Row("Admin.ListTransactions", producers("describe"), lambda n: {"producer_group": n.producers}),
    *(
        Row(
            f"Admin.{verb}Transaction",
            producers(permission),
            lambda n, more=more: {"transaction_id": n.decided_id, **more},
            hidden="UNKNOWN_TRANSACTION",
        )
        for verb, permission, more in (
            ("Get", "describe", {}),
            ("Check", "administer", {}),
            ("Decide", "administer", {"commit": True, "operator": "ann", "reason": "a test"}),
        )
    ),
)


def checks(n):
    return {"name": n.producers, "checks": True}


NO_TARGET = {"url": "none", "secret": "whsec_" + "A" * 32}
WEBHOOKS = (
    Row(
        "Admin.CreateWebhook",
        group("administer") + topic("consume"),
        lambda n: {"name": n.group, "topic": n.topic, **NO_TARGET},
        "INVALID_WEBHOOK_URL",
    ),
    Row(
        "Admin.CreateWebhook",
        producers("administer") + producers("decide"),
        lambda n: checks(n) | NO_TARGET,
        "INVALID_WEBHOOK_URL",
    ),
    Row("Admin.UpdateWebhook", group("administer"), lambda n: {"name": n.group, "concurrency": 1}, "UNKNOWN_WEBHOOK"),
    Row("Admin.DeleteWebhook", group("administer"), lambda n: {"name": n.group}, "UNKNOWN_WEBHOOK"),
    Row("Admin.DeleteWebhook", producers("administer"), checks, "UNKNOWN_WEBHOOK"),
    Row("Admin.GetWebhook", group("describe"), lambda n: {"name": n.group}, "UNKNOWN_WEBHOOK"),
    Row("Admin.ListWebhooks", ()),
)

ACCESS = (
    Row(
        "Admin.CreateMirror",
        cluster("administer"),
        lambda n: {"name": "m", "servers": ["no port"], "topics": [n.topic]},
        "ILLEGAL_MIRROR",
    ),
    Row("Admin.DeleteMirror", cluster("administer"), lambda _: {"name": "none"}, "UNKNOWN_MIRROR"),
    Row("Admin.ListMqttSessions", tenant("administer"), lambda _: {"tenant": "acme"}),
    Row("Admin.DeleteMqttSession", tenant("administer"), lambda _: {"tenant": "acme", "session_id": bytes(32)}),
    Row("Admin.ListRetainedMessages", topic("consume"), lambda n: {"topic": n.topic}),
    Row("Admin.DeleteRetainedMessage", topic("administer"), lambda n: {"topic": n.topic, "name": "none"}),
    Row("Admin.ListMirrors", cluster("describe")),
    Row("Admin.GetMirror", cluster("describe"), lambda _: {"name": "none"}, "UNKNOWN_MIRROR"),
    *(
        Row(rpc, topic("consume") + group("describe"), lambda n: {"topic": n.topic, "groups": [n.group]})
        for rpc in ("Admin.GetMirrorSource", "Admin.BrowseForMirror")
    ),
    Row("Admin.CreateTenant", cluster("administer"), lambda _: {"name": "acme"}),
    Row("Admin.UpdateTenant", cluster("administer"), lambda _: {"name": "acme", "quotas": {"topics": 100}}),
    Row("Admin.DeleteTenant", cluster("administer"), lambda _: {"name": "none"}, "UNKNOWN_TENANT"),
    Row("Admin.ListTenants", ()),
    Row("Admin.GetTenant", tenant("describe"), lambda _: {"name": "acme"}),
    Row("Admin.UpdateUserQuotas", cluster("administer"), lambda n: {"name": n.user, "quotas": {"connections": 9}}),
    Row("Admin.GetUserQuotas", tenant("administer"), lambda n: {"name": n.user}),
    Row("Admin.UpdateDefaultQuotas", cluster("administer"), lambda _: {"kind": "user", "quotas": {"topics": 0}}),
    Row("Admin.GetDefaultQuotas", cluster("describe"), lambda _: {"kind": "tenant"}),
    Row("Admin.CreateUser", tenant("administer"), lambda n: {"name": n.user, **KEY}),
    Row("Admin.ListUsers", ()),
    Row("Admin.GetUser", tenant("administer"), lambda n: {"name": n.user}),
    Row("Admin.DeleteUser", tenant("administer"), lambda n: {"name": f"{n.user}-none"}, "UNKNOWN_USER"),
    Row("Admin.SuspendUser", tenant("administer"), lambda n: {"name": f"{n.user}-none"}, "UNKNOWN_USER"),
    Row("Admin.ResumeUser", tenant("administer"), lambda n: {"name": n.user}),
    Row("Admin.AddUserKey", tenant("administer"), lambda n: {"name": n.user, **KEY}),
    Row(
        "Admin.DeleteUserKey",
        tenant("administer"),
        lambda n: {"name": n.user, "key_id": "TMQ" + "B" * 16},
        "UNKNOWN_KEY",
    ),
    Row("Admin.AddGrants", tenant("administer"), lambda n: {"name": n.user, **GRANTS}),
    Row("Admin.RemoveGrants", tenant("administer"), lambda n: {"name": f"{n.user}-none", **GRANTS}, "UNKNOWN_GRANT"),
    Row("Admin.SetAuthMode", cluster("administer"), lambda _: {"mode": "AUTH_MODE_ENFORCING"}),
    Row("Admin.GetAuthStatus", ()),
    Row("Admin.GetPermission", (), lambda _: {"permission": "describe", "kind": "cluster"}),
    Row(
        "Admin.GetPermission",
        tenant("administer"),
        lambda n: {"permission": "describe", "kind": "cluster", "name": n.user},
    ),
    Row("Admin.ListConnections", tenant("administer"), lambda _: {"tenant": "acme"}),
    Row("Admin.CloseConnections", tenant("administer"), lambda _: {"tenant": "acme", "client_id": "none"}),
    Row("Admin.ListAuditRecords", tenant("administer"), lambda _: {"tenant": "acme"}),
)

_DRY = {"dry_run": True}
_JOIN = {"certificate_request": "-", "client_address": "-", "peer_address": "-", "version": "1", "format_version": 1}
NODES = (
    Row("Admin.GetClusterStatus", cluster("describe")),
    Row("Admin.ListNodes", cluster("describe")),
    Row("Admin.GetNode", (), lambda _: {"node": "node-1"}),
    Row("Admin.GetHistory", cluster("describe")),
    Row("Admin.GetFlows", cluster("describe")),
    Row("Admin.BeginBackup", cluster("administer"), lambda _: {"session": 1}, "OUT_OF_RANGE"),
    Row("Admin.ConfirmBackup", cluster("administer"), lambda _: {"session": 1}, "BACKUP_INTERRUPTED"),
    Row("Admin.GetBackupPage", cluster("administer"), lambda _: {"session": 1, "part": 1}, "BACKUP_INTERRUPTED"),
    Row("Admin.EndBackup", cluster("administer"), lambda _: {"session": 1}),
    Row("Admin.ListShards", cluster("describe")),
    Row("Admin.GetShard", cluster("describe"), lambda _: {"shard": 0}),
    Row("Admin.AddNode", cluster("administer"), lambda _: {"node": "node-4", **_DRY}),
    Row("Admin.RemoveNode", cluster("administer"), lambda _: {"node": "node-9", **_DRY}, "NOT_A_MEMBER"),
    Row("Admin.ReplaceNode", cluster("administer"), lambda _: {"node": "node-3", "by": "node-4", **_DRY}),
    Row("Admin.EraseDeleted", cluster("administer"), lambda _: {"erasure_id": "the same"}),
    Row("Admin.SyncShardTime", cluster("administer"), lambda _: {"shard": 0}),
    Row("Admin.TransferShard", cluster("administer"), lambda _: {"shard": 0, "node": "node-1", **_DRY}),
    Row("Admin.ResizeCluster", cluster("administer"), lambda _: _DRY),
    Row("Admin.SetZones", cluster("administer"), lambda _: {"zones": []}, "OUT_OF_RANGE"),
    Row("Admin.FinishUpgrade", cluster("administer"), lambda _: _DRY),
    Row("Admin.DrainNode", cluster("administer"), lambda _: {"node": "none"}, "NOT_A_MEMBER"),
    Row("Admin.UndrainNode", cluster("administer"), lambda _: {"node": "node-1"}),
    Row("Admin.ListOperations", cluster("describe")),
    Row("Admin.GetOperation", cluster("describe"), lambda _: {"operation": 1}, "UNKNOWN_OPERATION"),
    Row("Admin.CancelOperation", cluster("administer"), lambda _: {"operation": 1}, "UNKNOWN_OPERATION"),
    Row("Admin.GetAuthority", (), is_open=True),
    Row("Admin.Join", (), lambda _: {"token": "canary-token-55e1", **_JOIN}, "TOKEN_UNKNOWN", is_open=True),
)

ROWS = (*MESSAGING, *RESOURCES, *WEBHOOKS, *ACCESS, *NODES)
