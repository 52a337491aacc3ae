"""What the service needs of the host of its node, and of the shards there."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Protocol

from tallymq.raftlog.membership import Change, Configuration, Membership, Refusal
from tallymq.raftlog.node.shard import ToldLeader
from tallymq.raftlog.raft.progress import PeerCopy
from tallymq.raftlog.settings import Member
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Reference, View

HEALTHY = "ok"
"""What the health of a shard is while its copy here serves."""


class Shard(Protocol):
    """One shard's copy on this node, as `raftlog.host.ShardHandle` offers it."""

    @property
    def number(self) -> int:
        """Its number."""

    @property
    def is_leader(self) -> bool:
        """Whether this node leads it."""

    @property
    def is_following(self) -> bool:
        """Whether another node leads it and this one's copy lacks nothing but the newest entries."""

    @property
    def leader(self) -> str:
        """Name of the node that leads it, "" if unknown."""

    @property
    def told(self) -> ToldLeader:
        """Who leads it by the word of other nodes, for where this one has no copy."""

    @property
    def term(self) -> int:
        """Raft term."""

    @property
    def majority_index(self) -> int:
        """Highest index known to be on a majority."""

    @property
    def applied_index(self) -> int:
        """Highest index applied here."""

    @property
    def last_index(self) -> int:
        """Last index in the log here."""

    @property
    def base_index(self) -> int:
        """Highest index no longer in the log here; 0 if none was dropped."""

    @property
    def voters(self) -> Sequence[str]:
        """Nodes whose copies count for a majority, by name."""

    @property
    def learners(self) -> Sequence[str]:
        """Nodes that are brought up to date and do not count, by name."""

    @property
    def configuration(self) -> Configuration:
        """Its members, as far as this node knows."""

    @property
    def is_configuration_applied(self) -> bool:
        """Whether no change of its members is under way, as far as this node knows."""

    def has_caught_up(self, node: str) -> bool:
        """On the leader: whether the learner on a node may be made a voter."""

    def change_members(self, change: Change) -> asyncio.Future[Refusal | None]:
        """On the leader: change one member; None once it is done, else why nothing was done."""

    def transfer(self, to_node: str = "") -> asyncio.Future[Refusal | None]:
        """On the leader: hand over to a node, "" for the one that is best; None once it is done, else why not."""

    @property
    def waiting_bytes(self) -> int:
        """Proposals not yet answered."""

    @property
    def health(self) -> str:
        """`HEALTHY`, or why it does not serve."""

    def peer_copies(self) -> Sequence[PeerCopy]:
        """On the leader: what it knows of the other nodes' copies, by name; elsewhere nothing."""

    @property
    def clock_ms(self) -> int:
        """Unix milliseconds as this shard would stamp an entry now: steady, whatever this machine's clock does."""

    @property
    def view(self) -> View:
        """Applied state."""

    def propose(self, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        """Replicate and apply `command`; raises at once what certainly did not happen."""

    def read_barrier(self) -> asyncio.Future[None]:
        """Wait until `view` holds all that was answered before, by whichever leader; raises as `propose` does."""

    def read(self, reference: Reference) -> bytes:
        """Return the bytes of a stored batch, checked."""


class Host(Protocol):
    """What the service needs of `raftlog.host.Host`."""

    @property
    def shards(self) -> Mapping[int, Shard]:
        """All shards of this node."""

    @property
    def refusal(self) -> Exception | None:
        """Why no proposal is accepted now, on whatever shard; None if they are."""

    @property
    def refuses_copies(self) -> bool:
        """Whether a new copy of a shard waits for room on this node's disk."""

    @property
    def free_bytes(self) -> int:
        """Free space on the disk of the data directory; 0: not looked yet, or there is none."""

    @property
    def log_bytes(self) -> int:
        """Room that the files of the log take on the disk."""

    @property
    def is_removed(self) -> bool:
        """Whether this node was a member and is none any more."""

    def connected_peers(self) -> frozenset[str]:
        """Names of the nodes this one has a connection to."""

    def membership(self, shard: int) -> Membership:
        """Return what this node is in a shard."""

    def rules_version_of(self, node: str) -> int:
        """Return the greatest version of the rules that a connected node knows, as it told; 0: it told none."""

    def reached(self, node: str) -> tuple[str, str]:
        """Return where clients and peers reach this node or a connected one, by its own word; "" where it has none."""

    def admits(self, node: str) -> bool:
        """Return whether a connected node says that it can let a machine in."""

    def services(self) -> frozenset[str]:
        """Names of the nodes whose services can be told something now."""

    def tell(self, peer: str, payload: bytes) -> bool:
        """Tell another node's service something; False, and nothing happens, if it cannot be told that now."""

    def set_peers(self, members: Sequence[Member]) -> None:
        """Talk also with these nodes, of which some may be about to join; here is where each is reached by now."""
