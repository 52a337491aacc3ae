"""A consumer's buffer: it receives messages, keeps their leases alive and reports their outcomes.

Handlers (`consumer`) and the program's own loop (`puller`) take their messages from such a buffer.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Protocol

from tallymq._base.settings import SETTLE_S_MIN
from tallymq._base.tasks import end_tasks
from tallymq._consume.credit import Credit, Prefetch
from tallymq._consume.dead_letter_log import DeadLetterLog
from tallymq._consume.failures import FailedKeys
from tallymq._consume.group_claim import GroupClaim
from tallymq._consume.groups import join_group
from tallymq._consume.leases import LeaseCalls, Leased, Nack, OutcomeBatcher
from tallymq._consume.lost_leases import LostLeases
from tallymq._consume.queue_turns import QueueTurns
from tallymq._consume.received import Work, credit_bytes, message_of
from tallymq._consume.runs import Runs, rest_of_run
from tallymq._consume.spec import ConsumerSpec
from tallymq._consume.subscription import Subscription
from tallymq._consume.work_queue import WorkQueue
from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import StaleAttempt, TallyError
from tallymq.proto import messaging_pb2

log = logging.getLogger("tallymq")

BUFFERED_S_MAX = 1.0
"""Once a message has waited this long for a worker, the buffer is released to the other consumers of the group."""
REJECTION_WAIT_S_MAX = 1.0
"""A shard without a leader must not keep a worker from the other shards for longer."""


class Taker(Protocol):
    """The user of a buffer: a `Consumer` with its workers, or the `Puller` of a `receive()` loop."""

    def is_busy(self) -> bool:
        """Return whether another message would have to wait."""

    def correction(self) -> int:
        """Return what to add to the number of held messages before it is compared with the prefetch target."""

    def reserved(self) -> Iterable[Work]:
        """Return the messages that must not be released although they wait."""


class Buffer:
    """The messages that are leased to one consumer. Use it only on the engine's loop."""

    def __init__(self, cluster: ClusterAccess, spec: ConsumerSpec, taker: Taker, claim: GroupClaim | None) -> None:
        self._cluster = cluster
        self._spec = spec
        self._taker = taker
        self._claim = claim
        self._has_inbox = spec.source is not None
        """Without an inbox, a program notices what a crash repeats. So a key's runs are short, and no ack waits."""
        self.prefetch = Prefetch(spec)
        self.subscription = Subscription(cluster, spec, self.prefetch, self)
        self.held: dict[Leased, Work] = {}
        self.returning: dict[Leased, Work] = {}
        """The failed, postponed and released messages that the broker has not yet taken back. They keep their credit,
        so that slow reports slow the leasing, and their leases are renewed, so that none comes again early.
        """
        self.work_queue = WorkQueue(by_key=spec.ordered == "key", takes_runs=spec.takes_runs)
        self._turns = QueueTurns(self.work_queue.put)
        self._runs = defaultdict[tuple[Credit, int], Runs](lambda: Runs(self.held, numbers_tokens=not spec.ordered))
        """By the node's credit and the queue."""
        self._lost = LostLeases(cluster, spec)
        self._dead_letters = DeadLetterLog(spec.group)
        self._calls = LeaseCalls(spec.group, spec.topic, cluster, self._lost)
        self._batchers: dict[int, OutcomeBatcher] = {}
        self._failures: dict[int, FailedKeys] = {}
        self._abandoned: dict[tuple[int, int], float] = {}
        """The time at which `release_missing` gave back part of a lease, by queue and lease. Messages of such a lease
        that arrive later must not be handled.
        """
        self._received = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._watcher: asyncio.Task[None] | None = None
        self._stalled = False
        """Set when the buffer is released: no credit is granted until a worker can begin a message."""

    async def start(self, shards: Sequence[int], deadline: float) -> None:
        """Join the group and begin to receive, by `deadline` (loop time). Raises TallyError."""
        await join_group(self._cluster, self._spec, shards, deadline)
        self._watcher = asyncio.create_task(self._watch_buffer())
        self._tasks.append(asyncio.create_task(self._lost.watch_loop()))
        if self._claim is not None:
            self._claim.start(self._obey)
        self.subscription.start()

    def _obey(self, must_wait: bool) -> None:
        """Follow the claim: receive nothing and give back what has not begun, or go on."""
        assert self._claim is not None
        self.subscription.set_filter_mark(self._claim.filter_mark.value)
        self.subscription.set_barred(is_barred=must_wait)
        if must_wait:
            self.release(self.waiting())
            for work in [work for work in self.held.values() if work.running]:
                self._release_rest(work)

    async def stop(self) -> None:
        """Stop receiving, and release the waiting messages. The leases of running messages are still extended."""
        if self._watcher is not None:
            await end_tasks([self._watcher])
        await self.subscription.close()
        if self._claim is not None:
            await self._claim.close()
        self._cluster.mailbox.open()
        self.release(self.waiting())

    async def close(self, timeout_s: float) -> None:
        """After `stop`: release what is not running, and report the outcomes within `timeout_s`."""
        await end_tasks(self._tasks)
        # The lease of a message whose handler is still running is left to expire.
        self.release([work for work in self.held.values() if not work.running])
        await self.flush(timeout_s)
        await asyncio.gather(*(batcher.close() for batcher in self._batchers.values()))
        await self._lost.close()

    def wanted(self) -> int:
        """Return how many more messages the consumer would take."""
        if self._stalled and self._taker.is_busy():
            return 0
        return self.prefetch.target - max(0, len(self.held) - self.work_queue.blocked + self._taker.correction())

    def receive(self, delivery: messaging_pb2.Delivery, shard: int, credit: Credit) -> None:
        """Queue the messages of a delivery for the workers."""
        self._add_shard(shard)
        now = self._cluster.loop.time()
        is_abandoned = (delivery.queue, delivery.lease) in self._abandoned
        has_runs = delivery.ordered_by_key and self._spec.takes_runs
        for number, record in enumerate(delivery.records.records):
            message = message_of(delivery, number, record)
            leased = Leased(delivery.queue, delivery.lease, message.offset)
            work = Work(message, leased, shard, credit_bytes(record), credit, now)
            work.suspect = delivery.suspect
            if record.compression:
                work.compressed = record
            credit.received(work.size)
            self.held[leased] = work
            if is_abandoned or self.subscription.is_barred:
                self.release([work])
            elif has_runs:
                self._add_to_run(work)
            else:
                self._turns.put(work)
        self._stalled = False
        self._received.set()
        self._cluster.mailbox.open()
        self.subscription.update()

    def _add_to_run(self, work: Work) -> None:
        if self.is_lost(work):
            # Its run has ended while it was on its way. After a rejection, the broker does not revoke it.
            self._give_back(work)
            return
        self._runs[work.credit, work.leased.queue].add(work)
        work.run_deadline = work.extended_time + self._spec.lease_ms / 1000
        if self._has_inbox:
            self.prefetch.observe_size(work.size)
        self._turns.put(work)

    def release_missing(self, leased: messaging_pb2.LeasedRange, shard: int) -> None:
        """Release the messages of this range that are leased to the consumer, but that it does not hold.

        Such a message was lost on its way, is still on its way, or is settled already. In the last case the release
        changes nothing, because a batcher sends its releases after all outcomes that it was given before.
        """
        self._add_shard(shard)
        for offset in range(leased.first_offset, leased.first_offset + leased.count):
            if (missing := Leased(leased.queue, leased.lease, offset)) not in self.held:
                self._batchers[shard].release(missing)
                self._abandoned[leased.queue, leased.lease] = self._cluster.loop.time()

    def _add_shard(self, shard: int) -> None:
        if shard not in self._batchers:
            self._batchers[shard] = OutcomeBatcher(shard, self._calls, self._cluster.mailbox.open, self._on_returned)
            self._failures[shard] = FailedKeys()
            self._tasks.append(asyncio.create_task(self._keep_leases(shard)))

    def topic_deleted(self, credit: Credit) -> None:
        """Forget the messages that count against `credit`."""
        for work in [work for work in self.held.values() if work.credit is credit]:
            self._forget(work)

    def settle(self, work: Work, failure: Nack | None, error: Exception | None = None) -> None:
        """Report how a message was handled, unless its lease is lost. `error` is what its handler raised."""
        self._drop(work)
        if work.lost:
            return
        if failure is None:
            self._batchers[work.shard].acknowledge(work.leased, may_linger=self._may_linger(work))
            self.prefetch.lengthen_runs()
            return
        self._batchers[work.shard].nack(work.leased, failure)
        self._keep_until_returned(work)
        has_lease = not (self.is_lost(work) or isinstance(error, StaleAttempt))
        was_last = work.message.last_attempt and not failure.keeps_attempt
        if has_lease and (failure.dead_letter or was_last):
            cause = failure.reason if error is None else error
            self._dead_letters.note(work.message, cause, self._cluster.loop.time())
        if not failure.dead_letter:
            self._end_run(work)
            if work.next_in_run is not None:
                self.prefetch.shorten_runs()

    async def confirm_rejection(self, work: Work) -> None:
        """Right after `settle`: wait until the broker has a rejection, or else end the message's run.

        If the rest of the run were committed first, a crash could bring this message back after it.
        """
        if work.lost or not self._has_inbox:
            return
        if work.next_in_run is None or not await self._batchers[work.shard].confirm(REJECTION_WAIT_S_MAX):
            self._release_rest(work)
            self._end_run(work)

    def end_overdue_runs(self, works: Iterable[Work]) -> None:
        """After these messages were handled: release the rest of each run that has outlasted its first lease.

        The process may have been paused, so that another consumer has the key. Or the handler has become slow, and the
        run would go on long after its group was paused.
        """
        for work in works:
            has_rest = work.next_in_run is not None and work.next_in_run.leased in self.held
            if has_rest and work.run_deadline <= self._cluster.loop.time():
                self._release_rest(work)

    def _end_run(self, work: Work) -> None:
        """Skip the later messages of the same key and lease, also those that are still on their way."""
        if work.message.attempt_token:
            self._failures[work.shard].note(work.leased, work.message.key_hash, self._cluster.loop.time())

    def can_settle_later(self, work: Work) -> bool:
        """Return whether a handler's thread need not wake the loop for this message's success. Thread-safe.

        That is so if no message waits for the worker, the node still has credit, and the acknowledgement would linger
        anyway. The result is not left behind: the loop collects the mailbox at the next delivery, and before it sends
        the lingering acknowledgements.
        """
        is_spare = self.work_queue.is_empty and work.credit.has_unused
        return is_spare and self._batchers[work.shard].is_lingering and self._may_linger(work)

    def _may_linger(self, work: Work) -> bool:
        """Return whether a message's acknowledgement may be delayed, to be sent together with later ones.

        It may not if the broker waits for it to deliver more of its key, or if a crash would cost the message an
        attempt. Nor may it if the lease is half over, because the lease of a settled message is no longer extended.
        """
        if work.suspect:
            return False
        is_fresh = self._cluster.loop.time() - work.extended_time < self._spec.lease_ms / 2000
        is_within_run = self._has_inbox and work.next_in_run is not None and not work.next_in_run.lost
        is_urgent = work.message.attempt_token and not is_within_run
        return is_fresh and not is_urgent and self._cluster.settings.transport.lingers

    def _drop(self, work: Work) -> None:
        if self.held.pop(work.leased, None) is not None:
            work.return_credit()

    def _keep_until_returned(self, work: Work) -> None:
        self.returning[work.leased] = work
        work.hold_credit()

    def _on_returned(self, returned: Sequence[Leased]) -> None:
        for leased in self.returning.keys() & returned:
            self.returning[leased].return_credit()
        self.subscription.update()
        # Remove them last, so that another thread never sees a settled consumer before its grant is due.
        for leased in returned:
            self.returning.pop(leased, None)

    def _forget(self, work: Work) -> None:
        """Drop a message that may still be queued; the worker that takes it skips it."""
        work.lost = True
        self._drop(work)

    def is_lost(self, work: Work) -> bool:
        """Return whether a message is no longer leased to this consumer."""
        return work.lost or self._failures[work.shard].follows_failure(work.leased, work.message.key_hash)

    def drop_lost(self, works: Iterable[Work]) -> list[Work]:
        """Return the messages that are still leased to this consumer, and drop the others."""
        valid = []
        for work in works:
            if self.is_lost(work):
                self._forget(work)
            else:
                valid.append(work)
        return valid

    async def _watch_buffer(self) -> None:
        """Release the buffer whenever the handlers are too slow for it: another consumer may be idle."""
        while True:
            if not self.held:
                self._received.clear()
                await self._received.wait()
            await asyncio.sleep(BUFFERED_S_MAX / 4)
            overdue = self._cluster.loop.time() - BUFFERED_S_MAX
            if any(work.ready_time <= overdue for work in self.waiting()):
                # Give up the unused credit first, or the released messages would come straight back.
                await self.subscription.pause()
                self._stalled = True
                passed_over = self.waiting()
                self._turns.pass_over(passed_over)
                self.release(passed_over)
                await self.flush(SETTLE_S_MIN)
                self.subscription.resume()
            elif not self._taker.is_busy():
                self._release_stuck_runs(overdue)

    def _release_stuck_runs(self, overdue: float) -> None:
        """Release what waits behind a slow call, if it takes the credit that idle workers need for other keys."""
        slow = [work for work in self.held.values() if work.running and work.ready_time <= overdue]
        for work in slow:
            if work.credit.is_crowded:
                self._release_rest(work)
                self.subscription.update()

    def waiting(self) -> list[Work]:
        """Return the messages that may go to another consumer.

        A message must stay if it is running or reserved, or if it is ordered behind such a message of its key.
        """
        staying = {work for work in self.held.values() if work.running}
        staying.update(self._taker.reserved())
        keys = {self.work_queue.key_of(work) for work in staying} - {0}
        return [w for w in self.held.values() if w not in staying and self.work_queue.key_of(w) not in keys]

    def release(self, works: list[Work]) -> None:
        """Give messages back without using an attempt."""
        for work in self.drop_lost(works):
            self._give_back(work)
        for key in {self.work_queue.key_of(work) for work in works}:
            self.work_queue.retain(key, self.held)

    def _release_rest(self, work: Work) -> None:
        """Release the messages that wait behind `work` in its run."""
        if rest := rest_of_run(work):
            self.release(rest)
            self._end_run(rest[0])

    def _give_back(self, work: Work) -> None:
        self._batchers[work.shard].release(work.leased)
        self._forget(work)
        self._keep_until_returned(work)

    async def flush(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` until the outcomes were sent."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                for batcher in list(self._batchers.values()):
                    await batcher.flush()

    async def _keep_leases(self, shard: int) -> None:
        """Extend the leases on a shard that are half over.

        Each shard has its own task, so that a shard without a leader does not hold up the others.
        """
        half_s = self._spec.lease_ms / 2000
        while True:
            await asyncio.sleep(half_s / 2)
            now = self._cluster.loop.time()
            leased = chain(self.held.values(), self.returning.values())
            old = [work for work in leased if work.shard == shard and now - work.extended_time >= half_s]
            await self.extend(shard, old)
            self._failures[shard].forget(now - 4 * half_s)
            self._abandoned = {lease: since for lease, since in self._abandoned.items() if since > now - 4 * half_s}
            for work in old:
                work.extended_time = now

    async def extend(self, shard: int, works: Sequence[Work], *, begin_attempt: bool = False) -> None:
        """Extend leases, and mark the messages whose lease is lost."""
        try:
            leased = [work.leased for work in works]
            lost = await self._calls.extend(shard, leased, self._spec.lease_ms, begin_attempt=begin_attempt)
        except TallyError as error:
            log.warning("Leases could not be extended: %s", error)
            return
        for work in works:
            if work.leased in lost and work.leased in self.held:
                work.lost = True
                self._end_run(work)
                if work.running:
                    self._lost.note(work.leased.queue, work.leased.offset)

    @property
    def is_flushed(self) -> bool:
        """Whether all outcomes were sent."""
        return all(batcher.is_flushed for batcher in self._batchers.values())

    async def flush_shard(self, shard: int) -> None:
        """Wait until the outcomes on one shard were sent."""
        await self._batchers[shard].flush()
