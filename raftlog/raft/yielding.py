"""A leader whose disk has no room for new messages, or hangs, lets one lead whose disk takes some: writes go on.

Rule 1: who has no room says so in its answers, and is handed nothing by a leader that has somebody else.
Rule 2: it says so for a while after it has room again: what comes and goes at one limit must not move leaderships with
it. What it leads meanwhile it keeps, for it takes new messages again.
Rule 3: where nobody has room the leader goes on, and serves reads.
Rule 4: a disk that hangs is one without room: it gives no error, so its node looks how long a sync takes
(`host_space`).
Rule 5: what did not come about is tried again, not at once: while it hands over, a leader appends nothing.
Rule 6: elections go by the log, not by what is applied: who won with much still to apply gives way to one that has not.
"""

from __future__ import annotations

from tallymq.raftlog.membership import Refusal
from tallymq.raftlog.raft.state import Space
from tallymq.raftlog.raft.transfer import Transferring

PAUSE_ELECTIONS = 5
"""Election time-outs from one attempt to the next."""


class Yielding(Transferring):
    """Gives leadership away where another would serve callers better."""

    _yield_due_ms = 0

    def maybe_yield(self, now_ms: int) -> None:
        """Hand over, if this node takes nothing new, for its disk or its backlog, and another voter has neither."""
        is_unfit = self.space is Space.SCARCE or self.is_far_from_ready
        if not is_unfit or self.successor or now_ms < self._yield_due_ms:
            return
        able = [peer for peer in self.peers if peer in self.voters and self._can_follow(peer, now_ms)]
        if able:
            self._yield_due_ms = now_ms + PAUSE_ELECTIONS * self.settings.election_ms_max
            # By chance, for the node's other shards are handed over at the same moment.
            self.transfer(self._chance.choice(sorted(able)), _nobody)

    def _can_follow(self, peer: str, now_ms: int) -> bool:
        progress = self.progress[peer]
        is_heard = self.is_connected(peer) and now_ms - progress.heard_ms <= self.settings.election_ms_min
        is_fit = not progress.lacks_space and not progress.has_backlog
        return is_heard and is_fit and progress.has_nearly(self.journal.last_index)


def _nobody(refusal: Refusal | None) -> None:
    """Nobody waits for it."""
