"""The entry point of the administration use cases."""

from __future__ import annotations

from tallymq.service.auth.authority import Authority
from tallymq.service.auth.join_identity import join_identity
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access import Authorizer
from tallymq.service.core.admin.access import AccessAdmin
from tallymq.service.core.admin.audit import AuditAdmin
from tallymq.service.core.admin.dead_letters import DeadLetterAdmin
from tallymq.service.core.admin.delayed import DelayedAdmin
from tallymq.service.core.admin.group_lags import GroupLags
from tallymq.service.core.admin.groups import GroupAdmin
from tallymq.service.core.admin.joining import JoinAdmin
from tallymq.service.core.admin.monitoring import MonitoringAdmin
from tallymq.service.core.admin.nodes import NodeAdmin
from tallymq.service.core.admin.operations import OperationAdmin
from tallymq.service.core.admin.replay import ReplayAdmin
from tallymq.service.core.admin.scaling import ScalingAdmin
from tallymq.service.core.admin.tenants import TenantAdmin
from tallymq.service.core.admin.topics import TopicAdmin
from tallymq.service.core.admin.transactions import TransactionAdmin
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.features.backups.admin import BackupAdmin
from tallymq.service.features.mirrors.admin import MirrorAdmin
from tallymq.service.features.mirrors.source import MirrorSource
from tallymq.service.features.webhooks.admin import WebhookAdmin

SUBJECTS: dict[str, type] = {
    "topics": TopicAdmin,
    "groups": GroupAdmin,
    "replay": ReplayAdmin,
    "mirrors": MirrorAdmin,
    "mirror_source": MirrorSource,
    "transactions": TransactionAdmin,
    "audit": AuditAdmin,
    "backups": BackupAdmin,
    "delayed": DelayedAdmin,
    "tenants": TenantAdmin,
    "webhooks": WebhookAdmin,
    "dead_letters": DeadLetterAdmin,
    "access": AccessAdmin,
    "nodes": NodeAdmin,
    "monitoring": MonitoringAdmin,
    "scaling": ScalingAdmin,
    "operations": OperationAdmin,
    "joining": JoinAdmin,
}
"""The attributes of `Administration` that hold use cases. Their public coroutine methods can be forwarded."""


class Administration:
    """The administration use cases of one node, by subject: `await administration.topics.get_topic(principal, name)`.

    `node` is the name of this node.
    """

    def __init__(
        self,
        cluster: Cluster,
        settings: ServerSettings,
        authorizer: Authorizer,
        authority: Authority | None,
        consumers: Consumers,
        checks: Checks,
        draining: Draining,
        absences: Absences,
        group_lags: GroupLags,
    ) -> None:
        identity = join_identity(settings)
        self.node = cluster.node
        self.topics = TopicAdmin(cluster, authorizer, draining, spread_queues=settings.spread_queues)
        self.groups = GroupAdmin(cluster, authorizer, consumers, group_lags)
        self.replay = ReplayAdmin(cluster, authorizer)
        self.mirrors = MirrorAdmin(cluster, authorizer, self.topics)
        self.mirror_source = MirrorSource(cluster, authorizer, draining)
        self.transactions = TransactionAdmin(cluster, authorizer, checks)
        self.audit = AuditAdmin(cluster, authorizer, settings.audit_kept_ms)
        self.backups = BackupAdmin(cluster, authorizer)
        self.delayed = DelayedAdmin(cluster, authorizer)
        self.tenants = TenantAdmin(cluster, authorizer)
        self.webhooks = WebhookAdmin(cluster, authorizer, open_secrets(settings), settings.value("webhook_targets"))
        self.dead_letters = DeadLetterAdmin(cluster, authorizer)
        self.access = AccessAdmin(cluster, authorizer, open_secrets(settings))
        self.nodes = NodeAdmin(cluster, authorizer, settings, group_lags, can_sign=identity.can_sign)
        self.monitoring = MonitoringAdmin(cluster.node, authorizer, settings.data)
        self.scaling = ScalingAdmin(cluster, authorizer, is_standalone=not settings.members)
        self.operations = OperationAdmin(cluster, authorizer, identity, absences, is_standalone=not settings.members)
        self.joining = JoinAdmin(cluster, authorizer, settings, identity, authority)
