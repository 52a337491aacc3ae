"""Builds the administration use cases and their gRPC service."""

from __future__ import annotations

from tallymq.service.auth.authority import Authority
from tallymq.service.auth.certificates import certificates
from tallymq.service.auth.join_identity import entrance
from tallymq.service.auth.operators import Operators, operators
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.group_lags import GroupLags
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.fronts.native.admin import Admin
from tallymq.service.fronts.native.admin_groups import AdminGroups
from tallymq.service.fronts.native.admin_joining import AdminJoining
from tallymq.service.fronts.native.admin_nodes import AdminNodes
from tallymq.service.fronts.native.admin_operations import AdminOperations
from tallymq.service.fronts.native.admin_transactions import AdminTransactions
from tallymq.service.observability.metrics import Metrics


def build_admin(
    cluster: Cluster,
    settings: ServerSettings,
    authority: Authority | None,
    consumers: Consumers,
    checks: Checks,
    metrics: Metrics,
    draining: Draining,
    absences: Absences,
    group_lags: GroupLags,
) -> Admin:
    """Return the Admin service of a node."""
    known_by = entrance(settings)
    nodes = AdminNodes(cluster, group_lags, settings.free_bytes_min, certificates(settings), admits=known_by.can_sign)
    operations = AdminOperations(cluster, known_by, operators(settings), absences, is_alone=not settings.members)
    joining = AdminJoining(cluster, settings, known_by, authority)
    groups = AdminGroups(cluster, consumers)
    # Unlike the nodes, transactions may be decided by clients without a certificate where no operators are set.
    transactions = AdminTransactions(cluster, checks, Operators(settings.operators))
    return Admin(
        cluster, groups, transactions, nodes, operations, joining, metrics, draining, settings.subscriptions_max
    )
