"""Followers that are sent entries later, several at a time. To the rest of consensus they have a slow link.

A round costs a follower much the same for one entry as for several, and where nodes share processors it is the callers
who wait for that. So there, those that a majority does without are spared: they are sent several entries at a time.

Rule 1: whoever proposes an entry says whether followers may wait for it. A follower that is yet to hear that a
majority has an entry which it may not wait for is in a hurry, and is not spared.
Rule 2: spared is a voter that was sent all, and had not answered when enough others had. So those who are left are a
majority with the leader, which applies nothing before its own sync anyhow, and they were the quicker ones.
Rule 3: where entries wait and a majority gains none for `spare_ms`, they go to all: so much costs a follower's stall.
Rule 4: sparing ends when the entries are many or large, when none came for `spread_late_ms`, with each heartbeat and
round of reads, and when leadership is handed over or the members change. Then who is quicker is found anew.

Decision 0053.
"""

from __future__ import annotations

from tallymq.raftlog.raft.configuration import Configured
from tallymq.raftlog.raft.progress import Progress
from tallymq.raftlog.raft.state import NEVER_MS

KEPT_ENTRIES_MAX = 16
"""A follower applies them in one go, and callers of the shards that it leads wait meanwhile."""
KEPT_BYTES_MAX = 2 << 20
"""Twice the default `append_bytes_max`: more would save no round."""


class Sparing(Configured):
    """On the leader: who is in a hurry, and who is sent no entries for the moment."""

    is_crowded = False
    spared: frozenset[str] = frozenset()
    spared_until_ms = NEVER_MS
    _kept_entries = _kept_bytes = 0
    # The latest run of entries that followers may wait for: _unhurried_after < index <= _unhurried_last.
    _unhurried_after = _unhurried_last = 0

    def is_in_a_hurry(self, progress: Progress) -> bool:
        """Return whether a follower is yet to hear that a majority has an entry which it must not wait for."""
        return self._unhurried_last != self.journal.last_index or progress.told_index < self._unhurried_after

    def note_proposed(self, size_bytes: int, *, may_wait: bool) -> None:
        """Take note of the entry that was just appended, before it is sent."""
        if not may_wait:
            self.spare_nobody()
            return
        index = self.journal.last_index
        if self._unhurried_last != index - 1:
            self._unhurried_after = index - 1
        self._unhurried_last = index
        if self.spared:
            self._keep(size_bytes)

    def _keep(self, size_bytes: int) -> None:
        self._kept_entries += 1
        self._kept_bytes += size_bytes
        if self._kept_entries >= KEPT_ENTRIES_MAX or self._kept_bytes >= KEPT_BYTES_MAX:
            self.spare_nobody()
        else:
            self.spared_until_ms = min(self.spared_until_ms, self.now_ms() + self.settings.spare_ms)

    def maybe_spare_slower(self, index: int) -> None:
        """A follower has just made the log durable up to `index`: if enough have, go on without the others."""
        if self.spared or not self.is_crowded:
            return
        slower = {peer for peer, progress in self.progress.items() if progress.synced_index < index}
        if self.has_quorum(self.voters - slower):
            self.spared = frozenset(filter(self._may_be_spared, slower & self.voters))
            self.maybe_renew_sparing()

    def _may_be_spared(self, peer: str) -> bool:
        progress = self.progress[peer]
        was_sent_all = progress.next_index > self.journal.last_index and not progress.probing
        return was_sent_all and not self.is_in_a_hurry(progress)

    def maybe_renew_sparing(self) -> None:
        """Call when a majority has more of the log than before: those who are left have kept up."""
        if self.spared:
            is_waiting = self.majority_index < self.journal.last_index
            wait_ms = self.settings.spare_ms if is_waiting else self.settings.spread_late_ms
            self.spared_until_ms = self.now_ms() + wait_ms

    def spare_nobody(self) -> None:
        """End sparing: what was kept leaves with the next `replicate`."""
        self.spared, self.spared_until_ms = frozenset(), NEVER_MS
        self._kept_entries = self._kept_bytes = 0

    def _take_effect(self) -> None:
        """Those who were left may be no majority of the members that count now."""
        self.spare_nobody()
        super()._take_effect()

    def follow(self, leader: str) -> None:
        """Be a follower; other entries may take the place of this leader's."""
        self.spare_nobody()
        self._unhurried_after = self._unhurried_last = 0
        super().follow(leader)
