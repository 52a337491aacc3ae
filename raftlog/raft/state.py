"""Settings, callbacks and the read-only view of Raft's state that its parts share."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from tallymq.raftlog.membership import Configuration
from tallymq.raftlog.raft.messages import Message, Payload
from tallymq.raftlog.settings import HEARTBEAT_MS

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
"""The roles, numbered as in pysyncobj."""

OK = "ok"
NEVER_MS = 1 << 62
LONG_AGO_MS = -(1 << 62)
FAST_SYNC_MS = 50
"""Disks whose syncs take at most this long count as equally fast."""
SLOWER_FACTOR = 3
"""A leader transfers its leadership to a voter whose syncs are this many times faster than its own."""
SLOW_SYNC_MS = SLOWER_FACTOR * FAST_SYNC_MS


class Space(Enum):
    """The free space on a node's disk. A hung disk counts as SCARCE."""

    ENOUGH = "enough"
    REGAINED = "regained"
    """Only recently enough for new messages. The node keeps its leaderships but is not offered more."""
    SCARCE = "scarce"
    """Not enough for new messages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsensusSettings:
    """Timers and limits of one shard.

    Attributes:
        apply_ms_max: Time spent applying per tick before the node's other shards get to run.
        heartbeat_ms: Interval between heartbeats.
        commit_update_ms: The commit index normally travels with other messages. If no message has advanced it for a
            follower within this interval, the leader sends an empty message.
        commit_update_late_ms: The same interval for entries proposed with `may_wait`. Deferral also ends after this
            long without a new entry.
        commit_step_ms: Small entries proposed with `may_wait` advance a follower's commit index at this interval, so
            that it applies them in batches. With 0, every message advances the commit index.
        defer_ms: Deferral ends once entries have waited this long for a quorum.
        election_ms_min: Lower bound of the randomized election timeout.
        election_ms_max: Its upper bound. A leader steps down after this long without hearing from a quorum.
        append_bytes_max: Payload bytes per AppendEntries. A larger entry is sent alone.
        in_flight_bytes_max: Unacknowledged bytes per follower.
        unapplied_bytes_max: Bytes of proposals that wait to be applied.
        apply_entries_max: Entries applied in one batch.
        backlog_entries_max: A node with more unapplied entries than this is unfit to lead.
        awaits_space: Send no entries to a new replica whose disk is too full to lead.
    """

    apply_ms_max: int = 50
    heartbeat_ms: int = HEARTBEAT_MS
    commit_update_ms: int = 10
    commit_update_late_ms: int = 10
    commit_step_ms: int = 0
    defer_ms: int = 10
    election_ms_min: int = 1_000
    election_ms_max: int = 2_000
    append_bytes_max: int = 1 << 20
    in_flight_bytes_max: int = 8 << 20
    unapplied_bytes_max: int = 64 << 20
    apply_entries_max: int = 256
    backlog_entries_max: int = 64
    awaits_space: bool = True

    def __post_init__(self) -> None:
        if not 0 < 2 * self.heartbeat_ms <= self.election_ms_min < self.election_ms_max:
            raise ValueError("heartbeat_ms must be at most half of election_ms_min, and that below election_ms_max")
        delays = (self.commit_update_ms, self.commit_update_late_ms, self.commit_step_ms, self.defer_ms)
        if not all(0 <= delay <= self.heartbeat_ms for delay in delays):
            raise ValueError("the commit intervals and defer_ms must be at most heartbeat_ms")
        limits = (self.append_bytes_max, self.in_flight_bytes_max, self.unapplied_bytes_max)
        if min(*limits, self.apply_entries_max, self.backlog_entries_max, self.apply_ms_max) < 1:
            raise ValueError("limits must be at least 1")


@dataclass(slots=True)
class Callbacks:
    """The calls that Raft makes into its node. `Consensus` documents each one."""

    apply: Callable[[int, int, Payload], object]
    send: Callable[[str, Message], None]
    merge_heartbeat: Callable[[str, int, int], bool]
    now_ms: Callable[[], int]
    clock_ms: Callable[[], int]
    may_apply: Callable[[], bool]
    may_append: Callable[[], bool]
    may_bootstrap: Callable[[], bool]
    may_copy: Callable[[], bool]
    on_copied: Callable[[int], None]
    on_role: Callable[[bool], None]
    on_follow: Callable[[], None]
    on_behind: Callable[[str], None]
    on_damaged: Callable[[int], None]
    on_configuration: Callable[[Configuration], None]


class RaftView(Protocol):
    """The state of `Raft` that its parts may read. They cannot change it, or call anything that does."""

    @property
    def member(self) -> str:
        """This node's member ID, or "" if it has none."""

    @property
    def role(self) -> int:
        """FOLLOWER, CANDIDATE or LEADER."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def leader(self) -> str:
        """The leader's member ID, or "" if unknown."""

    @property
    def commit_index(self) -> int:
        """The highest index known to be durable on a quorum."""

    @property
    def applied_index(self) -> int:
        """The highest applied index."""

    @property
    def health(self) -> str:
        """OK, or the reason why the shard stopped on this node."""

    @property
    def is_removed(self) -> bool:
        """Whether this node was told that it is no longer a member."""

    def is_connected(self, peer: str) -> bool:
        """Return whether the link to the node of `peer` is up."""
