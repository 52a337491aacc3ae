"""How far a membership operation has come, according to a survey.

An operation names up to two nodes. `Operation.wants` is the node that must get replicas, here the *target*, and
`Operation.unwanted` is the node that must lose all of its replicas. Replacing a node names both.
"""

from dataclasses import dataclass

from tallymq._base.formats import duration_text, plain_text, size_text, time_text
from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as admin

VOTERS_MAX = 5
"""Voters of a shard, at most. A node added beyond that is complete once it has its replica."""
COPY_WEIGHT = 0.9
"""The part of a shard's progress that is copying the log. The rest is the promotion of the learner to a voter."""
UNENDED = (admin.OPERATION_STAGE_RUNNING, admin.OPERATION_STAGE_CANCELLING)


@dataclass(frozen=True)
class OperationProgress:
    """An operation's progress: its finished `share` from 0 to 1, the shards that are done, and the bytes copied.

    The bytes are estimates. `total_bytes` is the size of another node's log, and `copied_bytes` the copied share of
    that. The target's own log is no guide, because its files are preallocated.
    """

    share: float
    shards_done: int
    shards: int
    copied_bytes: int
    total_bytes: int


def progress_of(operation: admin.Operation, cluster_view: Survey) -> OperationProgress:
    """Return an operation's progress according to the shard leaders."""
    shares = [_share(operation, cluster_view, number) for number in cluster_view.shard_numbers]
    target = operation.wants
    others = (answer for answer in cluster_view.responding if answer.node not in (target, operation.unwanted))
    total_bytes = max((answer.report.log_bytes for answer in others), default=0) if target else 0
    copied = [
        _copied_of(target, cluster_view, number)
        for number in cluster_view.shard_numbers
        if _gives_replica(operation, number)
    ]
    return OperationProgress(
        share=sum(shares) / len(shares) if shares else 0.0,
        shards_done=sum(share >= 1 for share in shares),
        shards=len(shares),
        copied_bytes=round(total_bytes * sum(copied) / len(copied)) if copied else 0,
        total_bytes=total_bytes,
    )


def _gives_replica(operation: admin.Operation, number: int) -> bool:
    """Return whether an operation puts a replica of this shard on its target."""
    return bool(operation.wants) and (not operation.wanted_shards or number in operation.wanted_shards)


def _share(operation: admin.Operation, cluster_view: Survey, number: int) -> float:
    """Return a shard's progress: 1 when done, less while the replica lags or is not yet a voter."""
    leader = cluster_view.leader(number)
    if leader is None:
        return 0.0
    report = leader[1]
    parts = []
    if _gives_replica(operation, number):
        copy_weight = 1.0 if len(report.voters) >= VOTERS_MAX else COPY_WEIGHT
        parts.append(1.0 if operation.wants in report.voters else copy_weight * _copied(report, operation.wants))
    if operation.unwanted:
        parts.append(0.0 if operation.unwanted in (*report.voters, *report.learners) else 1.0)
    if parts:
        return sum(parts) / len(parts)
    # A shard is done if the operation names others, but not this one.
    return 1.0 if operation.wanted_shards else 0.0


def _copied_of(node: str, cluster_view: Survey, number: int) -> float:
    leader = cluster_view.leader(number)
    if leader is None:
        return 0.0
    return 1.0 if node in leader[1].voters else _copied(leader[1], node)


def _copied(report: admin.ShardReport, node: str) -> float:
    """Return the share of the leader's log that a learner has synced."""
    replica = next((peer for peer in report.peers if peer.node == node), None)
    if replica is None or node not in report.learners or not report.status.last_index:
        return 0.0
    return min(1.0, replica.synced_index / report.status.last_index)


@dataclass
class Speed:
    """Estimates the remaining time, once there has been some progress."""

    began_s: float
    first: float = -1.0
    """The share at `began_s`. Negative before the first call."""

    def left_s(self, share: float, now_s: float) -> float | None:
        """Return the seconds that are left at the speed so far, None while it is not known."""
        if self.first < 0 or share < self.first:
            self.first = share
            self.began_s = now_s
        moved = share - self.first
        return None if moved <= 0 else (now_s - self.began_s) * (1 - share) / moved


def line_of(operation: admin.Operation, progress: OperationProgress, left_s: float | None) -> str:
    """Return the progress line."""
    if operation.waits_for:
        until = time_text(operation.token_end_time_ms) or "its token ends"
        return f"{operation.waits_for} has not joined yet; its token is valid until {until}."
    parts = [f"{progress.shards_done} of {progress.shards} shards", f"{100 * progress.share:.0f} %"]
    if progress.total_bytes:
        parts.append(f"about {size_text(progress.copied_bytes)} of {size_text(progress.total_bytes)}")
    if left_s is not None and progress.share < 1:
        parts.append(f"about {duration_text(1_000 * max(1, round(left_s)))} left")
    return ", ".join(parts) + (f"; {plain_text(operation.text)}" if operation.text else "")
