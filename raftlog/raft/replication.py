"""Entries on their way from the leader to the followers.

Rule 1: what a follower has and matches is kept: only an entry of another term at the same index is a conflict, and what
a majority is known to have is never truncated.
Rule 2: a follower's majority index never goes beyond what the message itself proved.
Rule 3: an answer counts only in the term it was given in.
Rule 4: an answer says what is proven, and of that what is synced. Heartbeats are answered at once: a slow disk is not
taken for a dead node. Entries are answered when they are synced: before, an answer would promise nothing.
Rule 5: a message holds whole entries, read one by one, up to a number of bytes.
Rule 6: what lies at or below the base of a log is on a majority: a follower takes it for proven; a leader cannot send
it, and has a snapshot sent instead once the follower was found not to have the base itself.
Rule 7: a follower that cannot apply what it has takes no more: what it leaves out is not proven and will be sent again.
Rule 8: an applied entry that a leader cannot read holds up only the followers that lack it: the bytes are asked of the
other nodes, and where none has them a snapshot, which can do without, takes the follower past it.
Rule 9: a copy that has nothing yet, so that nobody counts on it, gets no entries on a disk that is too full to lead;
whether a snapshot fits there its node knows (`snapshot_intake`).
Rule 10: nobody who was promised anything waits for a follower to apply. So followers are told how far they may by what
is sent to them anyhow; by a message of its own at once where nothing told them lately, else a little later. And they
apply once what came with it is durable, and the leader has its answer.

This is override O3, what a message may do (decision 0003).
"""

from __future__ import annotations

import logging

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import ConfigurationDamaged
from tallymq.raftlog.raft.adapter import LEADER
from tallymq.raftlog.raft.deferral import Sparing
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry
from tallymq.raftlog.raft.progress import Progress
from tallymq.raftlog.raft.state import NEVER_MS, OK, Space

LOG = logging.getLogger(__name__)

ENTRIES_MAX = 1024
"""In one message; the codec refuses more than four times as many."""
SEND_MS_MAX = 20
"""Between two ticks. Then the other shards have their turn, and the node its heartbeats: a follower that was away may
lack a hundred thousand small entries, and its window has room for them."""

SNAPSHOT_PAUSE_ELECTIONS = 2
"""Election time-outs until one that could not be sent, or found no room, is tried again."""


class Replicating(Sparing):
    """Sends entries, takes them, and keeps account of the answers."""

    sends_on = False
    """Whether more is to be sent at once: there was no time for it."""
    _send_ms = SEND_MS_MAX
    """How much time is left for it."""

    # Leader

    def renew_send_time(self) -> None:
        """Call once a turn: however many entries and answers come in it, they share this time."""
        self.sends_on, self._send_ms = False, SEND_MS_MAX

    def replicate(self) -> None:
        """Send each follower that is not spared what its window has room for, as far as there is time."""
        last_index, voters, spared = self.journal.last_index, self.voters, self.spared
        lacking = [item for item in self.progress.items() if item[1].next_index <= last_index and item[0] not in spared]
        if len(lacking) > 1:
            # Who lacks least comes first, for with him there is a majority; a learner that is behind comes last.
            lacking.sort(
                key=lambda item: (item[1].next_index < last_index and item[0] not in voters, -item[1].next_index)
            )
        for peer, progress in lacking:
            if progress.lacks_space and self.settings.awaits_room and progress.synced_index == 0 and peer not in voters:
                continue
            while progress.next_index <= self.journal.last_index and progress.may_send(
                self.settings.in_flight_bytes_max
            ):
                if not self.is_connected(peer):
                    break
                if progress.next_index <= self.journal.base_index:
                    self._probe_from(peer, progress, progress.next_index)
                    break
                if self._send_ms <= 0:
                    # What is left is due at once, by `next_deadline_ms`.
                    self.sends_on = True
                    return
                began_ms = self.now_ms()
                try:
                    self._send_entries(peer, progress)
                except BodyDamaged as error:
                    # Not applied, so perhaps on no other node. If it is, that one can lead.
                    self.stop(str(error))
                    return
                self._send_ms -= self.now_ms() - began_ms

    def _send_entries(self, peer: str, progress: Progress) -> None:
        entries: list[LogEntry] = []
        size_bytes, index = 0, progress.next_index
        while index <= self.journal.last_index and len(entries) < ENTRIES_MAX:
            try:
                payload = self.journal.read(index)
            except BodyDamaged:
                if index > self.applied_index:
                    raise
                if entries:
                    break
                progress.unreadable_index = index
                self._on_damaged(index)
                return
            if entries and size_bytes + len(payload) > self.settings.append_bytes_max:
                break
            entries.append(LogEntry(self.journal.term_known(index), payload))
            size_bytes += len(payload)
            index += 1
        self._append_to(peer, progress, progress.next_index - 1, tuple(entries))
        progress.sent(index - 1, size_bytes, self.now_ms())

    def heartbeat(self) -> None:
        """Send an empty message to every follower, and end sparing; it probes where the logs agree, if not known."""
        now_ms = self.now_ms()
        self.heartbeat_due_ms = now_ms + self.settings.heartbeat_ms if self.peers else NEVER_MS
        self.spare_nobody()
        for peer, progress in self.progress.items():
            if progress.is_stuck(now_ms, self.settings.election_ms_min):
                progress.try_again(progress.proven_index + 1)
            self.send_empty(peer, progress)
            if progress.unreadable_index and not progress.waiting:
                self._on_damaged(progress.unreadable_index)
            self._maybe_want_snapshot(peer, progress)

    def _maybe_want_snapshot(self, peer: str, progress: Progress) -> None:
        now_ms = self.now_ms()
        # One whose shard has stopped says nothing any more: a snapshot for it would keep files, and get nowhere.
        is_heard = now_ms - progress.heard_ms <= self.settings.election_ms_max
        if not is_heard or not progress.takes_snapshot(now_ms):
            return
        if progress.unreadable_index:
            # Whoever did not have it, or could not be asked, may have it or be there by now.
            self._on_damaged(progress.unreadable_index)
        self._on_behind(peer)

    def body_sought(self, index: int, *, found: bool) -> None:
        """Go on where an entry could not be read, or give up hope of it: then a snapshot has to do."""
        if self.role != LEADER:
            return
        for peer, progress in self.progress.items():
            if progress.unreadable_index != index:
                continue
            if found:
                self._probe_from(peer, progress, progress.next_index)
            elif not progress.waiting:
                progress.wait_for_snapshot(self.now_ms(), index)

    def send_empty(self, peer: str, progress: Progress) -> None:
        """Send one heartbeat or probe."""
        if self.is_connected(peer):
            self._append_to(peer, progress, progress.certain_index(self.journal.base_index), ())

    def _probe_from(self, peer: str, progress: Progress, index: int) -> None:
        progress.probe(index)
        self.send_empty(peer, progress)

    def spread_majority(self) -> None:
        """Tell followers how far they may apply, if nothing else has told them for as long as they may wait."""
        self.spread_due_ms = NEVER_MS
        for peer, progress in self.progress.items():
            # A spared follower hears it with the entries that are kept from it.
            is_kept = peer in self.spared and progress.next_index <= self.journal.last_index
            if not is_kept and self._is_untold(progress):
                is_soon = self.is_in_a_hurry(progress)
                due_ms = progress.told_ms + (self.settings.spread_ms if is_soon else self.settings.spread_late_ms)
                if self.now_ms() >= due_ms:
                    self.send_empty(peer, progress)
                else:
                    self.spread_due_ms = min(self.spread_due_ms, due_ms)

    def _is_untold(self, progress: Progress) -> bool:
        told = progress.told_index
        if told >= self.majority_index or told >= progress.proven_index:
            return False
        return not progress.probing and progress.proven_index >= self.journal.base_index

    def _append_to(self, peer: str, progress: Progress, previous: int, entries: tuple[LogEntry, ...]) -> None:
        # All logs begin behind the same entry 0, wherever this one's base is now.
        term = self.journal.term_known(previous) if previous else 0
        message = AppendEntries(self.term, progress.next_sequence(), previous, term, self.majority_index, entries)
        progress.told(min(self.majority_index, previous + len(entries)), self.now_ms())
        self.outbox.post(peer, message)

    def take_append_reply(self, peer: str, reply: AppendReply) -> None:
        """Account for an answer; one of another term is no answer to this leadership."""
        if self.role != LEADER or reply.term != self.term:
            return
        if reply.proven_index > self.journal.last_index:
            self.stop(f"{peer} says it has entry {reply.proven_index} of a log that ends at {self.journal.last_index}")
            return
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.heard_ms = now_ms = self.now_ms()
        progress.has_answered = True
        progress.lacks_space, progress.refuses_copies = reply.lacks_space, reply.refuses_copies
        progress.has_backlog = reply.has_backlog
        if reply.clock_ms:
            progress.clock_ahead_ms = reply.clock_ms - now_ms
        if progress.waiting:
            self._answered_waiting(peer, progress, reply)
        elif not reply.reset_index:
            is_news = reply.synced_index > progress.synced_index
            progress.answered(reply.sequence, reply.proven_index, reply.synced_index, now_ms)
            if is_news:
                self.maybe_spare_slower(reply.synced_index)
        else:
            self._refused(peer, progress, reply)

    def _answered_waiting(self, peer: str, progress: Progress, reply: AppendReply) -> None:
        """Go on with entries if the follower has what it waits for, whoever gave it to it."""
        progress.synced_index = max(progress.synced_index, reply.synced_index)
        if reply.proven_index >= max(self.journal.base_index, progress.unreadable_index):
            self._probe_from(peer, progress, reply.proven_index + 1)

    def _refused(self, peer: str, progress: Progress, reply: AppendReply) -> None:
        refused_index, reset_index = progress.next_index - 1, min(reply.reset_index, self.journal.last_index + 1)
        # It was asked for no more than it had called durable.
        has_lost = progress.probing and reset_index <= refused_index <= progress.synced_index
        if not progress.refused(reply.sequence, reset_index):
            return
        if has_lost:
            LOG.warning("the disk of %s lost what it had said to have; it is sent again: look at that disk", peer)
            progress.lost(reset_index)
        if progress.next_index <= self.journal.base_index and refused_index <= self.journal.base_index:
            progress.wait_for_snapshot(self.now_ms())
        self.send_empty(peer, progress)
        self._maybe_want_snapshot(peer, progress)

    def snapshot_done(self, peer: str, index: int) -> None:
        """Send what follows the snapshot that `peer` has installed; `index` 0: it failed, another will be asked for."""
        progress = self.progress.get(peer)
        if self.role != LEADER or progress is None or not progress.waiting:
            return
        if index == 0:
            progress.snapshot_failed(self.now_ms() + SNAPSHOT_PAUSE_ELECTIONS * self.settings.election_ms_max)
        else:
            self._probe_from(peer, progress, min(index, self.journal.last_index) + 1)

    # Follower

    def take_append_entries(self, peer: str, message: AppendEntries) -> None:
        """Follow whoever leads this term, and append what is new."""
        if message.term < self.term:
            self._answer(peer, message.sequence)
            return
        if not self.accept_leader(peer, message.term):
            return
        self.told_index = max(self.told_index, message.majority_index)
        if self.journal.is_switching:
            self._answer(peer, message.sequence)
            return
        reset_index = self._reset_index(peer, message)
        if self.health != OK:
            return
        if not reset_index:
            matched = self._append_new(peer, message)
            self.proven_index = max(self.proven_index, matched)
            self.majority_index = max(self.majority_index, min(message.majority_index, matched))
            if message.entries and matched > self.journal.synced_index():
                # `announce_synced` answers; where that is lost, or the disk slow, the next heartbeat's answer says it.
                return
        self._answer(peer, message.sequence, reset_index)

    def accept_leader(self, peer: str, term: int) -> bool:
        """Follow the leader of a term that is not older than this node's; False if that cannot be true."""
        if term > self.term:
            self.adopt(term)
        if self.role == LEADER or self.leader not in ("", peer):
            self.stop(f"two leaders in term {term}: {self.leader} and {peer}")
            return False
        if self.leader != peer:
            self.follow(peer)
        self.trial_votes.clear()
        self.has_stood_back = False
        self.heard_leader_ms = self.now_ms()
        self.restart_election_timer()
        return True

    def _reset_index(self, peer: str, message: AppendEntries) -> int:
        """Return 0 if the message fits, else from where it would."""
        if message.previous_index < self.journal.base_index:
            return 0
        term = self.journal.term_at(message.previous_index)
        if term == message.previous_term:
            return 0
        if term is None:
            return self.journal.last_index + 1
        if message.previous_index <= self.majority_index:
            self._contradicted(peer, message.previous_index)
            return 0
        # The whole run of the conflicting term at once, down to what cannot be in conflict.
        return self.journal.first_of_term(message.previous_index, self.majority_index + 1)

    def _append_new(self, peer: str, message: AppendEntries) -> int:
        """Append what is not there yet; return the index up to which the log is now the leader's."""
        index = message.previous_index
        for entry in message.entries:
            term = self.journal.term_at(index + 1)
            # Of what lies below the base nothing is known any more but that a majority has it.
            if term != entry.term and index + 1 >= self.journal.base_index:
                if term is not None:
                    if index + 1 <= self.majority_index:
                        self._contradicted(peer, index + 1)
                        return index
                    self.truncate(index + 1)
                if not self._may_append():
                    return index
                try:
                    self.append(entry.term, entry.payload)
                except ConfigurationDamaged as error:
                    self.stop(f"entry {index + 1} of {peer} does not say who the members are: {error}")
                    return index
            index += 1
        return max(index, self.journal.base_index)

    def _contradicted(self, peer: str, index: int) -> None:
        self.stop(f"{peer} leads term {self.term} with another entry {index} than the one a majority has")

    def _answer(self, peer: str, sequence: int, reset_index: int = 0) -> None:
        synced = min(self.proven_index, self.journal.synced_index())
        self.announced_index = max(self.announced_index, synced)
        reply = AppendReply(
            self.term,
            sequence,
            self.proven_index,
            synced,
            reset_index,
            self.clock_ms(),
            lacks_space=self.space is not Space.ENOUGH,
            refuses_copies=self.refuses_copies,
            has_backlog=self.has_backlog,
        )
        self.outbox.post(peer, reply)

    def announce_synced(self) -> None:
        """Tell the leader, unasked, what has become durable."""
        if self.leader in ("", self.node):
            return
        is_news = min(self.proven_index, self.journal.synced_index()) > self.announced_index
        # From a snapshot's base until the switch to it nothing becomes durable; `restored` says it all at once.
        if is_news and not self.journal.is_switching:
            self._answer(self.leader, 0)
