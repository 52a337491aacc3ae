"""The check scheduler of one shard. It runs while this node leads the shard.

The shard's state orders half batches by due time in one check queue per producer group and principal. A queue with
sessions is read only when one of its sessions has capacity. So a producer is checked at the rate at which it answers,
the backlog takes no memory, and no queue blocks another.

A *sweep* visits the queues without sessions, a few at a time. Their checks count as unanswered and back off, so an
absent group costs little and is reported to operators.

When a producer connects, a *rescan* of its queue finds the half batches that have backed off, and checks them at once.
"""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from random import Random

import structlog

from tallymq.proto.broker_logic.model import Check
from tallymq.proto.broker_logic.reserved_groups import is_reserved
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.transactions.check_messages import read_check
from tallymq.service.core.transactions.producers import AnySession, CheckQueue, OpenCheck, Producers, describe
from tallymq.service.observability.logs import LogThrottle
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.messages.check_backoff import back_off_ms, unknown_wait_ms
from tallymq.txn.messages.check_schedule import UNANSWERED_MAX
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import ANY_PRINCIPAL, CheckSent, RecordChecks
from tallymq.txn.queries import lookup

AT_ONCE = 256
"""The most half batches per scan and per command."""
PAGE = 32
"""How many half batches one read fetches.

The number is small, because there is often capacity for only a few checks.
"""
GATHER_MS = 20
"""Answers and freed capacity are handled in batches after this delay, because each pass costs a log entry."""
SERVED_AT_ONCE = 8
"""How many queues are served concurrently, so that their RecordChecks commands share an entry.

After an outage thousands of queues are due, and one entry for each would take half a minute.
"""
QUEUES_AT_ONCE = 64
SWEEP_AT_ONCE, SWEEP_PAUSE_MS = 64, 400
"""Half batches per command for queues without sessions, and the pause between commands: 160 per second and shard. A
higher rate would slow down producers while a million transactions are in doubt."""
SWEEP_MS_MAX = 60_000
BUSY_WAIT_MS = 5_000
"""If the producer that prepared a half batch is busy while other producers have capacity, the check is postponed by one
to two times this duration.
"""
NEXT_SCAN_MS = 100
FOREVER_MS = 1 << 60

log = structlog.get_logger("tallymq.service.core.transactions.checks")


@dataclass
class _Rescan:
    """A rescan of a queue for unanswered checks, started at `began_ms` because a producer connected."""

    began_ms: int
    after: tuple[int, int, int]
    undelivered_only: bool
    """Set for a long poll, which would otherwise receive again the checks that its previous poll has just returned."""


class ShardChecks:
    """Decides which half batch of a shard is checked next, and with which session."""

    def __init__(
        self,
        cluster: Cluster,
        shard: Shard,
        producers: Producers,
        metrics: Metrics,
        random: Random,
        orphan_ms: int,
        reserved_interval_ms: int,
    ) -> None:
        self.alarm = Alarm(lambda: shard.clock_ms, self._work, log.bind(work="checks", shard=shard.number))
        self._cluster = cluster
        self._shard = shard
        self._producers = producers
        self._metrics = metrics
        self._random = random
        self._orphan_ms = orphan_ms
        self._reserved_interval_ms = reserved_interval_ms
        self.leading_since_ms = shard.clock_ms
        self._due: dict[CheckQueue, int] = {}
        self._full: set[CheckQueue] = set()
        self._rescans: dict[CheckQueue, _Rescan] = {}
        self._notes: list[CheckSent] = []
        # Serves one queue per loop iteration, because each check may read a megabyte of records.
        self._check_lock = asyncio.Lock()
        self._sweep_due_ms = 0
        self._sweep_next_ms = 0
        self._sweep_after: CheckQueue | None = None
        self._known: dict[str, set[CheckQueue]] = {}
        """The queues of each group that the sweep has seen or that shared sessions have served."""
        self._swept: set[CheckQueue] = set()
        self._stuck = LogThrottle()
        self._unreadable = LogThrottle()

    # Events

    def began_to_lead(self) -> None:
        """Start the grace period for producers to connect, and rescan for unanswered checks."""
        self.leading_since_ms = self._shard.clock_ms
        self._sweep_due_ms = 0
        self._sweep_after = None
        self._notes.clear()
        for check_queue in self._producers.check_queues():
            self.opened(check_queue)
        self.alarm.ring()

    def due(self, check_queue: CheckQueue, due_ms: int) -> None:
        """Note that a check in a queue becomes due at `due_ms`."""
        if not self._producers.has(check_queue):
            self._sweep_due_ms = min(self._sweep_due_ms, due_ms)
        elif check_queue not in self._full:
            self._due[check_queue] = min(self._due.get(check_queue, due_ms), due_ms)
            if self._producers.is_shared(check_queue):
                self._known.setdefault(check_queue[0], set()).add(check_queue)
        self.alarm.set_due(due_ms)

    def opened(self, check_queue: CheckQueue, *, is_poll: bool = False) -> None:
        """Start a rescan of a queue that has a new session."""
        if self._shard.is_leader:
            now_ms = self._shard.clock_ms
            for each in self._served(check_queue):
                if not is_poll or each not in self._rescans:
                    self._rescans[each] = _Rescan(now_ms, (now_ms, 0, 0), is_poll)
                self._scan_soon(each)

    def emptied(self, check_queue: CheckQueue) -> None:
        """Hand a queue over to the sweep, because its last session has closed."""
        for each in self._served(check_queue):
            if each == check_queue or not self._producers.has(each):
                self._due.pop(each, None)
                self._rescans.pop(each, None)
                self._full.discard(each)
        self._sweep_due_ms = 0
        self.alarm.ring()

    def capacity_freed(self, check_queue: CheckQueue) -> None:
        """Resume a queue that was waiting for capacity."""
        for each in self._served(check_queue):
            if each in self._full:
                self._scan_soon(each)

    def _served(self, check_queue: CheckQueue) -> Iterable[CheckQueue]:
        """Return the known check queues that the sessions of `check_queue` may serve.

        The sweep finds the unknown queues.
        """
        return self._known.get(check_queue[0], ()) if check_queue[1] == ANY_PRINCIPAL else (check_queue,)

    def _scan_soon(self, check_queue: CheckQueue) -> None:
        self._full.discard(check_queue)
        self._due[check_queue] = 0
        self._work_soon()

    def _work_soon(self) -> None:
        self.alarm.set_due(self._shard.clock_ms + GATHER_MS)

    def unknown(self, asked: OpenCheck) -> None:
        """Reschedule a check whose answer left some transactions in doubt."""
        wait_ms = unknown_wait_ms(self._random.random())
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + wait_ms, counted=False, answered=True))

    def again(self, asked: OpenCheck) -> None:
        """Reschedule a check that was skipped because an earlier check was in flight.

        Call this when that check times out.
        """
        wait_ms = unknown_wait_ms(self._random.random())
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + wait_ms, counted=False))

    def left(self, asked: OpenCheck) -> None:
        """Reschedule a check whose session has closed. The next check is due when the grace period ends."""
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + self._orphan_ms, counted=False))

    def failed_over(self, asked: OpenCheck) -> None:
        """Repeat a check at once, because its producer is now asked through another session."""
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms, counted=False))

    def not_stored(self, asked: OpenCheck) -> None:
        """Reschedule a check whose answer could not be stored."""
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + RETRY_MS, counted=False))

    def _note(self, check: CheckSent) -> None:
        self._notes.append(check)
        self._work_soon()

    # Scheduling

    async def _work(self) -> None:
        if not self._shard.is_leader:
            self._due.clear()
            self._rescans.clear()
            self._full.clear()
            self._notes.clear()
            self._known.clear()
            # Followers scan too. A scan makes the store remember which keys are deleted, so a new leader does not have
            # to step over the tombstones of all earlier decisions.
            page = lookup.check_queues(self._shard.view, self._sweep_after, QUEUES_AT_ONCE)
            self._sweep_after = (page[-1].producer_group, page[-1].principal) if page else None
            return
        await self._record_notes()
        now_ms = self._shard.clock_ms
        check_queues = [check_queue for check_queue, due_ms in self._due.items() if due_ms <= now_ms]
        for first in range(0, len(check_queues), SERVED_AT_ONCE):
            some = map(self._serve_queue, check_queues[first : first + SERVED_AT_ONCE])
            for error in await asyncio.gather(*some, return_exceptions=True):
                if error is not None:
                    raise error
        if self._sweep_due_ms <= now_ms:
            await self._sweep(now_ms)
        self.alarm.set_due(min([self._sweep_due_ms, *self._due.values()]))

    async def _record_notes(self) -> None:
        while self._notes:
            notes, self._notes = self._notes[:AT_ONCE], self._notes[AT_ONCE:]
            try:
                await self._record(notes)
            except Refused:
                # Keep the notes for the retry. The list stays short, because no more checks are sent until it is
                # stored.
                self._notes[:0] = notes
                raise

    async def _record(self, checks: list[CheckSent]) -> None:
        if checks:
            await self._cluster.require(self._shard, RecordChecks(tuple(checks)))

    async def _serve_queue(self, check_queue: CheckQueue) -> None:
        """Serve a queue. If its checks cannot be recorded, retry after a pause."""
        rescan = self._rescans.get(check_queue)
        rescanned_to = rescan.after if rescan is not None else (0, 0, 0)
        try:
            await self._send_checks(check_queue)
        except Exception:
            if rescan is not None:
                rescan.after = rescanned_to
            if self._producers.has(check_queue):
                # Retry after the pause, not when capacity is freed. The shard also rejects the answers now, and each
                # rejected answer frees capacity.
                self._full.discard(check_queue)
                self._due[check_queue] = self._shard.clock_ms + RETRY_MS
            raise

    async def _send_checks(self, check_queue: CheckQueue) -> None:
        """Send a queue's checks while there is capacity: first the due checks, then the checks of its rescan."""
        now_ms = self._shard.clock_ms
        self._due.pop(check_queue, None)
        async with self._check_lock:
            if not self._producers.has(check_queue):
                # The last session closed while this task waited for the lock, and `emptied` has removed the queue's
                # bookkeeping.
                return
            if not self._producers.has_capacity(check_queue):
                self._full.add(check_queue)
                return
            records = self._ask_about(check_queue, now_ms)
            await asyncio.sleep(0)
        await self._record(records)
        if check_queue in self._full or not self._producers.has(check_queue):
            return
        next_ms = lookup.check_queue_next_ms(self._shard.view, *check_queue)
        if check_queue in self._rescans:
            next_ms = now_ms
        if next_ms:
            # Postponing a check takes no session's capacity, so nothing else would limit its rate.
            parked = any(not sent.counted for sent in records)
            next_ms = max(next_ms, now_ms + NEXT_SCAN_MS) if parked else next_ms
            self._due[check_queue] = min(self._due.get(check_queue, next_ms), next_ms)

    def _ask_about(self, check_queue: CheckQueue, now_ms: int) -> list[CheckSent]:
        records: list[CheckSent] = []
        for half in self._waiting(check_queue, now_ms):
            sent = self._ask(half, check_queue)
            if sent is None:
                self._full.add(check_queue)
                break
            records.append(sent)
        rescan = self._rescans.get(check_queue)
        if rescan is not None and not records and check_queue not in self._full:
            self._step(rescan, check_queue, records)
        return records

    def _step(self, rescan: _Rescan, check_queue: CheckQueue, records: list[CheckSent]) -> None:
        """Advance a rescan: check the half batches that have backed off after unanswered checks."""
        is_over = True
        for half in self._waiting(check_queue, FOREVER_MS, rescan.after):
            is_over = False
            # Skip half batches without an unanswered check, which become due on their normal schedule. Also skip half
            # batches that were checked since the rescan began.
            is_wanted = half.unanswered and not (rescan.undelivered_only and half.asked)
            if is_wanted and half.last_check_ms <= rescan.began_ms and not self._misses(half):
                sent = self._ask(half, check_queue)
                if sent is None:
                    self._full.add(check_queue)
                    return
                records.append(sent)
            rescan.after = (half.next_check_ms, half.index, half.batch)
        if is_over:
            del self._rescans[check_queue]

    def _waiting(
        self, check_queue: CheckQueue, until_ms: int, after: tuple[int, int, int] = (0, 0, 0)
    ) -> Iterator[HalfInfo]:
        """Yield up to `AT_ONCE` half batches of a queue that are due by `until_ms`, in order."""
        for _ in range(AT_ONCE // PAGE):
            page = lookup.check_queue_due(self._shard.view, *check_queue, until_ms, PAGE, after)
            yield from page
            if len(page) < PAGE:
                return
            after = (page[-1].next_check_ms, page[-1].index, page[-1].batch)

    def _misses(self, half: HalfInfo) -> bool:
        """Return whether a check of this half batch is in flight. If that check times out, a new check is scheduled."""
        return self._producers.miss((self._shard.number, half.index, half.batch))

    def _ask(self, half: HalfInfo, check_queue: CheckQueue) -> CheckSent | None:
        """Send or postpone a check. Return what to record, or None if no session has capacity."""
        now_ms = self._shard.clock_ms
        earliest_ms = half.last_check_ms + self._reserved_interval_ms
        if half.asked and now_ms < earliest_ms and is_reserved(half.producer_group):
            # RocketMQ's checkers often count their checks, and give up after a few.
            return self._postpone(half, earliest_ms)
        if self._misses(half):
            # The previous check is still unanswered. Count this one as sent.
            return self._counted(half, check_queue, now_ms, half.asked)
        session = self._producers.own(check_queue, half.instance)
        if session is not None and not session.has_capacity:
            wait_ms = BUSY_WAIT_MS + self._random.randrange(BUSY_WAIT_MS)
            return self._postpone(half, now_ms + wait_ms) if self._producers.has_capacity(check_queue) else None
        if session is None:
            wait_ms = self._grace_left_ms(half.instance)
            if wait_ms > 0:
                return self._postpone(half, now_ms + wait_ms)
            session = self._producers.next_ready(check_queue)
            if session is not None and describe(session) == half.asked:
                # This producer got the last check and did not decide it, perhaps because it uses another database. Ask
                # the next producer.
                session = self._producers.next_ready(check_queue)
            if session is None:
                return None
        check = read_check(self._shard, half, self._unreadable, with_records=session.wants_records)
        if check is None:
            # Count the check as unanswered. The batch may never become readable, and must not block the queue.
            return self._counted(half, check_queue, now_ms, "")
        if not self._send(session, half, check):
            # The session's node is unreachable for the moment.
            return self._postpone(half, now_ms + unknown_wait_ms(self._random.random()))
        return self._counted(half, check_queue, now_ms, describe(session))

    def _postpone(self, half: HalfInfo, next_check_ms: int) -> CheckSent:
        return CheckSent(half.index, half.batch, next_check_ms, counted=False)

    def _counted(self, half: HalfInfo, check_queue: CheckQueue, now_ms: int, asked: str) -> CheckSent:
        """Count a check and schedule the next. The backoff doubles, and restarts when a producer connects."""
        since_ms = half.prepared_ms
        if self._producers.has(check_queue):
            since_ms = max(since_ms, now_ms - int(self._producers.opened_ago_s(check_queue) * 1_000))
        if half.unanswered or not asked:
            self._metrics.checks_unanswered.inc()
        if half.unanswered + 1 == UNANSWERED_MAX:
            self._warn(half, now_ms)
        next_check_ms = now_ms + back_off_ms(since_ms, now_ms, self._random.random())
        return CheckSent(half.index, half.batch, next_check_ms, asked=asked)

    def _warn(self, half: HalfInfo, now_ms: int) -> None:
        """Log that transactions stay in doubt. Throttled to one line with a count."""
        if transactions := self._stuck.count(half.in_doubt.bit_count(), now_ms):
            log.warning(
                "transactions stay in doubt",
                shard=self._shard.number,
                transactions=transactions,
                checks=UNANSWERED_MAX,
                group=half.producer_group,
                topic=half.topic,
            )

    def _grace_left_ms(self, instance: int) -> int:
        """Return how long to wait for the preparing instance before other producers are asked."""
        gone_s = self._producers.since_left_s(instance)
        if gone_s is not None:
            return self._orphan_ms - int(gone_s * 1_000)
        return self._orphan_ms - (self._shard.clock_ms - self.leading_since_ms)

    def _send(self, session: AnySession, half: HalfInfo, check: Check) -> bool:
        bits = half.transactions_in_doubt
        asked = OpenCheck(self._shard.number, half.index, half.batch, half.instance, half.sequence, bits)
        if not session.ask(asked, check):
            return False
        self._producers.asked(session, asked)
        self._metrics.checks_sent.inc()
        return True

    async def _sweep(self, now_ms: int) -> None:
        """Count due checks as unanswered in queues without sessions, a few queues at a time."""
        if self._sweep_after is None:
            self._sweep_next_ms = now_ms + SWEEP_MS_MAX
        records: list[CheckSent] = []
        check_queues = lookup.check_queues(self._shard.view, self._sweep_after, QUEUES_AT_ONCE)
        for found in check_queues:
            check_queue = (found.producer_group, found.principal)
            self._found(check_queue)
            if not self._producers.has(check_queue):
                if found.next_check_ms <= now_ms:
                    budget = SWEEP_AT_ONCE - len(records)
                    due = lookup.check_queue_due(self._shard.view, *check_queue, now_ms, budget)
                    records += [self._counted(half, check_queue, now_ms, "") for half in due]
                    # The queue may have more that is due now or later.
                    self._sweep_next_ms = min(self._sweep_next_ms, now_ms + SWEEP_PAUSE_MS)
                    if len(due) == budget:
                        # Move on, so that a long queue does not starve the others.
                        self._sweep_after = check_queue
                        break
                else:
                    self._sweep_next_ms = min(self._sweep_next_ms, found.next_check_ms)
            self._sweep_after = check_queue
        if not check_queues:
            self._sweep_after, self._sweep_due_ms = None, self._sweep_next_ms
            self._forget_unswept()
        else:
            self._sweep_due_ms = now_ms + SWEEP_PAUSE_MS if records else now_ms
        await self._record(records)

    def _found(self, check_queue: CheckQueue) -> None:
        """Remember a queue that the sweep has reached.

        If shared sessions serve it and it is not scheduled, schedule it.
        """
        self._swept.add(check_queue)
        self._known.setdefault(check_queue[0], set()).add(check_queue)
        if self._producers.is_shared(check_queue) and check_queue not in self._due and check_queue not in self._full:
            self.opened(check_queue, is_poll=True)

    def _forget_unswept(self) -> None:
        """After a whole sweep: forget the queues that are empty and not being served."""
        kept, self._swept = {*self._swept, *self._due, *self._full}, set()
        self._known = {group: left for group, known in self._known.items() if (left := known & kept)}
