"""Decides whether nodes may be stopped. Pure, like the health checks.

Nodes may be stopped if, in every shard in which one of them votes, the other voters can elect a leader and commit
without them. A voter counts only if nothing is known against it, and if a later survey shows that it has synced its
disk and has stored what was committed at the first.
"""

from collections import defaultdict
from collections.abc import Collection, Set

from tallymq._shared.cluster.health import PROBLEM, UNUSABLE_SYNC_MS, Finding, flaw_of
from tallymq._shared.cluster.survey import Answer, Survey

_ACTIONS = {
    "quorum": "Repair that first: `tallymq cluster health` has the details.",
    "redundancy": "Add nodes or raise the replication factor, or accept that these shards stop.",
    "unknown": "Ask again, and see `tallymq cluster health`.",
}
_NOT_SYNCED = "has not synced its disk since the question was asked"


def obstacles(stopping: Set[str], cluster: Survey, since: Survey | None = None) -> list[Finding]:
    """Return why the nodes must not be stopped. Without the earlier survey `since`, no progress is required."""
    doubts = {} if since is None else _unsynced(cluster, since)
    shards: dict[tuple[str, str], list[int]] = defaultdict(list)
    for number in range(cluster.shard_count):
        if obstacle := _obstacle(number, stopping, cluster, since, doubts):
            shards[obstacle].append(number)
    found = []
    for (check, text), numbers in shards.items():
        subject = f"{'shard' if len(numbers) == 1 else 'shards'} {', '.join(map(str, numbers))}"
        found.append(Finding(check, PROBLEM, subject, f"{subject.capitalize()} {text}.", _ACTIONS[check]))
    for other in cluster.foreign:
        if not other.silent:
            message = f"{other.address} belongs to another cluster, {other.cluster!r}, so the names are ambiguous."
            found.append(Finding("unknown", PROBLEM, other.address, message, "Correct --server."))
    return found


def _obstacle(
    number: int, stopping: Set[str], cluster: Survey, since: Survey | None, doubts: dict[str, str]
) -> tuple[str, str] | None:
    """Return the kind of a shard's obstacle, if it has one, and the rest of a sentence about the shard."""
    leader = cluster.leader(number)
    if leader is None:
        # Only a leader is certain to know the latest voters.
        return "unknown", "cannot be judged: no leader answers"
    voters = set(leader[1].voters)
    if not voters & stopping:
        return None
    needed, remaining = len(voters) // 2 + 1, voters - stopping
    if len(remaining) < needed:
        return "redundancy", f"would stop: {len(remaining)} of {len(voters)} voters would remain"
    answers = {answer.node: answer for answer in cluster.answers if answer.node in remaining}
    flaws = dict.fromkeys(sorted(remaining), "was not asked")
    for node, answer in answers.items():
        flaws[node] = flaw_of(number, answer, cluster) or _disagreement(number, answer, cluster)
        if since is not None and not flaws[node]:
            flaws[node] = doubts.get(node) or _lag(number, answer, cluster, since)
    fit = [answers[node] for node, flaw in flaws.items() if not flaw]
    if len(fit) < needed:
        listed = "; ".join(f"{node} {flaw}" for node, flaw in flaws.items() if flaw)
        return ("quorum", f"would stop: {listed}") if since is None else ("unknown", f"might stop: {listed}")
    if not _are_connected(fit, needed):
        return "quorum", "would stop: too few of the remaining voters are connected to each other"
    return None


def _disagreement(number: int, answer: Answer, cluster: Survey) -> str:
    """Return how a replica differs from its leader's idea of it. One that lost its data does until it has rejoined."""
    replica, (at, leader) = answer.shard(number), cluster.foremost(number)
    assert replica is not None, "a voter without a replica has a flaw"
    if (replica.status.leader, replica.status.term) != (at.node, leader.status.term):
        return "does not follow the leader"
    if set(replica.voters) != set(leader.voters):
        return "does not know the latest members"
    if any(peer.node == answer.node and peer.waits_for_snapshot for peer in leader.peers):
        return "waits for a snapshot"
    return ""


def _are_connected(voters: Collection[Answer], needed: int) -> bool:
    """Return whether each voter reaches a majority. Any of them may have the longest log, and so have to lead."""
    names = {answer.node for answer in voters}
    return all(1 + len(names.intersection(answer.report.connected_nodes)) >= needed for answer in voters)


def _lag(number: int, answer: Answer, cluster: Survey, since: Survey) -> str:
    """Return a flaw unless the replica has stored and applied all that was committed at the earlier survey."""
    replica = answer.shard(number)
    if replica is None or not since.replicas(number):
        return "has not caught up"
    committed = since.foremost(number)[1].status.majority_index
    stored = min(replica.status.applied_index, _synced_index(number, answer.node, cluster))
    return "" if stored >= committed else "has not caught up"


def _synced_index(number: int, node: str, cluster: Survey) -> int:
    """Return up to where a node's log is known to be durable. A leader applies only what it has synced itself."""
    leader = cluster.leader(number)
    if leader is None:
        return 0
    if leader[0].node == node:
        return leader[1].status.applied_index
    return next((peer.synced_index for peer in leader[1].peers if peer.node == node), 0)


def _unsynced(cluster: Survey, since: Survey) -> dict[str, str]:
    """Return the nodes that are not known to have finished a sync since the earlier survey, each with its flaw."""
    earlier = {answer.node: answer for answer in since.responding}
    found = {}
    for answer in cluster.responding:
        before = earlier.get(answer.node)
        if before is None or answer.report.disk.syncs <= before.report.disk.syncs:
            found[answer.node] = _NOT_SYNCED
        elif answer.report.disk.last_sync_ms >= UNUSABLE_SYNC_MS:
            # The median shows a slowdown only after five seconds.
            found[answer.node] = "has synced its disk only slowly since the question was asked"
    return found
