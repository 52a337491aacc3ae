"""What snapshots may take of a node, and what they ask of it."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.raft.progress import PeerCopy
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.snapshot.admission import Intake
from tallymq.raftlog.snapshot.messages import Envelope
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.log import NodeLog

NEVER_MS = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotSettings:
    """Times in milliseconds, sizes in bytes.

    `bytes_per_s` bounds what a node sends of all snapshots together, `sends_max` how many it sends at once. A message
    carries about `message_bytes`, the work of a few milliseconds on either side; `window_bytes` may be on their way
    unanswered. Unanswered for `retry_ms`, an offer is made again; after `patience_ms` the snapshot is given up, and
    after `progress_ms_max` also where the follower answers and comes no further: checking millions of pairs takes it
    minutes, but what is kept here for it must not be kept for ever. After as long without a leader's word a follower
    drops what came of one. While bodies are sent, the first view of the state is kept for `view_ms_max`.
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
            raise ValueError("limits of snapshots are at least 1")
        if self.window_bytes < self.message_bytes or not self.retry_ms <= self.patience_ms <= self.progress_ms_max:
            raise ValueError("a window holds at least one message, and patience outlasts one retry, progress patience")


class Place(Protocol):
    """What a snapshot asks of the shard's consensus."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""

    @property
    def is_ready(self) -> bool:
        """Whether this node leads and has applied an entry of its own term: its state lacks nothing older."""

    @property
    def term(self) -> int:
        """The present term."""

    @property
    def is_stopped(self) -> bool:
        """Whether the shard stopped on this node, and takes nothing any more."""

    @property
    def membership(self) -> str:
        """What this node is in the shard: "voter", "learner" or "none"."""

    @property
    def heard_leader_ms(self) -> int:
        """When a leader last spoke to this node; long ago if none has since the start."""

    def heard_leader(self, peer: str, term: int) -> bool:
        """Follow the leader of `term`, which is heard of; False: this node knows a later term."""

    def may_restore(self, index: int) -> bool:
        """Whether the base of a snapshot may be appended in this turn; nothing is taken or applied until `restored`."""

    def restored(self, applied_index: int) -> None:
        """Go on from a base that is durable, with the state at it."""

    def peer_copies(self) -> Sequence[PeerCopy]:
        """On the leader: what it knows of the others' copies; elsewhere nothing."""

    def snapshot_done(self, peer: str, index: int) -> None:
        """The follower has what lies up to `index`; 0: it could not be brought there."""

    def body_sought(self, index: int, *, found: bool) -> None:
        """The others were asked for an entry that could not be read here."""

    @property
    def is_left_over(self) -> bool:
        """Whether this node is out of the shard and its copy is still there."""

    def give_up(self) -> None:
        """Append the record that begins the log anew without it."""

    def given_up(self) -> None:
        """Go on with an empty log, which is durable, and an empty state."""


class Flushes(Protocol):
    """Flushes of the store, done by whoever has a thread."""

    def request(self) -> int:
        """Ask for a flush that begins after this call; returns the ticket to ask with."""

    def done(self, ticket: int) -> bool:
        """Whether that flush is over, and all that was written before it on stable storage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """One shard of a node, as its snapshots see it.

    `send(peer, envelope, urgent)` is False where nothing was sent. `configuration(index)` gives the shard's members as
    of an applied entry, encoded. `installed()` is called once the state is another one.
    `member()` is this node's member id, which a change of the members may give it anew; `peers()` gives the others'.
    `is_removable`: the copy goes once this node is out of the shard; where it is not, the whole node is out with it.
    """

    shard: int
    member: Callable[[], str]
    store: Store
    log: NodeLog
    replica: Replica
    place: Place
    flushes: Flushes
    configuration: Callable[[int], bytes]
    send: Callable[[str, Envelope, bool], bool]
    now_ms: Callable[[], int]
    installed: Callable[[], None]
    peers: Callable[[], Sequence[str]]
    intake: Intake
    is_removable: bool = False

    @property
    def is_new(self) -> bool:
        """Whether there is no state here yet, and nobody counts on one: then a copy waits for room."""
        return self.replica.applied_index == 0 and self.shard != METADATA_SHARD and self.place.membership != "voter"


class Rate:
    """How many bytes a second all snapshots of a node may send, evened out over a tenth of one."""

    def __init__(self, bytes_per_s: int, now_ms: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._free_at_ms = float(now_ms)

    def spend(self, size_bytes: int, now_ms: int) -> None:
        """Account for what was sent."""
        self._free_at_ms = max(self._free_at_ms, now_ms - 100.0) + 1000 * size_bytes / self._bytes_per_s

    def wait_ms(self, now_ms: int) -> int:
        """Return how long to wait before the next message; 0: it may leave."""
        return max(0, math.ceil(self._free_at_ms - now_ms))


class Slots:
    """How many snapshots a node sends at once."""

    def __init__(self, count: int) -> None:
        self._free = count

    def take(self) -> bool:
        """Take one, if there is one."""
        if self._free == 0:
            return False
        self._free -= 1
        return True

    def give_back(self) -> None:
        """Give one back."""
        self._free += 1
