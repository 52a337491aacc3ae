"""Builds the handlers of the administrative operations."""

from tallymq.service.auth.authority import Authority
from tallymq.service.auth.join_identity import join_identity
from tallymq.service.bootstrap.peer_setups import PeerSetups
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Authorizer
from tallymq.service.core.admin.access.audit import AuditAdmin
from tallymq.service.core.admin.access.tenants import TenantAdmin
from tallymq.service.core.admin.access.users import AccessAdmin
from tallymq.service.core.admin.cluster.joining import JoinAdmin
from tallymq.service.core.admin.cluster.membership import MembershipAdmin
from tallymq.service.core.admin.cluster.nodes import NodeAdmin, ReportSources
from tallymq.service.core.admin.cluster.scaling import ScalingAdmin
from tallymq.service.core.admin.cluster.upgrades import UpgradeAdmin
from tallymq.service.core.admin.cluster.zones import ZoneAdmin
from tallymq.service.core.admin.groups.dead_letters import DeadLetterAdmin
from tallymq.service.core.admin.groups.departures import DepartureAdmin
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.admin.groups.readers import Readers
from tallymq.service.core.admin.groups.reconciliation import ReconciliationAdmin
from tallymq.service.core.admin.groups.replay import ReplayAdmin
from tallymq.service.core.admin.groups.starts import StartAdmin
from tallymq.service.core.admin.groups.unfinished import UnfinishedAdmin
from tallymq.service.core.admin.topics.delayed import DelayedAdmin
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.admin.topics.purge import PurgeAdmin
from tallymq.service.core.admin.topics.trace import TraceAdmin
from tallymq.service.core.admin.transactions.handlers import TransactionAdmin
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.dispatch import Dispatcher
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.leaderless import Absences
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.survey import CallsAt
from tallymq.service.core.transactions.checks import Checks


class Administration:
    """The handlers of one node, for the components that feed them. Calls go through the dispatcher."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        cluster: Cluster,
        settings: ServerSettings,
        authorizer: Authorizer,
        pools: Pools,
        at: CallsAt,
        authority: Authority | None,
        consumers: Consumers,
        checks: Checks,
        draining: Draining,
        absences: Absences,
        group_lags: GroupLags,
        sources: ReportSources,
        setups: PeerSetups,
    ) -> None:
        identity, add, is_standalone = join_identity(settings), dispatcher.add, not settings.members
        readers = Readers(cluster, at)
        self.groups = add(GroupAdmin(cluster, authorizer, consumers, group_lags, readers))
        self.tenants = add(TenantAdmin(cluster, authorizer))
        self.nodes = add(NodeAdmin(cluster, authorizer, settings, group_lags, sources, can_sign=identity.can_sign))
        self.membership = add(
            MembershipAdmin(cluster, identity, absences, setups.configured_zones, is_standalone=is_standalone)
        )
        self.joining = add(JoinAdmin(cluster, authorizer, settings, identity, authority, setups.shared_names))
        add(self.groups.filter_claims)
        add(consumers.databases)
        add(
            TopicAdmin(
                cluster,
                authorizer,
                draining,
                spread_queues=settings.spread_queues,
                default_queues=settings.default_queues,
            )
        )
        add(PurgeAdmin(cluster, authorizer))
        add(ReplayAdmin(cluster, pools))
        add(ReconciliationAdmin(cluster, pools))
        add(DeadLetterAdmin(cluster))
        add(DepartureAdmin(cluster, readers, self.groups.filter_claims))
        add(StartAdmin(cluster, readers, self.groups))
        add(UnfinishedAdmin(cluster, authorizer))
        add(DelayedAdmin(cluster, authorizer))
        add(TraceAdmin(cluster, authorizer, pools))
        add(TransactionAdmin(cluster, authorizer, checks))
        add(AccessAdmin(cluster, authorizer, open_secrets(settings), sources.expiring_credentials))
        add(AuditAdmin(cluster, authorizer, settings.audit_kept_ms))
        add(ZoneAdmin(cluster, setups.configured_zones, self.membership.signer_warning, is_standalone=is_standalone))
        add(UpgradeAdmin(cluster))
        add(ScalingAdmin(cluster, is_standalone=is_standalone))
