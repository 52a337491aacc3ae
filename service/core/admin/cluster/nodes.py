"""Report the status of this node, its replicas, and the followers of the shards that it leads.

Nothing here queries another node. For the whole picture a client asks every node and merges the answers, which also
reveals a node that is unreachable.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from tallymq._base.dead_letter_counts import DeadLetterCount, totals_by_group
from tallymq.proto.broker_logic.group_claims import DatabaseConflict
from tallymq.proto.broker_logic.handler_conflicts import HandlerConflict
from tallymq.proto.broker_logic.lag import GroupLag
from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_optional_name, check_range
from tallymq.raftlog.maintenance.disk_speed import DiskStatus
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.settings import SHARDS_MAX
from tallymq.service.auth.certificates import SHOWN_TO
from tallymq.service.config.addresses import is_public
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.cluster.largest_topics import LargestTopics, TopicSpace
from tallymq.service.core.admin.cluster.setup import NodeSetup, Setups
from tallymq.service.core.admin.cluster.topology import reachable_nodes
from tallymq.service.core.admin.cluster.upgrades import UpgradeStatus, upgrade_status
from tallymq.service.core.admin.groups.group_lags import GroupLags
from tallymq.service.core.admin.groups.unprotected import UnprotectedGroup
from tallymq.service.core.clients.expiry import ExpiringCredential
from tallymq.service.core.clients.refused_names import RefusedName
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.queries.replica_queries import count_dead_letters
from tallymq.service.version import VERSION
from tallymq.txn.model.answers import NodeInfo
from tallymq.txn.queries import lookup
from tallymq.txn.queries.epoch import inherited_total

LISTED_MAX = 1_000
TEXT_BYTES_MAX = 1_024
GROUPS_COUNTED_MAX = 1_000
NEARLY_FULL_FACTOR = 2
"""Health reports a disk as nearly full below this multiple of `free_bytes_min`."""
SHARDS_AT_ONCE = 16
"""Shard reports built per event-loop iteration."""


@dataclass(frozen=True)
class NodeStatus:
    """A node as this one sees it. `registered` is its entry in the node registry, if it has one."""

    address: NodeAddress
    connected: bool
    registered: NodeInfo | None
    drained: bool = False


@dataclass(frozen=True)
class GatewayStatus:
    """A gateway that is linked to this node."""

    gateway: str
    client_address: str
    http_address: str
    version: str
    uptime_ms: int
    admits_anyone: bool = False
    """Whether it takes calls from other hosts without a client certificate."""
    cut_nodes: Sequence[str] = ()
    """The running nodes to which its link is cut. It tells only the nodes that it polls for routes."""


@dataclass(frozen=True)
class StalledGroup:
    """A producer group that answers no checks, or a lagging consumer group without consumers."""

    group: str
    duration_ms: int


@dataclass(frozen=True)
class StalledConsumers:
    """A group that has due messages and consumers, but acknowledges nothing. `error` is a user's text from `topic`."""

    group: str
    duration_ms: int
    topic: str
    error: str
    other_topics: Sequence[str] = ()


@dataclass(frozen=True)
class UnreadTopic:
    """A topic with unfinished messages of a group whose consumers all read other topics."""

    group: str
    topic: str
    duration_ms: int


@dataclass(frozen=True)
class StalledReplica:
    """A replica that has entries to store or apply, and makes no progress."""

    shard: int
    node: str
    duration_ms: int


@dataclass(frozen=True)
class BlockedKey:
    """A key whose decided messages wait behind a transaction in doubt."""

    topic: str
    transaction_id: bytes
    duration_ms: int
    producer_group: str = ""


@dataclass(frozen=True)
class BusyTopic:
    """A topic that keeps a node busy. With priorities, a set of queues counts as one queue."""

    topic: str
    ordered_by_key: bool
    queue_shards: Sequence[int]
    queue_count_max: int


@dataclass(frozen=True)
class NodeLoad:
    """The share of a core that a node's event loop has used, and if it is saturated, the topics that cause that."""

    busy_percent: int
    busy_topics: Sequence[BusyTopic] = ()
    loop_lag_ms: int = 0


@dataclass(frozen=True)
class Warnings:
    """What a node's background scans have found. The fields are those of `NodeReport` in proto/admin.proto."""

    silent_producers: Sequence[StalledGroup] = ()
    idle_consumers: Sequence[StalledGroup] = ()
    disk_full_ms: int | None = None
    stalled_replicas: Sequence[StalledReplica] = ()
    blocked_keys: Sequence[BlockedKey] = ()
    handler_conflicts: Sequence[HandlerConflict] = ()
    unprotected_groups: Sequence[UnprotectedGroup] = ()
    load: NodeLoad | None = None
    stalled_consumers: Sequence[StalledConsumers] = ()
    unread_topics: Sequence[UnreadTopic] = ()
    expiring_credentials: Sequence[ExpiringCredential] = ()
    unreceived_topics: Sequence[str] = ()
    database_conflicts: Sequence[DatabaseConflict] = ()
    refused_names: Sequence[RefusedName] = ()


@dataclass(frozen=True)
class NodeReport:
    """What this node reports about itself."""

    version: str
    time_ms: int
    uptime_ms: int
    free_bytes: int
    free_bytes_min: int
    log_bytes: int
    write_error: str
    """Why the node rejects all proposals; empty if it accepts them."""
    certificate_expiry_ms: dict[str, int]
    connected_nodes: list[str]
    shards: int
    shards_led: int
    can_sign: bool
    """Whether it can admit a new node: it has the CA key, or the cluster uses no peer certificates."""
    removed: bool
    rejects_new_replicas: bool
    group_lags: list[GroupLag]
    gateways: list[GatewayStatus]
    dead_letters: Sequence[tuple[str, int]] | None = None
    """Counts by group on the shards that it leads; None unless requested."""
    dead_letter_topics: Sequence[tuple[str, str]] = ()
    """The topic that has most of each group's dead letters. Older nodes could not decode it in `dead_letters`."""
    overload_stage: int = 0
    is_open: bool = False
    """Whether callers from other hosts may use it, or one of its gateways, without any credential."""
    warnings: Warnings = Warnings()
    cpu_ms: int = 0
    state_bytes: int | None = None
    setup: NodeSetup | None = None
    disk: DiskStatus | None = None
    largest_topics: Sequence[TopicSpace] = ()
    """Empty unless the disk is nearly full."""
    upgrade: UpgradeStatus | None = None
    memory_alarm: bool = False
    group_lags_unknown: bool = False
    """Whether it leads shard 0, and `group_lags` may lack groups."""


@dataclass(frozen=True)
class ShardStatus:
    """The local replica of a shard. If there is none, only the leader and the term are known."""

    shard: int
    leader: str
    term: int
    health: str = HEALTHY
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    in_doubt: int = 0


@dataclass(frozen=True)
class ShardReport:
    """The local replica of a shard in detail. On the leader, `peers` has each follower and whether it is connected."""

    status: ShardStatus
    leads: bool
    voters: Sequence[str]
    learners: Sequence[str]
    base_index: int
    waiting_bytes: int
    oldest_in_doubt_time_ms: int
    time_ms: int
    unanswered: int
    earlier_epoch: int
    peers: list[tuple[PeerProgress, bool]]


@dataclass(frozen=True)
class ClusterStatus:
    """The cluster as this node sees it. `version` is this node's."""

    version: str
    nodes: list[NodeStatus]
    shards: list[ShardStatus]


@dataclass(frozen=True)
class ReportSources:
    """What other parts contribute to a node's report."""

    gateways: Callable[[], list[GatewayStatus]]
    overload_stage: Callable[[], int]
    memory_alarm: Callable[[], bool]
    warnings: Callable[[], Warnings]
    expiry_ms: Mapping[str, int]
    """When the certificates in use expire, by setting."""
    setups: Setups
    expiring_credentials: Callable[[], Sequence[ExpiringCredential]]
    refused_names: Callable[[], Sequence[RefusedName]]


def _status_only(report: NodeReport) -> NodeReport:
    """Return what tells whether a node counts towards a quorum. Health knows such a report by its lack of a setup."""
    return NodeReport(
        version=report.version,
        time_ms=report.time_ms,
        uptime_ms=report.uptime_ms,
        free_bytes=report.free_bytes,
        free_bytes_min=report.free_bytes_min,
        log_bytes=report.log_bytes,
        write_error=report.write_error,
        certificate_expiry_ms={},
        connected_nodes=report.connected_nodes,
        shards=report.shards,
        shards_led=report.shards_led,
        can_sign=False,
        removed=report.removed,
        rejects_new_replicas=report.rejects_new_replicas,
        group_lags=[],
        gateways=[],
        warnings=Warnings(stalled_replicas=report.warnings.stalled_replicas),
        disk=report.disk,
        upgrade=report.upgrade,
    )


class NodeAdmin:
    """Node and shard status use cases."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        settings: ServerSettings,
        group_lags: GroupLags,
        sources: ReportSources,
        *,
        can_sign: bool,
    ) -> None:
        self._sources = sources
        self._cluster = cluster
        self._authorizer = authorizer
        self._group_lags = group_lags
        self._free_bytes_min = settings.free_bytes_min
        self.can_sign = can_sign
        self._admits_anyone = is_public(settings) and not settings.client_certificate_required
        self._started_ns = time.monotonic_ns()
        self._largest_topics = LargestTopics(cluster)
        self._counting = asyncio.Lock()
        self._dead_letters: Sequence[DeadLetterCount] = ()

    async def get_cluster_status(self, principal: Principal) -> ClusterStatus:
        """Return all nodes and shards."""
        shards = [self._shard_status(shard) for shard in self._cluster.shards.values()]
        return ClusterStatus(VERSION, node_statuses(self._cluster), shards)

    async def list_nodes(self, principal: Principal) -> list[NodeStatus]:
        """Return all nodes, sorted by name."""
        return sorted(node_statuses(self._cluster), key=lambda status: status.address.node)[:LISTED_MAX]

    async def get_node(
        self, principal: Principal, node: str = "", *, with_dead_letters: bool = False
    ) -> tuple[NodeStatus, NodeReport | None]:
        """Return the status of a node (default: this one), with a report if it is this one.

        Clients call this to tell nodes apart, so it needs no grant. Without one, the report has only version and times,
        or while the mode is off, what probes and `node ok-to-stop` need.
        """
        check_optional_name(node, "node")
        name = node or self._cluster.node
        found = next((status for status in node_statuses(self._cluster) if status.address.node == name), None)
        if found is None:
            raise Refused(Error.UNKNOWN_NODE, name)
        report = self._node_report() if name == self._cluster.node else None
        if report is not None and not self._authorizer.shows(principal.for_status(), "cluster"):
            times = report.time_ms, report.uptime_ms
            report = NodeReport(report.version, *times, 0, 0, 0, "", {}, [], 0, 0, False, report.removed, False, [], [])
        elif report is not None and not self._authorizer.shows(principal, "cluster"):
            report = _status_only(report)
        elif report is not None:
            report = replace(report, setup=self._setup_for(principal), warnings=self._warnings_for(principal, report))
            if with_dead_letters:
                totals = await self._count_dead_letters()
                report = replace(
                    report,
                    dead_letters=[(each.group, each.messages) for each in totals],
                    dead_letter_topics=[(each.group, each.topic) for each in totals],
                )
            if report.write_error or report.free_bytes < NEARLY_FULL_FACTOR * report.free_bytes_min:
                report = replace(report, largest_topics=await self._largest_topics.find())
        return found, report

    async def list_shards(self, principal: Principal, first_shard: int = 0, limit: int = 0) -> list[ShardReport]:
        """Return the local replicas from `first_shard` on, sorted by shard."""
        check_range(first_shard, 0, SHARDS_MAX - 1, "first_shard")
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        numbers = sorted(shard.number for shard in self._cluster.held() if shard.number >= first_shard)
        reports = []
        for number in numbers[: limit or LIMIT_MAX]:
            reports.append(self._shard_report(self._cluster.shards[number]))
            if len(reports) % SHARDS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return reports

    async def get_shard(self, principal: Principal, number: int) -> ShardReport:
        """Return the local replica of a shard. Raises Refused NOT_LEADER if there is none."""
        check_range(number, 0, SHARDS_MAX - 1, "shard")
        shard = self._cluster.shards.get(number)
        if shard is None:
            raise Refused(Error.UNKNOWN_SHARD, f"shard {number}")
        if not self._cluster.holds(shard):
            raise self._cluster.not_leader(shard)
        return self._shard_report(shard)

    async def _count_dead_letters(self) -> Sequence[DeadLetterCount]:
        """Count dead letters by group. Concurrent callers share one count."""
        before = self._dead_letters
        async with self._counting:
            if self._dead_letters is before:
                counted = await count_dead_letters(self._cluster.led())
                self._dead_letters = totals_by_group(counted)[:GROUPS_COUNTED_MAX]
            return self._dead_letters

    def _warnings_for(self, principal: Principal, report: NodeReport) -> Warnings:
        """Leave out the handlers' errors unless the caller could list the messages that have them."""
        allows = partial(self._authorizer.allows, principal)
        stalled = []
        for each in report.warnings.stalled_consumers:
            may_describe = allows(Action.DESCRIBE, Resource("consumer_group", each.group))
            may_read = may_describe and allows(Action.BROWSE, Resource("topic", each.topic))
            stalled.append(each if may_read else replace(each, error=""))
        return replace(report.warnings, stalled_consumers=stalled)

    def _setup_for(self, principal: Principal) -> NodeSetup:
        setups = self._sources.setups
        may_add_nodes = self._authorizer.allows(principal, Action.CHANGE_NODES, Resource("cluster", ""))
        return replace(setups.describe(), settings=setups.inherited_settings() if may_add_nodes else "")

    def _node_report(self) -> NodeReport:
        host = self._cluster.host
        admits_anyone = self._admits_anyone or any(each.admits_anyone for each in self._sources.gateways())
        stranger = Principal(is_public=True)
        return NodeReport(
            version=VERSION,
            time_ms=self._cluster.wall_ms(),
            uptime_ms=(time.monotonic_ns() - self._started_ns) // 1_000_000,
            free_bytes=host.free_bytes,
            free_bytes_min=self._free_bytes_min,
            log_bytes=host.log_bytes,
            state_bytes=host.state_bytes,
            write_error=clipped(str(host.write_error or ""), TEXT_BYTES_MAX),
            certificate_expiry_ms={
                to: self._sources.expiry_ms[key] for key, to in SHOWN_TO.items() if self._sources.expiry_ms.get(key)
            },
            connected_nodes=sorted(host.connected_peers()),
            shards=len(self._cluster.shards),
            shards_led=len(self._cluster.led()),
            can_sign=self.can_sign,
            removed=host.is_removed,
            rejects_new_replicas=host.rejects_new_replicas,
            group_lags=[replace(lag, age_ms=max(0, lag.age_ms)) for lag in self._group_lags.shown],
            group_lags_unknown=self._cluster.metadata.is_leader and not self._group_lags.is_known,
            gateways=self._sources.gateways(),
            overload_stage=self._sources.overload_stage(),
            memory_alarm=self._sources.memory_alarm(),
            cpu_ms=time.process_time_ns() // 1_000_000,
            is_open=admits_anyone and self._authorizer.allows(stranger, Action.BROWSE, Resource("topic")),
            warnings=replace(
                self._sources.warnings(),
                expiring_credentials=self._sources.expiring_credentials(),
                refused_names=self._sources.refused_names(),
            ),
            disk=host.disk_status,
            upgrade=upgrade_status(self._cluster),
        )

    def _shard_status(self, shard: Shard) -> ShardStatus:
        if not self._cluster.holds(shard):
            return ShardStatus(shard.number, shard.leader, shard.term)
        return ShardStatus(
            shard.number,
            shard.leader,
            shard.term,
            health=clipped(shard.health, TEXT_BYTES_MAX),
            commit_index=shard.commit_index,
            applied_index=shard.applied_index,
            last_index=shard.last_index,
            in_doubt=lookup.in_doubt_total(shard.view),
        )

    def _shard_report(self, shard: Shard) -> ShardReport:
        connected = self._cluster.host.connected_peers()
        oldest = lookup.halves(shard.view, (0, 0), in_doubt_only=True, limit=1)
        return ShardReport(
            status=self._shard_status(shard),
            leads=shard.is_leader,
            voters=shard.voters,
            learners=shard.learners,
            base_index=shard.base_index,
            waiting_bytes=shard.waiting_bytes,
            oldest_in_doubt_time_ms=oldest[0].prepared_ms if oldest else 0,
            time_ms=shard.clock_ms,
            unanswered=lookup.unanswered_total(shard.view),
            earlier_epoch=inherited_total(shard.view),
            peers=[(peer, peer.member in connected) for peer in shard.peer_progress()],
        )


def node_statuses(cluster: Cluster) -> list[NodeStatus]:
    """Return the status of every node."""
    connected = reachable_nodes(cluster)
    registered = {info.name: info for info in lookup.nodes(cluster.metadata.view)}
    return [
        NodeStatus(
            address, address.node in connected, registered.get(address.node), address.node in cluster.layout.drained
        )
        for address in cluster.nodes
    ]
