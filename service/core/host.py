"""The interfaces through which the service uses the node's Raft host and its shards."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from tallymq.raftlog.apply.proposals import Part
from tallymq.raftlog.errors import BodyRemoved
from tallymq.raftlog.maintenance.disk_speed import DiskStatus
from tallymq.raftlog.membership import Change, ChangeRejection, Configuration, Membership
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.settings import Member
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Reference, View

if TYPE_CHECKING:
    # Not at run time: a gateway loads the core, but not Raft.
    from tallymq.raftlog.apply.shard_clock import ShardClock
    from tallymq.raftlog.node.eraser import Eraser
    from tallymq.raftlog.node.exports import Exports
    from tallymq.raftlog.node.shard import LeaderHint

HEALTHY = "ok"
"""The `health` of a replica that is working."""


class Shard(Protocol):
    """This node's view of one shard."""

    @property
    def number(self) -> int:
        """The shard number."""

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""

    @property
    def is_following(self) -> bool:
        """Whether this replica follows a leader and lacks at most the newest entries."""

    @property
    def leader(self) -> str:
        """The leader's name, or "" if it is unknown."""

    @property
    def leader_hint(self) -> LeaderHint:
        """The leader as other nodes report it, for a shard without a local replica."""

    @property
    def term(self) -> int:
        """Raft term."""

    @property
    def commit_index(self) -> int:
        """The commit index."""

    @property
    def applied_index(self) -> int:
        """Highest index applied here."""

    @property
    def last_index(self) -> int:
        """Last index in the log here."""

    @property
    def base_index(self) -> int:
        """Highest index that was compacted from the local log; 0 if none was."""

    @property
    def voters(self) -> Sequence[str]:
        """Names of the voting members."""

    @property
    def learners(self) -> Sequence[str]:
        """Names of the members that receive the log but do not vote."""

    @property
    def configuration(self) -> Configuration:
        """The membership as this node knows it."""

    @property
    def is_configuration_applied(self) -> bool:
        """Whether no membership change is in progress, as far as this node knows."""

    def has_caught_up(self, node: str) -> bool:
        """On the leader: return whether a learner may be promoted to voter."""

    def change_members(self, change: Change) -> asyncio.Future[ChangeRejection | None]:
        """On the leader: change one member. Resolves to None when done, or to the reason why nothing changed."""

    def transfer(self, to_node: str = "") -> asyncio.Future[ChangeRejection | None]:
        """On the leader: transfer leadership ("" picks the best node). Resolves to None, or to why it failed."""

    @property
    def waiting_bytes(self) -> int:
        """Size of the proposals in flight."""

    @property
    def health(self) -> str:
        """`HEALTHY`, or why the replica is not working."""

    def peer_progress(self) -> Sequence[PeerProgress]:
        """On the leader: return the progress of the other replicas, sorted by name. Empty on other nodes."""

    @property
    def clock(self) -> ShardClock:
        """The steps of the shard's time, and ages that do not rest on them."""

    @property
    def clock_ms(self) -> int:
        """The Unix milliseconds that an entry would be stamped with now. Steady even if the system clock jumps."""

    @property
    def view(self) -> View:
        """Applied state."""

    def propose(self, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        """Replicate and apply `command`. Raises synchronously if it certainly was not proposed."""

    def propose_joined(self, whole: Command, parts: Sequence[Part]) -> asyncio.Future[Sequence[Result]]:
        """Like `propose`, for commands that share one entry. `whole` has the batches or decisions of them all."""

    def piggyback(self, command: Command) -> asyncio.Future[Result]:
        """Like `propose`, but wait briefly to share the next proposal's entry."""

    def pause(self) -> None:
        """Keep proposals queued until `resume` has been called as often as this."""

    def resume(self) -> None:
        """Undo one `pause`."""

    def read_barrier(self) -> asyncio.Future[None]:
        """Wait until `view` reflects every write that any leader has acknowledged (ReadIndex). Raises like
        `propose`."""

    def read(self, reference: Reference) -> bytes:
        """Return the bytes of a stored batch after verifying their checksum."""


def read_if_kept(shard: Shard, reference: Reference) -> bytes:
    """Read a batch that may have no deliverable message left. Return b"" if compaction has removed it."""
    try:
        return shard.read(reference)
    except BodyRemoved:
        return b""


class Host(Protocol):
    """The node's Raft host."""

    @property
    def shards(self) -> Mapping[int, Shard]:
        """All shards of this node. Adding one replaces the mapping, so it never changes during an iteration."""

    @property
    def write_error(self) -> Exception | None:
        """Why all shards reject proposals now, or None if they accept them."""

    @property
    def rejects_new_replicas(self) -> bool:
        """Whether new replicas have to wait for free space on this node's disk."""

    @property
    def free_bytes(self) -> int:
        """Free space on the data directory's disk; 0 if there is none or it was not measured yet."""

    @property
    def disk_status(self) -> DiskStatus:
        """How long the disk takes to sync."""

    @property
    def log_bytes(self) -> int:
        """Total size of the log files."""

    @property
    def state_bytes(self) -> int:
        """Total size of the store's data files."""

    @property
    def exports(self) -> Exports:
        """Reads shards for backups."""

    @property
    def eraser(self) -> Eraser:
        """Erases deleted messages from this node's files."""

    @property
    def is_removed(self) -> bool:
        """Whether this node was removed from the cluster."""

    def add_shard(self, first_entry: bytes) -> Shard:
        """Open the next shard, whose log starts with this configuration."""

    def use_partial_replication(self) -> None:
        """From now on expect replicas of only some shards, and discard those that are removed."""

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID to which a shard may bind this node or a connected one; b"" if unknown."""

    def connected_peers(self) -> frozenset[str]:
        """Return the names of the connected nodes."""

    def membership(self, shard: int) -> Membership:
        """Return this node's role in a shard's membership."""

    def machine_version_of(self, node: str) -> int:
        """Return the highest state machine version that a connected node supports; 0 if it reported none."""

    def reached(self, node: str) -> tuple[str, str]:
        """Return the client and peer addresses that this node or a connected one advertises; "" for a missing one."""

    def admits(self, node: str) -> bool:
        """Return whether a connected node reports that it can admit new nodes."""

    def set_admits(self, node: str, *, admits: bool) -> None:
        """Record that this node, or a connected peer, has gained or lost the ability to admit joining nodes."""

    def send_to_service(self, peer: str, payload: bytes) -> bool:
        """Send a message to another node's service. Returns False, and sends nothing, if that is impossible now."""

    def revoke(self, is_revoked: Callable[[bytes], bool], leaving: Collection[str]) -> None:
        """Refuse peers by their DER certificate, and disconnect those that are not `leaving` anyway."""

    def set_peers(self, members: Sequence[Member]) -> None:
        """Add these nodes as peers, or update their addresses. Some may be about to join."""
