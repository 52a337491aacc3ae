"""`tally.admin`: everything that an operator can do, from code. The command line is built on it.

Each subject is a module with its methods, written once for both clients, and the classes that they return.
`operations` joins all methods.

- Topics and groups: `topics` and `groups`, with their classes in `results`, and `purges`.
- Messages: `browsing`, `messages` (delayed ones and dead letters), `unfinished`, `traces`, `transactions`, `inboxes`
  and `erasure`.
- The cluster: `cluster`, `membership`, `connections`, `backups` and `mirrors`.
- Security: `access`, `tenants` and `audit`.
- Other protocols: `mqtt` and `webhooks`.

Internally, `_calls` runs a method, `_reading` turns a reply into a result, `_nodes` asks single nodes, and
`_publishing` publishes to one queue. `_backup` takes a backup, and `_reconcile` compares a topic with databases.
`_extended` adds the operations that only the command line needs. The in-memory broker answers in
`tallymq.memory.admin`.
"""

from tallymq._shared.cluster.health import Finding
from tallymq._shared.cluster.zones import ZoneLoss
from tallymq._shared.purges import TopicPurge
from tallymq.admin.access import AccessKey, AuthStatus, ExpiringCredential, Grant, PermissionCheck, User, UserKey
from tallymq.admin.audit import AuditRecord
from tallymq.admin.backups import Backup, BackupPruning, BackupRun
from tallymq.admin.browsing import StoredMessage
from tallymq.admin.cluster import (
    Certificate,
    ClusterHealth,
    ClusterStatus,
    ConsumerFlow,
    Flows,
    Gateway,
    HistorySample,
    Node,
    NodeReport,
    NodeStatus,
    ProducerFlow,
    Replica,
    ReplicaProgress,
    ShardStatus,
    StopCheck,
)
from tallymq.admin.connections import ClosedConnections, Connection, Connections
from tallymq.admin.departures import Departure
from tallymq.admin.erasure import Erasure, NodeErasure
from tallymq.admin.inboxes import Difference, InboxPruning, Reconciliation, TablePruning, UncheckedRange
from tallymq.admin.membership import (
    Admission,
    ClusterSize,
    NodeChange,
    NodeOperation,
    PlanStep,
    ShardTransfer,
    ZoneChange,
)
from tallymq.admin.messages import (
    DeadLetter,
    DeadLetterPosition,
    DeadLetterPositions,
    DeadLetterTrim,
    DelayedMessage,
    Page,
    RedriveCount,
)
from tallymq.admin.mirrors import Mirror, MirrorBacklog, MirroredTopic, MirrorSource
from tallymq.admin.mqtt import MqttSession, RetainedMessage
from tallymq.admin.operations import Admin, AsyncAdmin
from tallymq.admin.results import (
    Group,
    GroupLag,
    GroupOptions,
    GroupQueue,
    GroupReset,
    GroupSettings,
    GroupStatus,
    HandlerConflict,
    Queue,
    QueueReset,
    RetentionHolder,
    Topic,
    TopicStatus,
)
from tallymq.admin.starts import GroupStart
from tallymq.admin.tenants import Account, QuotaChanges, Quotas, TenantStatus
from tallymq.admin.traces import MessageTrace, TraceAdvice, TracedDelivery, TracedMessage, TracedRow
from tallymq.admin.transactions import (
    Transaction,
    TransactionEvent,
    TransactionHandle,
    TransactionList,
    TransactionStatus,
)
from tallymq.admin.unfinished import UnfinishedMessage
from tallymq.admin.webhooks import Webhook, new_webhook_secret

__all__ = [
    "Difference",
    "InboxPruning",
    "Reconciliation",
    "UncheckedRange",
    "AccessKey",
    "Account",
    "Admin",
    "Admission",
    "AsyncAdmin",
    "AuditRecord",
    "ClosedConnections",
    "Connection",
    "Connections",
    "Departure",
    "Erasure",
    "NodeErasure",
    "AuthStatus",
    "Backup",
    "BackupPruning",
    "BackupRun",
    "Certificate",
    "ClusterHealth",
    "ClusterSize",
    "ClusterStatus",
    "ConsumerFlow",
    "DeadLetter",
    "DeadLetterPosition",
    "DeadLetterPositions",
    "DeadLetterTrim",
    "DelayedMessage",
    "ExpiringCredential",
    "Finding",
    "Flows",
    "Gateway",
    "Grant",
    "Group",
    "GroupLag",
    "GroupOptions",
    "GroupQueue",
    "GroupReset",
    "GroupSettings",
    "GroupStart",
    "GroupStatus",
    "HandlerConflict",
    "HistorySample",
    "Mirror",
    "MqttSession",
    "RetainedMessage",
    "MirrorBacklog",
    "MirrorSource",
    "MirroredTopic",
    "Node",
    "NodeChange",
    "NodeOperation",
    "NodeReport",
    "NodeStatus",
    "Page",
    "RedriveCount",
    "PermissionCheck",
    "PlanStep",
    "ProducerFlow",
    "Queue",
    "QueueReset",
    "QuotaChanges",
    "Quotas",
    "Replica",
    "ReplicaProgress",
    "RetentionHolder",
    "ShardStatus",
    "ShardTransfer",
    "StopCheck",
    "StoredMessage",
    "TablePruning",
    "TenantStatus",
    "Topic",
    "TopicPurge",
    "TopicStatus",
    "MessageTrace",
    "TraceAdvice",
    "TracedDelivery",
    "TracedMessage",
    "TracedRow",
    "Transaction",
    "TransactionEvent",
    "TransactionHandle",
    "TransactionList",
    "TransactionStatus",
    "UnfinishedMessage",
    "User",
    "UserKey",
    "Webhook",
    "ZoneChange",
    "ZoneLoss",
    "new_webhook_secret",
]
