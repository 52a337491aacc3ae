"""The leader's record of each follower, and the quorums computed from those records.

A follower is in one of three states:

- Probing: the leader does not know where the logs match. It sends only empty messages, one per heartbeat, so a conflict
  costs a round trip and no payload.
- Streaming: the logs match up to `match_index`. The leader pipelines entries within a window measured in bytes.
- Awaiting a snapshot: the follower needs an entry that is at or below the base of the leader's log, or that is damaged
  on every reachable node. The leader sends only heartbeats that refer to index 0.

A rejection resets the follower to probing. Replies to messages sent before the reset are recognized by their sequence
number and ignored, so a late rejection cannot undo the progress made since the first rejection.

The leader keeps two indexes for each follower. `match_index` is how far the logs are known to match, and controls what
is sent next. `synced_index` is how far the follower has reported that matching log durable. Only `synced_index` counts
toward a commit.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass

from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.state import FAST_SYNC_MS, LONG_AGO_MS, SLOWER_FACTOR

MESSAGES_IN_FLIGHT_MAX = 256
LAG_ENTRIES_MAX = 1024
"""A follower within this many entries of the leader counts as caught up. A busy shard appends that many in a moment."""


@dataclass(frozen=True, slots=True)
class PeerProgress:
    """The leader's status of another replica, as the admin API reports it.

    Attributes:
        synced_index: The replica's log is durable up to this index.
        silent_ms: Time since the replica's last reply.
        lacks_space: The replica's disk is hung, or too full for the replica to lead.
        rejects_new_replicas: New replicas are waiting for free space on the replica's node.
        has_backlog: The replica has many entries left to apply.
        has_slow_disk: The replica's syncs take much longer than another voter's, so it should not become leader.
    """

    member: str
    synced_index: int
    silent_ms: int
    waits_for_snapshot: bool
    lacks_space: bool = False
    rejects_new_replicas: bool = False
    has_backlog: bool = False
    has_slow_disk: bool = False


class Progress:
    """One follower during one leadership. Times are milliseconds on this node's monotonic clock."""

    def __init__(self, next_index: int, now_ms: int) -> None:
        self.next_index = next_index
        self.match_index = 0
        self.synced_index = 0
        self.probing = True
        self.sequence = 0
        self.sent_commit = 0
        # `commit_step_ms` is when `sent_commit` last advanced. `sent_commit_ms` is when a message last advanced or
        # withheld the commit index. The first entry of a batch restarts both times.
        self.commit_step_ms = self.sent_commit_ms = LONG_AGO_MS
        self.last_contact_ms = now_ms
        # Until the follower replies to this leader, `last_contact_ms` only starts a grace period, and does not show
        # that the follower is alive.
        self.has_replied = False
        self.advanced_ms = now_ms
        self.clock_ahead_ms: int | None = None
        self.awaits_snapshot = False
        self.acked_sequence = 0
        self.lacks_space = self.rejects_new_replicas = self.has_backlog = False
        self.sync_ms = 0
        # An applied entry that the follower needs next and the leader cannot read, or 0.
        self.unreadable_index = 0
        self._snapshot_due_ms: int | None = None
        self.in_flight_bytes = 0
        self._in_flight: deque[tuple[int, int]] = deque()
        # Set after entries were lost or dropped (on a full disk, say). A follower that dropped one full window would
        # reject the next window too, so the leader keeps one message in flight until the follower accepts something.
        self._sends_singly = False
        self._valid_sequence = 1

    def may_send(self, window_bytes: int) -> bool:
        """Return whether the leader may send another message with entries."""
        return (
            not self.probing
            and not self.awaits_snapshot
            and not self.unreadable_index
            and self.in_flight_bytes < (1 if self._sends_singly else window_bytes)
            and len(self._in_flight) < MESSAGES_IN_FLIGHT_MAX
        )

    def is_caught_up(self, last_index: int) -> bool:
        """Return whether the follower has reported a durable log within LAG_ENTRIES_MAX of `last_index`."""
        is_known = not self.probing and not self.awaits_snapshot and self.synced_index > 0
        return is_known and self.synced_index + LAG_ENTRIES_MAX >= last_index

    def is_idle(self, last_index: int) -> bool:
        """Return whether the follower has synced `last_index`, was told of its commit, and last reported no trouble."""
        is_level = last_index == self.match_index == self.synced_index == self.sent_commit
        has_trouble = self.lacks_space or self.rejects_new_replicas or self.has_backlog or self.sync_ms
        return is_level and not (self.probing or has_trouble)

    def next_sequence(self) -> int:
        """Return the sequence number for the next message."""
        self.sequence += 1
        return self.sequence

    def commit_sent(self, index: int, now_ms: int) -> None:
        """Record that a message lets the follower commit up to `index`."""
        if index > self.sent_commit:
            self.sent_commit = index
            self.commit_step_ms = self.sent_commit_ms = now_ms

    def sent(self, last_index: int, size_bytes: int, now_ms: int) -> None:
        """Record that the entries up to `last_index` are in flight."""
        if not self._in_flight:
            self.advanced_ms = now_ms
        self._in_flight.append((last_index, size_bytes))
        self.in_flight_bytes += size_bytes
        self.next_index = last_index + 1

    def lost(self, from_index: int) -> None:
        """Probe below the synced index, because the follower rejected entries that it had reported durable."""
        self.synced_index = min(self.synced_index, from_index - 1)
        self.probe(from_index)

    def accepted(self, sequence: int, match_index: int, synced_index: int, now_ms: int) -> None:
        """Record a successful reply."""
        self.synced_index = max(self.synced_index, synced_index)
        if self.probing:
            if sequence < self._valid_sequence:
                return
            self.probing = False
            self.next_index = match_index + 1
        if match_index > self.match_index:
            self.match_index = match_index
            self.next_index = max(self.next_index, match_index + 1)
            self.advanced_ms = now_ms
            self._sends_singly = False
        while self._in_flight and self._in_flight[0][0] <= self.match_index:
            self.in_flight_bytes -= self._in_flight.popleft()[1]

    def rejected(self, sequence: int, reset_index: int) -> bool:
        """Probe at `reset_index`. Return False, and do nothing, if the rejected message predates the last reset."""
        if sequence < self._valid_sequence:
            return False
        self.retry(reset_index)
        return True

    def probe(self, next_index: int) -> None:
        """Forget the messages in flight and search again for the match index, starting at `next_index`.

        The search never starts below the synced index: only a faulty disk loses synced entries (see `lost`). Entries
        that matched but were not synced can be lost in a power failure.
        """
        self.probing = True
        self.awaits_snapshot = False
        self.unreadable_index = 0
        self.next_index = max(next_index, self.synced_index + 1)
        self.match_index = min(self.match_index, self.next_index - 1)
        self.sent_commit = 0
        self._valid_sequence = self.sequence + 1
        self._in_flight.clear()
        self.in_flight_bytes = 0

    def retry(self, next_index: int) -> None:
        """Probe after a rejection or timeout, then keep one message in flight until the follower accepts entries."""
        self.probe(next_index)
        self._sends_singly = True

    def heartbeat_index(self, base_index: int) -> int:
        """Return the previous index to put in an empty message.

        The leader always has that entry. The follower has it too, unless the leader is still probing.
        """
        if self.awaits_snapshot:
            return 0
        if self.probing:
            # The leader cannot probe below its base. If the follower rejects the base too, it needs a snapshot.
            self.next_index = max(self.next_index, base_index + 1)
            return self.next_index - 1
        return self.match_index if self.match_index >= base_index else 0

    def wait_for_snapshot(self, now_ms: int, unreadable_index: int = 0) -> None:
        """Send only heartbeats from now on, and make a snapshot due at once.

        `unreadable_index` is set if the cause is a damaged entry in the leader's log rather than a compacted prefix.
        """
        self.probe(self.next_index)
        self.awaits_snapshot, self.unreadable_index = True, unreadable_index
        self._snapshot_due_ms = now_ms

    def snapshot_failed(self, retry_ms: int) -> None:
        """Make another snapshot due at time `retry_ms`."""
        self._snapshot_due_ms = retry_ms

    def try_start_snapshot(self, now_ms: int) -> bool:
        """Return True once for each snapshot that has become due."""
        if not self.awaits_snapshot or self._snapshot_due_ms is None or now_ms < self._snapshot_due_ms:
            return False
        self._snapshot_due_ms = None
        return True

    def is_stuck(self, now_ms: int, timeout_ms: int) -> bool:
        """Return whether entries are in flight and none was acknowledged within `timeout_ms`."""
        return bool(self._in_flight) and now_ms - self.advanced_ms > timeout_ms


class ProgressTracker:
    """The members of the latest configuration, their votes and, on the leader, their progress.

    Learners have a Progress but count in no quorum. Votes are sets, so a repeated reply counts once.
    """

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self.voters: frozenset[str] = frozenset()
        self.peers: tuple[str, ...] = ()
        """All other members, sorted so that the order is the same on every node."""
        self.progress: dict[str, Progress] = {}
        self.votes: set[str] = set()
        self.pre_votes: set[str] = set()

    def track_peers(self, now_ms: int) -> None:
        """On the leader: start probing new peers, keep the progress of known ones, and drop the rest."""
        next_index = self._journal.last_index + 1
        self.progress = {peer: self.progress.get(peer) or Progress(next_index, now_ms) for peer in self.peers}

    def has_quorum(self, members: Collection[str]) -> bool:
        """Return whether `members` includes more than half of the voters."""
        return 2 * len(self.voters & set(members)) > len(self.voters)

    def quorum_index(self, leader: str) -> int:
        """Return the highest index that is synced on a quorum. The leader too counts only what it has synced."""
        journal, progress = self._journal, self.progress
        synced = [journal.synced_index() if voter == leader else progress[voter].synced_index for voter in self.voters]
        # Every voter from this position on has synced at least this index, and those voters are a majority.
        return sorted(synced)[(len(synced) - 1) // 2]

    def active(self, leader: str, since_ms: int) -> set[str]:
        """Return the leader and the members that it has heard from since time `since_ms`."""
        return {leader, *[peer for peer, item in self.progress.items() if item.last_contact_ms >= since_ms]}

    def slow_peers(self, own_sync_ms: int) -> set[str]:
        """On the leader: return the peers whose disks are too slow to be given the leadership.

        The bound is half of the sync time at which a leader transfers its leadership away, so the leadership does not
        move back and forth.
        """
        others_ms = [item.sync_ms for peer, item in self.progress.items() if peer in self.voters]
        bound_ms = max(min([own_sync_ms, *others_ms]), FAST_SYNC_MS) * SLOWER_FACTOR / 2
        return {peer for peer, item in self.progress.items() if item.sync_ms > bound_ms}

    def has_caught_up(self, member: str) -> bool:
        """On the leader: return whether `member` could vote without making the others wait for it."""
        progress = self.progress.get(member)
        return progress is not None and progress.is_caught_up(self._journal.last_index)
