"""The part of an outbox shipper that looks after the group's kept rows: it sends them again, and prunes them.

It runs between the shipper's rounds. The invariant is that no row reaches a cluster before the kept rows that this
cluster may lack are back in the outbox. Two checks keep it. A shipper works only while the group's `history` names the
cluster that it is connected to. And each shipment names that history's epoch, so a restored cluster rejects it, even if
this client has not heard of the restore.
"""

import contextlib
import enum
import logging
from collections.abc import Generator
from functools import partial

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.formats import duration_text
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.left_behind import LeftBehind
from tallymq._db.steps import Rows, Statement
from tallymq._outbox import keeping, kept_rows, kept_upkeep, leases, other_groups, reading, resending
from tallymq._outbox.keeping import NOWHERE, History, Keeping
from tallymq._outbox.kept_rows import Selection
from tallymq._outbox.resending import Overruled, Progress
from tallymq._produce.engine import Engine
from tallymq._transport.channel import MESSAGING
from tallymq._transport.errors import PERMISSION_DENIED
from tallymq.exceptions import Refused
from tallymq.proto import messaging_pb2
from tallymq.types import Health, jitter

log = logging.getLogger("tallymq")

MARGIN_MS = 60_000
"""A resend begins this long before the end of the cluster's data, because the clocks of its nodes differ."""
LOOK_S = 15.0
"""How often the group's row is read."""
RESENDING_LOOK_S = 3.0
"""The same during a resend, and while the group ships to another cluster."""
UPKEEP_S = 60.0
"""How often `keep_sent` is asked for again, and old rows are deleted."""
ABANDONED_S = 60.0
"""If the group has left for another cluster, and a row waits there for this long, this shipper takes the group back."""
CALL_S = 5.0


class Standing(enum.Enum):
    """How the group's history relates to the cluster that this shipper is connected to."""

    CURRENT = enum.auto()
    """They agree, as far as the shipper knows, or the group keeps no rows. Only now are rows shipped and pruned."""
    DOUBTED = enum.auto()
    """They may differ. The next step asks the cluster, and puts back the rows that it may lack."""
    LEFT = enum.auto()
    """Another process has taken the group from this cluster to another. To take it back at once would make the two
    send their last minute's rows to and fro.
    """


class Keeper:
    """The keeper of one shipper. Runs on the engine's loop."""

    def __init__(self, engine: Engine, database: BackgroundSql, group: str) -> None:
        self._engine = engine
        self._database = database
        self._group = group
        self._standing = Standing.CURRENT
        self._progress: Progress | None = None
        """The result of the last look. None if the group has no row."""
        self._must_look = engine.settings.mode == "outbox"
        """Whether the next step looks. While the group has no row, only the start and an acquisition cause a look."""
        self._served = NOWHERE
        """The last history under which this shipper could ship."""
        self._served_resend_ms = 0
        """The `resend_ms` of the group's row at that time."""
        self._routed_epoch = 0
        """The epoch in the client's routes when the cluster was last asked. Routes never go back to an earlier one."""
        self._oldest: tuple[object, float] = (None, 0.0)
        """In LEFT: the id of the oldest waiting row, and since when it has been that."""
        self._look_time = 0.0
        self._ask_time = 0.0
        self._prune_time = 0.0
        self._pruned_topic: str | None = None
        """The last topic that the running pass of pruning has finished. None between two passes."""
        self._problems: tuple[str, ...] = ()
        self._left_behind = LeftBehind(
            database, lambda dialect: other_groups.unsent_kept_rows(dialect, self._served), other_groups.describe_kept
        )
        self.streak = FailureStreak("Pruning tallymq_sent")

    def health(self) -> Health:
        """Return its part of the client's health, which affects neither probe. Thread-safe."""
        problems = self._problems + self._left_behind.health().problems
        return Health(is_live=True, problems=problems, background_problems=problems)

    def doubt(self) -> None:
        """Note that the cluster has rejected a shipment, perhaps for its epoch."""
        if self._progress is not None or self._must_look:
            self._standing = Standing.DOUBTED

    def admits(self, acquired: Keeping | None) -> bool:
        """Return whether the shipper may use a lease that was acquired with this row. If not, call `prepare` again."""
        if acquired is None:
            return True
        if self._progress is None or acquired.resend_ms != self._progress.known.resend_ms:
            self._must_look = True
        if not self._seems_current(acquired):
            self._standing = Standing.DOUBTED
        return self._standing is Standing.CURRENT

    async def prepare(self) -> bool:
        """Do what must precede a round, and return whether rows may be shipped. Raises TallyError or a driver error."""
        now = self._engine.loop.time()
        keep_ms = self._engine.settings.keep_sent_ms
        if keep_ms is not None and now >= self._ask_time:
            await self._ask(keep_ms)
        if self._must_look or (self._progress is not None and now >= self._look_time):
            await self._look()
        if self._standing is Standing.CURRENT and (known := self._kept) is not None:
            if not self._engine.cluster.channels.cluster:
                await self._engine.routes.refresh_by(now + CALL_S)
            if not self._seems_current(known):
                self._standing = Standing.DOUBTED
        while self._standing is Standing.DOUBTED:
            with contextlib.suppress(Overruled):
                await self._settle_doubt()
        if self._standing is Standing.CURRENT and (known := self._kept) is not None:
            self._served = known.history
            self._served_resend_ms = known.resend_ms
            await self._left_behind.check()
        return self._standing is Standing.CURRENT

    @property
    def must_prune(self) -> bool:
        """Whether a pass of pruning is running or due."""
        is_due = self._pruned_topic is not None or self._engine.loop.time() >= self._prune_time
        return self._progress is not None and is_due

    async def prune(self) -> bool:
        """Delete some old rows, and return whether more are left. An error is only recorded, so shipping goes on."""
        assert self._progress is not None, "`must_prune` holds"
        known = self._progress.known
        after = self._pruned_topic
        self._pruned_topic = None
        self._prune_time = self._engine.loop.time() + jitter(UPKEEP_S)
        try:
            # A cluster that cannot be reached may be lost, and will then need the oldest rows most.
            if after is None and known.keep_ms and _history_of(await self._find_end(known.history)) != known.history:
                self.doubt()
                return True
            step = partial(kept_upkeep.prune, known=known, broker_ms=self._broker_ms(), after=after or "")
            self._pruned_topic = await self._database.run_in_time(step)
        except Exception as error:  # noqa: BLE001 - the next pass tries again
            log.info("Old rows of tallymq_sent cannot be deleted now: %s: %s", type(error).__name__, error)
            self.streak.failed(error)
        else:
            self.streak.succeeded()
        return self._pruned_topic is not None

    @property
    def _kept(self) -> Keeping | None:
        """The group's row at the last look, if the group keeps its rows."""
        return self._progress.known if self._progress and self._progress.known.keep_ms else None

    def _broker_ms(self) -> int:
        return self._engine.routes.clock.deadline_ms(0)

    def _seems_current(self, known: Keeping) -> bool:
        is_restored = self._engine.routes.epoch not in (known.history.epoch, self._routed_epoch)
        is_here = known.history != NOWHERE and known.history.cluster == self._engine.cluster.channels.cluster
        return is_here and known.next_history == NOWHERE and not is_restored

    async def _ask(self, keep_ms: int) -> None:
        is_first = not self._ask_time
        step = partial(kept_upkeep.ask, group=self._group, keep_ms=keep_ms, broker_ms=self._broker_ms())
        former_ms = await self._database.run_in_time(step)
        self._ask_time = self._engine.loop.time() + UPKEEP_S
        if former_ms == keep_ms:
            return
        await self._look()
        present_ms = self._kept.keep_ms if self._kept else 0
        if former_ms and (is_first or present_ms != former_ms):
            log.warning(
                "Producer group %s has kept its sent rows for %s, and this process asks for %s. The longest time that "
                "any process has asked for in the last %s applies, which is now %s",
                self._group,
                *map(duration_text, (former_ms, keep_ms, kept_upkeep.ASKED_MS, present_ms)),
            )

    async def _look(self) -> None:
        """Read the group's row, and report what has changed."""
        before = self._progress
        found = await self._database.run_in_time(self._read)
        self._progress = found
        self._must_look = False
        if self._kept is None:
            self._standing = Standing.CURRENT
        elif self._standing is Standing.LEFT:
            await self._watch_other_cluster(self._kept)
        is_busy = self._standing is not Standing.CURRENT or (found is not None and found.is_resending)
        self._look_time = self._engine.loop.time() + (RESENDING_LOOK_S if is_busy else LOOK_S)
        if found and not before and found.known.keep_ms and self._engine.settings.keep_sent_ms is None:
            log.warning(
                "This process keeps the sent rows of producer group %s for %s, as another process has asked. To end "
                'that, set keep_sent="off" or --keep-sent off',
                self._group,
                duration_text(found.known.keep_ms),
            )
        if before and before.is_resending and found and not found.is_resending:
            log.warning("Producer group %s has ended its resend of %d rows", self._group, found.known.resend_rows)
        self._report()

    def _read(self, dialect: str) -> Generator[Statement, Rows, Progress | None]:
        if (known := (yield from keeping.find(dialect, self._group))) is None:
            return None
        if known.keep_ms and (yield from leases.note_unkept(dialect, self._group, self._broker_ms())):
            known = (yield from keeping.read(self._group)) or known
        return (yield from resending.progress(dialect, known))

    def _report(self) -> None:
        """Work out the problems that health shows, and log the new ones."""
        levels: dict[str, int] = {}
        if self._progress is not None and (known := self._kept) is not None:
            levels = dict.fromkeys(self._progress.activity(), logging.WARNING)
            errors = list(self._progress.losses())
            if self._standing is Standing.LEFT:
                other = (known.history if known.next_history == NOWHERE else known.next_history).cluster
                errors.append(
                    f"Producer group {self._group} now ships to another cluster, named {other}, so this process ships "
                    "nothing. Restart it with that cluster's address."
                )
            levels |= dict.fromkeys(errors, logging.ERROR)
        for problem, level in levels.items():
            if problem not in self._problems:
                log.log(level, "%s", problem)
        self._problems = tuple(levels)

    async def _watch_other_cluster(self, known: Keeping) -> None:
        """Leave LEFT if the group is back, or if nobody ships its rows in the other cluster."""
        now = self._engine.loop.time()
        oldest = await self._database.run_in_time(lambda _dialect: reading.oldest_id(self._group))
        if oldest is None or oldest != self._oldest[0]:
            self._oldest = (oldest, now)
        if self._served in (known.history, known.next_history) and known.next_history in (NOWHERE, self._served):
            self._standing = Standing.DOUBTED
        elif now - self._oldest[1] >= ABANDONED_S or self._engine.routes.epoch != self._routed_epoch:
            self._served = NOWHERE
            self._standing = Standing.DOUBTED

    async def _settle_doubt(self) -> None:
        """Compare the group's history with the cluster's, and bring the group here. Raises Overruled."""
        # Read the row first. A reply that is older than the row could take the group back to a former epoch.
        await self._look()
        if (known := self._kept) is None:
            return
        routed_epoch = self._engine.routes.epoch
        reply = await self._find_end(known.history)
        self._routed_epoch = routed_epoch
        target = _history_of(reply)
        is_here = (known.history, known.next_history) == (target, NOWHERE)
        # A process that takes the group away begins a resend. A restore of the database only makes the row older.
        is_row_restored = known.history == NOWHERE or known.resend_ms < self._served_resend_ms
        if not is_here and target == self._served and target != known.next_history and not is_row_restored:
            self._oldest = (None, 0.0)
            self._standing = Standing.LEFT
        else:
            if known.history == NOWHERE:
                await self._database.run_in_time(partial(resending.adopt, group=self._group, target=target))
            elif not is_here:
                await self._resend(known, reply)
            self._standing = Standing.CURRENT
        await self._look()

    async def _resend(self, known: Keeping, overall: messaging_pb2.FindDataEndReply) -> None:
        """Put back the rows that the cluster may lack. Raises Overruled."""
        former = known.history
        target = _history_of(overall)
        is_other_site = target.cluster != former.cluster
        change = f"has replaced cluster {former.cluster}" if is_other_site else "was restored or recovered"
        log.warning(
            "Cluster %s %s. Producer group %s sends again what it may lack", target.cluster, change, self._group
        )
        await self._database.run_in_time(partial(resending.begin, known=known, target=target))
        ends_ms = [overall.end_time_ms] if overall.HasField("end_time_ms") else []
        for topic in await self._database.run_in_time(lambda _dialect: kept_rows.topics(self._group)):
            reply = await self._find_topic_end(former, topic)
            if reply is None:
                # The overall end is the latest of any topic. After a recovery, this one may end much earlier.
                ends_ms.append(overall.end_time_ms)
                since_ms = 0
            elif _history_of(reply) != target:
                raise Overruled
            elif reply.HasField("end_time_ms"):
                ends_ms.append(reply.end_time_ms)
                since_ms = reply.end_time_ms - MARGIN_MS
            else:
                continue
            # A backup has the delayed messages that were shipped before it. A mirror copies one only when it is due.
            selection = Selection(self._group, topic, visible_ms=since_ms, sent_ms=0 if is_other_site else since_ms)
            step = partial(resending.put_back, former=former, target=target, selection=selection)
            while await self._database.run_in_time(step):
                if self._engine.loop.time() >= self._look_time:
                    await self._look()
        end_ms = min(ends_ms, default=None)
        await self._database.run_in_time(lambda dialect: resending.finish(dialect, self._group, former, target, end_ms))

    async def _find_topic_end(self, former: History, topic: str) -> messaging_pb2.FindDataEndReply | None:
        """Return None if the client lacks the grant for the topic."""
        try:
            return await self._find_end(former, topic)
        except Refused as error:
            if error.name != PERMISSION_DENIED:
                raise
        # The backup may be older than the grant. The rows must not stop other topics, and are set aside until then.
        return None

    async def _find_end(self, former: History, topic: str = "") -> messaging_pb2.FindDataEndReply:
        request = messaging_pb2.FindDataEndRequest(topic=topic, cluster=former.cluster, epochs=former.epochs)
        return await self._engine.cluster.call(
            MESSAGING + "FindDataEnd", request, messaging_pb2.FindDataEndReply, CALL_S, waits=False
        )


def _history_of(reply: messaging_pb2.FindDataEndReply) -> History:
    return History(reply.cluster, tuple(reply.epochs))
