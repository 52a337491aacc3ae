"""Handing leadership over, so that nobody has to wait for an election time-out.

Rule 1: while it hands over, a leader appends nothing new; so the one meant catches up, and every caller hears how its
entry ended before the leadership does.
Rule 2: who has all of the log, durably, is told to campaign at once and without a trial: the others need not have lost
sight of their leader first. It is an election like any other, so nothing here can make two leaders of a term.
Rule 3: what does not come about within an election time-out is given up, and the leader goes on.
Rule 4: a leader that a configuration leaves out goes once that entry is applied, and names the one to follow it.
Rule 5: a leader whose own disk has no room, or hangs, may never store, and so never apply, what the others have: it
waits for that no longer than half the time, and the callers hear that it is not known how their entries end.
Rule 6: a successor that has much still to apply is waited for: it would lead, and serve nobody until it has. A new
leader that has as much does not wait for itself: it has had no callers.
"""

from __future__ import annotations

from collections.abc import Callable

from tallymq.raftlog.membership import Refusal
from tallymq.raftlog.raft.adapter import FOLLOWER, LEADER
from tallymq.raftlog.raft.election import Electing
from tallymq.raftlog.raft.messages import TimeoutNow
from tallymq.raftlog.raft.state import OK, Space

TransferDone = Callable[[Refusal | None], None]


class Transferring(Electing):
    """Gives leadership to whom it is asked to, or takes it when told."""

    successor = ""
    _transfer_due_ms = 0
    _told_successor_ms = 0
    _transfer_done: TransferDone = staticmethod(lambda refusal: None)

    def transfer(self, to_member: str, done: TransferDone) -> None:
        """Begin to hand over; `done(None)` once this node leads no more, else `done` why not."""
        refusal = self._refused_transfer(to_member)
        if refusal is not None:
            self.waiting.tell(done, refusal)
            return
        self.successor = to_member
        self._transfer_done = done
        self._transfer_due_ms = self.now_ms() + self.settings.election_ms_max
        self._told_successor_ms = 0
        self.spare_nobody()
        self.maybe_hand_over()

    def _refused_transfer(self, to_member: str) -> Refusal | None:
        if self.health != OK or self.role != LEADER:
            return Refusal.NOT_LEADER
        if self.successor:
            return Refusal.TRANSFER_IN_PROGRESS
        if to_member == self.node or to_member not in self.voters:
            return Refusal.NOT_A_VOTER
        return None

    def best_successor(self) -> str:
        """Return the voter that has most of the log durably among those that can be reached, "" if there is none.

        Of those that have nearly all of it, one without a backlog goes first, then one with room on its disk.
        """
        found = [peer for peer in self.peers if peer in self.voters and self.is_connected(peer)]
        return max(found, key=self._worth, default="")

    def _worth(self, peer: str) -> tuple[bool, bool, int]:
        progress = self.progress[peer]
        has_nearly = progress.has_nearly(self.journal.last_index)
        return has_nearly and not progress.has_backlog, has_nearly and not progress.lacks_space, progress.synced_index

    def maybe_hand_over(self) -> None:
        """Tell the successor, if it has everything; say so again at each heartbeat, for messages get lost."""
        if not self.successor:
            return
        progress = self.progress.get(self.successor)
        now_ms = self.now_ms()
        if progress is None or now_ms >= self._transfer_due_ms:
            self._give_up_transfer()
        elif (
            progress.synced_index == self.journal.last_index
            and not progress.has_backlog
            and self._has_waited_for_itself(now_ms)
            and now_ms >= self._told_successor_ms + self.settings.heartbeat_ms
        ):
            self._told_successor_ms = now_ms
            self.outbox.post(self.successor, TimeoutNow(self.term))

    @property
    def is_far_from_ready(self) -> bool:
        """On the leader: whether it has a backlog to apply before it can serve anybody."""
        return self.has_backlog and self.applied_index < (self.first_own_index or 0)

    def _has_waited_for_itself(self, now_ms: int) -> bool:
        if self.applied_index == self.journal.last_index or self.is_far_from_ready:
            return True
        return self.space is Space.SCARCE and now_ms >= self._transfer_due_ms - self.settings.election_ms_max // 2

    def _give_up_transfer(self) -> None:
        self._end_transfer(Refusal.NOT_IN_TIME)
        # Changes of the members waited for this.
        self._on_configuration(self.configurations.newest)

    def _end_transfer(self, refusal: Refusal | None) -> None:
        if self.successor:
            self.successor, done = "", self._transfer_done
            self.waiting.tell(done, refusal)

    def follow(self, leader: str) -> None:
        """Be a follower; a transfer under way has come about, as far as this node is concerned."""
        super().follow(leader)
        self._end_transfer(None)

    def take_timeout_now(self, peer: str, message: TimeoutNow) -> None:
        """Campaign at once, if it is this term's leader that says so."""
        is_of_leader = message.term == self.term and self.leader in ("", peer)
        if is_of_leader and self.role == FOLLOWER and self.is_voter and not self.journal.is_switching:
            self.campaign()

    def configuration_applied(self, index: int) -> None:
        """On the leader: tell those that are members no more; if this node is no voter any more, step down."""
        if self.role != LEADER:
            return
        self.tell_removed(index)
        if not self.is_voter:
            # With it the others learn that a majority has the entry.
            self.heartbeat()
            next_leader = self.best_successor()
            if next_leader:
                self.outbox.post(next_leader, TimeoutNow(self.term))
            self.follow("")
