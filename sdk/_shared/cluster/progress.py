"""How far a membership operation has come, according to a survey."""

from __future__ import annotations

from dataclasses import dataclass

from tallymq._base.formats import duration_text, plain_text, size_text, time_text
from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as admin

VOTERS_MAX = 5
"""Voters of a shard, at most. A node added beyond that is complete once it has its replica."""
UNENDED = (admin.OPERATION_STAGE_RUNNING, admin.OPERATION_STAGE_CANCELLING)


@dataclass(frozen=True)
class Picture:
    """An operation's progress: a `share` of 1, the shards that are done, and an estimate of the bytes copied.

    `bytes_whole` is the size of another node's log, and `bytes_there` the copied share of that. The new node's own log
    is no guide, because its files are preallocated.
    """

    share: float
    shards_done: int
    shards: int
    bytes_there: int
    bytes_whole: int


def picture_of(operation: admin.Operation, cluster_view: Survey) -> Picture:
    """Return an operation's progress according to the shard leaders."""
    shares = [_share(operation, cluster_view, number) for number in cluster_view.shard_numbers]
    others = (answer for answer in cluster_view.responding if answer.node not in (operation.wants, operation.unwanted))
    bytes_whole = max((answer.report.log_bytes for answer in others), default=0) if operation.wants else 0
    copied = [
        _copied_of(operation.wants, cluster_view, number)
        for number in cluster_view.shard_numbers
        if _is_wanted(operation, number)
    ]
    return Picture(
        share=sum(shares) / len(shares) if shares else 0.0,
        shards_done=sum(share >= 1 for share in shares),
        shards=len(shares),
        bytes_there=round(bytes_whole * sum(copied) / len(copied)) if copied else 0,
        bytes_whole=bytes_whole,
    )


def _is_wanted(operation: admin.Operation, number: int) -> bool:
    """Return whether an operation puts a replica of this shard on its node."""
    return bool(operation.wants) and (not operation.wanted_shards or number in operation.wanted_shards)


def _share(operation: admin.Operation, cluster_view: Survey, number: int) -> float:
    """Return a shard's progress: 1 when done, less while the replica lags or is not yet a voter."""
    leader = cluster_view.leader(number)
    if leader is None:
        return 0.0
    report = leader[1]
    parts = []
    if _is_wanted(operation, number):
        copy_weight = 1.0 if len(report.voters) >= VOTERS_MAX else 0.9
        parts.append(1.0 if operation.wants in report.voters else copy_weight * _copied(report, operation.wants))
    if operation.unwanted:
        parts.append(0.0 if operation.unwanted in (*report.voters, *report.learners) else 1.0)
    # The new node gets no replica of this shard.
    return sum(parts) / len(parts) if parts else float(bool(operation.wanted_shards))


def _copied_of(node: str, cluster_view: Survey, number: int) -> float:
    leader = cluster_view.leader(number)
    if leader is None:
        return 0.0
    return 1.0 if node in leader[1].voters else _copied(leader[1], node)


def _copied(report: admin.ShardReport, node: str) -> float:
    replica = next((peer for peer in report.peers if peer.node == node), None)
    if replica is None or node not in report.learners or not report.status.last_index:
        return 0.0
    return min(1.0, replica.synced_index / report.status.last_index)


@dataclass
class Speed:
    """Estimates the remaining time, once there has been some progress."""

    began_s: float
    first: float = -1.0

    def left_s(self, share: float, now_s: float) -> float | None:
        """Return the seconds that are left at the speed so far, None while it is not known."""
        if self.first < 0 or share < self.first:
            self.first, self.began_s = share, now_s
        moved = share - self.first
        return None if moved <= 0 else (now_s - self.began_s) * (1 - share) / moved


def line_of(operation: admin.Operation, picture: Picture, left_s: float | None) -> str:
    """Return the progress line."""
    if operation.waits_for:
        until = time_text(operation.token_end_time_ms) or "its token ends"
        return f"{operation.waits_for} has not joined yet; its token is valid until {until}."
    parts = [f"{picture.shards_done} of {picture.shards} shards", f"{100 * picture.share:.0f} %"]
    if picture.bytes_whole:
        parts.append(f"about {size_text(picture.bytes_there)} of {size_text(picture.bytes_whole)}")
    if left_s is not None and picture.share < 1:
        parts.append(f"about {duration_text(1_000 * max(1, round(left_s)))} left")
    return ", ".join(parts) + (f"; {plain_text(operation.text)}" if operation.text else "")
