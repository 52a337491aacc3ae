"""Deferred followers: voters that the quorum does not need get their entries later, in batches.

A group commit costs a follower about the same for one entry as for several, and on a node that is short of CPU time,
that cost delays the callers of the node's other shards. Deferral does not affect safety: to the rest of Raft, a
deferred follower looks like a follower on a slow link.

- The proposer says whether followers may receive an entry late (`may_wait`). If not, each follower is *urgent* until it
  has been told that the entry is committed. An urgent follower is never deferred.
- A voter is deferred if it was sent every entry, but a quorum replied before it did. The remaining voters are faster,
  and they form a quorum with the leader, which cannot apply before its own sync anyway.
- If entries are waiting and the commit index does not advance for `defer_ms`, they are sent to all followers. This
  bounds the cost of a stalled follower.
- Deferral also ends when the held entries are many or large, when no entry arrives for `commit_update_late_ms`, on each
  heartbeat and ReadIndex round, on a leadership transfer and on a configuration change. The leader then measures again
  which followers are faster.
"""

from collections.abc import Callable

from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.progress import Progress, ProgressTracker
from tallymq.raftlog.raft.state import NEVER_MS, ConsensusSettings

HELD_ENTRIES_MAX = 16
"""The most entries that are held back.

A follower applies the held entries in one batch, which delays the callers of the shards that its node leads.
"""
HELD_BYTES_MAX = 2 << 20
"""Twice the default `append_bytes_max`. Holding more would not save a group commit."""


class Deferral:
    """On the leader: which followers are urgent, and which are currently sent no entries."""

    def __init__(
        self, journal: Journal, tracker: ProgressTracker, settings: ConsensusSettings, now_ms: Callable[[], int]
    ) -> None:
        self._journal, self._tracker, self._settings, self._now_ms = journal, tracker, settings, now_ms
        self.is_cpu_contended = False
        self.reset()

    def reset(self) -> None:
        """Stop deferring, and forget which entries may wait, because another leader may overwrite those entries."""
        self.end()
        # The latest span of entries that may wait: _may_wait_after < index <= _may_wait_last.
        self._may_wait_after = self._may_wait_last = 0

    def end(self) -> None:
        """Stop deferring. The next `replicate` sends the held entries."""
        self.followers: frozenset[str] = frozenset()
        self.until_ms = NEVER_MS
        self._held_entries = self._held_bytes = 0

    def is_urgent(self, progress: Progress) -> bool:
        """Return whether a follower has yet to be told of the commit of an entry that may not wait."""
        return self._may_wait_last != self._journal.last_index or progress.sent_commit < self._may_wait_after

    def proposed(self, size_bytes: int, *, may_wait: bool) -> None:
        """Account for the entry that was just appended. Call before it is sent."""
        if not may_wait:
            self.end()
            return
        index = self._journal.last_index
        if self._may_wait_last != index - 1:
            self._may_wait_after = index - 1
        self._may_wait_last = index
        if self.followers:
            self._hold(size_bytes)

    def _hold(self, size_bytes: int) -> None:
        self._held_entries += 1
        self._held_bytes += size_bytes
        if self._held_entries >= HELD_ENTRIES_MAX or self._held_bytes >= HELD_BYTES_MAX:
            self.end()
        else:
            self.until_ms = min(self.until_ms, self._now_ms() + self._settings.defer_ms)

    def maybe_defer_slower(self, index: int, commit_index: int) -> None:
        """Call this when a follower has synced up to `index`.

        If a quorum has synced that far, defer the other voters.
        """
        if self.followers or not self.is_cpu_contended:
            return
        tracker = self._tracker
        slower = {peer for peer, progress in tracker.progress.items() if progress.synced_index < index}
        if tracker.has_quorum(tracker.voters - slower):
            self.followers = frozenset(filter(self._may_defer, slower & tracker.voters))
            self.extend(commit_index)

    def _may_defer(self, peer: str) -> bool:
        progress = self._tracker.progress[peer]
        was_sent_all = progress.next_index > self._journal.last_index and not progress.probing
        return was_sent_all and not self.is_urgent(progress)

    def extend(self, commit_index: int) -> None:
        """Call when the commit index advances: the remaining voters are keeping up, so deferral may continue."""
        if self.followers:
            is_waiting = commit_index < self._journal.last_index
            wait_ms = self._settings.defer_ms if is_waiting else self._settings.commit_update_late_ms
            self.until_ms = self._now_ms() + wait_ms
