"""Consensus of one shard: what goes in is a message, a tick, a sync or a proposal; what comes out are messages to send,
entries to apply and outcomes to tell. It knows no clock, thread, socket or file.

The ideas, a file each:
- `consensus_door`         the only door to pysyncobj, and what of it is used;
- `consensus_member`       roles and terms;
- `consensus_durability`   nothing of a term leaves before term and vote are synced;
- `consensus_replication`  entries to followers, `consensus_progress` what is known of each, `consensus_sparing`
  who gets them later;
- `consensus_configuration` who counts, `consensus_changing` how that is changed, `consensus_farewell` who is out,
  `consensus_losing` who must not count;
- `consensus_transfer`     handing leadership over, `consensus_yielding` doing so where the disk is full or hangs;
- `consensus_reading`      reading without an entry;
- `consensus_restoring`    a snapshot in the place of what a follower lacks;
- `consensus_election`     votes, trials, and leaders that give up;
- `consensus_applying`     counting what is durable, applying it, `consensus_waiting` telling who waits;
- `consensus_shard`        which of these an event is for.

`docs/decisions/0003-pysyncobj-overrides.md` has the table of faults and cures.
"""

from __future__ import annotations

import random as random_module
from collections.abc import Callable, Iterable, Sequence

from tallymq.raftlog.membership import Change, Configuration, Membership, Place, Refusal, founding
from tallymq.raftlog.raft.adapter import FOLLOWER, LEADER
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message, Payload
from tallymq.raftlog.raft.pending import Done, ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.progress import PeerCopy
from tallymq.raftlog.raft.raft import ConsensusShard
from tallymq.raftlog.raft.read_index import ReadKind
from tallymq.raftlog.raft.state import OK, ConsensusSettings, Space

__all__ = ["Consensus", "ConsensusSettings", "Done", "ProposalKind", "ProposalOutcome", "ReadKind", "Space"]


class Consensus:
    """One shard's place among its members.

    Callbacks: `apply(index, term, payload)` for each entry in order, exactly once per process, also for the empty one
    that begins a leadership; what it raises stops the shard. `may_apply` False: not now, nothing is lost;
    `may_append` False: a follower takes no more entries for now, they will be sent again. `send` may
    drop a message. `on_role(True)` when this node leads and has applied all that was stored before its leadership, so
    that its state is good to read and to propose from; `on_role(False)` when that ends. `on_behind(peer)`, on the
    leader: that peer needs entries at or below the journal's base; whoever sends it a snapshot says so with
    `snapshot_done`, and until then `on_behind` is not called for it again in this leadership. `on_damaged(index)`, on
    the leader, perhaps again and again: an applied entry that a follower lacks cannot be read here; whoever asks the
    other nodes for it says with `body_sought` what came of it. `on_configuration` is told who counts whenever that
    changes, or this node hears that it is out, or a transfer that kept changes waiting has failed; also from
    `__init__`. `now_ms` never goes back; `clock_ms` is the wall clock, told to leaders only. `members` founded the
    shard, `learners` without a vote; there are none where this node joined it. `directory` is the id of its data
    directory. Both tell this node's own member ids from those that its name had on an earlier disk. `may_found` False:
    now it neither stands with an empty log nor votes for one.
    """

    def __init__(
        self,
        *,
        shard: int,
        node: str,
        members: Sequence[str] | Sequence[Place],
        journal: Journal,
        apply: Callable[[int, int, Payload], object],
        send: Callable[[str, Message], None],
        now_ms: Callable[[], int],
        random: random_module.Random,
        settings: ConsensusSettings,
        applied_index: int,
        on_role: Callable[[bool], None],
        may_apply: Callable[[], bool] = lambda: True,
        may_append: Callable[[], bool] = lambda: True,
        may_found: Callable[[], bool] = lambda: True,
        clock_ms: Callable[[], int] = lambda: 0,
        on_behind: Callable[[str], None] = lambda peer: None,
        on_damaged: Callable[[int], None] = lambda index: None,
        on_configuration: Callable[[Configuration], None] = lambda configuration: None,
        configurations: Iterable[tuple[int, bytes]] = (),
        directory: bytes = b"",
        learners: tuple[Place, ...] = (),
    ) -> None:
        self.shard = shard
        self._shard = ConsensusShard(
            node=node,
            journal=journal,
            apply=apply,
            may_apply=may_apply,
            may_append=may_append,
            may_found=may_found,
            send=send,
            now_ms=now_ms,
            clock_ms=clock_ms,
            chance=random,
            settings=settings,
            applied_index=applied_index,
            on_role=on_role,
            on_behind=on_behind,
            on_damaged=on_damaged,
            on_configuration=on_configuration,
        )
        places = tuple(Place(item, item, "", 0) if isinstance(item, str) else item for item in members)
        if len({place.node for place in (*places, *learners)}) != len(places) + len(learners):
            raise ValueError("members are distinct")
        self._shard.begin_reading()
        self._shard.begin_departing()
        self._shard.restore_configuration(founding(places, learners), configurations, directory)

    def tick(self) -> None:
        """Elections, heartbeats, counting, applying; cheap when nothing is due."""
        self._shard.tick()

    def received(self, peer: str, message: Message, to_member: str = "") -> None:
        """Take a message of member `peer` to a member id ("" if it did not say); what is not for this is dropped."""
        self._shard.received(peer, message, to_member)

    def connected(self, peer: str) -> None:
        """Messages to `peer` have a chance to arrive from now on; all that were sent before may be lost."""
        self._shard.connected(peer)

    def disconnected(self, peer: str) -> None:
        """Messages to `peer` would be lost."""
        self._shard.disconnected(peer)

    def synced(self) -> None:
        """Call after the log's `note_synced`: says what waited for it. Call `advance` once that is on its way."""
        self._shard.synced()

    def advance(self) -> None:
        """Count what is durable, apply what may be, tell who waits."""
        self._shard.advance()

    def propose(self, payload: Sequence[Payload], done: Done, *, may_wait: bool = False) -> None:
        """Append an entry. `done` is called exactly once, at once where nothing was appended.

        `may_wait`: nobody is worse off if followers apply it a little later.
        """
        self._shard.propose(payload, done, may_wait=may_wait)

    def propose_configuration(self, change: Change, done: Done) -> None:
        """Change the members: append the configuration that `change` makes of the present one.

        `done` as with `propose`, APPLIED once a majority of the new configuration has it, or REFUSED with a Refusal.
        """
        self._shard.propose_configuration(change, done)

    def transfer(self, to_member: str, done: Callable[[Refusal | None], None]) -> None:
        """Hand leadership to a voter; `done(None)` once this node leads no more, else `done(why not)`.

        Meanwhile proposals are turned away (NOT_LEADER, nothing appended); after an election time-out it is given up.
        """
        self._shard.transfer(to_member, done)
        self._shard.advance()

    def read_index(self, done: Callable[[ReadKind], None]) -> None:
        """Call `done(READY)` once the applied state holds everything acknowledged before this call."""
        self._shard.read_index(done)
        self._shard.advance()

    def configuration_at(self, index: int) -> bytes:
        """Return the encoded configuration that counted at `index`, b"" for the founding one: for a log's base."""
        return self._shard.configurations.payload_at(index)

    def snapshot_done(self, peer: str, index: int) -> None:
        """On the leader: `peer` has installed a snapshot up to `index`; 0: it has not, and may be behind again later.

        Heard of in another leadership, or of a peer that waits for none, it changes nothing.
        """
        self._shard.snapshot_done(peer, index)

    def body_sought(self, index: int, *, found: bool) -> None:
        """The other nodes were asked for an entry that could not be read here: it can be by now, or nobody has it."""
        self._shard.body_sought(index, found=found)
        self._shard.advance()

    def heard_leader(self, peer: str, term: int) -> bool:
        """Take a snapshot frame of the leader of `term` for a sign of life of it; False: refuse the frame.

        The term is adopted as with any message; it must be synced before anything is answered, as usual.
        """
        return self._shard.heard_leader(peer, term)

    @property
    def heard_leader_ms(self) -> int:
        """When a leader last spoke to this node, by `now_ms`; long ago if none has since the start."""
        return self._shard.heard_leader_ms

    def may_restore(self, index: int) -> bool:
        """Ask right before appending a snapshot's base, in the same turn: False where it is of no use or would harm."""
        return self._shard.may_restore(index)

    def restored(self, applied_index: int) -> None:
        """Go on from a snapshot: its base is appended and synced, the state switched; `applied_index` is the state's.

        From the append of the base until this call the shard takes no entries, applies nothing and seeks no votes.
        ValueError if it was not `may_restore` that said so.
        """
        self._shard.restored(applied_index)

    def set_space(self, space: Space, *, refuses_copies: bool = False) -> None:
        """Take note of what this node's disk takes, and whether copies wait for room there; call when that changes."""
        self._shard.space, self._shard.refuses_copies = space, refuses_copies

    def set_crowded(self, *, is_crowded: bool) -> None:
        """Take note of whether this node has to wait for a processor: a leader then spares followers."""
        self._shard.is_crowded = is_crowded

    def rebase(self) -> None:
        """Call right after the log dropped a prefix, in the same turn: the shard then knows where its log begins."""
        self._shard.rebase()

    @property
    def next_deadline_ms(self) -> int:
        """When `tick` has something to do at the latest, by `now_ms`."""
        return self._shard.next_deadline_ms()

    @property
    def is_leader(self) -> bool:
        """Whether proposals are taken here. Another node may have been elected without this one knowing yet."""
        return self._shard.role == LEADER

    @property
    def is_ready(self) -> bool:
        """Whether this node leads and has applied an entry of its own term: its state lacks nothing older."""
        first = self._shard.first_own_index
        return self.is_leader and first is not None and self._shard.applied_index >= first

    @property
    def is_following(self) -> bool:
        """Whether it hears a leader, and has applied an entry of its term and all that it said to be on a majority."""
        shard = self._shard
        hears = shard.role == FOLLOWER and bool(shard.leader) and shard.told_index > 0
        is_level = shard.applied_index >= shard.told_index
        return hears and is_level and shard.journal.term_at(shard.applied_index) == shard.term

    @property
    def told_index(self) -> int:
        """What another node that leads this term said that a majority has, 0 if none did; it may be far ahead."""
        return self._shard.told_index

    @property
    def is_transferring(self) -> bool:
        """Whether leadership is being handed over; nothing is appended meanwhile."""
        return bool(self._shard.successor)

    @property
    def leader(self) -> str:
        """Member id of who leads as far as known, else ""."""
        return self._shard.leader

    @property
    def member(self) -> str:
        """This node's member id, "" as long as it has none."""
        return self._shard.node

    @property
    def configuration(self) -> Configuration:
        """Who the members are, by the newest entry that says so, whether or not it is applied."""
        return self._shard.configurations.newest

    @property
    def configuration_index(self) -> int:
        """Index of that entry; 0 for the founding configuration."""
        return self._shard.configurations.newest_index

    @property
    def applied_configuration_index(self) -> int:
        """Index of the last one that is applied: no truncation brings back what was before."""
        return self._shard.configurations.index_at(self._shard.applied_index)

    @property
    def is_removed(self) -> bool:
        """Whether the leader said that this node is a member no more."""
        return self._shard.is_removed

    @property
    def membership(self) -> Membership:
        """What this node is in the shard, as far as it knows; "none": a copy that is here is not kept up to date."""
        shard, newest = self._shard, self._shard.configurations.newest
        if shard.is_removed:
            return "none"
        if shard.node in newest.voter_names:
            return "voter"
        return "learner" if shard.node in newest.names else "none"

    @property
    def is_left_over(self) -> bool:
        """Whether this node is a member no more and its copy is still there."""
        return self._shard.is_left_over

    def give_up(self) -> None:
        """Begin the log anew without the copy that is left over. Until `given_up` the shard says and hears nothing."""
        self._shard.give_up()

    def given_up(self) -> None:
        """That is durable, and the state is empty."""
        self._shard.given_up()

    @property
    def best_successor(self) -> str:
        """On the leader: the voter to hand over to, "" if none can be reached."""
        return self._shard.best_successor()

    def lag_entries(self, member: str) -> int | None:
        """On the leader: how many entries a member has not durably; None where that is not known."""
        progress = self._shard.progress.get(member)
        return None if progress is None else self._shard.journal.last_index - progress.synced_index

    def has_caught_up(self, member: str) -> bool:
        """On the leader: whether a learner may be promoted."""
        return self._shard.has_caught_up(member)

    @property
    def term(self) -> int:
        """The present term."""
        return self._shard.term

    @property
    def majority_index(self) -> int:
        """Up to here the log is known to be durable on a majority."""
        return self._shard.majority_index

    @property
    def applied_index(self) -> int:
        """Up to here it is applied."""
        return self._shard.applied_index

    @property
    def base_index(self) -> int:
        """Where the log begins: entries up to here are not in it any more."""
        return self._shard.journal.base_index

    @property
    def last_index(self) -> int:
        """Where the log ends."""
        return self._shard.journal.last_index

    @property
    def health(self) -> str:
        """ "ok", or why this shard does not serve on this node."""
        return self._shard.told_health()

    @property
    def is_stopped(self) -> bool:
        """Whether the shard stopped on this node: it takes nothing any more, not even a snapshot."""
        return self._shard.health != OK

    def peer_copies(self) -> tuple[PeerCopy, ...]:
        """On the leader: what it knows of the others' copies, by name; elsewhere nothing."""
        now_ms = self._shard.now_ms()
        return tuple(
            PeerCopy(
                peer,
                item.synced_index,
                now_ms - item.heard_ms,
                item.waiting,
                item.lacks_space,
                item.refuses_copies,
                item.has_backlog,
            )
            for peer, item in sorted(self._shard.progress.items())
        )

    @property
    def callback_failures(self) -> int:
        """How many callers' `done` raised."""
        return self._shard.waiting.callback_failures

    def clocks_ms(self) -> list[int]:
        """On the leader: this node's wall clock and those of the followers heard from, estimated for now."""
        now_ms = self._shard.now_ms()
        ahead = [progress.clock_ahead_ms for progress in self._shard.progress.values()]
        return [self._shard.clock_ms(), *[now_ms + value for value in ahead if value is not None]]
