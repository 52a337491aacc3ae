"""The health checks over a survey of the cluster. Pure, so that they can be tested without one.

A *problem* is an outage, or one failure away from an outage. A *notice* can wait.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from tallymq._base.dead_letter_counts import totals_by_group
from tallymq._base.formats import counted, duration_text, size_text, time_text
from tallymq._shared.cluster.credentials import credential_notices
from tallymq._shared.cluster.damage import damaged_nodes, needs_recovery, recovery_advice
from tallymq._shared.cluster.links import cut_gateway_texts, cut_gateways, missing_link_texts, unlinked_peers
from tallymq._shared.cluster.node_states import node_state_notices
from tallymq._shared.cluster.refused_names import refused_name_notices
from tallymq._shared.cluster.setup import NAME_OTHERS, setup_notices
from tallymq._shared.cluster.shard_time import clocks_off, shards_off
from tallymq._shared.cluster.space import contents, is_full, space_advice
from tallymq._shared.cluster.stalls import NAMED_MAX, stall_notices, unread_topics
from tallymq._shared.cluster.survey import Answer, Survey, shards_text
from tallymq._shared.cluster.uneven_load import uneven_load_notices
from tallymq._shared.cluster.upgrade import release_order, upgrade_notices
from tallymq._shared.cluster.zones import ZoneLoss, zone_losses, zone_notices
from tallymq.proto import admin_pb2 as admin

PROBLEM, NOTICE = "problem", "notice"
BEHIND_ENTRIES_MAX = 1_000
"""How far a replica may lag; under load some entries are always in flight."""
IN_DOUBT_MS_MAX = 10 * 60_000
GROUP_BEHIND_MS_MAX = 15 * 60_000
"""The same threshold as the alert TallyMQGroupBehind."""
STALLED_MS_MAX = 5 * 60_000
"""The same threshold as the alerts TallyMQProducerGroupSilent and TallyMQGroupWithoutConsumers."""
HANDLER_CONFLICT_MS_MAX = 10 * 60_000
"""Until then, different handlers in one group are a notice, so that a deployment that checks health can finish."""
DISK_FULL_MS_MIN = 6 * 3_600_000
"""The same threshold as the alert TallyMQDiskFilling."""
SLOW_SYNC_MS, UNUSABLE_SYNC_MS, HUNG_SYNC_MS = 150, 500, 5_000
"""A node gives up leadership at the first. The others are those of the alerts TallyMQDiskSlow and TallyMQDiskHung."""
CLOCKS_APART_MS_MAX = 1_000
CERTIFICATE_MS_MIN = 14 * 86_400_000
FREE_SPACE_FACTOR = 2
"""A disk is nearly full below this multiple of the free space at which writes are rejected."""
CHECKS = (
    "nodes", "leaders", "copies", "quorum", "zones", "disks", "transactions", "dead_letters", "groups", "clocks",
    "certificates", "load", "access",
)  # fmt: skip
CHECKS_OF_STATUS = ("leaders", "copies", "quorum", "clocks")
"""The checks that are complete even if the nodes show only their status."""


@dataclass(frozen=True)
class Finding:
    """One problem or notice: what is wrong, and what to do.

    Example:
        for finding in tally.admin.cluster_health().findings:
            print(finding.severity, finding.message, finding.action)
    """

    check: str
    severity: str
    subject: str
    message: str
    action: str


@dataclass
class Health:
    """The result. `spare_nodes` is how many more nodes may fail before one of `tightest_shards` stops."""

    findings: list[Finding] = field(default_factory=list)
    spare_nodes: int = 0
    tightest_shards: list[int] = field(default_factory=list)
    zones: list[ZoneLoss] = field(default_factory=list)
    in_doubt: int = 0
    unanswered: int = 0
    oldest_in_doubt_ms: int = 0

    @property
    def is_healthy(self) -> bool:
        """Whether there is no problem."""
        return all(finding.severity != PROBLEM for finding in self.findings)


def examine(cluster_view: Survey, dead_letters: Mapping[tuple[str, str], int] | None, now_ms: int) -> Health:
    """Run all checks. `dead_letters` are counts by group and topic, or None if unknown; `now_ms` is Unix time."""
    health = Health()
    spare = {number: _spare_voters(number, cluster_view) for number in cluster_view.shard_numbers}
    # A shard without a leader has nothing to spare: its healthy replicas may not reach each other.
    to_lose = {number: left if cluster_view.leader(number) else min(left, 0) for number, left in spare.items()}
    least = min(to_lose.values(), default=0)
    health.spare_nodes = max(0, least)
    health.tightest_shards = [number for number, left in to_lose.items() if left == least]
    to_recover = {number for number in spare if needs_recovery(number, cluster_view)}
    health.findings.extend(_unreachable(cluster_view))
    health.findings.extend(_nodes(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in stall_notices(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in upgrade_notices(cluster_view))
    health.findings.extend(_damaged_majority(cluster_view, sorted(to_recover)))
    health.findings.extend(_leaders(cluster_view, to_recover))
    health.findings.extend(_replicas(cluster_view, to_recover))
    health.findings.extend(
        _quorum(cluster_view, {number: spare[number] for number in spare if number not in to_recover})
    )
    health.zones = zone_losses(cluster_view, {number: _voters(number, cluster_view) for number in spare})
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in zone_notices(cluster_view, health.zones))
    health.findings.extend(_disks(cluster_view))
    health.findings.extend(_slow_disks(cluster_view))
    health.findings.extend(_stalled_replicas(cluster_view))
    health.findings.extend(_blocked_keys(cluster_view))
    health.findings.extend(_transactions(cluster_view, health))
    health.findings.extend(_silent_producers(cluster_view))
    if not cluster_view.is_status_only:
        health.findings.extend(_dead_letters(dead_letters, cluster_view))
    health.findings.extend(_groups(cluster_view))
    health.findings.extend(_idle_consumers(cluster_view))
    health.findings.extend(_unprotected_groups(cluster_view))
    health.findings.extend(_unreceived_topics(cluster_view))
    health.findings.extend(_handler_conflicts(cluster_view))
    health.findings.extend(_database_conflicts(cluster_view))
    health.findings.extend(_load(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in node_state_notices(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in uneven_load_notices(cluster_view))
    health.findings.extend(_clocks(cluster_view))
    health.findings.extend(_shard_times(cluster_view))
    health.findings.extend(_certificates(cluster_view, now_ms))
    health.findings.extend(_access(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in refused_name_notices(cluster_view))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in credential_notices(cluster_view, now_ms))
    health.findings.extend(Finding(check, NOTICE, *rest) for check, *rest in setup_notices(cluster_view, now_ms))
    health.findings.sort(key=lambda finding: finding.severity != PROBLEM)
    return health


def _unreachable(cluster_view: Survey) -> Iterator[Finding]:
    """Report the nodes that a gateway does not reach, and then those that do not answer, perhaps for that reason."""
    gateways = cut_gateways(cluster_view)
    for (gateway, address), nodes in gateways.items():
        yield Finding("nodes", PROBLEM, gateway, *cut_gateway_texts(gateway, address, nodes, cluster_view))
    for answer in cluster_view.answers:
        if answer.silent:
            action = "Start it, or see its log and the network to it."
            if any(answer.node in nodes for nodes in gateways.values()):
                action = "It runs, but a gateway has no link to it. Ask another server before you act on what follows."
            yield Finding("nodes", PROBLEM, answer.node, f"{answer.node} does not answer: {answer.silent}.", action)


def _nodes(cluster_view: Survey) -> Iterator[Finding]:
    for other in cluster_view.foreign:
        if other.silent and other.node:
            message = f"{other.node} is running, but does not answer at its address {other.address}: {other.silent}."
            action = "Look for a firewall or a network policy that blocks this port, perhaps for clients too."
            yield Finding("nodes", PROBLEM, other.address, message, action)
            continue
        what = (
            f"{other.address} was asked and does not answer: {other.silent}."
            if other.silent
            else f"{other.address} is {other.node} of another cluster, {other.cluster!r}."
        )
        yield Finding("nodes", PROBLEM, other.address, what, "Correct --server, or the node's setting `cluster`.")
    for gone in cluster_view.removed:
        message = f"{gone.node} was removed from the cluster, and still runs at {gone.address}."
        yield Finding("nodes", NOTICE, gone.node, message, f"Stop it, and {NAME_OTHERS}")
    for answer in cluster_view.responding:
        if unlinked_peers(answer, cluster_view):
            yield Finding("nodes", PROBLEM, answer.node, *missing_link_texts(answer, cluster_view))
    if len({tuple(sorted(status.node for status in answer.nodes)) for answer in cluster_view.responding}) > 1:
        message = "The nodes do not agree on who belongs to the cluster."
        advice = "Retry in a few seconds: shard 0 replicates membership. If it persists, see `tallymq shard show 0`."
        yield Finding("nodes", PROBLEM, cluster_view.cluster, message, advice)
    versions = sorted({answer.report.version for answer in cluster_view.responding}, key=release_order)
    if len(versions) > 1:
        message = f"The nodes run different versions: {', '.join(versions)}."
        yield Finding("nodes", NOTICE, cluster_view.cluster, message, "Bring all to one version, a node at a time.")


def _damaged_majority(cluster_view: Survey, numbers: Sequence[int]) -> Iterator[Finding]:
    """Report the shards that need a recovery. The usual advice on leaders and quorums does not apply to them."""
    if numbers:
        subject = shards_text(numbers)
        message = f"No leader for {subject}: nothing can be written there."
        yield Finding("leaders", PROBLEM, subject, message, "The intact replicas are too few to elect one.")
        nodes = ", ".join(sorted({node for number in numbers for node in damaged_nodes(number, cluster_view)}))
        message = f"Damage on {nodes} has left {subject} without a majority of intact replicas."
        yield Finding("quorum", PROBLEM, subject, message, recovery_advice(cluster_view))


def _leaders(cluster_view: Survey, to_recover: Container[int]) -> Iterator[Finding]:
    missing, differing = [], []
    for number in cluster_view.shard_numbers:
        if number in to_recover:
            continue
        leader = cluster_view.leader(number)
        if leader is None:
            missing.append(number)
        elif any(replica.status.leader != leader[0].node for _, replica in cluster_view.replicas(number)):
            differing.append(number)
    if missing:
        message = f"No leader for {shards_text(missing)}: nothing can be written there."
        action = "Bring back the nodes that do not answer; an election takes about two seconds, then retry."
        yield Finding("leaders", PROBLEM, shards_text(missing), message, action)
    if differing:
        message = f"The nodes do not agree on who leads {shards_text(differing)}."
        action = "Retry in a few seconds; if it persists, check the network between the nodes."
        yield Finding("leaders", PROBLEM, shards_text(differing), message, action)


def _replicas(cluster_view: Survey, to_recover: Container[int]) -> Iterator[Finding]:
    unhealthy: dict[tuple[str, str], list[int]] = defaultdict(list)
    late: dict[str, list[int]] = defaultdict(list)
    most: dict[str, int] = defaultdict(int)
    for number in cluster_view.shard_numbers:
        for answer, replica in cluster_view.replicas(number):
            if replica.status.health != "ok":
                unhealthy[answer.node, replica.status.health].append(number)
            if (entries := _behind(number, answer, cluster_view)) > BEHIND_ENTRIES_MAX:
                late[answer.node].append(number)
                most[answer.node] = max(most[answer.node], entries)
    for (node, reason), numbers in unhealthy.items():
        message = f"{node} does not serve {shards_text(numbers)}: {reason.rstrip('.')}."
        action = f"See the log of {node}; the other replicas keep serving."
        if any(number in to_recover for number in numbers):
            action = f"Keep the data directory of {node}: the recovery needs it."
        elif waiting := [number for number in numbers if cluster_view.leader(number) is None]:
            action = (
                f"So that no acknowledged write is lost, the election for {shards_text(waiting)} waits for a "
                f"majority of intact replicas: start the other nodes, and see the log of {node}."
            )
        yield Finding("copies", PROBLEM, node, message, action)
    for node, numbers in late.items():
        message = f"{node} is behind in {shards_text(numbers)}, by up to {most[node]:,} entries."
        action = "Wait while it catches up; if the number does not fall, look at its disk and its network."
        yield Finding("copies", PROBLEM, node, message, action)


def _behind(number: int, answer: Answer, cluster_view: Survey) -> int:
    """Return how many entries a node's replica lacks, in its log or in its applied state."""
    replica = answer.shard(number)
    if replica is None:
        return 0
    unapplied = max(0, replica.status.majority_index - replica.status.applied_index)
    leader = cluster_view.leader(number)
    entries_behind = [peer.behind_entries for peer in leader[1].peers if peer.node == answer.node] if leader else []
    return max([unapplied, *entries_behind])


def _stalled_replicas(cluster_view: Survey) -> Iterator[Finding]:
    """Report them by node. That a node does not answer is a finding of its own."""
    for answer in cluster_view.responding:
        if stalled := cluster_view.stalled_ms.get(answer.node):
            duration = duration_text(max(stalled.values()) // 1_000 * 1_000)
            message = f"{answer.node} has made no progress in {shards_text(sorted(stalled))} for {duration}."
            action = "It has entries to store or apply: look at its disk, its log and the network to the leader."
            yield Finding("copies", PROBLEM, answer.node, message, action)


def flaw_of(number: int, answer: Answer, cluster_view: Survey) -> str:
    """Return why a voter does not count towards a shard's quorum, as the rest of a sentence; "" if it counts."""
    replica, leader = answer.shard(number), cluster_view.leader(number)
    if answer.silent:
        return "does not answer"
    if replica is None:
        return "has no replica yet"
    flaws = {
        f"does not serve ({replica.status.health})": replica.status.health != "ok",
        "refuses writes": answer.report.refusal,
        "has a hung disk": answer.report.disk.pending_sync_ms >= HUNG_SYNC_MS,
        "has a slow disk": answer.report.disk.sync_ms >= UNUSABLE_SYNC_MS,
        "is cut off from the leader": leader and answer.node not in (leader[0].node, *leader[0].report.connected_nodes),
        "makes no progress": number in cluster_view.stalled_ms.get(answer.node, ()),
        "lags behind": _behind(number, answer, cluster_view) > BEHIND_ENTRIES_MAX,
    }
    return next((flaw for flaw, is_found in flaws.items() if is_found), "")


def _spare_voters(number: int, cluster_view: Survey) -> int:
    """Return how many more voters a shard may lose; negative if it has lost too many."""
    voters = _voters(number, cluster_view)
    healthy = [each for each in cluster_view.answers if each.node in voters and not flaw_of(number, each, cluster_view)]
    return len(healthy) - (len(voters) // 2 + 1)


def _voters(number: int, cluster_view: Survey) -> set[str]:
    leader = cluster_view.leader(number)
    return set((leader[1] if leader else cluster_view.replicas(number)[0][1]).voters)


def _quorum(cluster_view: Survey, spare: Mapping[int, int]) -> Iterator[Finding]:
    full_nodes = {answer.node for answer in cluster_view.responding if is_full(answer.report)}
    stopped = [number for number, left in spare.items() if left < 0]
    lost = [number for number in stopped if spare[number] + len(full_nodes & _voters(number, cluster_view)) < 0]
    if full := [number for number in stopped if number not in lost]:
        message = f"Fewer than a majority of the voters of {shards_text(full)} are healthy, because disks are full."
        yield Finding("quorum", PROBLEM, shards_text(full), message, "A full disk loses no data: free space on it.")
    at_risk = [number for number, left in spare.items() if left == 0]
    if lost:
        message = f"Fewer than a majority of the voters of {shards_text(lost)} are healthy."
        action = (
            "Bring nodes back, or let those that are behind catch up, before anything else. If most of their disks are "
            "lost for good, run `tallymqd recover` on a survivor: docs/runbooks/lost-majority.md."
        )
        yield Finding("quorum", PROBLEM, shards_text(lost), message, action)
    if at_risk:
        voters = min(len(replica.voters) for number in at_risk for _, replica in cluster_view.replicas(number))
        message = f"If one more node is lost, {shards_text(at_risk)} cannot be written."
        by_design = voters < 3
        action = (
            "A cluster of three nodes tolerates the loss of one."
            if by_design
            else "Repair the nodes that do not answer, lag behind, have a full or slow disk, or are cut off."
        )
        yield Finding("quorum", NOTICE if by_design else PROBLEM, shards_text(at_risk), message, action)


def _disks(cluster_view: Survey) -> Iterator[Finding]:
    # Only a topic's leaders know that it waits for a receiver, and a node with a full disk leads little.
    unreceived = {topic for answer in cluster_view.responding for topic in answer.report.unreceived_topics}
    for answer in cluster_view.responding:
        report, node = answer.report, answer.node
        if report.refusal:
            message = f"{node} refuses writes: {report.refusal.rstrip('.')}."
            if awaited := _new_replicas(node, cluster_view):
                message += f" New replicas of {shards_text(awaited)} wait for disk space there."
            message += contents(report, unreceived)
            yield Finding("disks", PROBLEM, node, message, space_advice(report, unreceived))
        elif 0 < report.free_bytes < FREE_SPACE_FACTOR * report.free_bytes_min:
            message = (
                f"The disk of {node} is nearly full: {size_text(report.free_bytes)} free, "
                f"writes are refused below {size_text(report.free_bytes_min)}."
            )
            message += contents(report, unreceived)
            yield Finding("disks", PROBLEM, node, message, space_advice(report, unreceived))
        elif report.refuses_copies and (awaited := _new_replicas(node, cluster_view)):
            message = f"New replicas of {shards_text(awaited)} wait for disk space on {node}."
            yield Finding("disks", NOTICE, node, message, "Free disk space, or give it a larger disk.")
        elif report.HasField("disk_full_ms") and report.disk_full_ms < DISK_FULL_MS_MIN:
            left = duration_text(max(report.disk_full_ms // 60_000, 1) * 60_000)
            message = f"The disk of {node} is filling: at the last hour's trend, it refuses writes in about {left}."
            action = "Give it a larger disk, or shorten a retention: `tallymq topic update NAME --retention DURATION`."
            yield Finding("disks", NOTICE, node, message, action)


def _slow_disks(cluster_view: Survey) -> Iterator[Finding]:
    for answer in cluster_view.responding:
        disk, node = answer.report.disk, answer.node
        if disk.pending_sync_ms >= HUNG_SYNC_MS:
            duration = duration_text(disk.pending_sync_ms // 1_000 * 1_000)
            message = f"The disk of {node} hangs: a sync has been running for {duration}."
            action = "Repair the disk, or replace the node with `tallymq node replace`. Stop no other node meanwhile."
            yield Finding("disks", PROBLEM, node, message, action)
        elif disk.sync_ms >= SLOW_SYNC_MS:
            message = f"The disk of {node} is slow: a sync takes {duration_text(disk.sync_ms)}."
            action = "Look for a throttled or failing volume. Nodes with much faster disks take over its leaderships."
            yield Finding("disks", PROBLEM if disk.sync_ms >= UNUSABLE_SYNC_MS else NOTICE, node, message, action)


def _new_replicas(node: str, cluster_view: Survey) -> list[int]:
    """Return the shards for which a node is a learner that has received nothing yet."""
    leaders = {number: leader[1] for number in cluster_view.shard_numbers if (leader := cluster_view.leader(number))}
    return [
        number
        for number, leader in leaders.items()
        if node in leader.learners and any(peer.node == node and not peer.synced_index for peer in leader.peers)
    ]


def _transactions(cluster_view: Survey, health: Health) -> Iterator[Finding]:
    """Count transactions in doubt from each leader or, without one, from the most advanced replica."""
    earlier_epoch = 0
    for number in cluster_view.shard_numbers:
        leader = cluster_view.leader(number)
        replicas = [replica for _, replica in cluster_view.replicas(number)]
        report = leader[1] if leader else max(replicas, key=lambda replica: replica.status.applied_index)
        health.in_doubt += report.status.in_doubt
        health.unanswered += report.unanswered
        earlier_epoch += report.earlier_epoch
        if report.oldest_in_doubt_time_ms:
            age_ms = max(0, report.time_ms - report.oldest_in_doubt_time_ms)
            health.oldest_in_doubt_ms = max(health.oldest_in_doubt_ms, age_ms)
    if health.oldest_in_doubt_ms > IN_DOUBT_MS_MAX:
        age = duration_text(health.oldest_in_doubt_ms)
        message = f"{_messages_are(health.in_doubt)} in doubt, the oldest for {age}."
        action = (
            f"{_in_doubt_advice(cluster_view)} Or decide by hand: `tallymq transaction list --in-doubt --older 10m`."
        )
        yield Finding("transactions", PROBLEM, "transactions", message, action)
    if earlier_epoch:
        message = f"{_messages_are(earlier_epoch)} in doubt since before the cluster was restored or recovered."
        action = "Producers can only commit them. Decide the rest by hand: `tallymq transaction list --earlier-epoch`."
        yield Finding("transactions", PROBLEM, "transactions", message, action)
    if health.unanswered:
        message = f"About {counted(health.unanswered, 'in-doubt message')} had 15 unanswered checks in a row."
        action = "Start a producer of their groups, or decide by hand: `tallymq transaction list --unanswered`."
        yield Finding("transactions", PROBLEM, "transactions", message, f"{action} {_relay_advice('GROUP')}")


def _in_doubt_advice(cluster_view: Survey, group: str = "") -> str:
    """Return the cause and the cure of a transaction that stays in doubt. `group` is its producer group, if known."""
    silent = {each.group for answer in cluster_view.responding for each in answer.report.silent_producers}
    if group in silent:
        return f"No producer of {group} answers its checks: start one that can read its database."
    still_open = (
        "its database transaction is still open, as after a sender's machine has vanished, or they cannot read the "
        "database, which their log then says. End that session in the database; `tallymq doctor DATABASE_URL` prints "
        "the settings that do so by themselves."
    )
    if group or not silent:
        return f"Producers answer its checks, but cannot tell the outcome: {still_open}"
    return f"Start a producer of its group. If some run, {still_open}"


def _relay_advice(group: str) -> str:
    return f"If all senders write markers, `tallymq relay DATABASE_URL --group {group}` answers the checks for them."


def _messages_are(count: int) -> str:
    return "1 message is" if count == 1 else f"{count:,} messages are"


def _blocked_keys(cluster_view: Survey) -> Iterator[Finding]:
    blocked = [each for answer in cluster_view.responding for each in answer.report.blocked_keys]
    # Of several shards with queues of one topic, the last in this order has its oldest transaction.
    for topic, key in {each.topic: each for each in sorted(blocked, key=lambda each: each.duration_ms)}.items():
        transaction, duration = key.transaction_id.hex(), duration_text(key.duration_ms // 1_000 * 1_000)
        message = f"A key of {topic} is blocked by transaction {transaction}, which has been in doubt for {duration}."
        advice = _in_doubt_advice(cluster_view, key.producer_group)
        action = f"{advice} Or decide by hand: `tallymq transaction show {transaction}`."
        yield Finding("transactions", NOTICE, "transactions", message, action)


def _silent_producers(cluster_view: Survey) -> Iterator[Finding]:
    reported = (each for answer in cluster_view.responding for each in answer.report.silent_producers)
    for group, duration, others in _longest_stalled(reported):
        message = f"Producer group {group} has answered no checks for {duration}.{others}"
        action = (
            "Start a producer of it that can read its database, or decide by hand: "
            f"`tallymq transaction list --in-doubt --group {group}`. {_relay_advice(group)}"
        )
        yield Finding("transactions", NOTICE, group, message, action)


def _idle_consumers(cluster_view: Survey) -> Iterator[Finding]:
    leader = cluster_view.leader(0)
    for group, duration, others in _longest_stalled(leader[0].report.idle_consumers if leader else ()):
        message = f"Group {group} has unfinished messages, and has had no consumer for {duration}.{others}"
        action = f"Start a consumer, or delete the group if it is unused: `tallymq group delete {group}`."
        yield Finding("groups", NOTICE, group, message, action)


def _unprotected_groups(cluster_view: Survey) -> Iterator[Finding]:
    leader = cluster_view.leader(0)
    if found := leader[0].report.unprotected_groups if leader else ():
        names = ", ".join(f"{each.group} (on {each.topic})" if each.topic else each.group for each in found)
        message = f"Retention does not wait for these groups, which have no position yet: {names}."
        command = f"tallymq group create {found[0].group} --topic {found[0].topic or 'TOPIC'}"
        action = f"To hold messages for a group's first consumer, run `{command}`. Delete unused groups."
        yield Finding("groups", NOTICE, found[0].group, message, action)


def _unreceived_topics(cluster_view: Survey) -> Iterator[Finding]:
    if topics := sorted({topic for answer in cluster_view.responding for topic in answer.report.unreceived_topics}):
        names = ", ".join(topics[:NAMED_MAX]) + (" and more" if len(topics) > NAMED_MAX else "")
        message = f"These topics have no group, and keep committed messages for a receiver: {names}."
        command = f"tallymq topic update {topics[0]} --retention 7d"
        action = f"Start the receiver. If none will come to this cluster, or it wants only some, run `{command}`."
        yield Finding("groups", NOTICE, topics[0], message, action)


def _handler_conflicts(cluster_view: Survey) -> Iterator[Finding]:
    leader = cluster_view.leader(0)
    for conflict in leader[0].report.handler_conflicts if leader else ():
        group, duration = conflict.consumer_group, duration_text(max(conflict.duration_ms // 1_000, 1) * 1_000)
        # Handlers with one name may be two versions, of which one is on trial for a long time.
        names = {each.name for each in conflict.handlers}
        is_certain = conflict.is_lasting and len(names) > 1 and conflict.duration_ms > HANDLER_CONFLICT_MS_MAX
        action = f"They have shared the group for {duration}. To follow it, run `tallymq group show {group}`."
        yield Finding("groups", PROBLEM if is_certain else NOTICE, group, conflict.message, action)


def _database_conflicts(cluster_view: Survey) -> Iterator[Finding]:
    leader = cluster_view.leader(0)
    for conflict in leader[0].report.database_conflicts if leader else ():
        action = "Give a copy its own group, or move the group to the database that should have it."
        if conflict.is_filter_lost:
            action = "The cluster cannot show that change, so look it up in your own records."
        yield Finding("groups", PROBLEM, conflict.group, conflict.message, action)


def _longest_stalled(reported: Iterable[admin.StalledGroup]) -> Iterator[tuple[str, str, str]]:
    """Yield the group that has stalled for longest, if any, with its duration and a sentence about the others."""
    stalled = [each for each in reported if each.duration_ms > STALLED_MS_MAX]
    if stalled:
        first = max(stalled, key=lambda each: each.duration_ms)
        others = sorted({each.group for each in stalled} - {first.group})
        duration = duration_text(first.duration_ms // 1_000 * 1_000)
        # A group that has been idle for months must not hide the former name of a service.
        named = ", ".join(others[:NAMED_MAX]) + (" and more" if len(others) > NAMED_MAX else "")
        yield first.group, duration, f" Others like it: {len(others):,}. See also {named}." if others else ""


def _dead_letters(counts: Mapping[tuple[str, str], int] | None, cluster_view: Survey) -> Iterator[Finding]:
    if counts is None:
        message = "The dead letters could not be counted."
        action = "Retry once a leader of each shard answers, and all nodes run this version; see `tallymq group list`."
        yield Finding("dead_letters", NOTICE, "groups", message, action)
        return
    # Dead letters expire only once all members of their shard are known to support that.
    unreachable = ", ".join(answer.node for answer in cluster_view.answers if answer.silent)
    kept = f" Until {unreachable} answers or is removed, retention may not delete them." if unreachable else ""
    for total in sorted(totals_by_group(counts), key=lambda each: each.group):
        message = f"Group {total.group} dead-lettered {counted(total.messages, 'message')}.{kept}"
        command = f"dead-letter list {total.group} {total.topic}" if total.topic else f"group show {total.group}"
        action = f"See `tallymq {command}`, then use `dead-letter redrive` or `delete`."
        yield Finding("dead_letters", NOTICE, total.group, message, action)


def _groups(cluster_view: Survey) -> Iterator[Finding]:
    """Report lagging groups in one finding: abandoned groups lag for ever."""
    leader = cluster_view.leader(0)
    lags = [lag for lag in leader[0].report.group_lags if lag.overdue_ms > GROUP_BEHIND_MS_MAX] if leader else []
    # An unread topic has its own finding, with the true cause.
    unread = {(each.group, each.topic) for each in unread_topics(cluster_view)}
    lags = [lag for lag in lags if (lag.group, lag.topic) not in unread]
    if lags:
        first = max(lags, key=lambda lag: lag.overdue_ms)
        others = f" Others that are behind: {len(lags) - 1:,}." if len(lags) > 1 else ""
        message = (
            f"Group {first.group} has not finished {counted(first.messages, 'message')} of {first.topic}, "
            f"the oldest for {duration_text(first.age_ms)}.{others}"
        )
        action = (
            f"Its handler fails, or its consumers are offline, stuck or too few: `tallymq group show {first.group}` "
            f"and `tallymq group unfinished {first.group}`. Delete unused groups."
        )
        yield Finding("groups", NOTICE, first.group, message, action)


def _load(cluster_view: Survey) -> Iterator[Finding]:
    measures = ("slows backlog reads", "sheds bulk topics", "sheds normal topics")
    for answer in cluster_view.responding:
        if answer.report.memory_alarm:
            message = f"{answer.node} has raised its memory alarm: it refuses new messages, except for critical topics."
            action = "Give it more memory, or raise `memory_alarm_bytes` if you have set it: docs/operations.md#memory."
            yield Finding("load", PROBLEM, answer.node, message, action)
        elif stage := answer.report.overload_stage:
            message = f"{answer.node} is overloaded: it {' and '.join(measures[:stage])}."
            action = "If it lasts, add nodes, or throttle a topic: `tallymq topic update NAME --max-rate N`."
            yield Finding("load", PROBLEM if stage >= len(measures) else NOTICE, answer.node, message, action)


def _access(cluster_view: Survey) -> Iterator[Finding]:
    if cluster_view.is_status_only:
        message = (
            "Only the nodes' status was checked. Problems of groups, producers, dead letters, certificates, gateways "
            "and load are hidden from this caller."
        )
        action = "For the whole check, use a key that has `describe` on the cluster."
        yield Finding("access", NOTICE, cluster_view.cluster, message, action)
    if any(answer.report.open_to_anyone for answer in cluster_view.responding):
        message = "The cluster is open beyond loopback: anyone who reaches it may read and delete everything."
        action = "Create users and grants, then run `tallymq auth enable`. With --audit-only it denies nothing yet."
        yield Finding("access", NOTICE, cluster_view.cluster, message, action)


def _clocks(cluster_view: Survey) -> Iterator[Finding]:
    if ahead_ms := clocks_off(cluster_view):
        side = "ahead of" if ahead_ms > 0 else "behind"
        message = f"The nodes' clocks are {duration_text(abs(ahead_ms))} {side} the clock of this machine."
        action = "If this machine is right, correct the nodes' clocks: delayed messages come at the wrong time."
        yield Finding("clocks", NOTICE, cluster_view.cluster, message, action)
    responding = sorted(cluster_view.responding, key=lambda answer: answer.clock_ahead_ms)
    if len(responding) < 2:
        return
    first, last = responding[0], responding[-1]
    apart_ms = last.clock_ahead_ms - first.clock_ahead_ms - last.clock_error_ms - first.clock_error_ms
    if apart_ms > CLOCKS_APART_MS_MAX:
        message = f"The clock of {last.node} is at least {duration_text(int(apart_ms))} ahead of that of {first.node}."
        action = "See that time is synchronised (chrony, ntpd) on both machines."
        yield Finding("clocks", PROBLEM, f"{first.node}, {last.node}", message, action)


def _shard_times(cluster_view: Survey) -> Iterator[Finding]:
    off_ms = shards_off(cluster_view)
    for sign, side, effect in ((1, "ahead of", "early"), (-1, "behind", "late")):
        if numbers := [number for number, each in off_ms.items() if sign * each > 0]:
            most = duration_text(max(abs(off_ms[number]) for number in numbers))
            message = (
                f"The time of {shards_text(numbers)} is up to {most} {side} the clocks: delayed messages come {effect}."
            )
            command = f"tallymq shard sync-time {' '.join(map(str, numbers))}"
            action = f"Correct the nodes' clocks if they are wrong. If they are right, run `{command}`."
            yield Finding("clocks", PROBLEM, shards_text(numbers), message, action)


def _certificates(cluster_view: Survey, now_ms: int) -> Iterator[Finding]:
    action = "Replace its file; the node reloads it. If the cluster should have renewed it, see the node's log."
    for answer in cluster_view.responding:
        for certificate in answer.report.certificates:
            if certificate.end_time_ms < now_ms + CERTIFICATE_MS_MIN:
                verb = "ended" if certificate.end_time_ms <= now_ms else "ends"
                message = (
                    f"The certificate that {answer.node} shows to {certificate.shown_to} {verb} "
                    f"at {time_text(certificate.end_time_ms)}."
                )
                yield Finding("certificates", PROBLEM, answer.node, message, action)
