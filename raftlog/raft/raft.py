"""The end of the chain that makes one shard's consensus: each event goes to the part that it is for."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import node_of
from tallymq.raftlog.raft.adapter import LEADER
from tallymq.raftlog.raft.messages import (
    AppendEntries,
    AppendReply,
    Farewell,
    Message,
    Payload,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tallymq.raftlog.raft.pending import NOT_LEADER, OVERLOADED, Done
from tallymq.raftlog.raft.rejoin import Losing
from tallymq.raftlog.raft.state import OK

APPLY_RETRY_MS = 10
"""How soon to look again when the store does not take more effects for now, or the disk has other work first."""


class ConsensusShard(Losing):
    """What each message means, and what a tick does."""

    def received(self, peer: str, message: Message, to_member: str = "") -> None:
        """Take a message of a member; what is not for this one is dropped."""
        if message.term > self.term and not self.is_possible(message.term):
            return
        if self.journal.is_giving_up or self._took_for_a_node(peer, message, to_member):
            return
        # A trial speaks of a term that nobody has entered yet.
        is_trial = (type(message) is RequestVote or type(message) is VoteReply) and message.trial
        is_refused = type(message) is VoteReply and not message.granted
        is_later_term = message.term > self.term and (not is_trial or is_refused)
        is_answer = type(message) is AppendReply or type(message) is VoteReply
        is_of_leader = type(message) is AppendEntries and message.term >= self.term
        known_as = self.node
        if not self.hears(peer, to_member, is_later_term=is_later_term, is_answer=is_answer, is_of_leader=is_of_leader):
            if isinstance(message, RequestVote):
                self.answer_outsider(peer, message)
            elif isinstance(message, AppendEntries):
                self.answer_other_memory(peer, to_member)
            return
        if is_later_term:
            self.adopt(message.term)
        try:
            self._take(peer, message)
        except BodyDamaged as error:
            # Found while looking for where the logs agree: it is this shard's log, the node's other shards go on.
            self.stop(str(error))
        if self.node != known_as and not is_of_leader:
            # Answered under the id that it was asked by, which may be that of an entry that is withdrawn.
            self.rename(known_as)
        self._go_on(message)

    def _took_for_a_node(self, peer: str, message: Message, to_member: str) -> bool:
        """Take what is said by or to a node that may be no member; a shard that has stopped takes nothing else."""
        if type(message) is Farewell:
            # Also where the shard stopped: only so its copy may go, and what it holds of the log with it.
            try:
                self.take_farewell(peer, message, to_member)
            except BodyDamaged as error:
                self.stop(str(error))
            return True
        if type(message) is AppendReply and message.lost_memory:
            self.take_plea(peer, message.lost_memory)
            return True
        if self.health != OK and type(message) is AppendEntries:
            self.take_word_to_successor(peer, message, to_member)
        return self.health != OK

    def _go_on(self, message: Message) -> None:
        is_to_be_stored = type(message) is AppendEntries and message.entries and self._is_storing()
        if not is_to_be_stored:
            self.advance()
        elif self.put_off_ms is None and self.applied_index < self.majority_index:
            # Not told anew after each message: these may come faster than what was put off is due.
            self.put_off_ms = self.now_ms()

    def _is_storing(self) -> bool:
        """Whether a leader waits for entries to become durable here; for what is applied nobody does."""
        return self.role != LEADER and self.journal.synced_index() < self.journal.last_index

    def _take(self, peer: str, message: Message) -> None:
        if type(message) is AppendEntries:
            self.take_append_entries(peer, message)
        elif type(message) is AppendReply:
            self.take_append_reply(peer, message)
            self.note_round(peer, message)
        elif type(message) is RequestVote:
            self.take_request_vote(peer, message)
            if self.role == LEADER and peer not in self.peers:
                self.answer_outsider(peer, message)
        elif type(message) is VoteReply:
            self.take_vote_reply(peer, message)
        elif type(message) is TimeoutNow:
            self.take_timeout_now(peer, message)

    def tick(self) -> None:
        """Do what is due."""
        now_ms = self.now_ms()
        if self.health != OK:
            self.plead(now_ms)
            return
        self.renew_send_time()
        self.renew_apply_time()
        if self.role == LEADER:
            self.check_quorum(now_ms)
        else:
            self.maybe_campaign(now_ms)
        if self.role == LEADER and now_ms >= self.heartbeat_due_ms:
            self.heartbeat()
            self.see_to_returning()
            self.maybe_yield(now_ms)
        if now_ms >= self.spared_until_ms:
            self.spare_nobody()
        self.plead(now_ms)
        self.advance()

    def synced(self) -> None:
        """Say what has become durable."""
        self.outbox.release()
        if self.health == OK:
            self.announce_synced()

    def connected(self, peer: str) -> None:
        """A link came up: what was on its way may be lost."""
        self.note_connected(peer)
        self._probe_again(peer)

    def disconnected(self, peer: str) -> None:
        """A link went down."""
        self.note_disconnected(peer)
        self._probe_again(peer)

    def _probe_again(self, node: str) -> None:
        for peer, progress in self.progress.items():
            if node_of(peer) == node_of(node):
                if not progress.waiting:
                    progress.probe(progress.proven_index + 1)
                self.send_empty(peer, progress)

    def restored(self, applied_index: int) -> None:
        """Go on from a snapshot that is switched to."""
        super().restored(applied_index)
        self.announce_synced()
        self.advance()

    def propose(self, payload: Sequence[Payload], done: Done, *, may_wait: bool) -> None:
        """Append an entry, or say at once why not."""
        size_bytes = sum(map(len, payload))
        if self.health != OK or self.role != LEADER or self.successor:
            self.waiting.tell(done, NOT_LEADER)
        elif self.waiting.size_bytes and self.waiting.size_bytes + size_bytes > self.settings.unapplied_bytes_max:
            self.waiting.tell(done, OVERLOADED)
        else:
            index = self.journal.append(self.term, payload)
            self.waiting.add(index, size_bytes, done)
            self.note_proposed(size_bytes, may_wait=may_wait)
            self.advance()

    def next_deadline_ms(self) -> int:
        """Return when `tick` has something to do at the latest."""
        if self.health != OK:
            return self.plea_due_ms()
        if self.role == LEADER:
            due = self.now_ms() if self.sends_on else min(self.heartbeat_due_ms, self.spread_due_ms)
            due = min(due, self.spared_until_ms)
        elif self.is_voter:
            due = 0 if len(self.voters) == 1 else self.election_deadline_ms
        else:
            due = self.plea_due_ms()
        if self.journal.memory:
            due = min(due, self.plea_due_ms())
        if self.applied_index < self.majority_index and self.applied_index < self.may_be_applied():
            due = min(due, self._apply_due_ms())
        return due

    def _apply_due_ms(self) -> int:
        if self.put_off_ms is None or (not self._is_storing() and self._may_apply()):
            return self.now_ms()
        return self.put_off_ms + APPLY_RETRY_MS
