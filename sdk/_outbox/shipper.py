"""The outbox shipper: the loop that sends a producer group's outbox rows, once each and in order per key.

That holds however many shippers of the group run. `leases` and `shipping` state the invariants behind it.

A shipper has three states at any time, each with its invariants: its `Phase`, its `LeaseState` (see `leaseholder`),
and between two rounds its `Pause` (see `schedule`).
"""

import asyncio
import contextlib
import enum
import logging
import math
import time
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.tasks import complete_all, stop_tasks
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.errors import codes
from tallymq._db.left_behind import LeftBehind
from tallymq._db.reach import Reach
from tallymq._db.steps import now_ms
from tallymq._db.tables import is_refusal
from tallymq._outbox import other_groups, reading, rows, schedule
from tallymq._outbox.fallback import Outbox, holding_topics, may_hold_keys, refresh_order
from tallymq._outbox.keeper import Keeper
from tallymq._outbox.leaseholder import Leaseholder, LeaseState
from tallymq._outbox.leases import Round
from tallymq._outbox.legacy_rows import SKIP_S, LegacyRows
from tallymq._outbox.rows import Row
from tallymq._outbox.schedule import Pause, Schedule
from tallymq._outbox.shipping import SUPERSEDED
from tallymq._produce.engine import Engine
from tallymq._transactions.cross_shard import RETRIED
from tallymq._transactions.markers import MarkerCleaner
from tallymq._transport.errors import PERMISSION_DENIED, UNAUTHENTICATED
from tallymq.exceptions import (
    Refused,
    TallyError,
    Unavailable,
    UnknownTopic,
)
from tallymq.proto.refusals import Error
from tallymq.types import jitter

log = logging.getLogger("tallymq")

STORE_S = 10.0
"""The timeout for a shipment."""
RELEASE_S = 1.0
"""The timeout for releasing the lease, and for the round before that."""
WARN_S = 60.0
"""How often a lasting error is logged as a warning."""
TOPICS_AT_ONCE = 32
"""The most topics that are taken over or looked up between two rounds."""
RETRY_S = 0.1
"""The shortest pause before a topic that the broker has rejected is tried again."""


def warn_of_unshipped_rows(group: str) -> None:
    """Log that a closing client may leave committed messages in the outbox."""
    log.warning(
        "Messages of producer group %s wait in tallymq_outbox, unless another client has shipped them. They go out "
        'once a client of the group with mode="outbox", or `tallymq relay`, runs and reaches the broker',
        group,
    )


class Phase(enum.Enum):
    """The stages of a shipper's life. It passes through them in this order, and never goes back."""

    NEW = enum.auto()
    """There is no task, and `close` does nothing."""
    RUNNING = enum.auto()
    """The task alternates between rounds and pauses, whatever errors they meet. Only it uses the lease."""
    CLOSING = enum.auto()
    """The task still ships, but no longer lingers. `close` warns of rows that this client writes from now on."""
    CLOSED = enum.auto()
    """The task has ended, and `close` gives up the lease. `wake` itself warns of further rows."""


@dataclass(slots=True)
class _Writes:
    """Counts the client's reports of new rows, so that a flush without any needs no query."""

    reported: int = 0
    flushing: int = 0
    """The count at which the latest flush began."""
    flushed: int = 0
    """The count up to which the rows have left, or were set aside."""
    stuck_id: int = 0
    """The highest id of a refused row that a flush has reported."""


class Shipper:
    """The outbox shipper of one client. Runs on the engine's loop."""

    def __init__(
        self,
        engine: Engine,
        background_sql: BackgroundSql,
        outbox: Outbox,
        cleaner: MarkerCleaner,
    ) -> None:
        self._engine = engine
        self._background_sql = background_sql
        self._outbox = outbox
        self._reach = Reach(background_sql, ["tallymq_outbox"])
        self.left_behind = LeftBehind(
            background_sql, lambda _dialect: other_groups.waiting_rows(outbox.group), other_groups.describe
        )
        self._is_primary = engine.settings.mode == "outbox"
        """Whether the outbox carries all messages, and not only those of an outage."""

        self._phase = Phase.NEW
        self._lease = Leaseholder(engine, background_sql, outbox.group)
        self.keeper = Keeper(engine, background_sql, outbox.group)
        self._schedule = Schedule()
        self._task: asyncio.Task[None] | None = None
        self._stepping = asyncio.Lock()
        """Locked during a round, and by `close` so that no further round begins."""
        self._is_resting = False
        """True during the pause after a round that has succeeded and left nothing to ship."""
        self._has_written = False
        """Whether this client has written rows: at all, or from CLOSING on, since that phase began."""
        self._opened_ms = now_ms()
        self._opened_time = engine.loop.time()
        self._writes = _Writes()

        self._rows_max = reading.ROWS_MAX
        """The shipment size. It is halved after a rejection, to isolate the offending row."""
        self._holding: frozenset[str] = frozenset()
        """The result of `holding_topics` at the time when this round read its rows."""
        self._created: set[str] = set()
        """Topics that exist now, and may have rows that were rejected before they did."""
        self._skipped_until: dict[str, float] = {}
        """Skipped topics, each with the loop time at which it is tried again."""
        self._legacy_rows = LegacyRows(engine, background_sql, cleaner, self._skipped_until)

        self._failed = False
        """Whether the last shipment failed at the broker, perhaps on only one of its shards."""
        self._failures = 0
        """How many rounds have failed at the broker. A further one ends the wait of `close`."""
        self.streak = FailureStreak("Shipping the outbox")
        self._warn_times: dict[Hashable, float] = {}

    def start(self) -> None:
        """Start the shipper's task."""
        if self._phase is Phase.NEW:
            self._task = asyncio.create_task(self._run())
            self._phase = Phase.RUNNING

    def wake(self) -> None:
        """Poll now: this client has written rows."""
        self._has_written = True
        self._writes.reported += 1
        self._schedule.wake_up.set()
        if self._phase is Phase.CLOSED:
            warn_of_unshipped_rows(self._outbox.group)

    def retry_topic(self, topic: str) -> None:
        """Ship the rows that were rejected because this topic did not exist yet."""

        def note() -> None:
            self._created.add(topic)
            self._schedule.wake_up.set()

        note()
        # Another shipper may have looked for the topic just before it was created, and may reject the topic's rows only
        # now. So retry once more later.
        self._engine.loop.call_later(STORE_S, note)

    @property
    def is_woken(self) -> bool:
        """Whether the shipper will look for this client's rows again without a further `wake`. Thread-safe."""
        is_counted = self._writes.reported > self._writes.flushing
        return self._has_written and is_counted and self._schedule.wake_up.is_set()

    @property
    def is_flushed(self) -> bool:
        """Whether all rows that this client has written are known to have left the outbox."""
        return self._writes.flushed == self._writes.reported

    @property
    def is_settled(self) -> bool:
        """False while rows of outbox mode are known to wait. Thread-safe."""
        return not self._is_primary or (self._is_resting and not self._schedule.wake_up.is_set())

    @property
    def _linger_s(self) -> float:
        """How long the shipper keeps its lease after a shipment."""
        return schedule.LINGER_S if self._is_primary and self._phase is Phase.RUNNING else 0.0

    async def flush(self, deadline: float) -> bool:
        """Return whether any shipper has sent the rows that this client has written, by `deadline` (loop time)."""
        if self.is_flushed:
            return True
        writes = self._writes
        count = writes.reported
        writes.flushing = count
        reported_id = writes.stuck_id
        # Older rows are not this client's, and may wait for long. The second time allows for a clock that went back.
        opened_ms = min(self._opened_ms, now_ms() - math.ceil(1_000 * (self._engine.loop.time() - self._opened_time)))
        try:
            async with asyncio.timeout_at(deadline):
                up_to = await self._wait_for_rows(since_ms=opened_ms)
                stuck_id = await self._background_sql.run(
                    lambda _dialect: reading.newest_stuck(self._outbox.group, up_to, self._opened_ms, self._holding)
                )
        except Exception as error:  # noqa: BLE001 - no error may look like a failure of the caller's transaction
            # The process may end before `left_behind` can tell that nobody ships the other groups' rows.
            others = ", ".join(self.left_behind.groups)
            cause = f"; they may wait behind the rows of producer group {others}" if others else ""
            log.warning("A flush has left messages in the outbox (%s)%s", type(error).__name__, cause)
            return False
        writes.flushed = max(writes.flushed, count)
        writes.stuck_id = max(writes.stuck_id, stuck_id)
        # The process may be frozen or ended next. The next one to commit a row would then wait for the lease to expire.
        with contextlib.suppress(Exception):
            async with asyncio.timeout_at(deadline), self._stepping:
                await self._lease.leave()
        return stuck_id <= reported_id

    async def close(self, deadline: float) -> None:
        """Stop and release the lease. The next shipper completes an interrupted shipment.

        In outbox mode, first wait until the rows that exist now are shipped, at most until `deadline` (loop time). Warn
        if that fails, or if the program commits further rows meanwhile.
        """
        if self._task is None:
            return
        if self._phase is Phase.RUNNING:
            self._phase = Phase.CLOSING
        must_drain = self._is_primary and self._has_written
        self._has_written = False
        count = self._writes.reported
        leaves_rows = must_drain and not await self._drain(deadline)
        if must_drain and not leaves_rows:
            self._writes.flushed = count
        with contextlib.suppress(TimeoutError):
            # Let the running round finish, because an interrupted round would leave the lease locked.
            async with asyncio.timeout(0 if self._failed else RELEASE_S):
                await self._stepping.acquire()
        await stop_tasks([self._task])
        self._phase = Phase.CLOSED
        if leaves_rows or self._has_written:
            warn_of_unshipped_rows(self._outbox.group)
        try:
            async with asyncio.timeout(RELEASE_S):
                await self._lease.leave()
        except Exception as error:  # noqa: BLE001 - the lease also expires by itself
            log.info("The outbox shipper's lease could not be released: %s: %s", type(error).__name__, error)

    async def _drain(self, deadline: float) -> bool:
        """Wait until any shipper has sent the rows that exist now. Return False if that fails or takes too long."""
        failures = self._failures
        with contextlib.suppress(Exception):
            async with asyncio.timeout_at(deadline + RELEASE_S):
                await self._wait_for_rows(lambda: self._failures > failures or self._engine.loop.time() >= deadline)
                return True
        return False

    async def _wait_for_rows(self, must_give_up: Callable[[], bool] = lambda: False, since_ms: int = 0) -> int:
        """Wait until the rows that exist now are sent or set aside, and return their highest id.

        Raises TimeoutError if it gives up, or a driver error.
        """
        self._schedule.wake_up.set()
        up_to = await self._background_sql.run(lambda _dialect: reading.newest())
        group = self._outbox.group
        while await self._background_sql.run(lambda _dialect: reading.has_rows(group, up_to, self._holding, since_ms)):
            if must_give_up():
                raise TimeoutError
            await asyncio.sleep(2 * schedule.LINGER_POLL_S)
        return up_to

    async def _run(self) -> None:
        has_failed_before = False
        while True:
            self._is_resting = False
            began = self._engine.loop.time()
            try:
                async with self._stepping:
                    has_more, has_failed_before = await self.step(), False
                self.streak.succeeded()
                if has_more:
                    continue
                self._is_resting = self._lease.state is not LeaseState.HELD_ELSEWHERE and not self._lease.has_work
            except TallyError as error:
                level = self._level_of(error.name) if self._is_primary or not error.retryable else logging.INFO
                log.log(level, "The outbox cannot be shipped now; its messages wait: %s", error)
                self._failed = True
                self._failures += 1
                self.streak.failed(error)
            except Exception as error:  # noqa: BLE001 - any driver error is retried
                self.streak.failed(error, took_s=self._engine.loop.time() - began)
                self._log_database_error(error, has_failed_before)
                if has_failed_before:
                    # While the error lasts, wake-ups must not shorten the pause: each attempt opens a connection.
                    await asyncio.gather(self._pause(), asyncio.sleep(jitter(schedule.PAUSE_S)))
                    continue
                has_failed_before = True
            await self._pause()

    async def _pause(self) -> None:
        """Wait for new rows or the next poll."""
        if not self._outbox.is_fully_available or (self._is_primary and self._failed):
            pause = Pause.BACKING_OFF
        elif self._is_primary and self._lease.state is LeaseState.HELD_ELSEWHERE:
            pause = Pause.STANDING_BY
        elif self._schedule.gather_s:
            pause = Pause.GATHERING
        elif self._lease.state is LeaseState.PUBLISHING:
            pause = Pause.LINGERING
        else:
            pause = Pause.IDLE
        await self._schedule.wait(pause)

    async def step(self) -> bool:
        """Do one round of work and return whether to continue at once. Raises TallyError or a driver error."""
        is_woken = self._schedule.begin_round()
        try:
            await self._reach.check()
            if not await self.keeper.prepare():
                await self._lease.release()
                return False
            if not self.keeper.must_prune:
                return await self._step(is_woken)
            # The round gets the connection first. Old rows are then deleted while its shipment waits for the broker.
            results = await asyncio.gather(self._step(is_woken), self.keeper.prune(), return_exceptions=True)
            if isinstance(results[0], BaseException):
                raise results[0]
            return any(results)
        except Exception:
            # Release the lease, because another shipper may fare better.
            with contextlib.suppress(Exception):
                await self._lease.release()
            raise

    async def _step(self, is_woken: bool) -> bool:
        await self.left_behind.check()
        for topic in list(self._created):
            retry = partial(rows.retry_topic, group=self._outbox.group, topic=topic, reason=Error.UNKNOWN_TOPIC.name)
            await self._background_sql.run_in_time(retry)
            self._created.discard(topic)
        must_probe = self._failed or not self._outbox.is_fully_available
        held_back = await self._learn_leaders() if must_probe else frozenset()
        now, cpu_s = self._engine.loop.time(), time.process_time()
        for topic in [topic for topic, until in self._skipped_until.items() if until <= now]:
            del self._skipped_until[topic]
        self._holding, routes = holding_topics(self._engine), dict(self._engine.routes.topics)
        skipped = held_back.union(self._skipped_until)
        found = await self._next_round(skipped, is_woken)
        if found is not None and not self.keeper.admits(found.keeping):
            await self._lease.release()
            return True
        if found is not None and found.shipped:
            await self._legacy_rows.settle(found)
            return True
        self._legacy_rows.note_settled()
        if found is not None and (unfenced := found.unfenced - skipped):
            await complete_all(map(self._fence, islice(unfenced, TOPICS_AT_ONCE)))
            return True
        if found is not None and found.rows:
            return await self._ship(found, routes, held_back, cpu_s)
        if must_probe:
            # The outbox is empty or another shipper holds the lease, so no shipment will show that the broker is back.
            self._failed = False
            self._outbox.mark_available(held_back)
        return False

    async def _next_round(self, skipped: frozenset[str], is_woken: bool) -> Round | None:
        """Continue the tenure while there are rows or the shipper lingers. Otherwise acquire the lease anew."""
        lease = self._lease
        lingers = self._linger_s > 0 and self._engine.loop.time() < self._schedule.linger_until
        if lease.may_advance(skipped) and (lease.has_work or lingers):
            found = await lease.advance(skipped, self._holding, is_woken)
            if found is not None:
                if not is_woken:
                    self._schedule.note_poll(has_rows=bool(found.rows))
                return found
        await lease.release()
        found = await lease.acquire(skipped, self._holding)
        self._schedule.note_acquisition(is_idle=found is None and not self._is_primary)
        if lease.state is LeaseState.UNLOCKING:
            await lease.release()
        return found

    async def _ship(
        self, found: Round, routes: Mapping[str, Sequence[int]], held_back: frozenset[str], cpu_s: float
    ) -> bool:
        """Ship a round's rows, or learn what the next round needs to ship them. Return whether to continue at once."""
        chosen = found.rows[: self._rows_max]
        tenure = self._lease.tenure
        assert tenure is not None
        loop = self._engine.loop
        if not await self._is_ready(chosen, routes):
            return True
        if topics := tenure.topics_to_compare(chosen):
            await complete_all(map(tenure.compare_tokens, topics[:TOPICS_AT_ONCE]))
            return True
        failures = await tenure.ship(chosen, routes, loop.time() + STORE_S)
        for failure in failures:
            await self._on_failure(*failure)
        if failures:
            return True
        self._failed = False
        self._outbox.mark_available(held_back)
        self._rows_max = min(reading.ROWS_MAX, 2 * self._rows_max)
        self._schedule.linger_until = loop.time() + self._linger_s
        has_more = len(chosen) < len(found.rows) or reading.is_backlog([row.outgoing for row in chosen])
        if has_more or held_back or not self._linger_s:
            return True
        self._schedule.note_shipment(loop.time(), len(chosen), time.process_time() - cpu_s)
        return False

    async def _is_ready(self, chosen: Sequence[Row], routes: Collection[str]) -> bool:
        """Return whether the rows can go out now. If not, learn what a round must know before it reads them."""
        missing = {row.outgoing.topic for row in chosen if row.outgoing.topic not in routes}
        if missing:
            await complete_all(map(self._find_route, islice(missing, TOPICS_AT_ONCE)))
        elif self._engine.settings.on_rejected == "wait":
            passing = {row.outgoing.topic for row in chosen if row.passes_rejected}
            await refresh_order(self._engine, passing, STORE_S)
            if any(may_hold_keys(self._engine, each) for each in passing):
                return False
        return not missing

    async def _find_route(self, topic: str) -> None:
        try:
            await self._engine.routes.queue_shards(topic, self._engine.loop.time() + STORE_S)
        except TallyError as error:
            if not isinstance(error, UnknownTopic) and error.name != PERMISSION_DENIED:
                raise
            await self._set_topic_aside(topic, error)

    async def _fence(self, topic: str) -> None:
        assert self._lease.tenure is not None
        try:
            await self._lease.tenure.fence(topic, STORE_S)
        except Refused as error:
            if not error.retry_after_s and error.name != PERMISSION_DENIED:
                raise
            # The rows cannot be set aside. They may have been published already, and a later retry would then repeat
            # them.
            self._skip(topic, error, error.retry_after_s or SKIP_S)

    def _skip(self, topic: str, error: TallyError, skip_s: float) -> None:
        """Skip a topic for `skip_s`, so that the rows of other topics can go first."""
        log.log(self._level_of(error.name), "Messages of topic %s wait in the outbox: %s", topic, error)
        self._skipped_until[topic] = self._engine.loop.time() + skip_s
        self._engine.loop.call_later(skip_s, self._schedule.wake_up.set)

    def _log_database_error(self, error: Exception, has_failed_before: bool) -> None:
        """Log a failed round. A fallback's outbox is usually empty, so its first failure is logged at INFO."""
        name = type(error).__name__
        may_warn = self._is_primary or has_failed_before or is_refusal(error)
        level = self._level_of((name, frozenset(codes(error)))) if may_warn else logging.INFO
        log.log(level, "The outbox cannot be shipped from the database now: %s: %s", name, error)

    def _level_of(self, kind: Hashable) -> int:
        """Return the log level of an error: each kind is a warning once in WARN_S."""
        if is_due := self._engine.loop.time() >= self._warn_times.get(kind, 0.0):
            self._warn_times[kind] = self._engine.loop.time() + WARN_S
        return logging.WARNING if is_due else logging.INFO

    async def _on_failure(self, failed: Sequence[Row], error: TallyError) -> None:
        """Halve the size of shipments, and set a row aside once it is rejected alone. Raise if no row is at fault."""
        topic = failed[0].outgoing.topic
        if isinstance(error, Refused) and (error.topic or error.retry_after_s):
            # The topic is paused, throttled or shed.
            self._skip(error.topic or topic, error, max(RETRY_S, error.retry_after_s))
            return
        if error.name in SUPERSEDED:
            self.keeper.doubt()
            return
        if isinstance(error, UnknownTopic) or error.name in RETRIED:
            for row in failed:
                self._engine.routes.forget_topic(row.outgoing.topic)
            await asyncio.sleep(jitter(RETRY_S))
            return
        self._rows_max = max(1, min(self._rows_max, len(failed) // 2))
        if error.retryable or not error.definite or error.name in (UNAUTHENTICATED, Error.UPGRADE_UNFINISHED):
            raise error
        if len(failed) == 1:
            log.error("A message of topic %s stays in the outbox because it was refused: %s", topic, error)
            await self._background_sql.run_in_time(
                lambda dialect: rows.set_aside(dialect, [failed[0].number], error.name)
            )

    async def _learn_leaders(self) -> frozenset[str]:
        """Refresh the leaders and return the known topics that have a leaderless shard.

        Raises TallyError if no shard has a leader: an isolated node answers but cannot store anything. Cached leaders
        prove nothing either, since a partitioned leader keeps its connections open. So this queries with an empty
        routing table. It copies the leaders found into the client's table, which other callers share, and removes none
        from it.
        """
        known = self._engine.routes
        asked = known.cleared()
        try:
            await asked.refresh()
        finally:
            await asked.close()
        if not asked.leaders:
            raise Unavailable("No node leads any shard.")
        for shard, address in asked.leaders.items():
            if known.leaders.get(shard) != address:
                known.learn_leader(shard, address)
        return frozenset(topic for topic, shards in known.topics.items() if not asked.leaders.keys() >= set(shards))

    async def _set_topic_aside(self, topic: str, error: TallyError) -> None:
        group = self._outbox.group
        count = await self._background_sql.run_in_time(
            lambda dialect: rows.set_topic_aside(dialect, group, topic, error.name)
        )
        log.error("%d messages of topic %s stay in the outbox because they were refused: %s", count, topic, error)
