"""Assembles each shard from its journal in the node's log, its replica, its Raft group and its handle."""

import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from tallymq.raftlog.apply.proposals import Proposals
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.timestamps import Timestamps
from tallymq.raftlog.errors import StoreFailed, StoreFull
from tallymq.raftlog.membership import Place
from tallymq.raftlog.node.added_shards import seed
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.placement import DesiredMembers, NodePlace, desired_members
from tallymq.raftlog.node.shard import Caller, ShardHandle, ShardOwner
from tallymq.raftlog.raft.consensus import Consensus, ConsensusSettings
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message, Payload
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings
from tallymq.raftlog.storage.empty_ranges import EmptyRanges
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Effect

IN_FLIGHT_BYTES_MAX = 8 * 1024 * 1024
APPLY_MS_MAX = 50
"""Longest time that one shard applies entries without yielding."""
APPLY_SHARE = 4
"""All shards together apply for at most 1/N of an election timeout, since the node handles no messages meanwhile."""
COMMIT_UPDATE_MS = 10
"""Delay before followers are sent a new commit index for topic and group changes, if no other message carries it."""
COMMIT_UPDATE_LATE_MS = 50
"""The same delay for deferrable entries. Followers rarely read those, and the next append usually comes sooner."""
COMMIT_STEP_MS = 100
"""Interval at which followers apply a steady stream of small deferrable entries."""
DEFER_MS = 40
"""How long an uncommitted entry waits before deferred followers get it too.

This is longer than a busy node's group commit.
"""


class ShardHost(ShardOwner, Protocol):
    """The part of the host that a shard's components use."""

    def fail(self, reason: str) -> None:
        """Stop the node."""

    def send(self, shard: int, peer: str, message: Message) -> None:
        """Send a Raft message to another member."""

    def merge_heartbeat(self, shard: int, peer: str, term: int, index: int) -> bool:
        """Queue an idle shard's heartbeat for a merged frame. Return False if the peer needs an ordinary heartbeat."""

    def may_copy(self) -> bool:
        """Return whether the rate limit allows sending old entries to a new replica now."""

    def copied(self, size_bytes: int) -> None:
        """Count the old entries that were sent to a new replica against the rate limit."""

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """Report the notices of an applied entry."""

    def role(self, shard: int, is_leader: bool) -> None:
        """Report that leadership began or ended."""

    def leader_changed(self, shard: int) -> None:
        """Report that this node has begun to follow a leader."""

    def behind(self, shard: int, peer: str) -> None:
        """Report that a follower needs a snapshot."""

    def damaged(self, shard: int, index: int) -> None:
        """Report that an applied entry needed by a follower is unreadable."""


@dataclass(frozen=True, slots=True)
class Shard:
    """The components of one shard."""

    handle: ShardHandle
    consensus: Consensus
    replica: Replica


def now_ms() -> int:
    """Return monotonic time in milliseconds."""
    return time.monotonic_ns() // 1_000_000


def wall_ms() -> int:
    """Return Unix time in milliseconds. This clock may jump."""
    return time.time_ns() // 1_000_000


def make_shard(
    settings: HostSettings,
    opened: Opened,
    host: ShardHost,
    may_bootstrap: Callable[[], bool],
    empty_ranges: EmptyRanges,
    number: int,
    shard_count: int,
    first_entry: bytes = b"",
) -> Shard:
    """Build one of `shard_count` shards from its recovered log and state, or a new one from its `first_entry`."""
    journal = Journal(opened.log, number)
    if first_entry:
        seed(journal, first_entry, settings.node, opened.start.directory)
    generation = opened.log.shard_state(number).generation
    notices = partial(host.notices, number)
    replica = Replica(number, opened.store, opened.log, notices, generation=generation, empty_ranges=empty_ranges)
    stamps = Timestamps(wall_ms, now_ms)

    def lead_or_follow(is_leader: bool) -> None:
        if is_leader:
            handle.clock.lead(consensus.clocks_ms)
        else:
            handle.lost_leadership()
        host.role(number, is_leader)

    # A follower buffers as much as this node would as the leader of every shard.
    tail_bytes_max = 2 * settings.queue_bytes_max * shard_count
    initial, learners = initial_places(settings, number) if number < settings.shard_count else ((), ())

    consensus = Consensus(
        shard=number,
        node=settings.node,
        members=initial,
        learners=learners,
        journal=journal,
        apply=_Applier(replica, host).apply,
        send=partial(host.send, number),
        merge_heartbeat=partial(host.merge_heartbeat, number),
        now_ms=now_ms,
        # Seed the generator once from the OS. Every message from a leader draws a new election timeout, which must not
        # cost a system call.
        random=random.Random(),  # noqa: S311 - not used for security
        settings=_consensus_settings(settings, number, shard_count),
        applied_index=replica.applied_index,
        on_role=lead_or_follow,
        on_follow=partial(host.leader_changed, number),
        may_apply=replica.may_apply,
        # Entries accepted while the log is full would grow the open batch, which must fit on disk all at once.
        may_append=lambda: not opened.log.is_full and opened.log.tail_bytes < tail_bytes_max,
        may_bootstrap=may_bootstrap,
        # A new node can do nothing until it has the metadata shard.
        may_copy=lambda: number == METADATA_SHARD or host.may_copy(),
        on_copied=host.copied,
        clock_ms=wall_ms,
        on_behind=partial(host.behind, number),
        on_damaged=partial(host.damaged, number),
        on_configuration=lambda configuration: host.configured(number),
        configurations=replica.configurations(),
        directory=opened.start.directory,
    )
    proposals: Proposals[Caller] = Proposals(settings.entry_bytes_max, settings.queue_bytes_max)
    handle = ShardHandle(host, consensus, replica, opened.log, stamps, proposals)
    return Shard(handle, consensus, replica)


def initial_places(settings: HostSettings, shard: int) -> tuple[tuple[Place, ...], tuple[Place, ...]]:
    """Return a shard's initial voters and learners, whose IDs are their node names. Both are empty on a joining node.

    The voters and learners depend only on node names and the initial replication factor, which are fixed. Bootstrap
    members that disagreed here could each form a majority. Zones are honored afterwards, by ordinary membership
    changes. With the default replication factor every bootstrap member votes in every shard, even beyond five: earlier
    versions allowed that, and the other nodes of such a cluster still count them all.
    """
    if settings.joins:
        return (), ()
    if not settings.members:
        return (Place(settings.node, settings.node, settings.listen_host, settings.listen_port),), ()
    initial = DesiredMembers(frozenset(settings.member_names))
    if not settings.is_fully_replicated:
        initial = desired_members([*map(NodePlace, settings.member_names)], shard, settings.replication_factor)
    places = [Place(member.node, member.node, member.host, member.port) for member in settings.members]
    return (
        tuple(place for place in places if place.node in initial.voters),
        tuple(place for place in places if place.node in initial.learners),
    )


class _Applier:
    """Applies entries to a replica, and stops the whole node if the store fails."""

    def __init__(self, replica: Replica, host: ShardHost) -> None:
        self._replica = replica
        self._host = host

    def apply(self, index: int, term: int, payload: Payload) -> tuple[Result, ...]:
        try:
            return self._replica.apply(index, term, payload)
        except (StoreFailed, StoreFull) as error:
            # All shards share the store.
            self._host.fail(str(error))
            raise


def _consensus_settings(settings: HostSettings, shard: int, shard_count: int) -> ConsensusSettings:
    return ConsensusSettings(
        heartbeat_ms=settings.heartbeat_ms,
        commit_update_ms=min(COMMIT_UPDATE_MS, settings.heartbeat_ms),
        commit_update_late_ms=min(COMMIT_UPDATE_LATE_MS, settings.heartbeat_ms),
        # Controllers compare the applied index of the metadata shard across nodes.
        commit_step_ms=0 if shard == METADATA_SHARD else min(COMMIT_STEP_MS, settings.heartbeat_ms),
        defer_ms=min(DEFER_MS, settings.heartbeat_ms),
        apply_ms_max=max(min(APPLY_MS_MAX, settings.election_ms_min // APPLY_SHARE // shard_count), 1),
        election_ms_min=settings.election_ms_min,
        election_ms_max=settings.election_ms_max,
        append_bytes_max=settings.entry_bytes_max,
        in_flight_bytes_max=IN_FLIGHT_BYTES_MAX,
        # The proposal queue provides the backpressure. Entries are slightly larger than its estimate.
        unapplied_bytes_max=2 * settings.queue_bytes_max,
        awaits_space=shard != METADATA_SHARD,
    )
