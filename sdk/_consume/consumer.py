"""One consumer: hands the messages in its buffer to its workers, and settles them."""

import asyncio
import logging
import math
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import partial
from itertools import chain

from tallymq._base.clock import monotonic
from tallymq._base.mailbox import CanWait
from tallymq._base.settings import SETTLE_S_MIN
from tallymq._base.tasks import end_tasks, finish_within
from tallymq._consume.blocked import BlockedMessages
from tallymq._consume.broadcast import BroadcastBuffer
from tallymq._consume.buffer import Buffer
from tallymq._consume.final_failures import FinalFailures
from tallymq._consume.group_claim import GroupClaims
from tallymq._consume.group_commit import GroupCommit
from tallymq._consume.handlers import Worker, describe_error
from tallymq._consume.inbox_outage import HandlingCancelled, InboxOutage, NoConnection, RunAlone
from tallymq._consume.isolation import Isolation, Slot
from tallymq._consume.leases import Nack, cut_reason
from tallymq._consume.received import Work
from tallymq._consume.spec import ConsumerSpec, Outcome
from tallymq._db.tables import probe
from tallymq._inbox.bound import Blocked
from tallymq._produce.engine import Engine
from tallymq.exceptions import StaleAttempt
from tallymq.types import Health, Message, Postpone, Reject, RetryLater, RunningHandler

log = logging.getLogger("tallymq")

BATCH_BYTES_MAX = 32 * 1024 * 1024
"""Limit on the decompressed bodies of one batch. A single message may exceed it."""
BISECT_MISSES_MAX = 2
"""After so many failures or duplicates in a row, the messages of a bisected batch run alone until one is applied."""
SLOW_WARNING_INTERVAL_S = 60.0
DELAY_MS_MAX = 86_400_000
_POOL_HINT = (
    ". If the handler waits for a second connection, handlers may hold the whole pool: read through `db`, or give the "
    "pool more connections than the total `concurrency`"
)


class Consumer:
    """Runs the handler of one `@consumer` on `concurrency` workers. Use it only on the engine's loop."""

    def __init__(self, engine: Engine, spec: ConsumerSpec, isolation: Isolation, claims: GroupClaims) -> None:
        self._cluster = cluster = engine.cluster
        self._spec = spec
        self._isolation = isolation
        self._claim = claims.new(spec, spec.source)
        self._buffer = BroadcastBuffer(cluster, spec) if spec.broadcast else Buffer(cluster, spec, self, self._claim)
        self._has_reached_database = False
        locked: set[str] = set()
        self._workers = [Worker(spec, number, locked, cluster.mailbox) for number in range(spec.concurrency)]
        self._reserved: dict[Worker, Sequence[Work]] = {}
        """The messages that stay with each worker although they wait. Releasing them would only restart their wait."""
        self._tasks: list[asyncio.Task[None]] = []
        self._closing = False
        self._slow_warning_time = 0.0
        self._outage = InboxOutage(spec)
        self._blocked = BlockedMessages(spec)
        self._groups = GroupCommit(spec)
        self._failures = FinalFailures(engine, spec)
        self._busy = 0
        self._reconnecting = 0
        """How many workers take no message because they have no connection."""
        self._none_busy = asyncio.Event()
        self._none_busy.set()

    async def start(self, deadline: float) -> None:
        """Join the group and begin to receive, by `deadline` (loop time).

        Raises TallyError, and ConfigurationError if a table is missing.
        """
        shards = await self._cluster.routes.queue_shards(self._spec.topic, deadline)
        if self._spec.topic in self._cluster.routes.ordered_by_key:
            # Allow only half the time left, so that a database that does not answer leaves time for the nodes.
            await probe(self._workers[0].probe_key_locks(), "tallymq_turn", (deadline - self._cluster.loop.time()) / 2)
        await self._buffer.start(shards, deadline)
        self._spec.peers.update(self._workers)
        self._tasks += [asyncio.create_task(self._work(worker)) for worker in self._workers]

    @property
    def streams(self) -> int:
        """The number of its subscriptions. It has none while its group runs on another database."""
        return 0 if self._claim is not None and self._claim.must_wait else 1

    @property
    def is_settled(self) -> bool:
        """Whether the consumer has asked for all the messages that it has room for."""
        if self._buffer.returning or self._reconnecting == len(self._workers):
            return False
        return self._buffer.subscription.is_settled and (self._busy == 0 or bool(self._buffer.held))

    def health(self) -> Health:
        """Return the consumer's health. Thread-safe."""
        has_lost_worker = any(task.done() for task in self._tasks) and not self._closing
        is_tied = self._outage.is_ongoing and any(worker.is_tied_to_replica for worker in self._workers)
        subscription = self._buffer.subscription
        symptoms = {
            "has lost a worker": has_lost_worker,
            "cannot reach the broker": not (subscription.is_paused or subscription.reaches_leaders()),
            f"cannot commit its transactions. It waits for the {self._outage.cause}": self._outage.is_ongoing,
            "needs a restart: its function keeps returning a read-only connection that was closed": is_tied,
            # A restart would free these threads, but an outage may be what they wait for. So the consumer stays live.
            "has all its workers stuck in timed-out calls": all(worker.is_stuck for worker in self._workers),
        }
        name = f"The consumer of {self._spec.topic}, group {self._spec.group or '(broadcast)'},"
        problems = tuple(f"{name} {symptom}." for symptom, applies in symptoms.items() if applies)
        since = min(worker.running_since for worker in self._workers)
        oldest = None if since == math.inf else RunningHandler(self._spec.topic, self._spec.group, monotonic() - since)
        blocked = self._blocked.problems()
        return Health(
            is_live=not (has_lost_worker or is_tied),
            problems=problems + blocked,
            oldest_handler=oldest,
            background_problems=blocked,
        )

    def is_busy(self) -> bool:
        """Return whether another message would have to wait."""
        return self._busy + self._reconnecting == len(self._workers) or self._isolation.blocks(self)

    def correction(self) -> int:
        """Return 0: every held message counts against the prefetch target."""
        return 0

    def reserved(self) -> Iterable[Work]:
        """Return the messages that stay with a worker although they wait."""
        return () if self._closing else chain(*self._reserved.values())

    async def _work(self, worker: Worker) -> None:
        # A handler may swallow its cancellation, so the flag ends the loop too.
        while not self._closing:
            works = await self._buffer.work_queue.take(self._spec.batch, BATCH_BYTES_MAX)
            self._busy += 1
            self._none_busy.clear()
            has_connection = True
            try:
                await self._claim_first(worker, works)
                await self._handle_all(worker, works)
                self._has_reached_database = True
                self._buffer.end_overdue_runs(works)
            except NoConnection:
                # If no other worker takes them, the buffer releases them to the rest of the group.
                self._buffer.work_queue.put_back([work for work in works if work.leased in self._buffer.held])
                has_connection = False
            finally:
                self._reserved.pop(worker, None)
                self._buffer.work_queue.done(works)
                self._busy -= 1
                if self._busy == 0:
                    self._none_busy.set()
            if not has_connection:
                self._reconnecting += 1
                await self._outage.reconnect(worker, works[0].message)
                self._reconnecting -= 1
            self._buffer.subscription.update()

    async def _claim_first(self, worker: Worker, works: list[Work]) -> None:
        """If the database was down at the start, claim the group before it gets a message. It may be a copy.

        A database that takes messages but cannot be identified delays only the first ones.
        """
        if self._claim is None or self._claim.has_asked or self._has_reached_database:
            return
        self._reserved[worker] = works
        await self._claim.catch_up()
        del self._reserved[worker]
        if self._claim.must_wait:
            self._buffer.release(self._buffer.waiting())

    async def _handle_all(self, worker: Worker, works: list[Work]) -> None:
        """Handle several messages together. If that fails, split them, so that only a bad message fails."""
        works = self._buffer.drop_lost(works)
        together = self._groups.is_allowed and len({work.message.id for work in works}) == len(works) > 1
        together = together and not any(map(self._is_suspect, works))
        if together and self._spec.bisects:
            await self._bisect(worker, works)
        elif not together or not await self._handle_batch(worker, works):
            for work in works:
                try:
                    await self._handle_alone(worker, work, is_last=work is works[-1])
                except RunAlone:
                    await self._handle_alone(worker, work, is_last=work is works[-1])
        try:
            await worker.clean()
        except Exception as error:  # noqa: BLE001 - whatever a driver raises, it is tried again
            log.info("Could not delete old key locks of %s: %s", self._spec.topic, describe_error(error))

    async def _bisect(self, worker: Worker, works: list[Work]) -> None:
        """Handle a batch, and the halves of each part that fails, in order."""
        parts = [works]
        misses = 0
        while parts:
            part = self._buffer.drop_lost(parts.pop())
            if len(part) == 1:
                try:
                    is_applied = await self._handle_alone(worker, part[0], is_last=not parts)
                except RunAlone:
                    parts.append(part)
                else:
                    misses = 0 if is_applied else misses + 1
            elif part:
                is_promising = misses < BISECT_MISSES_MAX and not any(map(self._is_suspect, part))
                if is_promising and await self._handle_batch(worker, part):
                    misses = 0
                else:
                    self._reserved[worker] = works
                    middle = len(part) // 2
                    parts += [part[middle:], part[:middle]]

    def _is_suspect(self, work: Work) -> bool:
        return work.suspect or self._outage.is_suspect(work.message)

    async def _handle_batch(self, worker: Worker, works: list[Work]) -> bool:
        await worker.wait_for_thread()
        try:
            async with self._groups.run(worker, works) as ordered:
                with closing(self._isolation.enter(self, suspect=False)) as slot:
                    await self._call(worker, ordered, slot)
        except HandlingCancelled:
            return False
        except NoConnection:
            raise
        except Postpone:
            # The single calls show which messages the handler meant.
            self._reserved[worker] = works
            return False
        except Exception as error:  # noqa: BLE001 - whatever a handler or a driver raises, it is one message's fault
            log.info(
                "A batch of %d messages of %s failed and is retried %s: %s",
                len(works),
                self._spec.topic,
                "in halves" if self._spec.bisects else "singly",
                _reason(error),
            )
            self._reserved[worker] = works
            return False
        for work in works:
            self._buffer.settle(work, None)
        self._count("applied", len(works))
        return True

    def _count(self, outcome: Outcome, count: int = 1) -> None:
        if self._spec.on_outcome is not None:
            self._spec.on_outcome(outcome, count)

    async def _handle_alone(self, worker: Worker, work: Work, *, is_last: bool) -> bool:
        """Handle one message, and return whether it was applied. Raises NoConnection and RunAlone."""
        if not self._buffer.drop_lost([work]):
            return False
        is_new = False
        await worker.wait_for_thread()
        suspect = self._is_suspect(work)
        if suspect and not self._isolation.blocks(self):
            # The consumer's other calls must end before this suspect runs, so keep it reserved. Further suspects may go
            # to other consumers meanwhile.
            self._reserved[worker] = [work]
        with closing(self._isolation.enter(self, suspect=suspect)) as slot:
            try:
                # The worker's further messages must not wait for the loop to notice that this call has ended.
                can_wait = partial(self._buffer.can_settle_later, work) if is_last else None
                call = partial(self._call, worker, [work], slot, can_wait=can_wait)
                is_new = await self._failures.attempt(work.message, call)
                if not is_new:
                    log.info(
                        "Message %s of %s was done before; acknowledged, not run", work.message.id, self._spec.topic
                    )
            except HandlingCancelled:
                # The message's lease is lost, or close() will release the message.
                self._buffer.drop_lost([work])
                return False
            except NoConnection, RunAlone:
                raise
            except Postpone as postpone:
                self._buffer.settle(work, Nack(_delay_ms(postpone.delay_s), keeps_attempt=True))
            except Exception as error:  # noqa: BLE001 - whatever a handler or a driver raises, the attempt has failed
                await self._fail(worker, work, error)
            else:
                self._buffer.settle(work, None)
                self._count("applied" if is_new else "duplicate")
            if work.suspect:
                # Send this outcome now. If the next suspect killed the process first, this message would lose an
                # attempt too.
                await self._buffer.flush_shard(work.shard)
        return is_new

    async def _fail(self, worker: Worker, work: Work, error: Exception) -> None:
        is_recorded = True
        if isinstance(error, Reject) or (work.message.last_attempt and not isinstance(error, StaleAttempt)):
            # Otherwise the buffer might give the message back meanwhile, and its attempt would not count.
            work.running = True
            try:
                is_recorded = await worker.note_dead_letter(work.message)
            finally:
                work.running = False
        with worker.in_span_of(work.message):
            nack = _nack_for(work.message, error)
            self._buffer.settle(work, nack if is_recorded else nack.as_unrecorded(), error)
        if isinstance(error, Reject):
            self._count("rejected")
            await self._buffer.confirm_rejection(work)
        else:
            self._count("failed")

    async def _call(
        self,
        worker: Worker,
        works: Sequence[Work],
        slot: Slot,
        instead: Message | None = None,
        can_wait: CanWait | None = None,
    ) -> bool:
        """Call the handler as soon as it may run; see Worker.handle. Raises HandlingCancelled if it must not run.

        If `instead` is given, `works` has one entry, and the handler gets `instead` in place of its message.
        """

        def any_lost() -> bool:
            return any(self._buffer.is_lost(work) for work in works)

        def check_wanted() -> None:
            if self._closing or any_lost():
                raise HandlingCancelled

        await slot.wait()
        check_wanted()
        for work in works:
            work.running = True
        loop = self._cluster.loop
        slow = loop.call_later(self._spec.lease_ms / 1000, self._on_lease_overrun, worker, works[0], slot)
        try:
            for work in works:
                if work.message.last_attempt and (work.suspect or work.message.attempt > 1):
                    # If it kills the process, it becomes a dead letter without a nack.
                    await worker.note_dead_letter(work.message)
            if works[0].suspect:
                await self._require_free_rows(worker, works[0])
                await self._buffer.extend(works[0].shard, works, begin_attempt=True)
                check_wanted()
            began = monotonic()
            try:
                messages = await _readable(worker, works) if instead is None else [instead]
                with self._blocked.trying(worker.bound, works):
                    return await self._outage.handle(worker, messages, any_lost, can_wait)
            finally:
                self._buffer.prefetch.observe(max(0.0, worker.ended_time - began) / len(works), len(works))
        finally:
            slow.cancel()
            for work in works:
                # A blocking handler that close() has abandoned is still running in its thread.
                work.running = worker.is_in_handler

    async def _require_free_rows(self, worker: Worker, suspect: Work) -> None:
        """After a blocked suspect, raise Blocked for the next one before its attempt begins.

        A lost batch has hundreds of suspects, which all come before any new message. To begin an attempt and to end it
        would cost each of them two commits of the broker in a row.
        """
        if not self._blocked.was_suspect_blocked:
            return
        try:
            with self._blocked.trying(worker.bound, [suspect]):
                await worker.try_insert(suspect.message)
        except Blocked:
            # No crash can use its attempt now, so its outcome need not be awaited.
            suspect.suspect = False
            raise
        except Exception as error:  # noqa: BLE001 - the call that follows meets it too, and knows what it means
            log.debug("Could not test the rows of message %s: %s", suspect.message.id, describe_error(error))

    def _on_lease_overrun(self, worker: Worker, work: Work, slot: Slot) -> None:
        """A call has outlasted its lease and may never return: let other calls stop waiting for it, and warn."""
        slot.close()
        self._reserved.pop(worker, None)
        self._buffer.subscription.update()
        now = self._cluster.loop.time()
        if worker.reached_handler and not self._spec.broadcast and now >= self._slow_warning_time:
            self._slow_warning_time = now + SLOW_WARNING_INTERVAL_S
            source = self._spec.source
            log.warning(
                "The handler of %s, group %s, has been running on message %s for longer than lease_s (%g s). Its lease "
                "is being extended. Raise lease_s if this is normal, or set handler_timeout_s to give such calls up%s",
                self._spec.topic,
                self._spec.group,
                work.message.id,
                self._spec.lease_ms / 1000,
                _POOL_HINT if source is not None and source.pooled else "",
            )

    async def close(self, timeout_s: float) -> None:
        """Release the waiting messages, let handlers finish within `timeout_s`, and report their outcomes."""
        self._closing = True
        self._outage.close()
        loop = self._cluster.loop
        deadline = loop.time() + timeout_s
        await self._buffer.stop()
        finished = await self._wait_for_handlers(deadline, timeout_s)
        await asyncio.gather(end_tasks(self._tasks), self._blocked.close())
        # A worker's thread may hang in the database although it has no message, as when it tries to connect.
        workers = finish_within(SETTLE_S_MIN, (worker.close(wait=finished) for worker in self._workers))
        await asyncio.gather(self._buffer.close(max(deadline - loop.time(), SETTLE_S_MIN)), workers)

    async def _wait_for_handlers(self, deadline: float, timeout_s: float) -> bool:
        """Wait for the handlers; False if some did not finish in time."""
        try:
            async with asyncio.timeout_at(deadline):
                await self._none_busy.wait()
        except TimeoutError:
            log.warning(
                "Handlers of %s, group %s, that did not finish within shutdown_timeout_s (%g s): %d. "
                "They are abandoned, and their messages will be delivered again",
                self._spec.topic,
                self._spec.group,
                timeout_s,
                self._busy,
            )
            return False
        return True


async def _readable(worker: Worker, works: Sequence[Work]) -> list[Message]:
    """Return messages with their bodies as they were published. Raises DecodeError."""

    def read() -> list[Message]:
        return [work.readable() for work in works]

    return await worker.run_in_thread(read) if any(work.compressed is not None for work in works) else read()


def _nack_for(message: Message, error: Exception) -> Nack:
    """Return the nack for a message whose handler raised `error`. Log the error, unless it was deliberate."""
    if isinstance(error, RetryLater):
        return Nack(delay_ms=_delay_ms(error.delay_s), reason=cut_reason(str(error)))
    if isinstance(error, StaleAttempt):
        # The message's lease has ended, so the nack changes nothing. If the lease is valid after all, the message is
        # delivered again with a higher fencing token.
        log.warning("%s", error)
    elif not isinstance(error, Reject):
        log.warning("Message %s of %s, attempt %d, failed", message.id, message.topic, message.attempt, exc_info=error)
    return Nack(reason=cut_reason(_reason(error)), dead_letter=isinstance(error, Reject))


def _delay_ms(delay_s: float) -> int:
    return round(min(DELAY_MS_MAX, max(1, delay_s * 1000)))


def _reason(error: BaseException) -> str:
    """Return the reason to store with a dead letter. The text of a Reject is used unchanged."""
    if isinstance(error, Reject):
        return str(error) or "rejected"
    return describe_error(error)
