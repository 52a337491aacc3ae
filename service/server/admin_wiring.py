"""Builds the administration use cases and their gRPC service."""

from __future__ import annotations

from tallymq.service.auth.access import build_authorizer
from tallymq.service.auth.authority import Authority
from tallymq.service.config.settings import ServerSettings
from tallymq.service.controllers.group_lags import GroupLags
from tallymq.service.core.admin.administration import Administration
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.fronts.native.admin import Admin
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
    authorizer = build_authorizer(settings)
    core = Administration(cluster, settings, authorizer, authority, consumers, checks, draining, absences, group_lags)
    return Admin(core, cluster.name, metrics, draining, settings.subscriptions_max)
