"""The methods of `tally.admin` that report on the cluster, its nodes and its shards, and what they return."""

import time
from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Literal

from tallymq._shared.cluster.health import CHECKS, CHECKS_OF_STATUS, NOTICE, PROBLEM, Finding, Health, examine
from tallymq._shared.cluster.stopping import obstacles
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq._shared.cluster.upgrade import last_old_node_notices
from tallymq._shared.cluster.zones import ZoneLoss
from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read, read_all, result
from tallymq.exceptions import ConfigurationError, Unavailable, refusal_error
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.refusals import Error
from tallymq.types import utc_time

EVIDENCE_S_MAX, EVIDENCE_PAUSE_S = 10.0, 0.5
"""How long `ok_to_stop` waits for the remaining voters to show progress, and its pause between surveys."""


@result
class NodeStatus:
    """A node, as another knows it.

    Attributes:
        node: Its name.
        client_address: Where clients connect.
        peer_address: Where other nodes connect.
        connected: Whether the node that answered is connected to it, or is it.
        zone: Its failure domain.
        stage: None if it is not registered yet.
        drained: Whether an operator keeps leadership off it.

    Example:
        for status in tally.admin.cluster_status().nodes:
            print(status.node, status.connected)
    """

    node: str
    client_address: str | None
    peer_address: str | None
    connected: bool
    zone: str | None
    stage: Literal["waiting", "joined", "leaving", "removed", "unknown"] | None
    drained: bool


@result
class ShardStatus:
    """A shard, as one node knows it. A node without a replica knows only the leader, and gives 0 for the rest.

    Attributes:
        shard: Its number.
        leader: The node that leads it; None if that is unknown.
        term: The Raft term.
        commit_index: The highest index that is known to be stored on a majority.
        applied_index: The highest index that was applied.
        last_index: The last index in the log.
        in_doubt: Transactions in doubt.
        health: "ok", or why the shard is not served.

    Example:
        for status in tally.admin.cluster_status().shards:
            print(status.shard, status.leader)
    """

    shard: int
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    last_index: int
    in_doubt: int
    health: str


@result
class ClusterStatus:
    """The cluster, as one node sees it.

    Attributes:
        cluster: Its name.
        node: The node that answered.
        version: That node's software version.
        nodes: All nodes.
        shards: All shards.

    Example:
        status = tally.admin.cluster_status()
        print(status.cluster, status.version)
    """

    cluster: str
    node: str
    version: str
    nodes: tuple[NodeStatus, ...]
    shards: tuple[ShardStatus, ...]


@result
class ClusterHealth:
    """What is wrong with the cluster, according to all its nodes.

    Attributes:
        healthy: Whether no finding is a problem: an outage, or one failure away from one.
        cluster: Its name.
        time: When the nodes were asked.
        nodes: Its nodes.
        nodes_answering: How many of them answered.
        shards: Its shards.
        shards_led: How many of them have a leader that answered.
        spare_nodes: How many more nodes may fail before one of `tightest_shards` stops.
        tightest_shards: The shards with the fewest voters to spare.
        zones: What the loss of each zone would take.
        in_doubt: Transactions in doubt.
        oldest_in_doubt: The age of the oldest of them.
        checks: The worst result of each check: "ok", "notice" or "problem". A check that the caller lacks the grant
            to complete is never "ok".
        findings: What is wrong and what to do, problems first.

    Example:
        health = tally.admin.cluster_health()
        print(health.healthy, health.spare_nodes)
    """

    healthy: bool
    cluster: str
    time: datetime
    nodes: int
    nodes_answering: int
    shards: int
    shards_led: int
    spare_nodes: int
    tightest_shards: tuple[int, ...]
    zones: tuple[ZoneLoss, ...]
    in_doubt: int
    oldest_in_doubt: timedelta
    checks: dict[str, str]
    findings: tuple[Finding, ...]


@result
class StopCheck:
    """Whether nodes may be stopped now.

    Attributes:
        ok: Whether every shard in which they vote is known to keep a healthy majority without them.
        nodes: The nodes that were asked about, sorted.
        reasons: Why not. `check` is "quorum" if too few voters are healthy, "redundancy" if the shards have too few
            voters even when all are healthy, and "unknown" if the answer could not be found out.
        warnings: What to know first, without changing `ok`. `check` is "upgrade" if these are the last nodes of an
            earlier version, and no node holds the upgrade.

    Example:
        check = tally.admin.ok_to_stop(["node-2"])
        print(check.ok, check.reasons)
    """

    ok: bool
    nodes: tuple[str, ...]
    reasons: tuple[Finding, ...]
    warnings: tuple[Finding, ...] = ()


@result
class Certificate:
    """A certificate of a node.

    Attributes:
        shown_to: "peers" or "clients".
        end_time: The earliest expiry in its chain.

    Example:
        if report := tally.admin.describe_node("node-2").report:
            for certificate in report.certificates:
                print(certificate.shown_to, certificate.end_time)
    """

    shown_to: str
    end_time: datetime


@result
class Gateway:
    """A server without data, which forwards calls to the nodes.

    Attributes:
        gateway: Its name.
        client_address: The address of its gRPC port.
        http_address: The address of its HTTP port.
        version: Its software version.
        uptime: How long it has run.

    Example:
        if report := tally.admin.describe_node("node-2").report:
            for gateway in report.gateways:
                print(gateway.gateway, gateway.client_address)
    """

    gateway: str
    client_address: str
    http_address: str
    version: str
    uptime: timedelta


@result
class NodeReport:
    """What a node says about itself.

    Attributes:
        version: Its software version.
        time: Its wall clock.
        uptime: How long it has run.
        shards_led: How many shards it leads.
        free_bytes: The free space on its disk.
        free_bytes_min: It rejects writes below this much free space.
        disk_full: The time until then, if the free space is falling.
        log_bytes: The size of its log files.
        refusal: Why it rejects writes now, if it does.
        overload_stage: 0 without overload. At 1 it slows backlog reads, at 2 it sheds bulk topics, at 3 normal ones.
            It is 3 during the memory alarm too.
        connected_nodes: The nodes that it is connected to.
        admits: Whether a new machine can join through it.
        certificates: The certificates that it presents.
        gateways: The gateways that are linked to it.

    Example:
        if report := tally.admin.describe_node("node-2").report:
            print(report.version, report.free_bytes)
    """

    version: str
    time: datetime
    uptime: timedelta
    shards_led: int
    free_bytes: int
    free_bytes_min: int
    disk_full: timedelta | None
    log_bytes: int
    refusal: str | None
    overload_stage: int
    connected_nodes: tuple[str, ...]
    admits: bool
    certificates: tuple[Certificate, ...]
    gateways: tuple[Gateway, ...]


@result
class Node:
    """A node of the cluster.

    Attributes:
        name: Its name.
        status: What the other nodes know of it.
        report: What it says itself; None if it does not answer.
        silent_because: Why it does not answer.

    Example:
        for node in tally.admin.list_nodes():
            print(node.name, node.silent_because)
    """

    name: str
    status: NodeStatus | None
    report: NodeReport | None
    silent_because: str | None


@result
class ReplicaProgress:
    """Another node's replica, as the shard's leader sees it.

    Attributes:
        node: The node.
        connected: Whether the leader is connected to it.
        synced_index: Its match index.
        behind_entries: How many entries it lacks.
        silent: The time since the leader last heard from it.
        waits_for_snapshot: Whether it needs entries that the leader has compacted.

    Example:
        for peer in tally.admin.describe_replica(0, "node-2").peers:
            print(peer.node, peer.behind_entries)
    """

    node: str
    connected: bool
    synced_index: int
    behind_entries: int
    silent: timedelta
    waits_for_snapshot: bool


@result
class Replica:
    """One node's replica of a shard.

    Attributes:
        node: The node.
        status: The shard's leader and the replica's indexes.
        leads: Whether it is the leader.
        voters: The voting members.
        learners: The other members.
        base_index: The highest index that was compacted out of its log.
        waiting_bytes: The size of the proposals that wait to be appended.
        oldest_in_doubt_time: When the oldest transaction in doubt was prepared.
        peers: On the leader, the other replicas.

    Example:
        replica = tally.admin.describe_replica(0, "node-2")
        print(replica.leads, replica.voters)
    """

    node: str
    status: ShardStatus
    leads: bool
    voters: tuple[str, ...]
    learners: tuple[str, ...]
    base_index: int
    waiting_bytes: int
    oldest_in_doubt_time: datetime | None
    peers: tuple[ReplicaProgress, ...]


@result
class HistorySample:
    """What a node did during about ten seconds, and its state at the end. Messages count on their leader.

    Attributes:
        time: When the interval ended.
        interval: Its length.
        stored: Messages and half messages stored.
        prepared: The half messages among them.
        stored_bytes: Their size.
        acknowledged: Messages that consumers acknowledged.
        failed: Messages that consumers negatively acknowledged.
        write_p50_us: The median time from proposing a frame until it was applied.
        write_p99_us: The 99th percentile of that time.
        in_doubt: Transactions in doubt.
        dead_letters: Dead letters, as last counted.
        lag_messages: On the leader of shard 0, the lag of all groups.
        lag: On the leader of shard 0, the oldest lag.
        free_bytes: The free space on its disk.
        log_bytes: The size of its log files.
        cpu: The CPU time of its process.
        loop_cpu: The part of it on the event loop, which can use one core at most.

    Example:
        for sample in tally.admin.node_histories()["node-1"]:
            print(sample.time, sample.write_p99_us)
    """

    time: datetime
    interval: timedelta
    stored: int
    prepared: int
    stored_bytes: int
    acknowledged: int
    failed: int
    write_p50_us: int
    write_p99_us: int
    in_doubt: int
    dead_letters: int
    lag_messages: int
    lag: timedelta
    free_bytes: int
    log_bytes: int
    cpu: timedelta
    loop_cpu: timedelta


@result
class ProducerFlow:
    """Messages from a producer group to a topic.

    Attributes:
        group: The group; None for publishers that name none.
        topic: The topic.
        stored_per_minute: Messages and half messages stored.

    Example:
        for flow in tally.admin.node_flows()["node-1"].producers:
            print(flow.topic, flow.stored_per_minute)
    """

    group: str | None
    topic: str
    stored_per_minute: int


@result
class ConsumerFlow:
    """Messages from a topic to a consumer group.

    Attributes:
        group: The group.
        topic: The topic.
        acknowledged_per_minute: Messages acknowledged.
        failed_per_minute: Messages negatively acknowledged.
        dead_letters: Its dead letters, as last counted.

    Example:
        for flow in tally.admin.node_flows()["node-1"].consumers:
            print(flow.group, flow.acknowledged_per_minute)
    """

    group: str
    topic: str
    acknowledged_per_minute: int
    failed_per_minute: int
    dead_letters: int


@result
class Flows:
    """The rates of the last 20 to 30 seconds, on the shards that one node leads.

    Attributes:
        producers: Those that stored a message in the last hour.
        consumers: Those with a position on a queue.

    Example:
        for flows in tally.admin.node_flows().values():
            print(flows.producers, flows.consumers)
    """

    producers: tuple[ProducerFlow, ...]
    consumers: tuple[ConsumerFlow, ...]


class ClusterOperations(Caller):
    """The part of `Operations` that reports on the cluster."""

    @operation
    async def cluster_status(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Ask one node how it sees the cluster.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            Its view of the nodes and shards.

        Example:
            leaders = {shard.shard: shard.leader for shard in tally.admin.cluster_status().shards}
        """
        return read(ClusterStatus, await self._call(pb.GetClusterStatusRequest(), pb.GetClusterStatusReply, timeout_s))

    @operation
    async def cluster_health(self, *, timeout_s: float | None = None) -> ClusterHealth:
        """Ask every node, and report what is wrong and what to do.

        Args:
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The findings. A node that does not answer is one of them.

        Raises:
            Unavailable: No node answers.

        Example:
            for finding in tally.admin.cluster_health().findings:
                print(finding.severity, finding.message, finding.action)
        """
        cluster = await self._survey(timeout_s)
        now_ms = time.time_ns() // 1_000_000
        return health_of(cluster, examine(cluster, await self._count_dead_letters(cluster, timeout_s), now_ms), now_ms)

    @operation
    async def ok_to_stop(self, nodes: Sequence[str], *, timeout_s: float | None = None) -> StopCheck:
        """Find out whether these nodes may be stopped together now, without stopping any shard.

        The call waits, for ten seconds at most, until the remaining voters have synced their disks and caught up. The
        answer reserves nothing, so ask again before each stop.

        Args:
            nodes: The names of the nodes.
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The answer, which is no if it cannot be found out.

        Raises:
            UnknownNode: The cluster has no such node.
            Unavailable: No node answers.

        Example:
            for reason in tally.admin.ok_to_stop(["node-2"]).reasons:
                print(reason.message, reason.action)
        """
        if isinstance(nodes, str) or not nodes:
            raise ConfigurationError("nodes is a list of one or more names.")
        first = latest = await self._survey(timeout_s)
        stopping = {first.node(name).node for name in nodes}
        deadline_s = time.monotonic() + EVIDENCE_S_MAX
        reasons = obstacles(stopping, latest)
        while not reasons and (unproven := obstacles(stopping, latest, since=first)):
            if time.monotonic() >= deadline_s:
                reasons = unproven
                break
            await self._pause(EVIDENCE_PAUSE_S)
            latest = await self._survey(timeout_s)
            reasons = obstacles(stopping, latest)
        warnings = tuple(Finding(check, NOTICE, *rest) for check, *rest in last_old_node_notices(stopping, latest))
        return StopCheck(ok=not reasons, nodes=tuple(sorted(stopping)), reasons=tuple(reasons), warnings=warnings)

    @operation
    async def list_nodes(self, *, timeout_s: float | None = None) -> list[Node]:
        """Ask every node about itself.

        Args:
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            All nodes, sorted by name, also those that do not answer.

        Raises:
            Unavailable: No node answers.

        Example:
            down = [node.name for node in tally.admin.list_nodes() if node.report is None]
        """
        cluster = await self._survey(timeout_s)
        return [_node_of(answer, cluster) for answer in cluster.answers]

    @operation
    async def describe_node(self, name: str, *, timeout_s: float | None = None) -> Node:
        """Describe a node.

        Args:
            name: The node.
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The node, without a report if it does not answer.

        Raises:
            UnknownNode: The cluster has no such node.

        Example:
            print(tally.admin.describe_node("node-2").report)
        """
        cluster = await self._survey(timeout_s)
        return _node_of(cluster.node(name), cluster)

    @operation
    async def list_shards(self, *, timeout_s: float | None = None) -> list[Replica]:
        """List the shards, as their leaders see them.

        Args:
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            For each shard its leader or, if that does not answer, its most advanced replica that does.

        Example:
            leaderless = [each.status.shard for each in tally.admin.list_shards() if not each.leads]
        """
        cluster = await self._survey(timeout_s)
        return [read(Replica, report, node=at.node) for at, report in map(cluster.foremost, cluster.shard_numbers)]

    @operation
    async def describe_replica(self, shard: int, node: str, *, timeout_s: float | None = None) -> Replica:
        """Describe one node's replica of a shard.

        Args:
            shard: The shard.
            node: The node.
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The replica.

        Raises:
            UnknownNode: The cluster has no such node.
            UnknownShard: The node has no replica of that shard.
            Unavailable: The node does not answer.

        Example:
            print(tally.admin.describe_replica(0, "node-2").status.applied_index)
        """
        request, at = built(pb.GetShardRequest, shard=shard), (await self._survey(timeout_s)).node(node)
        if at.silent:
            raise Unavailable(f"{node} does not answer: {at.silent}.")
        if at.shard(shard) is None:
            raise refusal_error(Error.UNKNOWN_SHARD, f"{node} has no replica of shard {shard}.")
        return read(Replica, (await self._nodes(timeout_s).ask(at, request, pb.GetShardReply)).shard, node=node)

    @operation
    async def node_histories(self, *, limit: int = 0, timeout_s: float | None = None) -> dict[str, list[HistorySample]]:
        """Read the last hour of every node. A restart discards a node's samples.

        Args:
            limit: Only this many of the latest samples, up to 360.
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The samples of each node that answers, oldest first.

        Example:
            stored = sum(each.stored for samples in tally.admin.node_histories().values() for each in samples)
        """
        check_count("limit", limit, 0, 360)
        return await self._histories(await self._survey(timeout_s), limit, timeout_s)

    async def _histories(self, cluster: Survey, limit: int, timeout_s: float | None) -> dict[str, list[HistorySample]]:
        replies = await self._nodes(timeout_s).ask_all(cluster, pb.GetHistoryRequest(limit=limit), pb.GetHistoryReply)
        return {node: read_all(HistorySample, reply.samples) for node, reply in replies.items()}

    @operation
    async def node_flows(self, *, timeout_s: float | None = None) -> dict[str, Flows]:
        """Read the present rates by group and topic. Add up the nodes' rates for those of the cluster.

        Args:
            timeout_s: Overrides the client's timeout, for each query, up to 5 s.

        Returns:
            The flows of each node that answers.

        Example:
            producers = [each for flows in tally.admin.node_flows().values() for each in flows.producers]
        """
        cluster = await self._survey(timeout_s)
        replies = await self._nodes(timeout_s).ask_all(cluster, pb.GetFlowsRequest(), pb.GetFlowsReply)
        return {node: read(Flows, reply) for node, reply in replies.items()}

    async def _count_dead_letters(self, cluster: Survey, timeout_s: float | None) -> Counter[tuple[str, str]] | None:
        """Return the counts by group and main topic from the shard leaders; None if one of them does not report it."""
        if cluster.shards_led < cluster.shard_count:
            return None
        request = pb.GetNodeRequest(counts_dead_letters=True)
        replies = (await self._nodes(timeout_s).ask_all(cluster, request, pb.GetNodeReply)).values()
        counted = [reply.report.dead_letters for reply in replies if reply.report.HasField("dead_letters")]
        found = Counter[tuple[str, str]]()
        for counts in counted:
            found.update({(each.group, each.topic): each.messages for each in counts.groups})
        return found if len(counted) == len(cluster.responding) else None


def health_of(cluster: Survey, health: Health, now_ms: int) -> ClusterHealth:
    """Return the result of the health checks on a survey."""
    complete = CHECKS_OF_STATUS if cluster.is_status_only else CHECKS
    checks = {check: "ok" if check in complete else NOTICE for check in CHECKS}
    for finding in health.findings:
        checks[finding.check] = PROBLEM if checks[finding.check] == PROBLEM else finding.severity
    return ClusterHealth(
        healthy=health.is_healthy,
        cluster=cluster.cluster,
        time=utc_time(now_ms),
        nodes=len(cluster.answers),
        nodes_answering=len(cluster.responding),
        shards=cluster.shard_count,
        shards_led=cluster.shards_led,
        spare_nodes=health.spare_nodes,
        tightest_shards=tuple(health.tightest_shards),
        zones=tuple(health.zones),
        in_doubt=health.in_doubt,
        oldest_in_doubt=timedelta(milliseconds=health.oldest_in_doubt_ms),
        checks=checks,
        findings=tuple(health.findings),
    )


def _node_of(answer: Answer, cluster: Survey) -> Node:
    status = cluster.addresses.get(answer.node)
    return Node(
        name=answer.node,
        status=None if status is None else read(NodeStatus, status),
        report=None if answer.silent else read(NodeReport, answer.report),
        silent_because=answer.silent or None,
    )
