"""The intake: the loop that polls a source table and moves its rows into the outbox, for the outbox shipper."""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from dataclasses import replace

from tallymq._base.records import Outgoing
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.reach import Reach
from tallymq._db.source_tables import quoted
from tallymq._db.steps import Rows, Statement
from tallymq._outbox import reading
from tallymq._outbox.fallback import holding_topics, may_hold_keys, refresh_order
from tallymq._outbox.pacing import Pacing
from tallymq._produce.engine import Engine
from tallymq._relay import moving, registration
from tallymq._relay.encoding import Rejection
from tallymq._relay.holding import free_positions
from tallymq._relay.layout import TableLayout, layout_of
from tallymq._relay.table import Table
from tallymq.exceptions import TallyError, UnknownTopic
from tallymq.types import jitter

log = logging.getLogger("tallymq.relay")

POLL_S_MIN, POLL_S_MAX = 0.005, 0.25
"""While no rows arrive, the poll interval grows from the minimum to the maximum, by a quarter with each poll."""
FULL_S = 0.05
"""The poll interval while the outbox has enough rows."""
PAUSE_S = 1.0
"""The pause after an error, or after another relay moved the rows first."""
IDLE_SHARE = 0.2
"""The largest share of time spent on queries that find nothing. Skipping a stalled topic reads its whole backlog."""
IDLE_S_MAX = 15.0
"""The longest pause after such a query."""
LOOKUP_S = 3.0
"""The timeout for looking up the topics of a batch."""
LOOKUPS_MAX = 100
"""The most topics looked up for a batch. The outbox shipper looks up the remaining topics."""
UNRESOLVED_S = 10.0
"""How long a topic whose lookup has failed is assumed to be key-ordered."""
REPEAT_S = 60.0
"""How often a lasting error is logged."""


class Intake:
    """Moves the rows of one table to the outbox. Runs on the engine's loop; `wake` wakes the outbox shipper."""

    def __init__(
        self, engine: Engine, database: BackgroundSql, table: Table, group: str, wake: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._database = database
        self._table = table
        self._group = group
        self._wake = wake
        self._layout: TableLayout | None = None
        self._token: int | None = None
        """The table's token, as this relay has last read or written it."""
        self._may_be_restored = False
        """From an unexpected token until no row waits, the table's rows may have come with a backup."""
        self._poll_s = POLL_S_MIN
        self._pacing = Pacing()
        self._wake_time = 0.0
        self._log_time = 0.0
        self._warned: set[str] = set()
        self._unresolved: set[str] = set()
        self._unresolved_until = 0.0
        tables = [quoted("postgresql", table.name), "tallymq_outbox", "tallymq_rejected"]
        self.reach = Reach(database, () if table.allows_row_security else tables)
        self.moved = 0
        """The rows that this process has moved to the outbox."""
        self.is_up = True
        """Whether the last round succeeded."""

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            try:
                pause_s = await self.step()
            except Exception as error:  # noqa: BLE001 - any driver error is retried
                self._failed(error)
                pause_s = jitter(PAUSE_S)
            else:
                if not self.is_up:
                    log.info("%s is being relayed again", self._table.name)
                self.is_up = True
            await asyncio.sleep(pause_s)

    def _failed(self, error: Exception) -> None:
        # The table may have been altered.
        self._layout = None
        now = self._engine.loop.time()
        if self.is_up or now >= self._log_time:
            self._log_time = now + REPEAT_S
            log.warning("%s cannot be relayed now: %s: %s", self._table.name, type(error).__name__, error)
        self.is_up = False

    async def step(self) -> float:
        """Move one batch, and return how long to pause. Raises ConfigurationError, RowsChanged or a driver error."""
        await self.reach.check()
        if self._layout is None:
            self._layout = await self._database.run_in_time(self._registered_layout)
            for warning in sorted(set(self._layout.warnings) - self._warned):
                log.warning("%s", warning)
            self._warned.update(self._layout.warnings)
        layout: TableLayout = self._layout
        started, cpu_s = self._engine.loop.time(), time.process_time()
        if started >= self._unresolved_until:
            self._unresolved.clear()
        holding = holding_topics(self._engine) | self._unresolved
        batch = await self._database.run_in_time(lambda _dialect: moving.read(layout, self._group, holding))
        self._may_be_restored |= batch.token != self._token
        self._token = batch.token
        if not batch.rows:
            self._may_be_restored &= batch.waiting > 0
            return self._idle(batch, self._engine.loop.time() - started)
        results = await self._without_unknown_topics(batch.encoded(may_be_restored=self._may_be_restored))
        topics = {each.topic for each in results if isinstance(each, Outgoing) and each.key}
        has_rejected = batch.has_rejected or any(isinstance(each, Rejection) for each in results)
        if missed := await self._may_hold_keys(topics - holding, has_rejected=has_rejected):
            # The read did not hold back the keys of these topics, so read again with them included.
            self._unresolved |= missed
            self._unresolved_until = self._engine.loop.time() + UNRESOLVED_S
            return 0.0
        free = free_positions(batch.rows, results, holding)
        batch, results = replace(batch, rows=[batch.rows[at] for at in free]), [results[at] for at in free]
        if not await self._database.run_in_time(lambda _dialect: moving.move(batch, results, self._group)):
            return jitter(PAUSE_S)
        self._token = batch.next_token
        self._wake()
        refusals = Counter(each.refusal for each in results if isinstance(each, Rejection))
        self.moved += len(results) - refusals.total()
        for refusal, count in refusals.items():
            log.error("Set aside %d rows of %s as %s; see `tallymq relay status`", count, layout.name, refusal)
        self._poll_s = POLL_S_MIN
        if reading.is_backlog([each for each in results if isinstance(each, Outgoing)]):
            return 0.0
        return max(POLL_S_MIN, self._pacing.pause_s(started, len(results), time.process_time() - cpu_s))

    def _registered_layout(self, dialect: str) -> Generator[Statement, Rows, TableLayout]:
        # This runs again after every error, because the URL may lead to another server by then.
        layout = yield from layout_of(dialect, self._table)
        yield from registration.register(layout)
        return layout

    async def _may_hold_keys(self, topics: set[str], *, has_rejected: bool) -> set[str]:
        """Return the topics, among `topics`, on which a row may have to wait behind a rejected row of its key."""
        if has_rejected and self._engine.settings.on_rejected == "wait":
            try:
                await refresh_order(self._engine, topics, LOOKUP_S)
            except TallyError:
                return topics
        return {each for each in topics if may_hold_keys(self._engine, each)}

    def _idle(self, batch: moving.Batch, took_s: float) -> float:
        now = self._engine.loop.time()
        if batch.waiting and now >= self._wake_time:
            # A client or a dead relay may have left these rows, and an idle outbox shipper polls rarely.
            self._wake_time = now + PAUSE_S
            self._wake()
        if batch.is_full:
            return FULL_S
        self._poll_s = min(POLL_S_MAX, 1.25 * self._poll_s)
        return max(self._poll_s, min(IDLE_S_MAX, took_s / IDLE_SHARE - took_s))

    async def _without_unknown_topics(self, results: Sequence[Outgoing | Rejection]) -> list[Outgoing | Rejection]:
        """Reject the rows of topics that do not exist.

        The outbox shipper would reject them too, but a row in the outbox is encoded and cannot be corrected with SQL.
        """
        unknown: dict[str, Rejection] = {}
        routes, deadline = self._engine.routes, self._engine.loop.time() + LOOKUP_S
        topics = list({each.topic for each in results if isinstance(each, Outgoing)} - routes.topics.keys())[
            :LOOKUPS_MAX
        ]
        found = await asyncio.gather(*(routes.queue_shards(each, deadline) for each in topics), return_exceptions=True)
        for topic, result in zip(topics, found, strict=True):
            if isinstance(result, UnknownTopic):
                unknown[topic] = Rejection(result.name, result.message)
            elif isinstance(result, Exception):
                log.warning("Rows of topic %s may wait in the outbox: %s", topic, result)
        return [unknown.get(each.topic, each) if isinstance(each, Outgoing) else each for each in results]
