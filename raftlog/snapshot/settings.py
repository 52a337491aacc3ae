"""Snapshot limits, and the interfaces that snapshots need from the rest of the node."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.snapshot.admission import ReplicaAdmission
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog

NEVER_MS = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotSettings:
    """Limits of snapshot transfer.

    Attributes:
        bytes_per_s: Send rate limit for all of a node's snapshots together.
        sends_max: Most snapshots that a node sends at once.
        message_bytes: Approximate message size, a few milliseconds of work on either side.
        window_bytes: Most unacknowledged bytes in flight.
        retry_ms: The offer is repeated after this long without a reply.
        patience_ms: The transfer is aborted after this long without a reply.
        progress_ms_max: The transfer is aborted after this long without progress. Verifying millions of pairs takes
            minutes, but the leader must not retain its log forever. A follower also drops a partial snapshot after this
            long without hearing from a leader.
        view_ms_max: How long the first view of the state is held while bodies are being sent.
    """

    bytes_per_s: int = 64 << 20
    sends_max: int = 2
    message_bytes: int = 128 << 10
    window_bytes: int = 1 << 20
    retry_ms: int = 1_000
    patience_ms: int = 30_000
    progress_ms_max: int = 600_000
    view_ms_max: int = 60_000

    def __post_init__(self) -> None:
        if min(self.bytes_per_s, self.sends_max, self.message_bytes, self.retry_ms) < 1:
            raise ValueError("snapshot limits must be at least 1")
        if self.window_bytes < self.message_bytes or not self.retry_ms <= self.patience_ms <= self.progress_ms_max:
            raise ValueError("required: message_bytes <= window_bytes and retry_ms <= patience_ms <= progress_ms_max")


class ShardRaft(Protocol):
    """What snapshots need from the shard's Raft instance."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""

    @property
    def is_ready(self) -> bool:
        """Whether this node leads and has applied an entry of its own term, so its state has all earlier ones."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def is_stopped(self) -> bool:
        """Whether the shard has stopped on this node and accepts nothing more."""

    @property
    def membership(self) -> str:
        """This node's role in the shard: "voter", "learner" or "none"."""

    @property
    def leader_contact_ms(self) -> int:
        """When this node last heard from a leader; far in the past if it has not since startup."""

    def note_leader_contact(self, peer: str, term: int) -> bool:
        """Follow `peer` as the leader of `term`. Return False if this node knows a later term."""

    def may_restore(self, index: int) -> bool:
        """Return whether a snapshot's base may be appended now. If so, Raft is suspended until `restored`."""

    def restored(self, applied_index: int) -> None:
        """Resume from a durable base, with the state at that index."""

    def peer_progress(self) -> Sequence[PeerProgress]:
        """Return the leader's view of the other replicas. Empty on a non-leader."""

    def snapshot_done(self, peer: str, index: int) -> None:
        """Report that the follower has everything through `index`, or with 0 that the transfer failed."""

    def repair_finished(self, index: int, *, found: bool) -> None:
        """Report the outcome of repairing an entry that was unreadable here."""

    @property
    def is_left_over(self) -> bool:
        """Whether this node was removed from the shard but still has its replica."""

    def discard_replica(self) -> None:
        """Append the record that resets the log and discards the replica."""

    def replica_discarded(self) -> None:
        """Resume with an empty state and an empty log, now that the reset is durable."""


class Flushes(Protocol):
    """Store flushes, which the host runs in a thread."""

    def request(self) -> int:
        """Request a flush that starts after this call. Return a ticket for `done`."""

    def done(self, ticket: int) -> bool:
        """Return whether that flush has completed, making all earlier writes durable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """The dependencies of one shard's snapshots.

    Attributes:
        member: Returns this node's member ID, which a membership change may replace.
        configuration: Returns the shard's encoded membership at an applied index.
        send: Called with a peer, an envelope and whether it is urgent. Returns False if nothing was sent.
        installed: Called after the state has been replaced.
        peers: Returns the other members' IDs.
        is_removable: Whether the replica is discarded when this node leaves the shard. If not, leaving the shard means
            that the whole node is removed.
    """

    shard: int
    member: Callable[[], str]
    store: Store
    log: NodeLog
    replica: Replica
    place: ShardRaft
    flushes: Flushes
    configuration: Callable[[int], bytes]
    send: Callable[[str, Envelope, bool], bool]
    now_ms: Callable[[], int]
    installed: Callable[[], None]
    peers: Callable[[], Sequence[str]]
    intake: ReplicaAdmission
    is_removable: bool = False

    @property
    def is_new(self) -> bool:
        """Whether this replica has no state yet and no quorum depends on it, so it may wait for space."""
        return self.replica.applied_index == 0 and self.shard != METADATA_SHARD and self.place.membership != "voter"


class Rate:
    """The send rate limiter shared by a node's snapshots. Allows a burst of 100 ms."""

    def __init__(self, bytes_per_s: int, now_ms: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._free_at_ms = float(now_ms)

    def spend(self, size_bytes: int, now_ms: int) -> None:
        """Account for what was sent."""
        self._free_at_ms = max(self._free_at_ms, now_ms - 100.0) + 1000 * size_bytes / self._bytes_per_s

    def wait_ms(self, now_ms: int) -> int:
        """Return how long to wait before the next message, or 0 if it may be sent now."""
        return max(0, math.ceil(self._free_at_ms - now_ms))


class Slots:
    """Limits how many snapshots a node sends at once."""

    def __init__(self, count: int) -> None:
        self._free = count

    def take(self) -> bool:
        """Take a slot. Return False if none is free."""
        if self._free == 0:
            return False
        self._free -= 1
        return True

    def give_back(self) -> None:
        """Return a slot."""
        self._free += 1
