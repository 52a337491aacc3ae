"""Leadership transfer, which changes the leader without waiting for an election timeout (Ongaro's dissertation, 3.10).

- During a transfer the leader appends nothing. The target therefore catches up, and every caller learns the outcome of
  its entry before the leadership ends.
- Once the target has synced the whole log, the leader sends TimeoutNow. The target skips the pre-vote, so the other
  voters need not have lost contact with the leader. It is an ordinary election and cannot give a term two leaders.
- A transfer that does not finish within an election timeout is aborted, and the leader resumes.
- A leader whose disk is full, slow or hung may be unable to sync and apply entries that the other voters already have.
  It waits for its own disk for at most half the timeout. Its callers then get an unknown outcome.
- If the target has a backlog of unapplied entries, the leader waits, because the target could not serve until it had
  applied them. A new leader does not wait for its own backlog, because no caller is waiting for those entries.
  A leader that is being removed while all its successors have a backlog thus accepts no writes for two seconds in
  every three, until one has caught up.

A leader also starts a transfer by itself when it is unfit to serve:

- Its disk is full or hung, and another voter's is not, so writes can continue there. A hung disk returns no error, so
  the node times its syncs (`node.disk_watch`). If no voter has space, the leader stays and serves reads.
- Its syncs take `SLOWER_FACTOR` times as long as another voter's. A leader applies only what it has synced itself,
  while a slow follower delays nobody. If all disks are about equally slow, the leader stays.
- It won the election with a large apply backlog, and another voter has none. That can happen because elections compare
  logs, not applied state.

Followers report a full disk in their replies, and such a follower is not chosen while another target exists. A node
keeps reporting a full disk for a while after space returns, so that usage hovering at the limit does not move
leaderships back and forth. Meanwhile the node keeps the shards that it leads, because it accepts messages again. A
failed attempt is retried only after a pause, because each attempt blocks writes.
"""

import random
from collections.abc import Callable

from tallymq.raftlog.membership import ChangeRejection
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.pending import Notify
from tallymq.raftlog.raft.progress import ProgressTracker
from tallymq.raftlog.raft.state import LEADER, OK, ConsensusSettings, RaftView

RETRY_ELECTIONS = 5
"""Election timeouts between two attempts of an unfit leader to transfer its leadership."""

TransferDone = Callable[[ChangeRejection | None], None]


class LeadershipTransfer:
    """The transfer in progress, if any, and the choice of a target."""

    def __init__(
        self, raft: RaftView, journal: Journal, tracker: ProgressTracker, settings: ConsensusSettings, notify: Notify
    ) -> None:
        self._raft, self._journal, self._tracker = raft, journal, tracker
        self._settings, self._notify = settings, notify
        self.target = ""
        self._done: TransferDone = lambda rejection: None
        self._deadline_ms = self._timeout_now_sent_ms = self._retry_ms = 0

    def start(self, target: str, done: TransferDone, now_ms: int) -> bool:
        """Start a transfer, or call `done` with the reason for rejecting it and return False."""
        if self._raft.health != OK or self._raft.role != LEADER:
            self._notify(done, ChangeRejection.NOT_LEADER)
        elif self.target:
            self._notify(done, ChangeRejection.TRANSFER_IN_PROGRESS)
        elif target == self._raft.member or target not in self._tracker.voters:
            self._notify(done, ChangeRejection.NOT_A_VOTER)
        else:
            self.target, self._done = target, done
            self._deadline_ms, self._timeout_now_sent_ms = now_ms + self._settings.election_ms_max, 0
            return True
        return False

    def finish(self, rejection: ChangeRejection | None) -> None:
        """End the transfer in progress, if any. None means success."""
        if self.target:
            self.target = ""
            self._notify(self._done, rejection)

    def has_failed(self, now_ms: int) -> bool:
        """Return whether the target was removed or the transfer timed out."""
        return self.target not in self._tracker.progress or now_ms >= self._deadline_ms

    def try_timeout_now(self, now_ms: int, *, is_drained: bool, is_disk_bad: bool) -> bool:
        """Return whether to send TimeoutNow. It is repeated once per heartbeat interval, because messages get lost.

        Args:
            now_ms: The current time.
            is_drained: No caller is waiting for the leader to apply an entry.
            is_disk_bad: The leader's own disk is full, slow or hung.
        """
        progress = self._tracker.progress[self.target]
        is_target_ready = progress.synced_index == self._journal.last_index and not progress.has_backlog
        has_waited = is_drained or (is_disk_bad and now_ms >= self._deadline_ms - self._settings.election_ms_max // 2)
        is_due = is_target_ready and has_waited and now_ms >= self._timeout_now_sent_ms + self._settings.heartbeat_ms
        if is_due:
            self._timeout_now_sent_ms = now_ms
        return is_due

    def best_target(self) -> str:
        """Return the reachable voter with the highest synced index, or "" if there is none.

        Among caught-up voters, the preferences are, in this order: no backlog, free disk space, and a fast disk.
        """
        return max(self._reachable_voters(), key=self._rank, default="")

    def _reachable_voters(self) -> list[str]:
        return [peer for peer in self._tracker.peers if peer in self._tracker.voters and self._raft.is_connected(peer)]

    def _rank(self, peer: str) -> tuple[bool, bool, int, int]:
        progress = self._tracker.progress[peer]
        caught_up = progress.is_caught_up(self._journal.last_index)
        is_ready, has_space = caught_up and not progress.has_backlog, caught_up and not progress.lacks_space
        return is_ready, has_space, -progress.sync_ms if caught_up else 0, progress.synced_index

    def pick_fit_target(self, now_ms: int, chance: random.Random, sync_ms_max: int) -> str:
        """For an unfit leader: return a voter that is fit to lead, or "" if there is none or no attempt is due.

        A voter whose syncs take longer than `sync_ms_max` is not fit.
        """
        if self.target or now_ms < self._retry_ms:
            return ""
        fit = [peer for peer in self._reachable_voters() if self._is_fit(peer, now_ms, sync_ms_max)]
        if not fit:
            return ""
        self._retry_ms = now_ms + RETRY_ELECTIONS * self._settings.election_ms_max
        # Choose at random, because the node's other shards are transferred at the same moment and should not all go to
        # one voter.
        return chance.choice(fit)

    def _is_fit(self, peer: str, now_ms: int, sync_ms_max: int) -> bool:
        progress = self._tracker.progress[peer]
        is_active = now_ms - progress.last_contact_ms <= self._settings.election_ms_min
        is_able = not progress.lacks_space and not progress.has_backlog and progress.sync_ms <= sync_ms_max
        return is_active and is_able and progress.is_caught_up(self._journal.last_index)
