"""The leader's side of log replication: entries, heartbeats, commit updates and requests for snapshots.

- A message holds whole entries, read one at a time, up to a size limit.
- Entries at or below the log's base are committed and cannot be sent. Once a follower has rejected the base itself, the
  leader asks for a snapshot to be sent.
- An applied entry that the leader cannot read blocks only the followers that need it. The node asks its peers for the
  bytes. If no peer has them, the follower gets a snapshot instead, which does not need the entry.
- A new, empty learner gets no entries while its disk is too full to lead. No quorum depends on the learner. The
  learner's node decides whether a snapshot fits (`snapshot.admission`).
- No acknowledgement to a client waits for a follower to apply, so the commit index travels with messages that are sent
  anyway. The leader sends a separate commit update at once if it sent none recently, and otherwise after a short delay.
- With small entries that may wait, the commit index advances in steps, so that the follower applies them in batches.
  The first such entry after a pause starts a step, since more usually follow. Every empty message carries the current
  commit index.

`Raft` implements the follower's side.

A rejection skips the follower's whole conflicting term, instead of going back to its commit index. After a restart that
index is only as recent as the last flush, and all later entries would be resent.
"""

import logging

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import incarnation_of, node_of
from tallymq.raftlog.raft.deferral import Deferral
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, LogEntry
from tallymq.raftlog.raft.outbox import Outbox
from tallymq.raftlog.raft.progress import Progress, ProgressTracker
from tallymq.raftlog.raft.state import NEVER_MS, Callbacks, ConsensusSettings, RaftView

LOG = logging.getLogger(__name__)

ENTRIES_MAX = 1024
"""The most entries per message. The codec accepts four times as many."""
SEND_MS_MAX = 20
"""The most time spent sending per tick, before other shards and heartbeats get to run. The window alone is not enough
of a limit: a follower that was down may lack a hundred thousand small entries, which all fit in its window.
"""

COMMIT_STEP_ENTRIES_MAX = 16
"""The most committed entries that a follower applies in one batch.

The callers of the shards that its node leads have to wait meanwhile.
"""
SMALL_APPEND_BYTES_MAX = 8 << 10
"""A larger message always carries the current commit index, because its entries are already a batch."""

SNAPSHOT_RETRY_ELECTIONS = 2
"""Election timeouts before retrying a snapshot that could not be sent or did not fit."""


class Replicator:
    """Sends AppendEntries to the followers in the tracker, which is empty unless this node leads."""

    def __init__(
        self,
        raft: RaftView,
        journal: Journal,
        tracker: ProgressTracker,
        outbox: Outbox,
        settings: ConsensusSettings,
        callbacks: Callbacks,
    ) -> None:
        self._raft, self._journal, self._tracker, self._outbox = raft, journal, tracker, outbox
        self._settings, self._callbacks, self._now_ms = settings, callbacks, callbacks.now_ms
        self.deferral = Deferral(journal, tracker, settings, callbacks.now_ms)
        self.heartbeat_due_ms = self.commit_update_due_ms = NEVER_MS
        self.renew_time_slice()

    def renew_time_slice(self) -> None:
        """Call once per tick. All proposals and replies until the next tick share SEND_MS_MAX."""
        self.is_out_of_time, self._send_ms_left = False, SEND_MS_MAX

    def replicate(self) -> BodyDamaged | None:
        """Fill the window of each follower that is not deferred, while time remains.

        Returns:
            The error if an unapplied entry cannot be read, otherwise None. Such an entry may exist on no other node,
            so the shard must stop. If another node has it, that node can lead.
        """
        journal, settings, tracker = self._journal, self._settings, self._tracker
        last_index, voters, deferred = journal.last_index, tracker.voters, self.deferral.followers
        behind = [one for one in tracker.progress.items() if one[1].next_index <= last_index and one[0] not in deferred]
        if len(behind) > 1:
            # The closest follower goes first, because it completes the quorum. Lagging learners go last.
            behind.sort(key=lambda one: (one[1].next_index < last_index and one[0] not in voters, -one[1].next_index))
        for peer, progress in behind:
            if progress.lacks_space and settings.awaits_space and progress.synced_index == 0 and peer not in voters:
                continue
            while progress.next_index <= journal.last_index and progress.may_send(settings.in_flight_bytes_max):
                if not self._raft.is_connected(peer):
                    break
                if progress.next_index <= journal.base_index:
                    self._probe_from(peer, progress, progress.next_index)
                    break
                if peer not in voters and progress.next_index < incarnation_of(peer) and not self._callbacks.may_copy():
                    # The next reply or heartbeat resumes the copy.
                    break
                if self._send_ms_left <= 0:
                    # `Raft.next_deadline_ms` asks for the next tick at once, which sends the rest.
                    self.is_out_of_time = True
                    return None
                began_ms = self._now_ms()
                try:
                    self._send_entries(peer, progress)
                except BodyDamaged as error:
                    return error
                self._send_ms_left -= self._now_ms() - began_ms
        return None

    def _send_entries(self, peer: str, progress: Progress) -> None:
        entries: list[LogEntry] = []
        size_bytes, index = 0, progress.next_index
        while index <= self._journal.last_index and len(entries) < ENTRIES_MAX:
            try:
                payload = self._journal.read(index)
            except BodyDamaged:
                if index > self._raft.applied_index:
                    raise
                if entries:
                    break
                progress.unreadable_index = index
                self._callbacks.on_damaged(index)
                return
            if entries and size_bytes + len(payload) > self._settings.append_bytes_max:
                break
            entries.append(LogEntry(self._journal.term_known(index), payload))
            size_bytes += len(payload)
            index += 1
        if peer not in self._tracker.voters and progress.next_index < incarnation_of(peer):
            self._callbacks.on_copied(size_bytes)
        is_small = size_bytes <= SMALL_APPEND_BYTES_MAX
        if is_small and self._starts_batch(progress):
            progress.commit_step_ms = progress.sent_commit_ms = self._now_ms()
        withholds_commit = is_small and self._may_withhold_commit(progress)
        self._send_append(peer, progress, progress.next_index - 1, tuple(entries), withholds_commit=withholds_commit)
        progress.sent(index - 1, size_bytes, self._now_ms())

    def _starts_batch(self, progress: Progress) -> bool:
        """Return whether the follower was told to commit every entry sent so far, and may apply the next ones late."""
        is_level = progress.sent_commit == progress.next_index - 1
        return is_level and self._settings.commit_step_ms > 0 and not self.deferral.is_urgent(progress)

    def _may_withhold_commit(self, progress: Progress) -> bool:
        """Return whether to withhold the commit index, so that the follower applies a larger batch later.

        Applying entries one by one costs more, because each entry then finds the CPU caches cold.
        """
        return (
            0 < self._raft.commit_index - progress.sent_commit < COMMIT_STEP_ENTRIES_MAX
            and self._now_ms() < progress.commit_step_ms + self._settings.commit_step_ms
            and not self.deferral.is_urgent(progress)
        )

    def _send_append(
        self,
        peer: str,
        progress: Progress,
        previous: int,
        entries: tuple[LogEntry, ...],
        *,
        withholds_commit: bool = False,
    ) -> None:
        # Index 0 has term 0 in every log, even if the log's base has moved past it.
        term = self._journal.term_known(previous) if previous else 0
        if withholds_commit:
            # Postpone the separate commit update too: the next entry will probably make it unnecessary.
            commit_index, progress.sent_commit_ms = progress.sent_commit, self._now_ms()
        else:
            commit_index = self._raft.commit_index
            progress.commit_sent(min(commit_index, previous + len(entries)), self._now_ms())
        message = AppendEntries(self._raft.term, progress.next_sequence(), previous, term, commit_index, entries)
        self._outbox.post(peer, message)

    # Heartbeats and commit updates

    def heartbeat(self, *, may_merge: bool = False) -> None:
        """End deferral and send every follower an empty message, which is a probe if its match index is unknown.

        With `may_merge`, the node may merge the heartbeats for idle followers with those of its other shards.
        """
        now_ms, interval_ms = self._now_ms(), self._settings.heartbeat_ms
        self.heartbeat_due_ms = now_ms + interval_ms if self._tracker.peers else NEVER_MS
        self.deferral.end()
        term, index = self._raft.term, self._journal.last_index
        for peer, progress in self._tracker.progress.items():
            if may_merge and progress.is_idle(index) and self._callbacks.merge_heartbeat(peer, term, index):
                # Bring the next heartbeat forward to the time that all idle shards share.
                self.heartbeat_due_ms = now_ms + interval_ms - now_ms % interval_ms
                continue
            if progress.is_stuck(now_ms, self._settings.election_ms_min):
                progress.retry(progress.match_index + 1)
            self._send_empty(peer, progress)
            if progress.unreadable_index and not progress.awaits_snapshot:
                self._callbacks.on_damaged(progress.unreadable_index)
            self._maybe_request_snapshot(peer, progress)

    def ping_voters(self) -> None:
        """Send every voter an empty message, for a ReadIndex round."""
        # The read may come from a deferred follower's node, which then waits until its own replica reaches the read
        # index.
        self.deferral.end()
        for peer, progress in self._tracker.progress.items():
            if peer in self._tracker.voters:
                self._send_empty(peer, progress)

    def link_changed(self, node: str) -> None:
        """Probe the member on `node` again: messages in flight to it may have been lost."""
        for peer, progress in self._tracker.progress.items():
            if node_of(peer) == node_of(node):
                if not progress.awaits_snapshot:
                    progress.probe(progress.match_index + 1)
                self._send_empty(peer, progress)

    def _send_empty(self, peer: str, progress: Progress) -> None:
        if self._raft.is_connected(peer):
            self._send_append(peer, progress, progress.heartbeat_index(self._journal.base_index), ())

    def _probe_from(self, peer: str, progress: Progress, index: int) -> None:
        progress.probe(index)
        self._send_empty(peer, progress)

    def send_commit_updates(self) -> None:
        """Send the commit index to each follower whose delay for commit updates has passed."""
        settings, deferral = self._settings, self.deferral
        self.commit_update_due_ms = NEVER_MS
        for peer, progress in self._tracker.progress.items():
            # A deferred follower gets the commit index together with its held entries.
            is_held = peer in deferral.followers and progress.next_index <= self._journal.last_index
            if not is_held and self._needs_commit_update(progress):
                delay_ms = settings.commit_update_ms if deferral.is_urgent(progress) else settings.commit_update_late_ms
                due_ms = progress.sent_commit_ms + delay_ms
                if self._now_ms() >= due_ms:
                    self._send_empty(peer, progress)
                else:
                    self.commit_update_due_ms = min(self.commit_update_due_ms, due_ms)

    def _needs_commit_update(self, progress: Progress) -> bool:
        if progress.sent_commit >= self._raft.commit_index or progress.sent_commit >= progress.match_index:
            return False
        return not progress.probing and progress.match_index >= self._journal.base_index

    # Replies

    def handle_reply(self, peer: str, progress: Progress, reply: AppendReply) -> None:
        """Update a follower's progress from a reply in the current term."""
        progress.last_contact_ms = now_ms = self._now_ms()
        progress.has_replied = True
        progress.lacks_space, progress.rejects_new_replicas = reply.lacks_space, reply.rejects_new_replicas
        progress.has_backlog, progress.sync_ms = reply.has_backlog, reply.sync_ms
        if reply.clock_ms:
            progress.clock_ahead_ms = reply.clock_ms - now_ms
        if progress.awaits_snapshot:
            progress.synced_index = max(progress.synced_index, reply.synced_index)
            # Resume if the follower has what it was waiting for, whichever node supplied it.
            if reply.match_index >= max(self._journal.base_index, progress.unreadable_index):
                self._probe_from(peer, progress, reply.match_index + 1)
        elif not reply.reset_index:
            has_synced_more = reply.synced_index > progress.synced_index
            progress.accepted(reply.sequence, reply.match_index, reply.synced_index, now_ms)
            if has_synced_more:
                self.deferral.maybe_defer_slower(reply.synced_index, self._raft.commit_index)
        else:
            self._handle_rejection(peer, progress, reply)

    def handle_merged_reply(self, node: str, index: int, clock_ms: int, *, accepted: bool) -> None:
        """Record contact with the follower on `node`. If the follower declined, send it an ordinary heartbeat."""
        for peer, progress in self._tracker.progress.items():
            if node_of(peer) != node:
                continue
            # The reply names only the node, not the member. If a new member has replaced the sender since, the new
            # member has not matched any entry yet, so the reply does not count for it.
            if accepted and progress.match_index >= index:
                progress.last_contact_ms = now_ms = self._now_ms()
                progress.clock_ahead_ms = clock_ms - now_ms
            else:
                self._send_empty(peer, progress)

    def _handle_rejection(self, peer: str, progress: Progress, reply: AppendReply) -> None:
        rejected_index, reset_index = progress.next_index - 1, min(reply.reset_index, self._journal.last_index + 1)
        # The follower rejected a probe for an entry that it had reported durable.
        has_lost = progress.probing and reset_index <= rejected_index <= progress.synced_index
        if not progress.rejected(reply.sequence, reset_index):
            return
        if has_lost:
            LOG.warning(
                "%s lost log entries that it had reported durable; resending them. Check its disk",
                peer,
                extra={"shard": self._journal.shard, "peer": peer},
            )
            progress.lost(reset_index)
        if progress.next_index <= self._journal.base_index and rejected_index <= self._journal.base_index:
            progress.wait_for_snapshot(self._now_ms())
        self._send_empty(peer, progress)
        self._maybe_request_snapshot(peer, progress)

    # Snapshots and damaged entries

    def _maybe_request_snapshot(self, peer: str, progress: Progress) -> None:
        now_ms = self._now_ms()
        # Send no snapshot to a silent follower. Its replica may have stopped, and the snapshot would pin segments and
        # never complete.
        is_active = now_ms - progress.last_contact_ms <= self._settings.election_ms_max
        if not is_active or not progress.try_start_snapshot(now_ms):
            return
        if progress.unreadable_index:
            # A peer that lacked the entry, or was unreachable, may be able to supply it by now.
            self._callbacks.on_damaged(progress.unreadable_index)
        self._callbacks.on_behind(peer)

    def snapshot_done(self, peer: str, index: int) -> None:
        """Resume after the snapshot that `peer` installed at `index`. If `index` is 0, it failed: retry later."""
        progress = self._tracker.progress.get(peer)
        if progress is None or not progress.awaits_snapshot:
            return
        if index == 0:
            progress.snapshot_failed(self._now_ms() + SNAPSHOT_RETRY_ELECTIONS * self._settings.election_ms_max)
        else:
            self._probe_from(peer, progress, min(index, self._journal.last_index) + 1)

    def repair_done(self, index: int, *, found: bool) -> None:
        """Resume the followers blocked on the entry at `index`, or fall back to a snapshot if no peer had it."""
        for peer, progress in self._tracker.progress.items():
            if progress.unreadable_index != index:
                continue
            if found:
                self._probe_from(peer, progress, progress.next_index)
            elif not progress.awaits_snapshot:
                progress.wait_for_snapshot(self._now_ms(), index)
