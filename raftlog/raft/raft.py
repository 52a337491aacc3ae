"""The Raft state machine of one shard on one node.

Terms
- A later term is adopted before anything else is done with the message that carries it.
- A leader that steps down tells its waiting callers at once that their outcome is unknown.
- A condition that can only be a bug, here or in a peer, stops the shard on this node and records the reason. The node
  never guesses how to continue.

Elections
- Pre-vote: before it increments its term, a node asks whether the voters would elect it. A voter that hears from a
  leader says no, so a node that was partitioned returns without deposing the leader.
- Check-quorum: a leader steps down if it has not heard from a quorum within an election timeout.
- A sole voter needs no other vote, but still persists its term and vote.
- Only voters campaign. Learners do answer vote requests, because an entry that they have not received may have promoted
  them.
- A node with a full disk sits out one election timeout so that another can win, and then campaigns. A leader without
  space is better than none, because it serves reads.
- A node with an empty log campaigns only while it may bootstrap the shard (`may_bootstrap`), and gets a vote only from
  a voter that may bootstrap too. The node still sends pre-votes, so that it can learn that it was removed.

The follower's log
- Matching entries are kept. Only a different term at the same index is a conflict, and committed entries are never
  truncated. Entries at or below the log's base are committed and count as matching.
- A message raises the commit index only as far as that same message shows the logs to match. Later entries in this log
  may be left over from an earlier leader.
- A reply reports the match index and how much of that is synced, and the leader uses it only in the reply's own term.
  Heartbeats are answered at once, so that a slow disk does not look like a dead node. A message with entries is
  answered once the entries are synced.
- A follower that cannot apply its entries stops appending. It does not acknowledge the entries that it did not append,
  so the leader resends them.
- A follower first syncs new entries and replies, and only then applies, because a client waits for the reply but not
  for the follower's apply.

Snapshots
- Only a follower installs a snapshot, and only one beyond its applied index.
- From appending the snapshot's base until switching to it, the node appends nothing, applies nothing and does not
  campaign. Its earlier replies remain true, because the base is committed.
- Everything up to the base counts as matched, synced and committed. Later entries follow the usual rules.

Commit and apply
- An entry is committed only once a majority of the voters have synced it. The leader counts itself only up to its own
  synced index, even if it is the sole voter.
- The leader commits only entries of its own term by counting replicas. Entries of earlier terms are committed together
  with the first such entry (Raft paper, 5.4.2).
- An entry is applied only after it is synced on this node, however many other nodes have it.
- An entry is marked applied before its caller is notified. An exception from the state machine stops the shard.
"""

import random
from collections.abc import Iterable, Sequence

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import (
    Change,
    ChangeRejection,
    Configuration,
    ConfigurationDamaged,
    Promote,
    Renew,
    encode_configuration,
    incarnation_of,
    is_configuration,
    node_of,
)
from tallymq.raftlog.raft.adapter import SyncObjAdapter
from tallymq.raftlog.raft.admission import Admission
from tallymq.raftlog.raft.configuration import ConfigurationHistory, check_change
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import (
    AppendEntries,
    AppendReply,
    Message,
    Payload,
    RemovalNotice,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tallymq.raftlog.raft.outbox import Outbox
from tallymq.raftlog.raft.pending import NOT_LEADER, OVERLOADED, Done, PendingProposals, ProposalKind, ProposalOutcome
from tallymq.raftlog.raft.progress import ProgressTracker
from tallymq.raftlog.raft.read_index import ReadIndex
from tallymq.raftlog.raft.rejoin import Rejoin
from tallymq.raftlog.raft.removal import RemovalNotifier
from tallymq.raftlog.raft.replication import Replicator
from tallymq.raftlog.raft.state import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    LONG_AGO_MS,
    NEVER_MS,
    OK,
    SLOW_SYNC_MS,
    SLOWER_FACTOR,
    Callbacks,
    ConsensusSettings,
    Space,
)
from tallymq.raftlog.raft.transfer import LeadershipTransfer, TransferDone
from tallymq.raftlog.wal.payloads import DISCARDED

TERMS_AHEAD_MAX = 1 << 32
"""A message whose term is further ahead than this is dropped.

No node can have missed that many elections, and one bad message could otherwise use up the finite range of terms.
"""
APPLY_RETRY_MS = 10
"""Delay before applying resumes, when the store accepts no more writes or the log has a sync pending."""
READDED = "; the cluster has added this node again since: restart it"
"""Appended to the health of a stopped replica whose node was re-added. If every node holds every shard, only a restart
replaces that replica. Otherwise the replica is discarded and recreated at once.
"""


class Raft(SyncObjAdapter):
    """Role, term, log and commit index of one replica. `Consensus` documents the methods that the node calls."""

    def __init__(
        self,
        node: str,
        journal: Journal,
        history: ConfigurationHistory,
        applied_index: int,
        settings: ConsensusSettings,
        callbacks: Callbacks,
        chance: random.Random,
    ) -> None:
        if not journal.base_index <= applied_index <= journal.last_index:
            raise ValueError(f"applied index {applied_index} is outside [{journal.base_index}, {journal.last_index}]")
        self.name = name = node_of(node)
        self.settings, self.callbacks, self.history = settings, callbacks, history
        self.health = OK
        self.is_removed = False
        self.space, self.rejects_new_replicas = Space.ENOUGH, False
        self.sync_ms = self.announced_sync_ms = 0
        # A follower's knowledge of the current term: how far its log matches the leader's, how much of that it has
        # reported as synced, and the leader's commit index, which may be far ahead of this log.
        self._match_index = self._reported_index = self.leader_commit = 0
        self.leader_contact_ms, self._leader_contact_term = LONG_AGO_MS, 0
        self._skipped_election = self._announced_leading = self._is_advancing = False
        self._apply_ms_used = 0
        # The time since which committed entries have been waiting for the log or the store, or None if none is waiting.
        self._apply_delayed_ms: int | None = None

        self.outbox = Outbox(journal, self)
        self.pending = PendingProposals()
        self.tracker = ProgressTracker(journal)
        self.replicator = Replicator(self, journal, self.tracker, self.outbox, settings, callbacks)
        self.deferral = self.replicator.deferral
        self.reads = ReadIndex(self, self.tracker, self.pending.notify)
        self.transfer = LeadershipTransfer(self, journal, self.tracker, settings, self.pending.notify)
        self.admission = Admission(self, name, journal, self.tracker, history)
        self.removals = RemovalNotifier(self, name, history, self.outbox, self.reads)
        self.rejoin = Rejoin(self, name, journal, history, settings, self.send_now)
        # SyncObj's constructor evaluates every property, so it must run after the state above exists.
        super().__init__(node, journal, callbacks.now_ms, chance, (settings.election_ms_min, settings.election_ms_max))
        self.applied_index = self.commit_index = applied_index

    @property
    def is_voter(self) -> bool:
        """Whether this node counts toward quorums and may lead."""
        return self.member in self.tracker.voters and not self.is_removed

    @property
    def is_ready(self) -> bool:
        """Whether this node leads and has applied an entry of its own term."""
        return self.role == LEADER and self.noop_index is not None and self.applied_index >= self.noop_index

    @property
    def has_backlog(self) -> bool:
        """Whether many entries are unapplied. A new leader cannot serve until it has applied them all."""
        return self.journal.last_index - self.applied_index > self.settings.backlog_entries_max

    # Events

    def tick(self) -> None:
        """Run the timers that are due."""
        now_ms = self.now_ms()
        if self.health != OK:
            self._maybe_inquire(now_ms)
            return
        self.replicator.renew_time_slice()
        self._apply_ms_used = 0
        if self.role != LEADER:
            self._maybe_campaign(now_ms)
        elif not self.tracker.has_quorum(self.tracker.active(self.member, now_ms - self.settings.election_ms_max)):
            self.become_follower("")
        if self.role == LEADER and now_ms >= self.replicator.heartbeat_due_ms:
            # Do not merge heartbeats during a ReadIndex round. If the round's messages were lost, it needs an ordinary
            # reply, because only that carries a sequence number.
            self.replicator.heartbeat(may_merge=not self.reads.in_round and not self.transfer.target)
            self._promote_rejoined()
            self._transfer_if_unfit(now_ms)
        if now_ms >= self.deferral.until_ms:
            self.deferral.end()
        self._maybe_inquire(now_ms)
        self.advance()

    def next_deadline_ms(self) -> int:
        """Return the latest time at which `tick` must next be called."""
        if self.health != OK:
            return self.rejoin.due_ms(self.leader_contact_ms)
        if self.role == LEADER:
            sends = self.replicator
            due = self.now_ms() if sends.is_out_of_time else min(sends.heartbeat_due_ms, sends.commit_update_due_ms)
            due = min(due, self.deferral.until_ms)
        elif self.is_voter:
            due = 0 if len(self.tracker.voters) == 1 else self.election_deadline_ms
        else:
            due = self.rejoin.due_ms(self.leader_contact_ms)
        if self.journal.storage_id:
            due = min(due, self.rejoin.due_ms(self.leader_contact_ms))
        if self.applied_index < self.commit_index and self.applied_index < self._applicable_index():
            due = min(due, self._apply_due_ms())
        return due

    def received(self, peer: str, message: Message, to_member: str = "") -> None:
        """Handle a message from `peer`, or drop it if it is not meant for this replica."""
        if message.term > self.term and not self._is_plausible(message.term):
            return
        if self.journal.is_discarding or self._handle_before_admission(peer, message, to_member):
            return
        # A pre-vote carries a term that no node has entered yet, so that term is not adopted. A denied pre-vote carries
        # the voter's real term.
        is_pre_vote = (type(message) is RequestVote or type(message) is VoteReply) and message.pre_vote
        is_denied = type(message) is VoteReply and not message.granted
        is_later_term = message.term > self.term and (not is_pre_vote or is_denied)
        is_reply = type(message) is AppendReply or type(message) is VoteReply
        is_from_leader = type(message) is AppendEntries and message.term >= self.term
        known_as = self.member
        member = self.admission.recipient(
            peer, to_member, is_later_term=is_later_term, is_reply=is_reply, is_from_leader=is_from_leader
        )
        if not member:
            if isinstance(message, RequestVote):
                self.removals.answer_non_member(peer, message)
            elif isinstance(message, AppendEntries):
                self.rejoin.answer_wrong_storage_id(peer, to_member, self.now_ms())
            return
        if member != known_as:
            self.rename(member)
            # Only a leader's message clears `is_removed`. An ID from any other sender is temporary, and if it cleared
            # the flag, nothing would make the node ask about its removal again.
            self.is_removed = self.is_removed and not is_from_leader
        if is_later_term:
            self.adopt_term(message.term)
        try:
            self._dispatch(peer, message)
        except BodyDamaged as error:
            # The damage was found while searching for the match index. Only this shard stops.
            self.stop(str(error))
        if self.member != known_as and not is_from_leader:
            # Switch back. The reply used the ID that the request was addressed to, which may come from a truncated
            # entry.
            self.rename(known_as)
        self._advance_after(message)

    def _handle_before_admission(self, peer: str, message: Message, to_member: str) -> bool:
        """Handle the messages to or from possible non-members. Return True if nothing more is to be done."""
        if type(message) is RemovalNotice:
            # A stopped replica handles the notice too. Otherwise the replica could never be deleted, and would pin log
            # segments.
            try:
                self._handle_removal_notice(peer, message, to_member)
            except BodyDamaged as error:
                self.stop(str(error))
            return True
        if type(message) is AppendReply and message.rejoin_storage_id:
            self._handle_rejoin_request(peer, message.rejoin_storage_id)
            return True
        if self.health != OK and type(message) is AppendEntries and (index := self.admission.readded_at(to_member)):
            self._handle_removal_notice(peer, RemovalNotice(message.term, index), self.member)
            if self.is_removed and not self.health.endswith(READDED):
                self.health += READDED
        return self.health != OK

    def _dispatch(self, peer: str, message: Message) -> None:
        if type(message) is AppendEntries:
            self._handle_append_entries(peer, message)
        elif type(message) is AppendReply:
            self._handle_append_reply(peer, message)
        elif type(message) is RequestVote:
            self._handle_request_vote(peer, message)
            if peer not in self.tracker.peers:
                self.removals.answer_non_member(peer, message)
        elif type(message) is VoteReply:
            self._handle_vote_reply(peer, message)
        elif type(message) is TimeoutNow:
            self._handle_timeout_now(peer, message)

    def synced(self) -> None:
        """Send the messages and the reply that were waiting for a sync."""
        self.outbox.release()
        if self.health == OK:
            self._report_synced()

    def propose(self, payload: Sequence[Payload], done: Done, *, may_wait: bool) -> None:
        """Append an entry, or tell the caller at once why not."""
        size_bytes = sum(map(len, payload))
        if self.health != OK or self.role != LEADER or self.transfer.target:
            self.pending.notify(done, NOT_LEADER)
        elif self.pending.size_bytes and self.pending.size_bytes + size_bytes > self.settings.unapplied_bytes_max:
            self.pending.notify(done, OVERLOADED)
        else:
            self.pending.add(self.journal.append(self.term, payload), size_bytes, done)
            self.deferral.proposed(size_bytes, may_wait=may_wait)
            self.advance()

    def send_now(self, peer: str, message: Message) -> None:
        """Pass a message to the transport, addressed with the recipient's storage ID."""
        self.callbacks.send(self.history.address_of(peer), message)

    def send_as(self, member: str, peer: str, message: Message) -> None:
        """Send under the given member ID. The transport reads the sender's ID from this object during the call."""
        own, self.member = self.member, member
        try:
            self.send_now(peer, message)
        finally:
            self.member = own

    # Terms and roles

    def _is_plausible(self, term: int) -> bool:
        """Return whether elections can have reached `term`. A node still in term 0 accepts any term."""
        return term <= self.term + TERMS_AHEAD_MAX or not self.term

    def adopt_term(self, term: int) -> None:
        """Enter a later term as a follower with no known leader."""
        self._set_hard_state(term, None)
        self.become_follower("")

    def _set_hard_state(self, term: int, voted_for: str | None) -> None:
        if term > self.term:
            self.outbox.clear()
            self._match_index = self._reported_index = self.leader_commit = 0
        self.set_term(term, voted_for)

    def become_follower(self, leader: str) -> None:
        """Follow `leader` ("" if unknown), and end everything that depended on leading."""
        was_leader, is_new_leader = self.role == LEADER, leader != self.leader
        self.deferral.reset()
        self.set_role(FOLLOWER)
        self.set_leader(leader)
        self.tracker.votes.clear()
        self.tracker.pre_votes.clear()
        if was_leader:
            self.tracker.progress.clear()
            self.replicator.heartbeat_due_ms = self.replicator.commit_update_due_ms = NEVER_MS
            self.noop_index = None
            self.restart_election_timer()
            self._announce_role(leading=False)
            self.pending.abandon()
        self.transfer.finish(None)
        self.reads.abandon()
        if leader:
            self._leader_contact_term = self.term
            if is_new_leader:
                self.callbacks.on_follow()

    def _become_leader(self) -> None:
        self.set_role(LEADER)
        self.set_leader(self.member)
        self.tracker.votes.clear()
        self.tracker.track_peers(self.now_ms())
        # Committing this no-op entry also commits all entries of earlier terms.
        self.noop_index = self._append(self.term, b"")
        self.replicator.heartbeat()

    def _announce_role(self, *, leading: bool) -> None:
        if leading != self._announced_leading:
            self._announced_leading = leading
            self.callbacks.on_role(leading)

    def stop(self, reason: str) -> None:
        """Stop serving the shard on this node. Stored data is left as it is."""
        if self.health != OK:
            return
        self.health = reason
        self.become_follower("")
        self.outbox.clear()

    # Elections

    def _maybe_campaign(self, now_ms: int) -> None:
        if self.journal.is_switching:
            # The log is switching to a new base and accepts no entries, but a new leader must append an entry.
            self.restart_election_timer()
        elif not self.is_voter:
            if now_ms >= self.election_deadline_ms:
                # A non-voter does not campaign, but like a voter it forgets a silent leader.
                if self.leader:
                    self.become_follower("")
                self.restart_election_timer()
        elif self.tracker.voters == {self.member}:
            self._campaign()
        elif now_ms >= self.election_deadline_ms:
            if self.space is Space.ENOUGH or self._skipped_election:
                self._start_pre_vote()
            else:
                self._skipped_election = True
                self.restart_election_timer()

    def _start_pre_vote(self) -> None:
        self.become_follower("")
        self.restart_election_timer()
        self.tracker.pre_votes = {self.member}
        self._request_votes(sorted(self.tracker.voters - {self.member}), pre_vote=True)

    def _campaign(self) -> None:
        self.become_follower("")
        self._set_hard_state(self.term + 1, self.member)
        self.set_role(CANDIDATE)
        self.restart_election_timer()
        self.tracker.votes = {self.member}
        if self.tracker.has_quorum(self.tracker.votes):
            self._become_leader()
        else:
            self._request_votes(sorted(self.tracker.voters - {self.member}), pre_vote=False)

    def _request_votes(self, peers: Iterable[str], *, pre_vote: bool) -> None:
        term = self.term + 1 if pre_vote else self.term
        for peer in peers:
            self.outbox.post(peer, RequestVote(term, self.journal.last_index, self.journal.last_term, pre_vote))

    def _handle_request_vote(self, peer: str, request: RequestVote) -> None:
        if request.pre_vote:
            granted = request.term > self.term and self._may_lead(request) and not self._has_active_leader()
            self.outbox.post(peer, VoteReply(request.term if granted else self.term, granted, True))
            return
        if request.term > self.term:
            self.adopt_term(request.term)
        # A node votes for at most one candidate per term, so a term has at most one leader. The outbox holds the reply
        # until the vote is durable.
        can_vote = request.term == self.term and self.role != LEADER and self.voted_for in (None, peer)
        granted = can_vote and self._may_lead(request)
        if granted:
            self.restart_election_timer()
            if self.voted_for is None:
                self._set_hard_state(self.term, peer)
        self.outbox.post(peer, VoteReply(self.term, granted))

    def _may_lead(self, request: RequestVote) -> bool:
        """Return whether the candidate's log is at least as up to date as this log (Raft paper, 5.4.1).

        Every committed entry is on a majority, so this rule ensures that an elected leader has all committed entries.
        """
        is_up_to_date = (request.last_term, request.last_index) >= (self.journal.last_term, self.journal.last_index)
        return is_up_to_date and (request.last_index > 0 or self.callbacks.may_bootstrap())

    def _has_active_leader(self) -> bool:
        return self.role == LEADER or self.now_ms() - self.leader_contact_ms < self.settings.election_ms_min

    def _handle_vote_reply(self, peer: str, reply: VoteReply) -> None:
        tracker = self.tracker
        if self.journal.is_switching or not reply.granted:
            return
        if reply.pre_vote:
            if reply.term == self.term + 1 and tracker.pre_votes:
                tracker.pre_votes.add(peer)
                if tracker.has_quorum(tracker.pre_votes) and (
                    self.journal.last_index or self.callbacks.may_bootstrap()
                ):
                    self._campaign()
        elif reply.term == self.term and self.role == CANDIDATE:
            tracker.votes.add(peer)
            if tracker.has_quorum(tracker.votes):
                self._become_leader()

    # Log replication

    def _handle_append_reply(self, peer: str, reply: AppendReply) -> None:
        if self.role != LEADER or reply.term != self.term:
            return
        if reply.match_index > self.journal.last_index:
            self.stop(f"{peer} reports entry {reply.match_index}, but the log ends at {self.journal.last_index}")
        elif (progress := self.tracker.progress.get(peer)) is not None:
            self.replicator.handle_reply(peer, progress, reply)
            if self.reads.in_round:
                self.reads.acknowledge(peer, reply.sequence)

    def _handle_append_entries(self, peer: str, message: AppendEntries) -> None:
        if message.term < self.term:
            self._reply(peer, message.sequence)
            return
        if not self._accept_leader(peer, message.term):
            return
        self.leader_commit = max(self.leader_commit, message.leader_commit)
        if self.journal.is_switching:
            self._reply(peer, message.sequence)
            return
        reset_index = self._find_conflict(peer, message)
        if self.health != OK:
            return
        if not reset_index:
            matched = self._append_new(peer, message)
            self._match_index = max(self._match_index, matched)
            # `matched` covers only what this message has verified. Entries after it may differ from the leader's, and
            # must not be committed.
            self.commit_index = max(self.commit_index, min(message.leader_commit, matched))
            if message.entries and matched > self.journal.synced_index():
                # Sync before replying: `_report_synced` sends the reply. If that reply is lost or the disk is slow, the
                # follower answers the next heartbeat instead.
                return
        self._reply(peer, message.sequence, reset_index)

    def accept_merged_heartbeat(self, node: str, term: int, index: int) -> bool:
        """Accept a heartbeat from the known leader if it would change nothing but the timers.

        Return whether it was accepted.
        """
        journal, leader = self.journal, self.leader
        if term != self.term or self.role != FOLLOWER or node_of(leader) != node:
            return False
        is_level = index == journal.last_index == self._reported_index == self.leader_commit == self.applied_index
        has_news = self.space is not Space.ENOUGH or self.rejects_new_replicas or self.announced_sync_ms
        is_changing = journal.is_switching or journal.is_discarding
        return is_level and not has_news and not is_changing and self._accept_leader(leader, term)

    def _accept_leader(self, peer: str, term: int) -> bool:
        """Follow the leader of the current or a later term. Stop and return False if the term has another leader."""
        if term > self.term:
            self.adopt_term(term)
        if self.role == LEADER or self.leader not in ("", peer):
            self.stop(f"two leaders in term {term}: {self.leader} and {peer}")
            return False
        if self.leader != peer:
            self.become_follower(peer)
        self.tracker.pre_votes.clear()
        self._skipped_election = False
        self.leader_contact_ms = self.now_ms()
        self.restart_election_timer()
        return True

    def _find_conflict(self, peer: str, message: AppendEntries) -> int:
        """Return 0 if the message's previous entry matches, otherwise the index from which the leader should retry."""
        if message.previous_index < self.journal.base_index:
            return 0
        term = self.journal.term_at(message.previous_index)
        if term == message.previous_term:
            return 0
        if term is None:
            return self.journal.last_index + 1
        if message.previous_index <= self.commit_index:
            self._stop_on_committed_conflict(peer, message.previous_index)
            return 0
        # Let the leader skip the whole conflicting term in one step, but not go below the commit index.
        return self.journal.first_of_term(message.previous_index, self.commit_index + 1)

    def _append_new(self, peer: str, message: AppendEntries) -> int:
        """Append the entries that the log lacks, and return the index up to which it now matches the leader's.

        A different term at the same index is a conflict, and the log is truncated there. A leader has every committed
        entry, so a conflict with a committed entry means that Raft's safety was violated, and stops the shard.
        """
        index = message.previous_index
        for entry in message.entries:
            term = self.journal.term_at(index + 1)
            # The terms of entries below the base are no longer known, but those entries are committed and so they
            # match.
            if term != entry.term and index + 1 >= self.journal.base_index:
                if term is not None:
                    if index + 1 <= self.commit_index:
                        self._stop_on_committed_conflict(peer, index + 1)
                        return index
                    self.truncate(index + 1)
                    if self.history.truncate(index + 1):
                        self._switch_configuration()
                if not self.callbacks.may_append():
                    return index
                try:
                    self._append(entry.term, entry.payload)
                except ConfigurationDamaged as error:
                    self.stop(f"entry {index + 1} of {peer} has an invalid membership: {error}")
                    return index
            index += 1
        return max(index, self.journal.base_index)

    def _append(self, term: int, payload: Payload) -> int:
        """Append an entry; a configuration takes effect at once. On ConfigurationDamaged nothing is appended."""
        if not is_configuration(payload):
            return self.journal.append(term, (payload,))
        self.history.add(self.journal.last_index + 1, payload)
        index = self.journal.append(term, (payload,))
        self._switch_configuration()
        return index

    def _stop_on_committed_conflict(self, peer: str, index: int) -> None:
        self.stop(f"{peer} leads term {self.term} but its log conflicts with committed entry {index}")

    def _reply(self, peer: str, sequence: int, reset_index: int = 0) -> None:
        # The leader commits on the strength of `synced`, so it covers only entries that match the leader's log and are
        # durable here.
        synced = min(self._match_index, self.journal.synced_index())
        self._reported_index = max(self._reported_index, synced)
        reply = AppendReply(
            self.term,
            sequence,
            self._match_index,
            synced,
            reset_index,
            self.callbacks.clock_ms(),
            lacks_space=self.space is not Space.ENOUGH,
            rejects_new_replicas=self.rejects_new_replicas,
            has_backlog=self.has_backlog,
            sync_ms=self.announced_sync_ms,
        )
        self.outbox.post(peer, reply)

    def _report_synced(self) -> None:
        """Send the leader an unsolicited reply if more of the matching log has become durable."""
        if self.leader in ("", self.member):
            return
        has_synced_more = min(self._match_index, self.journal.synced_index()) > self._reported_index
        # Nothing becomes durable while switching to a snapshot. `restored` reports it all at once.
        if has_synced_more and not self.journal.is_switching:
            self._reply(self.leader, 0)

    # Commit and apply

    def advance(self) -> None:
        """Commit, apply and send whatever is possible now. Entries that callbacks propose meanwhile are sent too."""
        if self._is_advancing:
            return
        self._is_advancing = True
        try:
            if self.role == LEADER:
                self._maybe_commit()
            self._apply_entries()
            if self.role == LEADER:
                if self.reads.queued and not self.reads.in_round and self.is_ready:
                    self.reads.start_round()
                    self.replicator.ping_voters()
                self.reads.release()
                if (damage := self.replicator.replicate()) is not None:
                    self.stop(str(damage))
                self.replicator.send_commit_updates()
                if self.transfer.target:
                    self._advance_transfer()
        finally:
            self._is_advancing = False

    def _advance_after(self, message: Message) -> None:
        must_sync_first = type(message) is AppendEntries and message.entries and self._is_sync_pending()
        if not must_sync_first:
            self.advance()
        elif self._apply_delayed_ms is None and self.applied_index < self.commit_index:
            # Set the time only once. If every message reset it, a steady stream of messages could postpone applying
            # forever.
            self._apply_delayed_ms = self.now_ms()

    def _is_sync_pending(self) -> bool:
        """Return whether the leader is waiting for this follower to sync. That takes priority over applying."""
        return self.role != LEADER and self.journal.synced_index() < self.journal.last_index

    def _maybe_commit(self) -> None:
        """Advance the commit index to the highest entry of the current term that a quorum has synced.

        An entry of an earlier term is never committed by counting its replicas, because a later leader could still
        overwrite it (Raft paper, 5.4.2).
        """
        if self.commit_index == self.journal.last_index:
            return
        index = self.tracker.quorum_index(self.member)
        if index > self.commit_index and self.journal.term_at(index) == self.term:
            self.commit_index = index
            self.deferral.extend(index)

    def _applicable_index(self) -> int:
        """Return the highest index that may be applied now."""
        index = min(self.commit_index, self.journal.synced_index())
        # `is_switching` takes several function calls, so it is checked only when there is something to apply.
        return self.applied_index if index > self.applied_index and self.journal.is_switching else index

    def _apply_due_ms(self) -> int:
        if self._apply_delayed_ms is None or (not self._is_sync_pending() and self.callbacks.may_apply()):
            return self.now_ms()
        return self._apply_delayed_ms + APPLY_RETRY_MS

    def _apply_entries(self) -> None:
        if self._apply_ms_used >= self.settings.apply_ms_max:
            # All messages between two ticks share one time slice for applying, and it is used up. `next_deadline_ms`
            # asks for the next tick at once.
            return
        self._apply_delayed_ms = None
        if self.applied_index >= self.commit_index:
            return
        end = min(self._applicable_index(), self.applied_index + self.settings.apply_entries_max)
        if self.applied_index >= end:
            return
        began_ms = now_ms = self.now_ms()
        until_ms = began_ms + self.settings.apply_ms_max - self._apply_ms_used
        while self.health == OK and self.callbacks.may_apply():
            self._apply_entry(self.applied_index + 1)
            now_ms = self.now_ms()
            if self.applied_index >= end or now_ms >= until_ms:
                break
        self._apply_ms_used += now_ms - began_ms
        if self.applied_index < self.commit_index:
            self._apply_delayed_ms = now_ms

    def _apply_entry(self, index: int) -> None:
        term = self.journal.term_known(index)
        try:
            payload = self.journal.read(index)
            result = self.callbacks.apply(index, term, payload)
        except Exception as error:  # noqa: BLE001 - any failure stops this shard only; the node's others continue
            self.stop(f"entry {index} could not be applied: {type(error).__name__}: {error}")
            return
        self.applied_index = index
        self.pending.applied(index, result)
        if index == self.noop_index:
            self._announce_role(leading=True)
        if is_configuration(payload):
            self._configuration_applied(index)

    # Snapshots and log compaction

    def note_leader_contact(self, peer: str, term: int) -> bool:
        """Treat a snapshot frame as a heartbeat. Return False if the sender is unknown or its term is stale."""
        if self.health != OK or not self.admission.recipient(peer, ""):
            return False
        return term >= self.term and self._is_plausible(term) and self._accept_leader(peer, term)

    def restored(self, applied_index: int) -> None:
        """Continue from a durable snapshot that the log and the state were switched to."""
        if self.role != FOLLOWER:
            raise ValueError("only a follower can be restored from a snapshot")
        self.rebase()
        if not max(self.applied_index, self.journal.base_index) <= applied_index <= self.journal.last_index:
            raise ValueError(f"restored up to {applied_index}, but the applied index was {self.applied_index}")
        self.applied_index = applied_index
        self.commit_index = max(self.commit_index, applied_index)
        self._match_index = min(max(self._match_index, self.journal.base_index), self.journal.last_index)
        self.rejoin.release_lost_state()
        self._report_synced()
        self.advance()

    def rebase(self) -> None:
        """Load the log's new base and the configuration stored with it."""
        generation = self.journal.generation
        self.journal.rebase()
        is_reset = self.journal.generation != generation
        # The log may have dropped entries after its new base, including configurations.
        self.history.truncate(self.journal.last_index + 1)
        try:
            self.history.rebase(self.journal.base_index, self.journal.base_configuration, is_reset=is_reset)
        except ConfigurationDamaged as error:
            self.stop(f"the membership cannot be read: {error}")
        self._switch_configuration()

    # Leadership transfer

    def transfer_leadership(self, target: str, done: TransferDone) -> None:
        """Start a transfer. `done` gets None once this node has stepped down, or the reason for failure."""
        if self.transfer.start(target, done, self.now_ms()):
            self.deferral.end()
            self._advance_transfer()

    def _advance_transfer(self) -> None:
        now_ms = self.now_ms()
        is_drained = self.applied_index == self.journal.last_index or self._is_far_from_ready()
        is_disk_bad = self.space is Space.SCARCE or self.sync_ms >= SLOW_SYNC_MS
        if self.transfer.has_failed(now_ms):
            self.transfer.finish(ChangeRejection.NOT_IN_TIME)
            # Wake the configuration changes that were waiting for the transfer.
            self.callbacks.on_configuration(self.history.latest)
        elif self.transfer.try_timeout_now(now_ms, is_drained=is_drained, is_disk_bad=is_disk_bad):
            self.outbox.post(self.transfer.target, TimeoutNow(self.term))

    def _is_far_from_ready(self) -> bool:
        """Return whether this leader must apply a backlog before it can serve its first caller."""
        return self.has_backlog and self.applied_index < (self.noop_index or 0)

    def _transfer_if_unfit(self, now_ms: int) -> None:
        is_unfit = self.space is Space.SCARCE or self._is_far_from_ready()
        if not is_unfit and self.sync_ms < SLOW_SYNC_MS:
            return
        sync_ms_max = NEVER_MS if is_unfit else self.sync_ms // SLOWER_FACTOR
        if target := self.transfer.pick_fit_target(now_ms, self.chance, sync_ms_max):
            self.transfer_leadership(target, lambda rejection: None)

    def _handle_timeout_now(self, peer: str, message: TimeoutNow) -> None:
        is_from_leader = message.term == self.term and self.leader in ("", peer)
        if is_from_leader and self.role == FOLLOWER and self.is_voter and not self.journal.is_switching:
            self._campaign()

    # Configuration changes

    def load_configuration(self, applied: Iterable[tuple[int, bytes]]) -> None:
        """At startup: rebuild the history from the `applied` configuration entries and the unapplied log."""
        try:
            for index, payload in applied:
                self.history.add(index, payload)
            self.history.rebase(self.journal.base_index, self.journal.base_configuration)
            for index in range(self.applied_index + 1, self.journal.last_index + 1):
                if self.journal.is_configuration_at(index):
                    self.history.add(index, self.journal.read(index))
        except (BodyDamaged, ConfigurationDamaged) as error:
            self.stop(f"the membership cannot be read: {error}")
        self.rename(self.history.own_member(self.name, self.journal.storage_id))
        self._switch_configuration()
        self.is_removed = self.rejoin.has_no_replica()
        self.rejoin.release_lost_state()

    def propose_configuration(self, change: Change, done: Done) -> None:
        """Append the configuration that `change` produces, or tell the caller at once why not."""
        result = self._check_change(change)
        if isinstance(result, ChangeRejection):
            self.pending.notify(done, ProposalOutcome(ProposalKind.REFUSED, 0, result))
            return
        payload = encode_configuration(result)
        self.pending.add(self._append(self.term, payload), len(payload), done)
        self.advance()

    def _check_change(self, change: Change) -> Configuration | ChangeRejection:
        if self.health != OK or self.role != LEADER:
            return ChangeRejection.NOT_LEADER
        if self.transfer.target:
            return ChangeRejection.TRANSFER_IN_PROGRESS
        # Only one change may be uncommitted at a time, so that the quorums of any two configurations in use overlap. A
        # new leader must first apply its no-op entry, because until then an uncommitted change by an earlier leader may
        # still exist on other nodes.
        if not self.is_ready:
            return ChangeRejection.NOT_READY
        if self.history.latest_index > self.applied_index:
            return ChangeRejection.CHANGE_IN_PROGRESS
        active = self.tracker.active(self.member, self.now_ms() - self.settings.election_ms_max)
        # A new leader presumes for a while that all peers are active. That is good enough for check-quorum, but a
        # configuration change counts only peers that have really replied.
        responsive = [peer for peer in active if peer == self.member or self.tracker.progress[peer].has_replied]
        return check_change(self.history.latest, change, self.journal.last_index + 1, self.tracker, responsive)

    def _switch_configuration(self) -> None:
        """Make the latest configuration in the history take effect."""
        # The voters that are not deferred may not form a quorum of the new configuration.
        self.deferral.end()
        latest = self.history.latest
        self.tracker.voters = latest.voter_names
        own = self.history.own_member(self.name, self.journal.storage_id)
        is_later = own != self.member and incarnation_of(own) >= incarnation_of(self.member)
        # A removed node may still hold an uncommitted entry that gives it an ID.
        if own and is_later and not self.is_removed:
            self.rename(own)
        self.tracker.peers = tuple(sorted(latest.names - {self.member}))
        self.set_peers(self.tracker.peers)
        if self.role == LEADER:
            now_ms = self.now_ms()
            self.tracker.track_peers(now_ms)
            self.replicator.heartbeat_due_ms = min(self.replicator.heartbeat_due_ms, now_ms)
        self.callbacks.on_configuration(latest)
        if self.reads.in_round and self.role == LEADER:
            # The acknowledgements so far may be a quorum now, and removed members may never reply.
            self.reads.check_round()

    def _configuration_applied(self, index: int) -> None:
        if self.role == LEADER:
            self.removals.configuration_applied(index)
            if not self.is_voter:
                # The leader removed or demoted itself. It announces the commit, picks a successor and steps down.
                self.replicator.heartbeat()
                if successor := self.transfer.best_target():
                    self.outbox.post(successor, TimeoutNow(self.term))
                self.become_follower("")
        self.rejoin.release_lost_state()

    # Removal and rejoin

    def _maybe_inquire(self, now_ms: int) -> None:
        """When due, ask all reachable nodes to re-add this node, or whether it was removed."""
        if now_ms < self.rejoin.due_ms(self.leader_contact_ms):
            return
        peers = self.rejoin.start_inquiry(self.connected_nodes(), now_ms)
        if self.rejoin.is_needed():
            for peer in peers:
                self.rejoin.send_request(peer)
        else:
            # Ask with a pre-vote: it promises nothing, and a leader answers a non-member's pre-vote with a removal
            # notice. A running voter already sends pre-votes to the other voters, so they are skipped here.
            asked = self.tracker.voters if self.health == OK and self.is_voter else ()
            self._request_votes([peer for peer in peers if peer not in asked], pre_vote=True)

    def _handle_rejoin_request(self, peer: str, storage_id: int) -> None:
        if self.role != LEADER:
            return
        place = self.history.latest.place_on(node_of(peer))
        if place is None:
            self.removals.confirm_and_notify(node_of(peer), storage_id)
        elif place.member != self.member and place.storage_id != storage_id:
            # If the change is rejected now, the peer's next request retries it.
            self.propose_configuration(Renew(place.member, storage_id), lambda outcome: None)

    def _promote_rejoined(self) -> None:
        """Promote a former voter that has rejoined as a learner and caught up.

        After a rejection, the next heartbeat retries.
        """
        for place in self.history.latest.learners:
            if place.returning and self.tracker.has_caught_up(place.member):
                self.propose_configuration(Promote(place.member), lambda outcome: None)
                return

    def _handle_removal_notice(self, peer: str, notice: RemovalNotice, to_member: str) -> None:
        is_newer = self._has_active_leader() or notice.term < max(self._leader_contact_term, self.journal.last_term)
        to_member = to_member or self.member
        if not self.is_removed and self.admission.accepts_notice(peer, notice, to_member, knows_newer_leader=is_newer):
            if notice.term > self.term:
                self.adopt_term(notice.term)
            self.is_removed = True
            if incarnation_of(self.member) > notice.index:
                # The ID comes from an uncommitted entry. Another entry at that index may assign the same ID again.
                self.rename("")
            self.become_follower("")
            self.callbacks.on_configuration(self.history.latest)
        self.rejoin.release_lost_state()

    def discard_replica(self) -> None:
        """Discard the replica of a removed node. No quorum depends on it.

        Call `replica_discarded` once the reset is durable.
        """
        self.outbox.clear()
        self.journal.discard_replica(self.chance.getrandbits(63) | DISCARDED)

    def replica_discarded(self) -> None:
        """Continue with an empty log and state, like a node that never had a replica. A stopped shard resumes."""
        self.health = OK
        self.applied_index = self.commit_index = 0
        self._match_index = self._reported_index = self.leader_commit = 0
        self.rename("")
        self.rebase()
