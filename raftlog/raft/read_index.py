"""ReadIndex: linearizable reads that append no entry (Ongaro's dissertation, 6.4).

- A leader may have been deposed without knowing it. It serves a read only after a quorum has replied, in the leader's
  term, to messages sent after the read arrived.
- A round starts only after an entry of the leader's own term is applied. Until then the leader's commit index may be
  stale.
- One round of heartbeats is in flight at a time and serves all reads that arrived before it started. Replies echo the
  sequence number of their request, so rounds need no ID.
- A round has no timeout, so it must not wait for a removed member. A quorum of the current voters completes it.
"""

from collections.abc import Callable
from enum import Enum

from tallymq.raftlog.raft.pending import Notify
from tallymq.raftlog.raft.progress import ProgressTracker
from tallymq.raftlog.raft.state import LEADER, OK, RaftView

READS_MAX = 65_536
"""The most pending reads per shard."""


class ReadKind(Enum):
    """How a read request ended."""

    READY = "ready"
    """The applied state includes everything that was acknowledged before the request."""
    NOT_LEADER = "not leader"
    OVERLOADED = "overloaded"


ReadDone = Callable[[ReadKind], None]


class ReadIndex:
    """The leader's pending reads.

    A read is first queued. It then joins a round of heartbeats. Once a quorum has confirmed the round, the read waits
    until the round's commit index is applied.
    """

    def __init__(self, raft: RaftView, tracker: ProgressTracker, notify: Notify) -> None:
        self._raft, self._tracker, self._notify = raft, tracker, notify
        self.queued: list[ReadDone] = []
        self.in_round: list[ReadDone] = []
        self._round_sequences: dict[str, int] = {}
        self._round_index = 0
        self._confirmed: list[tuple[int, list[ReadDone]]] = []
        self.count = 0

    def add(self, done: ReadDone) -> None:
        """Queue a read for the next round, or reject it at once."""
        if self._raft.health != OK or self._raft.role != LEADER:
            self._notify(done, ReadKind.NOT_LEADER)
        elif self.count >= READS_MAX:
            self._notify(done, ReadKind.OVERLOADED)
        else:
            self.count += 1
            self.queued.append(done)

    def start_round(self) -> None:
        """Start a round for the queued reads. The caller must then send every voter a message."""
        self.in_round, self.queued = self.queued, []
        self._round_index = self._raft.commit_index
        # A reply to any message sent from now on shows that the voter knew of no later term.
        self._round_sequences = {peer: progress.sequence + 1 for peer, progress in self._tracker.progress.items()}
        self._confirm_if_quorum({self._raft.member})

    def acknowledge(self, peer: str, sequence: int) -> None:
        """Count a reply in the current term toward the round in flight."""
        progress = self._tracker.progress.get(peer)
        if progress is not None:
            progress.acked_sequence = max(progress.acked_sequence, sequence)
            self.check_round()

    def check_round(self) -> None:
        """Complete the round in flight if a quorum of the current voters has acknowledged it."""
        self._confirm_if_quorum({self._raft.member, *filter(self._has_acknowledged, self._tracker.progress)})

    def _has_acknowledged(self, peer: str) -> bool:
        # A member added during the round can only have replied to messages sent during the round.
        return self._tracker.progress[peer].acked_sequence >= self._round_sequences.get(peer, 1)

    def _confirm_if_quorum(self, members: set[str]) -> None:
        if self._tracker.has_quorum(members):
            self._confirmed.append((self._round_index, self.in_round))
            self.in_round = []

    def release(self) -> None:
        """Complete the confirmed reads whose index has been applied."""
        while self._confirmed and self._confirmed[0][0] <= self._raft.applied_index and self._raft.role == LEADER:
            self._complete(self._confirmed.pop(0)[1], ReadKind.READY)

    def abandon(self) -> None:
        """Fail all pending reads, so that their callers retry at the next leader."""
        reads = [*self.queued, *self.in_round, *[read for _, confirmed in self._confirmed for read in confirmed]]
        self.queued, self.in_round, self._confirmed = [], [], []
        self._complete(reads, ReadKind.NOT_LEADER)

    def _complete(self, reads: list[ReadDone], kind: ReadKind) -> None:
        self.count -= len(reads)
        for done in reads:
            self._notify(done, kind)
