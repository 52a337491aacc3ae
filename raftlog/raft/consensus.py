"""`Consensus`: the interface through which a node drives the Raft group of one shard.

It hides `Raft`'s parts and everything that `Raft` inherits from pysyncobj.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random

from tallymq.raftlog.membership import Change, Configuration, Membership, Place, initial_configuration
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message, Payload
from tallymq.raftlog.raft.pending import Done, ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.raft.raft import Raft
from tallymq.raftlog.raft.read_index import ReadDone, ReadKind
from tallymq.raftlog.raft.rejoin import LOST
from tallymq.raftlog.raft.state import FOLLOWER, LEADER, OK, Callbacks, ConsensusSettings, Space
from tallymq.raftlog.raft.transfer import TransferDone

__all__ = ["Consensus", "ConsensusSettings", "Done", "ProposalKind", "ProposalOutcome", "ReadKind", "Space"]


class Consensus:
    """This node's replica in the Raft group of one shard.

    Args:
        shard: The shard's number.
        node: This node's name.
        members: The shard's bootstrap voters. Empty if this node joined later.
        journal: The shard's log.
        apply: Called as `apply(index, term, payload)` for each entry in order, once per process, including the empty
            entry that starts a term. An exception stops the shard.
        send: Sends a message to a member. It may drop the message.
        now_ms: A monotonic clock.
        random: The source of all randomness.
        settings: Timers and limits.
        applied_index: The index up to which the state already reflects the log.
        on_role: Called with True once this node leads and has applied all entries of earlier terms, so that its state
            is safe to read and to propose from. Called with False when that ends.
        on_follow: Called when this node begins to follow a leader.
        may_apply: While it returns False, applying pauses. Nothing is lost.
        may_append: While it returns False, a follower appends nothing. The leader resends the entries.
        may_bootstrap: While it returns False, the node neither campaigns with an empty log nor votes for an empty log.
        may_copy: While it returns False, the leader sends a learner no entries from before it was added. Later entries
            are never held back, so that the learner catches up at any write rate.
        on_copied: Called with the size in bytes of the entries that `may_copy` governs, when they are sent.
        clock_ms: The wall clock, which is only reported to the leader.
        merge_heartbeat: Called as `merge_heartbeat(member, term, index)` for an idle follower. If it returns True, the
            node delivers the heartbeat to the follower's `accept_merged_heartbeat`, and Raft sends no message.
        on_behind: Called on the leader for a peer that needs entries at or below the log's base. It is not called
            again for that peer in this leadership until `snapshot_done`.
        on_damaged: Called on the leader, possibly repeatedly, with the index of an applied entry that a follower needs
            and this node cannot read. Fetch it from the other nodes, then call `repair_finished`.
        on_configuration: Called from the constructor, when the configuration changes, when this node learns of its
            removal, and when a transfer that blocked configuration changes fails.
        configurations: Index and payload of the applied configuration entries.
        directory: The ID of this node's data directory. Together with `members` it distinguishes this node's member
            IDs from the IDs that its name had on an earlier disk.
        learners: The shard's bootstrap learners.

    Raises:
        ValueError: A node is listed twice, or `applied_index` is outside the log.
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
        random: Random,
        settings: ConsensusSettings,
        applied_index: int,
        on_role: Callable[[bool], None],
        on_follow: Callable[[], None] = lambda: None,
        may_apply: Callable[[], bool] = lambda: True,
        may_append: Callable[[], bool] = lambda: True,
        may_bootstrap: Callable[[], bool] = lambda: True,
        may_copy: Callable[[], bool] = lambda: True,
        on_copied: Callable[[int], None] = lambda size_bytes: None,
        clock_ms: Callable[[], int] = lambda: 0,
        merge_heartbeat: Callable[[str, int, int], bool] = lambda peer, term, index: False,
        on_behind: Callable[[str], None] = lambda peer: None,
        on_damaged: Callable[[int], None] = lambda index: None,
        on_configuration: Callable[[Configuration], None] = lambda configuration: None,
        configurations: Iterable[tuple[int, bytes]] = (),
        directory: bytes = b"",
        learners: tuple[Place, ...] = (),
    ) -> None:
        places = tuple(Place(item, item, "", 0) if isinstance(item, str) else item for item in members)
        if len({place.node for place in (*places, *learners)}) != len(places) + len(learners):
            raise ValueError("members must be distinct")
        callbacks = Callbacks(
            apply=apply,
            send=send,
            merge_heartbeat=merge_heartbeat,
            now_ms=now_ms,
            clock_ms=clock_ms,
            may_apply=may_apply,
            may_append=may_append,
            may_bootstrap=may_bootstrap,
            may_copy=may_copy,
            on_copied=on_copied,
            on_role=on_role,
            on_follow=on_follow,
            on_behind=on_behind,
            on_damaged=on_damaged,
            on_configuration=on_configuration,
        )
        history = ConfigurationHistory(initial_configuration(places, learners), directory)
        self.shard = shard
        self._raft = Raft(node, journal, history, applied_index, settings, callbacks, random)
        self._raft.load_configuration(configurations)

    # Events

    def tick(self) -> None:
        """Run elections, heartbeats, commit and apply as they become due. Cheap when nothing is due."""
        self._raft.tick()

    def received(self, peer: str, message: Message, to_member: str = "") -> None:
        """Handle a message from member `peer` to address `to_member` ("" if none).

        A misaddressed message is dropped.
        """
        self._raft.received(peer, message, to_member)

    def accept_merged_heartbeat(self, node: str, term: int, index: int) -> bool:
        """Accept a merged heartbeat from `node` and restart the election timer, or return False to decline it.

        The heartbeat is accepted only if `node` leads `term`, and this replica has nothing to learn or to report.
        """
        return self._raft.accept_merged_heartbeat(node, term, index)

    def merged_heartbeat_answered(self, node: str, term: int, index: int, clock_ms: int, *, accepted: bool) -> None:
        """Report the result of `accept_merged_heartbeat` on `node`, and that node's wall clock."""
        if term == self._raft.term:
            self._raft.replicator.handle_merged_reply(node, index, clock_ms, accepted=accepted)

    def connected(self, peer: str) -> None:
        """Report that the link to `peer` is up. Messages sent earlier may have been lost."""
        self._raft.set_connected(peer)
        self._raft.replicator.link_changed(peer)

    def disconnected(self, peer: str) -> None:
        """Report that the link to `peer` is down."""
        self._raft.set_disconnected(peer)
        self._raft.replicator.link_changed(peer)

    def synced(self) -> None:
        """Send the messages that waited for a sync. Call after the log's `note_synced`, and then call `advance`."""
        self._raft.synced()

    def advance(self) -> None:
        """Commit what is durable, apply it and notify the waiting callers."""
        self._raft.advance()

    def set_space(self, space: Space, *, rejects_new_replicas: bool = False) -> None:
        """Report a change in this node's free disk space, and whether new replicas are waiting for space here."""
        self._raft.space = space
        self._raft.rejects_new_replicas = rejects_new_replicas

    def set_sync_times(self, lasting_ms: int, announced_ms: int) -> None:
        """Report how long this node's syncs have been taking, and the duration to report to the leader.

        See `maintenance.disk_speed`.
        """
        self._raft.sync_ms = lasting_ms
        self._raft.announced_sync_ms = announced_ms

    def set_cpu_contended(self, *, is_contended: bool) -> None:
        """Report whether this node has to wait for a CPU. If so, a leader defers followers."""
        self._raft.deferral.is_cpu_contended = is_contended

    # Requests

    def propose(self, payload: Sequence[Payload], done: Done, *, may_wait: bool = False) -> None:
        """Append an entry. `done` is called exactly once, and immediately if nothing was appended.

        Set `may_wait` if it does no harm for followers to apply the entry slightly later.
        """
        self._raft.propose(payload, done, may_wait=may_wait)

    def propose_configuration(self, change: Change, done: Done) -> None:
        """Append the configuration that results from `change`.

        `done` is called as for `propose`: APPLIED once a quorum of the new configuration has the entry, or REFUSED.
        """
        self._raft.propose_configuration(change, done)

    def transfer(self, to_member: str, done: TransferDone) -> None:
        """Transfer leadership to a voter. `done` gets None once this node has stepped down, or the reason for failure.

        Meanwhile proposals fail with NOT_LEADER and are not appended. The transfer aborts after an election timeout.
        """
        self._raft.transfer_leadership(to_member, done)
        self._raft.advance()

    def read_index(self, done: ReadDone) -> None:
        """Call `done(READY)` once the applied state includes everything acknowledged before this call."""
        self._raft.reads.add(done)
        self._raft.advance()

    # Snapshots, compaction and repair

    def configuration_at(self, index: int) -> bytes:
        """Return the encoded configuration in effect at `index` (b"" if bootstrap), to store with a log's base."""
        return self._raft.history.at(index).payload

    def snapshot_done(self, peer: str, index: int) -> None:
        """On the leader: report that `peer` installed a snapshot at `index`, or that it failed (0) and needs a retry.

        It has no effect unless the peer awaits a snapshot in the current leadership.
        """
        self._raft.replicator.snapshot_done(peer, index)

    def repair_finished(self, index: int, *, found: bool) -> None:
        """Report the result of asking the other nodes for the unreadable entry at `index`."""
        self._raft.replicator.repair_done(index, found=found)
        self._raft.advance()

    def note_leader_contact(self, peer: str, term: int) -> bool:
        """Treat a snapshot frame from the leader of `term` as a heartbeat. Reject the frame if this returns False.

        The term is adopted as with any message, and must be synced before any reply is sent.
        """
        return self._raft.note_leader_contact(peer, term)

    def may_restore(self, index: int) -> bool:
        """Return whether a snapshot at `index` is useful and safe. Call immediately before appending its base."""
        return self._raft.health == OK and self._raft.role == FOLLOWER and index > self._raft.applied_index

    def restored(self, applied_index: int) -> None:
        """Continue from a snapshot whose base is synced and whose state, at `applied_index`, is now in use.

        From appending the base until this call, the shard appends nothing, applies nothing and does not campaign.

        Raises:
            ValueError: `may_restore` did not allow this snapshot.
        """
        self._raft.restored(applied_index)

    def rebase(self) -> None:
        """Load the log's new base. Call immediately after the log dropped a prefix, before any other event."""
        self._raft.rebase()

    def discard_replica(self) -> None:
        """Discard the replica of a removed node by resetting its log.

        Until `replica_discarded` is called, the shard neither sends nor handles messages.
        """
        self._raft.discard_replica()

    def replica_discarded(self) -> None:
        """Report that the reset by `discard_replica` is durable and the state is empty."""
        self._raft.replica_discarded()

    # Status

    @property
    def next_deadline_ms(self) -> int:
        """The latest time, by `now_ms`, at which `tick` must next be called."""
        return self._raft.next_deadline_ms()

    @property
    def leader_contact_ms(self) -> int:
        """The time, by `now_ms`, of the last message from a leader. Far in the past if there was none since startup."""
        return self._raft.leader_contact_ms

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader. Another node may already have been elected in a later term."""
        return self._raft.role == LEADER

    @property
    def is_ready(self) -> bool:
        """Whether this node leads and has applied an entry of its own term, and therefore all earlier entries."""
        return self._raft.is_ready

    @property
    def is_following(self) -> bool:
        """Whether this node follows a leader, and has applied up to the leader's commit index and into this term."""
        raft = self._raft
        has_leader = raft.role == FOLLOWER and bool(raft.leader) and raft.leader_commit > 0
        has_caught_up = raft.applied_index >= raft.leader_commit
        return has_leader and has_caught_up and raft.journal.term_at(raft.applied_index) == raft.term

    @property
    def leader_commit(self) -> int:
        """On a follower: the commit index that this term's leader reported, or 0. It may be far ahead of this log."""
        return self._raft.leader_commit

    @property
    def is_transferring(self) -> bool:
        """Whether a leadership transfer is in progress. Nothing is appended meanwhile."""
        return bool(self._raft.transfer.target)

    @property
    def leader(self) -> str:
        """The leader's member ID, or "" if unknown."""
        return self._raft.leader

    @property
    def member(self) -> str:
        """This node's member ID, or "" while it has none."""
        return self._raft.member

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, whether or not it is applied."""
        return self._raft.history.latest

    @property
    def configuration_index(self) -> int:
        """The index of the latest configuration, or 0 for the bootstrap configuration."""
        return self._raft.history.latest_index

    @property
    def applied_configuration_index(self) -> int:
        """The index of the last applied configuration. No truncation can restore an earlier configuration."""
        return self._raft.history.at(self._raft.applied_index).index

    @property
    def is_removed(self) -> bool:
        """Whether a leader has told this node that it is no longer a member."""
        return self._raft.is_removed

    @property
    def membership(self) -> Membership:
        """This node's role in the configuration, as far as it knows. With "none", no leader updates a local replica."""
        raft = self._raft
        latest = self._raft.history.latest
        if raft.is_removed:
            return "none"
        if raft.member in latest.voter_names:
            return "voter"
        return "learner" if raft.member in latest.names else "none"

    @property
    def is_left_over(self) -> bool:
        """Whether this node was removed but still has data or a member ID in the shard."""
        return self._raft.is_removed and not (self._raft.rejoin.has_no_replica() or self._raft.journal.is_discarding)

    @property
    def best_successor(self) -> str:
        """On the leader: the best target for a leadership transfer, or "" if no voter is reachable."""
        return self._raft.transfer.best_target()

    def has_caught_up(self, member: str) -> bool:
        """On the leader: return whether a learner may be promoted."""
        return self._raft.tracker.has_caught_up(member)

    @property
    def term(self) -> int:
        """The current term."""
        return self._raft.term

    @property
    def commit_index(self) -> int:
        """The highest index known to be durable on a quorum."""
        return self._raft.commit_index

    @property
    def applied_index(self) -> int:
        """The highest applied index."""
        return self._raft.applied_index

    @property
    def base_index(self) -> int:
        """The index of the log's base. Entries up to it have been compacted."""
        return self._raft.journal.base_index

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self._raft.journal.last_index

    @property
    def health(self) -> str:
        """The string "ok", or the reason why this shard does not serve on this node."""
        return LOST if self._raft.health == OK and self._raft.rejoin.is_rebuilding() else self._raft.health

    @property
    def is_stopped(self) -> bool:
        """Whether the shard has stopped on this node. A stopped shard accepts nothing, not even a snapshot."""
        return self._raft.health != OK

    def peer_progress(self) -> tuple[PeerProgress, ...]:
        """On the leader: return the status of the other replicas, sorted by member ID. Empty on other nodes."""
        now_ms = self._raft.now_ms()
        slow = self._raft.tracker.slow_peers(self._raft.sync_ms)
        return tuple(
            PeerProgress(
                member=peer,
                synced_index=item.synced_index,
                silent_ms=now_ms - item.last_contact_ms,
                waits_for_snapshot=item.awaits_snapshot,
                lacks_space=item.lacks_space,
                rejects_new_replicas=item.rejects_new_replicas,
                has_backlog=item.has_backlog,
                has_slow_disk=peer in slow,
            )
            for peer, item in sorted(self._raft.tracker.progress.items())
        )

    def clocks_ms(self) -> list[int]:
        """On the leader: return this node's wall clock and the estimated clocks of the followers that have replied."""
        now_ms = self._raft.now_ms()
        ahead = [progress.clock_ahead_ms for progress in self._raft.tracker.progress.values()]
        return [self._raft.callbacks.clock_ms(), *[now_ms + value for value in ahead if value is not None]]
