"""Puts one shard together: its journal on the node's log, its state, its consensus, and what its callers hold."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from tallymq.raftlog.apply.proposals import Proposals
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.timestamps import Stamps
from tallymq.raftlog.errors import RaftLogError, StoreFailed, StoreFull
from tallymq.raftlog.membership import Place
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.placement import NodePlace, Wished, wished_members
from tallymq.raftlog.node.shard import Caller, ShardHandle
from tallymq.raftlog.raft.consensus import Consensus, ConsensusSettings
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message, Payload
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings
from tallymq.raftlog.storage.empty_ranges import Gaps
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Effect

IN_FLIGHT_BYTES_MAX = 8 * 1024 * 1024
APPLY_MS_MAX = 50
"""How long one shard applies in one go."""
APPLY_SHARE = 4
"""All shards together do so for this part of an election time-out: meanwhile the node hears nobody, and nobody it."""
COMMIT_UPDATE_MS = 10
"""Until followers know of topics and groups that nothing else told them of."""
COMMIT_UPDATE_LATE_MS = 50
"""The same for entries that they may wait for: little of those is read there, and the next mostly comes sooner."""
DEFER_MS = 40
"""Until an uncommitted entry is also sent to deferred followers. Longer than a busy node's group commit."""


class ShardHost(Protocol):
    """What a shard needs of its node."""

    @property
    def refusal(self) -> RaftLogError | None:
        """Why nothing is accepted now, or None."""

    def wake(self, shard: int | None = None) -> None:
        """There is something for the next round."""

    def proposed(self, shard: int) -> None:
        """Somebody waits to be taken into the next round."""

    def fail(self, reason: str) -> None:
        """The node cannot go on."""

    def send(self, shard: int, peer: str, message: Message) -> None:
        """Send to another member."""

    def notices(self, shard: int, effects: Sequence[Effect]) -> None:
        """An entry was applied."""

    def role(self, shard: int, is_leader: bool) -> None:
        """Leadership began or ended."""

    def directory_of(self, shard: int, node: str) -> bytes:
        """Id of the data directory by which a shard may know a connected node, b"" where there is none yet."""

    def behind(self, shard: int, peer: str) -> None:
        """A follower needs a snapshot."""

    def damaged(self, shard: int, index: int) -> None:
        """An applied entry that a follower lacks cannot be read."""

    def configured(self, shard: int) -> None:
        """Who the members are may have changed; also called while the shard is being made."""


@dataclass(frozen=True, slots=True)
class Shard:
    """The parts of one shard."""

    handle: ShardHandle
    consensus: Consensus
    replica: Replica


def now_ms() -> int:
    """Milliseconds of a clock that never goes back."""
    return time.monotonic_ns() // 1_000_000


def wall_ms() -> int:
    """Unix milliseconds by this machine's clock, which may jump."""
    return time.time_ns() // 1_000_000


def make_shards(settings: HostSettings, opened: Opened, host: ShardHost, may_found: Callable[[], bool]) -> list[Shard]:
    """Make the node's shards as their logs and their applied states left them."""
    gaps = Gaps()
    return [_make_shard(number, settings, opened, host, may_found, gaps) for number in range(settings.shard_count)]


def _make_shard(
    number: int, settings: HostSettings, opened: Opened, host: ShardHost, may_found: Callable[[], bool], gaps: Gaps
) -> Shard:
    generation = opened.log.shard_state(number).generation
    notices = partial(host.notices, number)
    replica = Replica(number, opened.store, opened.log, notices, generation=generation, gaps=gaps)
    stamps = Stamps(wall_ms, now_ms)

    def lead_or_follow(is_leader: bool) -> None:
        if is_leader:
            stamps.lead(replica.stamped_ms, consensus.clocks_ms)
        else:
            handle.lost_leadership()
        host.role(number, is_leader)

    # As much as this node would hold for callers of its own, in every shard.
    tail_bytes_max = 2 * settings.queue_bytes_max * settings.shard_count
    founders, listening = _places(settings, number)

    consensus = Consensus(
        shard=number,
        node=settings.node,
        members=founders,
        learners=listening,
        journal=Journal(opened.log, number),
        apply=_Applier(replica, host).apply,
        send=partial(host.send, number),
        now_ms=now_ms,
        # Seeded by the system, which is not asked again: each message of a leader draws an election's time.
        random=random.Random(),  # noqa: S311 - no secret
        settings=_consensus_settings(settings, number),
        applied_index=replica.applied_index,
        on_role=lead_or_follow,
        may_apply=replica.may_apply,
        # What is taken while the log is full stays in the open round, which needs room for all of it at once.
        may_append=lambda: not opened.log.is_full and opened.log.tail_bytes < tail_bytes_max,
        may_bootstrap=may_found,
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


def _places(settings: HostSettings, shard: int) -> tuple[tuple[Place, ...], tuple[Place, ...]]:
    """The founding voters and learners of a shard, each under its node's name. Who joins a cluster knows of none.

    They follow from what no founder can change later, its name and the number of copies: two founders that differed
    here would each find a majority of its own. Where zones want them elsewhere, they move as for any other wish.
    Where `copies` is not said all found every shard, however many they are: earlier versions let more than five, and
    the others of such a cluster still count them all.
    """
    if settings.joins:
        return (), ()
    if not settings.members:
        return (Place(settings.node, settings.node, settings.listen_host, settings.listen_port),), ()
    founders = Wished(frozenset(settings.member_names))
    if not settings.is_everywhere:
        founders = wished_members([*map(NodePlace, settings.member_names)], shard, settings.copies)
    places = [Place(member.node, member.node, member.host, member.port) for member in settings.members]
    return (
        tuple(place for place in places if place.node in founders.voters),
        tuple(place for place in places if place.node in founders.learners),
    )


class _Applier:
    """Applies; a store that fails ends the node's part, not only the shard's."""

    def __init__(self, replica: Replica, host: ShardHost) -> None:
        self._replica = replica
        self._host = host

    def apply(self, index: int, term: int, payload: Payload) -> tuple[Result, ...]:
        try:
            return self._replica.apply(index, term, payload)
        except (StoreFailed, StoreFull) as error:
            # The store is the node's, not the shard's.
            self._host.fail(str(error))
            raise


def _consensus_settings(settings: HostSettings, shard: int) -> ConsensusSettings:
    return ConsensusSettings(
        heartbeat_ms=settings.heartbeat_ms,
        commit_update_ms=min(COMMIT_UPDATE_MS, settings.heartbeat_ms),
        commit_update_late_ms=min(COMMIT_UPDATE_LATE_MS, settings.heartbeat_ms),
        defer_ms=min(DEFER_MS, settings.heartbeat_ms),
        apply_ms_max=max(min(APPLY_MS_MAX, settings.election_ms_min // APPLY_SHARE // settings.shard_count), 1),
        election_ms_min=settings.election_ms_min,
        election_ms_max=settings.election_ms_max,
        append_bytes_max=settings.entry_bytes_max,
        in_flight_bytes_max=IN_FLIGHT_BYTES_MAX,
        # The queue of proposals is what bounds callers; entries take a little more than it counts.
        unapplied_bytes_max=2 * settings.queue_bytes_max,
        awaits_space=shard != METADATA_SHARD,
    )
