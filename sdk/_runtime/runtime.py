"""Assembles the parts of one client that run on the engine's loop, and starts and closes them in order."""

import asyncio
import socket
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol
from weakref import WeakSet

from tallymq._base.callables import wraps_async
from tallymq._base.failure_streak import FailureStreak
from tallymq._base.mailbox import Mailbox
from tallymq._base.records import Outgoing, with_outbox_header
from tallymq._base.settings import SETTLE_S_MIN, Settings
from tallymq._base.tasks import complete_all, finish_within, stop_tasks
from tallymq._base.threads import DaemonThreads
from tallymq._consume.consumer import Consumer
from tallymq._consume.group_claim import GroupClaims
from tallymq._consume.handlers import Worker
from tallymq._consume.interceptor import Consuming, Interceptor
from tallymq._consume.isolation import Isolation
from tallymq._consume.pool_queue import PoolQueue
from tallymq._consume.puller import Puller, PullSpec
from tallymq._consume.spec import ConsumerSpec, Peer
from tallymq._db.background_sql import HANGING_MAX, BackgroundSql
from tallymq._db.identity import Identity
from tallymq._db.sources import Source
from tallymq._db.status import StatusSql
from tallymq._db.tables import probe
from tallymq._inbox.inbox import Sender
from tallymq._inbox.keepalive import Keepalive
from tallymq._inbox.rows import probe_inbox
from tallymq._outbox import kept_upkeep
from tallymq._outbox.fallback import Outbox
from tallymq._outbox.rows import probe_outbox
from tallymq._outbox.shipper import Shipper
from tallymq._produce.batcher import RECORDS_FULL, HalfHandle
from tallymq._produce.engine import Engine
from tallymq._produce.ownership import Ownership
from tallymq._produce.undecided import IsOpen
from tallymq._pruning.upkeep import Upkeep
from tallymq._runtime.background_start import BackgroundStart
from tallymq._runtime.health import (
    CLOSED,
    CLOSING,
    NO_BROKER,
    NO_SESSION,
    NOT_STARTED,
    combined,
    health_server,
    rejected,
    watch_broker,
)
from tallymq._runtime.lost_groups import GroupStart, group_start
from tallymq._runtime.renaming import CheckPostponed, RenameCheck
from tallymq._runtime.topics import DeclaredTopics
from tallymq._runtime.unshipped import UnshippedRows
from tallymq._transactions.checks import CheckFunction, Checks
from tallymq._transactions.cross_shard import CrossShardPreparer, may_pass_delayed
from tallymq._transactions.home import Expected, Home
from tallymq._transactions.markers import MarkerCleaner
from tallymq._transactions.sessions import Sessions
from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import ClosedError, ConfigurationError, TallyError, Unavailable
from tallymq.proto.admin_pb2 import CreateTopicRequest
from tallymq.types import Health

THREADS = 4
LATE_STEP_S = 0.5
"""The time for each further step of a shutdown that has used up its timeout, and SETTLE_S_MIN too."""


class Registrations(Protocol):
    """What the runtime reads from its client. Checks and consumers may be added after the runtime has opened."""

    settings: Settings
    by_status: bool
    checker: Source | None
    functions: dict[str, CheckFunction]
    consumers: list[ConsumerSpec]
    _expected: Expected
    _keepalive: Keepalive
    _groups: dict[str, set[str]]
    _topics: dict[str, CreateTopicRequest]

    def _sender(self, runtime: Runtime, inbox: Source | None) -> Sender: ...

    def _interceptor(self, spec: ConsumerSpec) -> Interceptor: ...


def _unchanged(outgoing: Outgoing) -> Outgoing:
    return outgoing


async def _probe_as_handler(spec: ConsumerSpec, timeout_s: float) -> bool:
    worker = Worker(spec, 0)
    try:
        return await probe(worker.probe_inbox(), "tallymq_inbox", timeout_s)
    finally:
        await worker.close(wait=False)


async def _with_inbox_kind(spec: ConsumerSpec, timeout_s: float) -> ConsumerSpec:
    """Decide where a decorated async handler is called: on the event loop if the inbox gives async connections."""
    if spec.source is None or spec.is_async or not spec.async_client or not wraps_async(spec.handler):
        return spec
    on_loop = replace(spec, async_inbox=True)
    try:
        await _probe_as_handler(on_loop, timeout_s)
    except ConfigurationError:
        return spec
    return on_loop


class Runtime:
    """The engine, check sessions, outbox shipper and consumers of one client. Create it on the engine's loop."""

    def __init__(self, registry: Registrations, mailbox: Mailbox | None = None) -> None:
        self._registry = registry
        self.cluster = ClusterAccess(
            registry.settings, lambda topic, deadline: self._topics.ensure(topic, deadline), mailbox
        )
        self.engine = Engine(self.cluster)
        self._topics: DeclaredTopics = DeclaredTopics(self.cluster, registry._topics, self.retry_topic)
        # With a fallback, a half message whose reply is lost must roll back, because its message goes to the outbox
        # instead. So `_mark` adds a header that lets only the marker row decide the half message. The application's
        # check function would see the committed work and answer COMMIT, because it cannot know that the outbox was
        # used.
        self._mark = with_outbox_header if registry.settings.fallback else _unchanged
        self._cross_shard = CrossShardPreparer(self.engine, self._mark)
        self._executor = DaemonThreads(THREADS, "tallymq-check", left_max=HANGING_MAX)
        # Check functions have their own pool, because a hung database may occupy every thread of `_executor`.
        self._for_functions = DaemonThreads(THREADS, "tallymq-function", left_max=HANGING_MAX)
        source = registry.checker
        kind = StatusSql if registry.by_status else BackgroundSql
        self._background_sql = None if source is None else kind(source, self._executor)
        # Use unpooled connections: transactions that wait for this probe or for the outbox reader may hold the
        # application's whole pool.
        self._startup_sql = None if source is None else kind(source.unpooled, self._executor)
        self._home: Home | None = None
        if self._startup_sql is not None:
            self._home = Home(
                registry.settings, self._startup_sql, self._probe, registry._expected, by_status=registry.by_status
            )
        self._cleaner = MarkerCleaner(self.engine, None if registry.by_status else self._background_sql)
        self._reading = DaemonThreads(1, "tallymq-outbox")
        self._reader: BackgroundSql | None = None
        self._outbox: Outbox | None = None
        self._shipper: Shipper | None = None
        if source is not None and self._background_sql is not None and registry.settings.has_shipper:
            self._reader = BackgroundSql(source.unpooled, self._reading, keeps_connection=True)
            self._outbox = Outbox(self.engine, self._reader)
            # In outbox mode the shipper is always at work, and no transaction waits for the reader's kept connection,
            # so the shipper uses that connection.
            background_sql = self._reader if registry.settings.mode == "outbox" else self._background_sql
            self._shipper = Shipper(self.engine, background_sql, self._outbox, self._cleaner)
        self._unshipped: UnshippedRows | None = None
        if self._shipper is None and self._background_sql is not None and not registry.by_status:
            self._unshipped = UnshippedRows(
                self._background_sql, registry.settings.group, lambda: self._cleaner.has_committed
            )
        self._checks: Checks | None = None
        self._sessions: Sessions | None = None
        self._isolation = Isolation()
        self._upkeep = Upkeep(self.cluster)
        self.group_claims = GroupClaims(self.cluster)
        self._receivers_with_inbox: set[tuple[str, str]] = set()
        self._started: dict[int, Consuming] = {}
        self._unstarted: dict[int, str] = {}
        """Why the check for a rename keeps a consumer from starting, by the consumer's number."""
        self._pullers: set[Puller] = set()
        self._has_ownerships = False
        self._has_started = False
        self._background_start = BackgroundStart()
        self._group_starts: dict[int, GroupStart] = {}
        self._recorders: list[asyncio.Task[None]] = []
        self._broker_watch: asyncio.Task[None] | None = None
        self._pool_queues: dict[object, PoolQueue] = {}
        self._peers: defaultdict[object, WeakSet[Peer]] = defaultdict(WeakSet)
        self._health_server: asyncio.Server | None = None
        self._closing: asyncio.Task[None] | None = None
        self.cluster.channels.watch(self._is_settled)

    async def open(self) -> None:
        """Probe the tables and start the background tasks. Raises ConfigurationError if a table is missing."""
        if self._home is not None:
            await self._home.open()
        if self._shipper is not None:
            self._shipper.start()
            self._topics.ensure_soon()
        if self._unshipped is not None:
            self._unshipped.start()
        self._cleaner.start()
        self.open_sessions()

    async def _probe(self) -> None:
        if self._startup_sql is not None:
            await probe(self._startup_sql.probe_all(), "tallymq_txn")
        if self._reader is not None:
            group = self._registry.settings.group
            await probe(self._reader.run(lambda dialect: probe_outbox(dialect, group)), "tallymq_outbox")
            if self._registry.settings.keep_sent_ms:
                await probe(self._reader.run(kept_upkeep.probe), "tallymq_keeping or tallymq_sent")

    def open_sessions(self) -> None:
        """Open the check sessions if they are not open and this client can answer checks."""
        functions = self._registry.functions
        answers = self._background_sql is not None or bool(functions) or self._has_ownerships
        if self._sessions is None and answers and self._registry.settings.group and self._closing is None:
            former = () if self._home is None else self._home.former
            self._checks = Checks(
                self.engine, self._background_sql, functions, self._for_functions, self._cleaner, former
            )
            self._sessions = Sessions(self.engine, self._checks)
            self._sessions.start()

    async def start(self, timeout_s: float) -> None:
        """Start now or, without `fail_fast`, as soon as the broker allows. Raises TallyError."""
        start = partial(self._start, timeout_s)
        if not self._registry.settings.fail_fast:
            await self._background_start.run(start)
            return
        # Two attempts at once could start a consumer twice.
        await self._background_start.close()
        try:
            await start()
        except CheckPostponed:
            # An outage of the database has never failed a start.
            if self._closing is None:
                self._background_start.begin(start)

    async def _start(self, timeout_s: float) -> None:
        """Wait for a check session, then start the consumers that are not yet running. Raises TallyError."""
        deadline = self.engine.loop.time() + timeout_s

        def probe_s() -> float:
            """Return a probe's timeout: half the time left, so that a hung database leaves time for the nodes."""
            return (deadline - self.engine.loop.time()) / 2

        self.open_sessions()
        if self._home is not None:
            await self._home.wait_for_probes(probe_s())
        if self._sessions is not None:
            try:
                async with asyncio.timeout_at(deadline):
                    await self._sessions.wait_until_open()
            except TimeoutError:
                addresses = ", ".join(self._registry.settings.addresses)
                connect_error = self.cluster.routes.connect_error
                raise Unavailable(
                    f"No node accepted a session within {timeout_s:g} s, of {addresses}.{connect_error}"
                ) from None
        await self._topics.ensure_all(deadline)
        self._share_pools()
        await self._start_consumers(RenameCheck(self.cluster, self._executor), deadline, probe_s)
        self._has_started = True
        has_nodes = self.cluster.settings.transport.has_nodes
        if self._watches_broker and has_nodes and not (self._broker_watch or self._closing):
            self._broker_watch = asyncio.create_task(watch_broker(self.cluster.routes))

    async def _start_consumers(self, renames: RenameCheck, deadline: float, probe_s: Callable[[], float]) -> None:
        """Start the consumers that are not yet running. Raises TallyError; CheckPostponed after starting the others."""
        postponed: CheckPostponed | None = None
        for number, registered in enumerate(self._registry.consumers):
            if number in self._started:
                continue
            spec = await _with_inbox_kind(registered, probe_s())
            has_database = await self._probe_inbox(spec, probe_s())
            await probe(self._upkeep.probe(spec.source), "tallymq_pruned", probe_s())
            own = {spec.group, *self._registry._groups.get(spec.topic, ())}
            start = self._group_starts.get(number) or group_start(self.cluster, spec, self._executor)
            try:
                await renames.require_same_name(spec, own, probe_s(), has_database=has_database)
                if start is not None:
                    self._group_starts[number] = start
                    spec = await start.decide(spec, deadline, probe_s(), has_database=has_database)
            except TallyError as error:
                self._unstarted[number] = str(error)
                if not isinstance(error, CheckPostponed):
                    raise
                postponed = error
            else:
                self._unstarted.pop(number, None)
                await self._start_consumer(number, spec, deadline)
                if start is not None and has_database:
                    await finish_within(probe_s(), [start.record()])
                if start is not None and self._closing is None:
                    self._recorders.append(asyncio.create_task(start.keep_recording()))
        await self.group_claims.wait_for_first_tries(probe_s())
        if postponed is not None:
            raise postponed

    async def _start_consumer(self, number: int, spec: ConsumerSpec, deadline: float) -> None:
        sender = self._registry._sender(self, spec.source)
        interceptor = self._registry._interceptor(spec)
        pool = spec.source and spec.source.pool
        spec = replace(spec, sender=sender, interceptor=interceptor, keepalive=self._registry._keepalive)
        spec = replace(spec, pool_queue=self._pool_queues.get(pool), peers=self._peers[pool])
        make = partial(Consumer, self.engine, spec, self._isolation, self.group_claims)
        consumer = interceptor.consumer(make, self.engine, self._background_sql)
        await consumer.start(deadline)
        self._started[number] = consumer
        if spec.source is not None and self._closing is None:
            self._upkeep.add(spec.source, spec.group, spec.topic)

    @property
    def _watches_broker(self) -> bool:
        """Whether health must notice an outage that no check session or consumer would report.

        By default a client that only publishes stays ready, so that its web server keeps getting requests.
        """
        return not self._registry.settings.fail_fast and self._sessions is None and not self._started

    def _share_pools(self) -> None:
        """Give each pool of a known size a queue, and tell it of its handlers."""
        concurrency: defaultdict[object, Counter[str]] = defaultdict(Counter)
        for spec in self._registry.consumers:
            if spec.source is not None and spec.source.pool_size is not None:
                self._pool_queues.setdefault(spec.source.pool, PoolQueue(spec.source.pool_size))
                concurrency[spec.source.pool][spec.topic] += spec.concurrency
        for pool, by_topic in concurrency.items():
            self._pool_queues[pool].set_concurrency(by_topic)

    def health(self) -> Health:
        """Return the client's health, without I/O. Thread-safe."""
        if self._closing is not None:
            return CLOSED if self._closing.done() else CLOSING
        consumers = list(self._started.values())
        parts = [consumer.health() for consumer in consumers] + self.group_claims.health()
        if not self._has_started or len(consumers) < len(self._registry.consumers):
            parts += [NOT_STARTED, Health(is_live=True, problems=tuple(self._unstarted.values()))]
        if self._sessions is not None and not self._sessions.is_open:
            parts.append(NO_SESSION)
        if self._watches_broker and self.cluster.routes.unreachable_since is not None:
            parts.append(NO_BROKER)
        # Without `watch_broker`, no poll need follow once the streams are open again, so the rejection may be over.
        rejection = self.cluster.routes.rejection
        if rejection and (self._watches_broker or any(part.problems for part in parts)):
            parts.append(rejected(rejection.error))
        if self._shipper is not None:
            parts += [self._shipper.left_behind.health(), self._shipper.keeper.health()]
        if self._unshipped is not None:
            parts.append(self._unshipped.health())
        return combined([*parts, *(each.health() for each in self._streaks())])

    def _streaks(self) -> list[FailureStreak]:
        """Return the failure streaks of the background loops. Thread-safe."""
        streaks = [self._cleaner.streak, *self._upkeep.streaks]
        streaks += [start.streak for start in list(self._group_starts.values())]
        if self._shipper is not None:
            streaks += [self._shipper.streak, self._shipper.keeper.streak]
        if self._checks is not None:
            streaks += self._checks.streaks()
        return streaks

    async def serve_health(self, listener: socket.socket) -> None:
        """Answer probes until the client has closed. They share the engine's loop, so a blocked loop fails them."""
        self._health_server = await health_server(self.health).start(listener)

    async def pull(self, spec: PullSpec) -> Puller:
        """Start the engine's side of one receive(). Raises TallyError."""
        place = (spec.consumer.group, spec.consumer.topic)
        # A single poll would end before the broker could compare its database with the others.
        has_inbox = place in self._receivers_with_inbox and spec.limit is None
        claim = self.group_claims.new(spec.consumer, self._registry.checker) if has_inbox else None
        puller = Puller(self.cluster, spec, claim, self._pullers.discard)
        await puller.start()
        if self._closing is not None:
            await puller.close()
            raise ClosedError("The client is closed.")
        self._pullers.add(puller)
        return puller

    async def retry_topic(self, topic: str) -> None:
        """Tell the outbox shipper that a topic which is created on first use exists now. See `Shipper.retry_topic`."""
        if self._shipper is not None:
            self._shipper.retry_topic(topic)

    async def note_inbox(self, group: str, topic: str) -> None:
        """Note that a receiver will write inbox rows to the checker's database, and so must claim its group."""
        self._receivers_with_inbox.add((group, topic))

    async def keep_inbox(self, group: str, topic: str) -> None:
        """Start the upkeep of the inbox rows that a receiver writes to the checker's database.

        Raises ConfigurationError.
        """
        await self._upkeep.probe(source := self._registry.checker)
        if source is not None and self._closing is None:
            self._upkeep.add(source, group, topic)

    async def _probe_inbox(self, spec: ConsumerSpec, timeout_s: float) -> bool:
        """Return False if the consumer's database is unavailable. Raises ConfigurationError."""
        source: Source | None = spec.source
        if source is None:
            return True
        if source.gives_sessions:
            # Only a session knows its database, so probe it the way a handler would use it.
            return await _probe_as_handler(spec, timeout_s)
        return await probe(BackgroundSql(source, self._executor).run(probe_inbox), "tallymq_inbox", timeout_s)

    async def admit(self, own: Identity, timeout_s: float) -> None:
        """Raise ConfigurationError if a transaction runs in another database than the checks. See `Home.admit`."""
        if self._home is not None:
            await self._home.admit(own, timeout_s)

    @property
    def is_shipper_woken(self) -> bool:
        """Whether the outbox shipper will look for new rows without being woken again. Thread-safe."""
        return self._shipper is not None and self._shipper.is_woken

    def wake_shipper(self) -> None:
        """Tell the outbox shipper that there may be new outbox rows."""
        if self._shipper is not None:
            self._shipper.wake()
            self._topics.ensure_soon()

    async def prepare_all(
        self, outgoing: Sequence[Outgoing], timeout_s: float, ownership: Ownership, opened: dict[int, HalfHandle]
    ) -> None:
        """Store the half messages of one database transaction, as one broker transaction.

        Each handle that needs a decision is added to `opened` as it is stored. With `independent_halves`, each half
        message is its own transaction. They still share one outcome, since their markers are written in one database
        transaction.

        Raises Deferred if the messages must go to the outbox. The caller then rolls back what is in `opened`.
        """
        await self._prepare_or_defer(
            outgoing, timeout_s, lambda within_s: self._prepare_all(outgoing, within_s, ownership, opened)
        )

    def would_queue(self, outgoing: Sequence[Outgoing]) -> bool:
        """Return whether `prepare_all` would only queue behind a frame that is in flight. Thread-safe."""
        if self._outbox is not None or len(outgoing) >= RECORDS_FULL or self._needs_coordinator(outgoing):
            return False
        return all(self.engine.would_queue("prepare", each) for each in outgoing)

    def _needs_coordinator(self, outgoing: Sequence[Outgoing]) -> bool:
        """Return whether these messages of one database transaction must share one decision. Thread-safe."""
        if len(outgoing) == 1:
            return False
        if not self._registry.settings.independent_halves or self._background_sql is None:
            return True
        # A check function would be asked about each message, and might not answer alike.
        has_function = any(each.topic in self._registry.functions for each in outgoing)
        return has_function or may_pass_delayed(outgoing)

    async def prepare_now(self, outgoing: Outgoing, timeout_s: float, ownership: Ownership) -> HalfHandle:
        """Store one half message now, for a database transaction that has no hook before COMMIT.

        Raises Deferred if the message must go to the outbox.
        """
        return await self._prepare_or_defer(
            [outgoing], timeout_s, lambda within_s: self.prepare_owned(self._mark(outgoing), within_s, ownership)
        )

    async def _prepare_or_defer[Result](
        self, outgoing: Sequence[Outgoing], timeout_s: float, prepare: Callable[[float], Awaitable[Result]]
    ) -> Result:
        """Run `prepare` with a timeout, or raise Deferred if the messages must go to the outbox."""
        if self._outbox is None:
            # The error is definite even for a half message that was stored, since its transaction rolls back.
            return await self.engine.with_breaker(partial(prepare, timeout_s), Unavailable)
        within_s = min(timeout_s, self._registry.settings.fallback_after_s)
        await self._outbox.check(outgoing, within_s)
        try:
            return await prepare(within_s)
        except TallyError as error:
            raise self._outbox.mark_unavailable(error) from error

    async def _prepare_all(
        self, outgoing: Sequence[Outgoing], timeout_s: float, ownership: Ownership, opened: dict[int, HalfHandle]
    ) -> None:
        deadline = self.engine.loop.time() + timeout_s
        for topic in dict.fromkeys(each.topic for each in outgoing):
            # Resolve all routes first. Messages that wait for a route resume in any order, which would reorder a key.
            await self.cluster.routes.queue_shards(topic, deadline)

        async def prepare(number: int, each: Outgoing) -> None:
            opened[number] = await self.engine.prepare(self._mark(each), deadline, ownership)

        if self._needs_coordinator(outgoing):
            opened[0] = await self._cross_shard.prepare(outgoing, deadline, ownership)
        elif len(outgoing) == 1:
            await prepare(0, outgoing[0])
        else:
            await complete_all(prepare(number, each) for number, each in enumerate(outgoing))
        self.cluster.channels.passed("prepared")

    async def prepare_owned(self, outgoing: Outgoing, timeout_s: float, ownership: Ownership) -> HalfHandle:
        """Store a half message that no check may decide while `ownership` lasts.

        This also opens the check sessions. Without a session, the broker would send the check to another client, which
        knows nothing of the ownership.
        """
        self._has_ownerships = True
        self.open_sessions()
        handle = await self.engine.prepare(outgoing, self.engine.loop.time() + timeout_s, ownership)
        self.cluster.channels.passed("prepared")
        return handle

    def committed(self, handles: Sequence[HalfHandle]) -> None:
        """The database committed: send the commits, and delete the markers once they are confirmed."""
        self.engine.open_ids.difference_update(handle.id for handle in handles)
        self.cluster.channels.passed("database_commit")
        self._cleaner.commit_soon(handles)
        if not handles:
            self.wake_shipper()

    async def rolled_back(self, handles: Sequence[HalfHandle]) -> None:
        """The database certainly did not commit: send the rollbacks. The check resolves any that are lost."""
        self.engine.open_ids.difference_update(handle.id for handle in handles)
        self.engine.decide_soon(handles, commit=False)

    async def leave_to_check(self, handles: Sequence[HalfHandle], is_open: IsOpen | None = None) -> None:
        """The database's outcome is unknown: leave half messages to the check, and outbox rows to the shipper."""
        self.engine.open_ids.difference_update(handle.id for handle in handles)
        self.engine.undecided.leave(handles, is_open=is_open)
        if not handles:
            self.wake_shipper()

    async def flush(self, timeout_s: float) -> bool:
        """Return whether the broker has the decisions and the outbox rows of all ended transactions in time."""
        if self.engine.closed:
            return self.is_flushed
        deadline = self.engine.loop.time() + timeout_s
        if self._shipper is None:
            return await self.engine.flush(deadline)
        return all(await asyncio.gather(self.engine.flush(deadline), self._shipper.flush(deadline)))

    @property
    def is_flushed(self) -> bool:
        """Whether a flush would have nothing to wait for."""
        return not self.engine.undecided and (self._shipper is None or self._shipper.is_flushed)

    def _is_settled(self, streams: int) -> bool:
        """Return whether the client has no work in progress, given its number of listening streams. Thread-safe."""
        expected = sum(each.streams for each in self._started.values()) + (self._sessions is not None)
        expected += sum(each.streams for each in self._pullers) + self.group_claims.open_calls
        consuming = all(consumer.is_settled for consumer in self._started.values())
        consuming = consuming and all(puller.is_settled for puller in self._pullers)
        if self._shipper is not None and not self._shipper.is_settled:
            return False
        is_committing = bool(self.engine.open_ids) or self.engine.ownerships.has_brief
        return streams >= expected and consuming and not is_committing and self.engine.idle

    async def close(self) -> None:
        """Let handlers finish, flush, clean up and disconnect, within `shutdown_timeout_s`. Idempotent.

        Every caller waits for the whole shutdown, because the program may exit as soon as the first one returns.
        """
        if self._closing is None:
            self._closing = asyncio.create_task(self._close())
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        timeout_s = self._registry.settings.shutdown_timeout_s
        deadline = self.engine.loop.time() + timeout_s

        def settle_s() -> float:
            """Return the time for a step. A healthy server needs little, and a silent one would use all, each time."""
            return min(max(deadline + SETTLE_S_MIN - self.engine.loop.time(), LATE_STEP_S), SETTLE_S_MIN)

        def settle_time() -> float:
            return max(deadline, self.engine.loop.time() + settle_s())

        await self._background_start.close()
        await stop_tasks(self._recorders)
        starts = [start for number, start in self._group_starts.items() if number in self._started]
        await finish_within(settle_s(), [start.record_last() for start in starts])
        if self._broker_watch is not None:
            await stop_tasks([self._broker_watch])
        for puller in self._pullers:
            puller.stop_soon()
        await asyncio.gather(self._upkeep.close(), *(consumer.close(timeout_s) for consumer in self._started.values()))
        await asyncio.gather(*(puller.close() for puller in self._pullers))
        if self._shipper is not None:
            await self._shipper.close(settle_time())
        if self._unshipped is not None:
            await self._unshipped.close()
        await self._topics.close()
        settled_time = settle_time()
        await self.engine.drain(settled_time)
        await self._cleaner.close(settled_time)
        if self._sessions is not None:
            await self._sessions.close()
        if self._home is not None:
            await self._home.close()
        runners = [each for each in (self._reader, self._background_sql) if each is not None]
        await finish_within(settle_s(), [self.group_claims.close(), *(each.close() for each in runners)])
        # The runners have stopped their executors, so the pools are closed on the threads of the check functions.
        sources = {self._registry.checker, *(spec.source for spec in self._registry.consumers)}
        await finish_within(settle_s(), (each.close(self._for_functions) for each in sources if each is not None))
        await self.engine.close()
        await self.cluster.close()
        if self._health_server is not None:
            self._health_server.close()
        self._executor.shutdown(wait=False, cancel_futures=True)
        self._for_functions.shutdown(wait=False, cancel_futures=True)
        self._reading.shutdown(wait=False, cancel_futures=True)
