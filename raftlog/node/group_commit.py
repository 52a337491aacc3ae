"""Group commit: collects the entries of all shards, writes them together and syncs them in a thread.

In this module, a *batch* is the set of records of one group commit.

- At most one sync is in flight. Whatever arrives during it forms the next batch.
- Nothing is acknowledged before its batch is synced. Only then is `synced` called on each shard in the batch, which
  sends the shard's votes and replies. A leader may send entries to its followers before its own sync, because it counts
  itself toward a quorum only for entries that it has synced.
- Any log failure other than a full disk stops group commit permanently.
- A shard is polled for entries only while it has proposals, and its deadline is recomputed only after it was woken, so
  idle shards cost nothing. A caller that does not know which shard changed wakes all of them.

On a busy node with many callers, a group commit waits up to 20 ms for more proposals. A node with spare CPU never
waits, because that would slow down a lone caller. The lag of the event loop does not show reliably whether the CPU is
busy, so the node reads the kernel's scheduler statistics.

Syncing on the event loop would save about 5% of the CPU for a lone message. But a slow disk would then stop the node's
heartbeats, and the node could not transfer its leaderships.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Protocol

from tallymq.raftlog.errors import LogFull, RaftLogError
from tallymq.raftlog.node.cpu import CpuMonitor
from tallymq.raftlog.node.worker import Worker
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.wal.log import NodeLog

LOG = logging.getLogger(__name__)

FULL_RETRY_S = 0.25
IDLE_MS_MAX = 60_000
SENT_FIRST_BYTES_MAX = 64 * 1024
"""The largest batch that is sent to the followers before the local write.

A larger batch is sent during the sync, because copying and encrypting it would delay the write too much.
"""

BUSY = 0.7
"""The CPU load at which the event loop counts as busy, so that batches wait for more proposals."""
QUIET_S = 0.003
"""Close the batch if no proposal arrives within this interval."""
WAIT_S_MAX = 0.02
ENOUGH_BYTES = 64 << 10
SMALL_PROPOSAL_BYTES = 2 << 10
SMALL_ENOUGH_BYTES = 256 << 10
"""Replaces `ENOUGH_BYTES` if the proposals are small on average. Larger ones gain more from overlapping commits."""
MANY_PROPOSALS = 6
"""A wait that gathers so many proposals is useful."""
WORKED_SHARE = 0.5
"""So is a wait of which the event loop works for this share, because many small calls may share one proposal."""
SKIPS_MAX = 63
"""The most batches that start at once between two waits."""
CLOCK_S = 0.0005
"""Shorter waits count as zero, because the loop's clock may have only millisecond resolution."""


class Linger:
    """Decides how long a batch waits for more proposals on a busy node. The caller supplies the time.

    A group commit has a fixed cost on every node. With spare CPU a batch starts at once. On a busy node, that cost
    delays requests that have not been read yet, so the batch stays open while proposals keep arriving, until it is
    `WAIT_S_MAX` old or holds enough bytes.

    A few callers can keep a node busy too. They all wait for this very batch, so no further proposal can come. Waits
    therefore back off while they are useless. They never cease, because batches that start at once are small even with
    many callers, so only a wait can tell that the callers have become many.
    """

    def __init__(self, worked_s: Callable[[], float]) -> None:
        """`worked_s` returns the CPU time of the event loop."""
        self._worked_s = worked_s
        self._first_worked_s = 0.0
        self._skips = 0
        """How many batches start at once after the last wait."""
        self._skips_left = 0
        self._callers = 0
        self._first_s = 0.0
        self._last_s = 0.0

    def note_other_callers(self) -> None:
        """End the backoff, because the callers of another leader share this node's batches."""
        self._skips = 0
        self._skips_left = 0

    def wait_s(self, callers: int, size_bytes: int, now_s: float) -> float:
        """Return how long to keep the batch open; 0 closes it. Call again when a proposal arrives.

        `callers` is the number of queued proposals and `size_bytes` the size of the whole batch.
        """
        if callers and self._skips_left:
            self._skips_left -= 1
            return 0.0
        if callers and not self._callers:
            self._first_s = now_s
            self._first_worked_s = self._worked_s()
        if callers != self._callers:
            self._callers, self._last_s = callers, now_s
        left_s = min(self._last_s + QUIET_S, self._first_s + WAIT_S_MAX) - now_s
        enough_bytes = SMALL_ENOUGH_BYTES if size_bytes <= callers * SMALL_PROPOSAL_BYTES else ENOUGH_BYTES
        if callers and size_bytes < enough_bytes and left_s > CLOCK_S:
            return left_s
        self._callers = 0
        if callers and size_bytes < enough_bytes:
            has_worked = self._worked_s() - self._first_worked_s >= WORKED_SHARE * (now_s - self._first_s)
            is_useful = callers >= MANY_PROPOSALS or has_worked
            self._skips = 0 if is_useful else min(2 * self._skips + 1, SKIPS_MAX)
            self._skips_left = self._skips
        return 0.0


class ProposalSource(Protocol):
    """A shard's queue of proposals, as group commit sees it."""

    @property
    def callers(self) -> tuple[int, int]:
        """The number of queued proposals and their size in bytes."""

    def gather(self) -> bool:
        """Append queued proposals to the open batch. Return whether any remain queued."""


class GroupCommitter:
    """Drives the writes and Raft timers of all shards. Everything except the sync runs on the event loop."""

    def __init__(
        self,
        log: NodeLog,
        worker: Worker,
        members: Mapping[int, Consensus],
        shards: Mapping[int, ProposalSource],
        *,
        now_ms: Callable[[], int],
        tick_grid_ms: int,
        seal_idle_ms: int,
        slow_ms: int,
        flush: Callable[[], None],
        after_commit: Callable[[], None],
        on_full: Callable[[], None],
        on_slow: Callable[[], None],
        on_failed: Callable[[str], None],
    ) -> None:
        self.count = 0
        self._loop = asyncio.get_running_loop()
        self._log = log
        self._worker = worker
        self._members = members
        self._shards = shards
        self._now_ms = now_ms
        self._tick_grid_ms = max(tick_grid_ms, 1)
        self._seal_idle_s = seal_idle_ms / 1000
        self._flush = flush
        self._after_commit = after_commit
        self._on_full = on_full
        self._slow_ms = slow_ms
        self._on_slow = on_slow
        self._on_failed = on_failed
        self._syncing: int | None = None
        self._written_ms = 0
        self._slow_group_commit = 0
        self._woken = False
        self._stopped = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_ms = 0
        # Each shard's next Raft deadline as of the last step, and the earliest of them.
        self._due_ms: dict[int, int] = {}
        self._deadline_ms = 0
        # Shards whose deadline may have changed since the last step.
        self._changed = set(members)
        # Shards with queued proposals, in arrival order.
        self._proposing: dict[int, ProposalSource] = {}
        self._seal_timer: asyncio.TimerHandle | None = None
        self._seal_due_s = 0.0
        self._full_timer: asyncio.TimerHandle | None = None
        self._cpu = CpuMonitor()
        self._linger = Linger(self._cpu.worked_s)
        self._linger_timer: asyncio.TimerHandle | None = None

    @property
    def is_syncing(self) -> bool:
        """Whether a sync is in flight."""
        return self._syncing is not None

    @property
    def sync_ms(self) -> int:
        """How long the current sync has been in flight; 0 if there is none."""
        return 0 if self._syncing is None else self._now_ms() - self._written_ms

    @property
    def is_stopped(self) -> bool:
        """Whether group commit has stopped permanently."""
        return self._stopped

    def wake(self, shard: int | None = None) -> None:
        """Schedule a step because `shard` (None: any shard) may have new entries or deadlines. Calls are coalesced."""
        if shard is None:
            self._changed.update(self._members)
        else:
            self._changed.add(shard)
        if not self._woken and not self._stopped:
            self._woken = True
            self._loop.call_soon(self._run_once)

    def proposed(self, shard: int) -> None:
        """Note that `shard` has queued proposals."""
        self._proposing[shard] = self._shards[shard]
        self.wake(shard)

    def stop(self) -> None:
        """Stop permanently. A sync in flight completes, but the shards are not notified."""
        self._stopped = True
        self._cpu.close()
        for timer in (self._timer, self._seal_timer, self._full_timer, self._linger_timer):
            if timer is not None:
                timer.cancel()

    def _run_once(self) -> None:
        self._woken = False
        if self._stopped:
            return
        try:
            self._tick_due()
            if self._syncing is None and not self._should_linger():
                if self._proposing:
                    self._gather()
                self._write()
        except Exception as error:  # noqa: BLE001 - any failure here must stop the node
            self._fail(error)
            return
        self._set_timer()

    def _gather(self) -> None:
        for number, shard in list(self._proposing.items()):
            self._changed.add(number)
            self._members[number].set_cpu_contended(is_contended=self._cpu.is_contended)
            if not shard.gather():
                del self._proposing[number]
        if self._log.open_bytes <= SENT_FIRST_BYTES_MAX:
            # Replication takes longer than the local write, so start it first.
            self._flush()

    def _should_linger(self) -> bool:
        """Return whether to delay the batch for more proposals. Entries received as a follower are delayed with it."""
        now_s = self._loop.time()
        if self._cpu.share(now_s) < BUSY or not self._proposing:
            return False
        callers = [shard.callers for shard in self._proposing.values()]
        size_bytes = self._log.open_bytes + sum([size for _, size in callers])
        wait_s = self._linger.wait_s(sum([count for count, _ in callers]), size_bytes, now_s)
        if wait_s and self._linger_timer is None:
            self._linger_timer = self._loop.call_later(wait_s, self._linger_expired)
        return wait_s > 0

    def _linger_expired(self) -> None:
        self._linger_timer = None
        self._run_once()

    def _tick_due(self) -> None:
        now_ms = self._now_ms()
        if self._syncing is not None and now_ms - self._written_ms >= self._slow_ms:
            if self._slow_group_commit != self._syncing:
                self._slow_group_commit = self._syncing
                LOG.warning(
                    "a log sync has been running for %d ms: this node gives up leadership", now_ms - self._written_ms
                )
            self._on_slow()
        if now_ms < self._deadline_ms:
            # If a message has moved a deadline earlier, the end of this step notices that, and the next step handles
            # it.
            return
        for number, due_ms in self._due_ms.items():
            if due_ms <= now_ms:
                self._changed.add(number)
                self._members[number].tick()

    def _write(self) -> None:
        if self._full_timer is not None:
            # Wait for the retry timer: each attempt scans the whole batch and creates and deletes a file.
            return
        try:
            written = self._log.write_group_commit(self._is_followed)
        except LogFull:
            # The batch stays open. Nothing in it has been acknowledged.
            self._on_full()
            self._full_timer = self._loop.call_later(FULL_RETRY_S, self._try_again)
            return
        if written is None:
            return
        self._syncing, self._written_ms = written, self._now_ms()
        self._worker.start(self._log.sync, self._synced)

    def _is_followed(self, shard: int) -> bool:
        member = self._members.get(shard)
        return member is None or not member.is_leader

    def _try_again(self) -> None:
        self._full_timer = None
        self._run_once()

    def _synced(self, error: Exception | None) -> None:
        written, self._syncing = self._syncing, None
        if self._stopped or written is None:
            return
        try:
            if error is not None:
                raise error
            self.count += 1
            shards = self._log.note_synced(written)
            self._changed |= shards
            if any(map(self._is_followed, shards)):
                self._linger.note_other_callers()
            for shard in sorted(shards):
                self._members[shard].synced()
            # Send the replies before applying: the leader waits for them, but not for a follower's apply.
            self._flush()
            for shard in shards:
                self._members[shard].advance()
            self._after_commit()
        except Exception as failure:  # noqa: BLE001 - any failure here must stop the node
            self._fail(failure)
            return
        # Postponing one timer is cheaper than creating one per batch.
        self._seal_due_s = self._loop.time() + self._seal_idle_s
        if self._seal_timer is None:
            self._seal_timer = self._loop.call_later(self._seal_idle_s, self._seal)
        self._run_once()

    def _seal(self) -> None:
        """Seal the log once it has been idle for `seal_idle_ms`."""
        self._seal_timer = None
        left_s = self._seal_due_s - self._loop.time()
        if left_s > CLOCK_S:
            self._seal_timer = self._loop.call_later(left_s, self._seal)
            return
        # This is a no-op while a batch is in flight; the end of that batch restarts the timer.
        self._log.seal()
        self._run_once()

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, RaftLogError):
            LOG.exception("group commit failed", exc_info=error)
        self.stop()
        self._on_failed(str(error) or type(error).__name__)

    def _set_timer(self) -> None:
        for shard in self._changed:
            self._due_ms[shard] = self._members[shard].next_deadline_ms
        self._changed.clear()
        self._deadline_ms = min(self._due_ms.values())
        now_ms = self._now_ms()
        wait_ms = min(max(self._deadline_ms - now_ms, 0), IDLE_MS_MAX)
        if wait_ms > self._tick_grid_ms:
            # Align to a grid so that the heartbeats of all shards go out in one write.
            wait_ms += -(now_ms + wait_ms) % self._tick_grid_ms
        if self._timer is not None:
            if self._timer_due_ms <= now_ms + wait_ms:
                # Keep the earlier timer. Firing early is harmless, and replacing the timer would be costly, because
                # every message from a leader postpones an election deadline.
                return
            self._timer.cancel()
        self._timer_due_ms = now_ms + wait_ms
        self._timer = self._loop.call_later(wait_ms / 1000, self._timer_expired)

    def _timer_expired(self) -> None:
        self._timer = None
        self._run_once()
