"""The producer engine. It runs on one event loop: a background thread's for Tally, the caller's for AsyncTally.

Each message or decision becomes an item in a batch accumulator. Accumulators cut frames, and the dispatcher sends each
frame to its shard leader until it is answered or times out.
"""

import asyncio
import functools
import secrets
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from tallymq._base.records import Outgoing, queue_of_key
from tallymq._produce import answers
from tallymq._produce.admission import Admission
from tallymq._produce.batcher import (
    SMALL_BYTES,
    BatchAccumulator,
    CrossShardRole,
    Frame,
    HalfHandle,
    Item,
    Kind,
    OpenIds,
    encode_decisions,
    encode_messages,
)
from tallymq._produce.circuit_breaker import CircuitBreaker
from tallymq._produce.dispatch import RESIZED, Dispatcher, close_error
from tallymq._produce.keyless import KeylessQueues
from tallymq._produce.linger import DecisionLinger
from tallymq._produce.ownership import OwnedIds, Ownership, Ownerships
from tallymq._produce.sequences import Shuffle
from tallymq._produce.undecided import Undecided
from tallymq._transport.access import ClusterAccess
from tallymq._transport.attempts import STORES_AGAIN, copy_of, forbid_repeat
from tallymq.exceptions import ClosedError, OutcomeUnknown, TallyError, Unavailable, refusal_error
from tallymq.proto import frames_pb2
from tallymq.proto.refusals import Error
from tallymq.proto.request_ids import queue_of_request
from tallymq.types import Receipt, jitter

SEQUENCE_MAX = 2**32 - 1
HELD_BYTES_MAX = 64 * 1024 * 1024
HELD_ITEMS_MAX = 65_536
SWEEP_S = 0.05
CLOCK_MARGIN_S = 30.0
"""Added to frame deadlines, so that a local clock that lags the broker's by this much causes no rejections."""
DEADLINE_AHEAD_S_MAX = 870.0
"""Just under the broker's limit of 15 minutes."""


class Engine:
    """Sends messages and decisions. Create and use it on one loop."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self.cluster = cluster
        self.settings, self.loop, self.routes = cluster.settings, cluster.loop, cluster.routes
        self.instance = _new_instance()
        self.open_ids: set[str] = set()
        """The ids of the outbox shipper's half messages whose database transaction has not ended."""
        self.ownerships = Ownerships()
        self.undecided = Undecided(cluster, lambda handle, commit: self.decide_soon([handle], commit=commit))
        self._breaker = CircuitBreaker(cluster) if self.settings.circuit_breaker else None
        self.on_new_instance: Callable[[], None] = lambda: None
        """Called when the instance id changes, so that the check sessions register the new one."""
        self.frames_sent = 0
        """The number of frames sent, which is also the correlation id of the latest frame."""
        self._sequence = 0
        self._shuffle = Shuffle() if self.settings.credential or self.settings.tls else None
        """Hides the order of sequence numbers. A client without a credential or TLS has no identity to protect, and ids
        in order are cheaper to index.
        """
        self._accumulators: dict[tuple[int, Kind], BatchAccumulator] = {}
        self._lingers: dict[int, DecisionLinger] = {}
        self._dispatcher = Dispatcher(cluster.leaders, self._reroute)
        self._keyless = KeylessQueues(self.routes)
        self._held_bytes = 0
        self._held_items = 0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._admission = Admission()
        self._sweep: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.closed = False

    def with_breaker[Result](
        self, store: Callable[[], Awaitable[Result]], interrupted: type[TallyError] = OutcomeUnknown
    ) -> Awaitable[Result]:
        """Store messages under the circuit breaker, if the client has one: see `CircuitBreaker.run`."""
        return store() if self._breaker is None else self._breaker.run(store, interrupted)

    async def publish(self, outgoing: Outgoing, timeout_s: float) -> Receipt:
        """Store a message that is visible at once. Raises TallyError."""
        deadline = self.loop.time() + timeout_s
        kind: Kind = "idempotent" if outgoing.request_id else "publish"
        try:
            receipt: Receipt = await self.with_breaker(functools.partial(self._store, kind, outgoing, deadline, None))
        except TallyError as error:
            if not outgoing.request_id:
                forbid_repeat(error, STORES_AGAIN)
            raise
        return receipt

    async def prepare(self, outgoing: Outgoing, deadline: float, ownership: Ownership | None = None) -> HalfHandle:
        """Store a half message by `deadline` (loop time). Raises TallyError.

        The transaction counts as open from before it is sent. It stays open while `ownership` lasts or, without one,
        until the caller removes its id from `open_ids`.
        """
        handle: HalfHandle = await self._store("prepare", outgoing, deadline, self.open_ids_for(ownership))
        return handle

    def open_ids_for(self, ownership: Ownership | None) -> OpenIds:
        """Return where a transaction is recorded as open."""
        return self.open_ids if ownership is None else OwnedIds(self.ownerships, ownership)

    def would_queue(self, kind: Kind, outgoing: Outgoing) -> bool:
        """Return whether a message would only queue behind a frame that is in flight. Thread-safe.

        A caller on another thread then need not wake the loop. The loop collects the mailbox when the reply to that
        frame arrives, and at every sweep until then.
        """
        shards = self.routes.topics.get(outgoing.topic)
        if not shards or shards.count(shards[0]) < len(shards):
            return False
        return not outgoing.request_id and len(outgoing.record) <= SMALL_BYTES and self._awaits_reply(shards[0], kind)

    def would_linger(self, handle: HalfHandle) -> bool:
        """Return whether `decide_soon` would only hold the decision for the next frame of messages. Thread-safe."""
        linger = self._lingers.get(handle.shard)
        return linger is not None and linger.expects_frame and self._awaits_reply(handle.shard, "prepare")

    def _awaits_reply(self, shard: int, kind: Kind) -> bool:
        accumulator = self._accumulators.get((shard, kind))
        return accumulator is not None and accumulator.awaits_reply and not self.closed

    def is_open(self, identity: str) -> bool:
        """Return whether this process has yet to decide the transaction."""
        return identity in self.open_ids or identity in self.ownerships

    async def decide(self, handle: HalfHandle, commit: bool, timeout_s: float) -> None:
        """Commit or roll back. Raises AlreadyDecided if it was decided the other way, and other TallyErrors."""
        # Keep the future out of a local variable. It would form a reference cycle with its exception, and so keep the
        # caller's ownership alive.
        await self._decide_now(self._decision(handle, commit, self.loop.time() + timeout_s))

    def _decide_now(self, item: Item) -> asyncio.Future[None]:
        if item.handle.shard in self._lingers:
            self._lingers[item.handle.shard].release()
        self._add(self._accumulator(item.handle.shard, "decide"), item)
        return item.future

    def decide_soon(self, handles: Sequence[HalfHandle], *, commit: bool) -> list[asyncio.Future[Any]]:
        """Send decisions without waiting, with the next frame if one is expected. The check resolves lost ones."""
        deadline = self.loop.time() + self.settings.timeout_s
        futures = []
        for handle in handles:
            item = self._decision(handle, commit, deadline)
            item.future.add_done_callback(functools.partial(answers.log_decision, handle))
            self.undecided.sent(handle, commit, item.future)
            self._linger(handle.shard).add(item)
            self._sweep_soon()
            futures.append(item.future)
        return futures

    def _abandon(self, item: Item) -> None:
        """Roll back a cancelled caller's half message once it is stored. It would hold up its key until a check."""
        if not hasattr(item, "handle"):
            item.on_stored = self._abandon
        elif not self.closed:
            self.decide_soon([item.handle], commit=False)

    def _decision(self, handle: HalfHandle, commit: bool, deadline: float) -> Item:
        self._check_open()
        item = Item(self.loop.create_future(), deadline)
        item.handle = handle
        item.commit = commit
        return item

    def _linger(self, shard: int) -> DecisionLinger:
        if shard not in self._lingers:
            prepares = self._accumulator(shard, "prepare")
            self._lingers[shard] = DecisionLinger(self.loop, self._accumulator(shard, "decide"), lambda: bool(prepares))
        return self._lingers[shard]

    def _release_decisions(self) -> None:
        for linger in self._lingers.values():
            linger.release()

    async def _store(self, kind: Kind, outgoing: Outgoing, deadline: float, open_ids: OpenIds | None) -> Any:  # noqa: ANN401 - a receipt or a handle
        if not outgoing.key and outgoing.topic in self.routes.ordered_by_key:
            await self.routes.confirm_key_order(outgoing.topic, deadline)
        self._check_open()
        item = Item(self.loop.create_future(), deadline)
        item.outgoing = outgoing
        size = item.size
        shards = self.routes.topics.get(outgoing.topic)
        is_half_full = 2 * self._held_items >= HELD_ITEMS_MAX or 2 * (self._held_bytes + size) > HELD_BYTES_MAX
        if shards is None or is_half_full or self._admission.queues:
            shards = await self._admit(item)
        if not outgoing.key and outgoing.topic in self.routes.ordered_by_key:
            # Reject it here, or the broker would reject the whole frame.
            raise refusal_error(Error.KEY_MISSING)
        item.open_ids = open_ids
        self._held_items += 1
        self._held_bytes += size
        try:
            self._place(kind, item, shards)
            return await item.future
        except BaseException as error:
            if open_ids is not None:
                open_ids.discard(item.id)
                if isinstance(error, asyncio.CancelledError):
                    self._abandon(item)
            raise
        finally:
            # A frame that outlives this call must not keep the ownership alive.
            item.open_ids = None
            self._held_items -= 1
            self._held_bytes -= size
            self._wake_waiter()

    async def _admit(self, item: Item) -> tuple[int, ...]:
        """Wait for the topic's route, for the key's earlier messages, and for space in the send buffer.

        The caller must then place the item without awaiting, or a later message of the key could overtake it.
        """
        topic = item.outgoing.topic
        with self._admission.queued(item.outgoing) as is_first:
            shards = await self.routes.queue_shards(topic, item.deadline)
            if not is_first.is_set():
                try:
                    async with asyncio.timeout_at(item.deadline):
                        await is_first.wait()
                except TimeoutError:
                    raise Unavailable("An earlier message of its key could not be sent until the timeout.") from None
            self._check_open()
            if 2 * self._held_items >= HELD_ITEMS_MAX or 2 * (self._held_bytes + item.size) > HELD_BYTES_MAX:
                self._reject_if_on_hold(topic)
                if self._is_full():
                    await self._wait_for_space(item.deadline)
                    self._reject_if_on_hold(topic)
        return self.routes.topics.get(topic, shards)

    def _reject_if_on_hold(self, topic: str) -> None:
        """Fail a message whose topic the broker has told to wait. Called once the send buffer is half full.

        This keeps the other half of the buffer free for the topics that can be sent.
        """
        for accumulator in self._accumulators.values():
            if topic in accumulator.holds:
                raise copy_of(accumulator.holds[topic].error)

    def _is_full(self) -> bool:
        return self._held_items >= HELD_ITEMS_MAX or self._held_bytes >= HELD_BYTES_MAX

    async def _wait_for_space(self, deadline: float) -> None:
        while self._is_full():
            waiter: asyncio.Future[None] = self.loop.create_future()
            self._waiting.append(waiter)
            try:
                async with asyncio.timeout_at(deadline):
                    await waiter
            except TimeoutError:
                raise Unavailable("The client's send buffer stayed full until the timeout.") from None
            finally:
                # After this caller has been counted or has left, there may be space for the next one too.
                self.loop.call_soon(self._wake_waiter)
            self._check_open()

    def _wake_waiter(self) -> None:
        while self._waiting and (self.closed or not self._is_full()):
            waiter = self._waiting.popleft()
            if not waiter.done():
                waiter.set_result(None)
                return

    def _place(self, kind: Kind, item: Item, shards: tuple[int, ...]) -> None:
        accumulator = self._accumulator(self._choose_queue(item, shards), kind)
        if kind == "idempotent":
            # An idempotent message shares its frame with no other, so waiting for a batch would gain nothing.
            self._send_now(Frame(accumulator, [item]))
        else:
            self._add(accumulator, item)

    def _send_now(self, frame: Frame) -> None:
        """Send a frame that bypasses its accumulator's queue and window."""
        frame.accumulator.in_flight.add(frame)
        self._send_new(frame)
        self._sweep_soon()

    def _sweep_soon(self) -> None:
        if self._sweep is None:
            self._sweep = self.loop.call_later(SWEEP_S, self._sweep_once)

    def _choose_queue(self, item: Item, shards: tuple[int, ...]) -> int:
        """Assign the item to a queue and return that queue's shard."""
        outgoing = item.outgoing
        item.queue_count = len(shards)
        if outgoing.request_id:
            first_count = self.routes.first_counts.get(outgoing.topic, 0)
            item.queue = queue_of_request(outgoing.topic, outgoing.key, outgoing.request_id, shards, first_count)
        elif outgoing.key:
            item.queue = queue_of_key(outgoing.key, len(shards))
        else:
            item.queue = self._keyless.choose(outgoing.topic, shards)
        return shards[item.queue]

    async def make_item(self, outgoing: Outgoing, deadline: float) -> tuple[int, Item]:
        """Return the shard and the item of a message, for `send_cross_shard`. Raises TallyError."""
        if not outgoing.key and outgoing.topic in self.routes.ordered_by_key:
            await self.routes.confirm_key_order(outgoing.topic, deadline)
        self._check_open()
        shards = await self.routes.queue_shards(outgoing.topic, deadline)
        if not outgoing.key and outgoing.topic in self.routes.ordered_by_key:
            raise refusal_error(Error.KEY_MISSING)
        item = Item(self.loop.create_future(), deadline)
        item.outgoing = outgoing
        return self._choose_queue(item, shards), item

    async def send_cross_shard(self, shard: int, items: list[Item], cross_shard: CrossShardRole) -> list[HalfHandle]:
        """Send items of one shard as their own frame of a cross-shard transaction. Raises TallyError."""
        self._check_open()
        size = sum(item.size for item in items)
        if self._held_items >= HELD_ITEMS_MAX or self._held_bytes + size > HELD_BYTES_MAX:
            await self._wait_for_space(items[0].deadline)
        self._held_items += len(items)
        self._held_bytes += size
        accumulator = self._accumulator(shard, "prepare")
        frame = Frame(accumulator, items)
        frame.cross_shard = cross_shard
        try:
            self._send_now(frame)
            handles = await asyncio.gather(*(item.future for item in items))
        finally:
            for item in items:
                item.open_ids = None
            self._held_items -= len(items)
            self._held_bytes -= size
            self._wake_waiter()
        return handles

    async def ship(self, shard: int, items: list[Item], shipment: frames_pb2.Shipment) -> None:
        """Publish an outbox shipment as a frame of its own. The outbox shipper bounds its size. Raises TallyError."""
        self._check_open()
        stored = self.loop.create_future()
        for item in items:
            item.future = stored
        frame = Frame(self._accumulator(shard, "publish"), items)
        frame.shipment = shipment
        self._send_now(frame)
        await stored

    def _accumulator(self, shard: int, kind: Kind) -> BatchAccumulator:
        accumulator = self._accumulators.get((shard, kind))
        if accumulator is None:
            accumulator = BatchAccumulator(shard, kind, self.loop, self._send_new, self.cluster.mailbox.open)
            self._accumulators[shard, kind] = accumulator
        return accumulator

    def _add(self, accumulator: BatchAccumulator, item: Item) -> None:
        accumulator.add(item)
        if self._sweep is None:
            self._sweep = self.loop.call_later(SWEEP_S, self._sweep_once)

    def _send_new(self, frame: Frame) -> None:
        """Assign a frame its identity, encode it and send it."""
        if frame.kind != "decide" and frame.accumulator.shard in self._lingers and self.settings.transport.lingers:
            self._lingers[frame.accumulator.shard].before_frame()
        self.frames_sent += 1
        frame.correlation = self.frames_sent
        if frame.kind == "decide":
            encode_decisions(frame, self.settings.group)
        else:
            frame.clock_ahead_ms = self.routes.clock.ahead_ms
            if frame.cross_shard is None:
                frame.instance, frame.sequence = self.next_identity()
                deadline_ms = self.deadline_ms(frame.deadline)
            else:
                frame.instance, frame.sequence = frame.cross_shard.identity or self.next_identity()
                deadline_ms = frame.cross_shard.deadline_ms
            encode_messages(frame, self.settings.group, deadline_ms, self.settings.check_after_ms)
            for topic in {batch[0].outgoing.topic for batch in frame.batches}:
                self._keyless.frame_sent(topic)
        self._dispatcher.send(frame)

    def deadline_ms(self, deadline: float) -> int:
        """Convert a caller's deadline (loop time) to a frame deadline on the broker's clock."""
        ahead_s = min(deadline - self.loop.time() + CLOCK_MARGIN_S, DEADLINE_AHEAD_S_MAX)
        return self.routes.clock.deadline_ms(ahead_s)

    def next_identity(self) -> tuple[int, int]:
        """Return the instance id and sequence number for the next frame."""
        if self._sequence >= SEQUENCE_MAX:
            self.instance = _new_instance()
            self._sequence = 0
            self.on_new_instance()
        self._sequence += 1
        return self.instance, self._shuffle.of(self._sequence) if self._shuffle else self._sequence

    def _reroute(self, frame: Frame, name: str, error: TallyError) -> None:
        """Split or reroute a rejected frame, so that only the items at fault fail. None of it was stored."""
        # SEVERAL_SHARDS means that the topic was recreated on other shards. Send each queue separately until the routes
        # are refreshed.
        by_queue = name == Error.SEVERAL_SHARDS
        if by_queue:
            self.routes.refresh_soon(frame.topics)
        parts: dict[tuple[str, int], list[Item]] = {}
        for item in frame.items:
            # Drop items whose caller has given up.
            if not item.future.done():
                parts.setdefault((item.outgoing.topic, item.queue if by_queue else 0), []).append(item)
        for (topic, _), items in parts.items():
            if name in RESIZED and len(parts) == 1:
                self.routes.forget_topic(topic)
                task = asyncio.create_task(self._place_later(frame.kind, items, error))
                self._tasks.add(task)
                task.add_done_callback(functools.partial(self._placed, items))
            else:
                alone = Frame(frame.accumulator, items)
                frame.accumulator.park(alone)
                self._send_new(alone)

    async def _place_later(self, kind: Kind, items: list[Item], error: TallyError) -> None:
        deadline = max(item.deadline for item in items)
        try:
            shards = await self.routes.queue_shards(items[0].outgoing.topic, deadline)
        except TallyError as problem:
            answers.fail(items, problem)
            return
        if len(shards) == items[0].queue_count:
            # The route came from a node that lags behind the node that rejected the frame. Pause to avoid a busy loop.
            self.routes.refresh_soon([items[0].outgoing.topic])
            await asyncio.sleep(jitter(0.1))
        for item in items:
            if self.loop.time() >= item.deadline:
                answers.fail([item], error)
            elif not item.future.done():
                self._place(kind, item, self.routes.topics.get(item.outgoing.topic, shards))

    def _placed(self, items: list[Item], task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            answers.fail(items, ClosedError("The client was closed before this was sent."))
        elif task.exception() is not None:
            # The items are in no accumulator, so the timeout sweep would never fail them.
            answers.fail(items, Unavailable(f"The topic's route was not found: {task.exception()!r}"))

    def _sweep_once(self) -> None:
        """Fail expired items and check for stuck frames."""
        self.cluster.mailbox.open()
        now = self.loop.time()
        for accumulator in list(self._accumulators.values()):
            if late := accumulator.take_expired(now):
                message = (
                    f"It was not sent in time: the broker is slow or cannot be reached.{self.routes.connect_error}"
                )
                answers.fail(late, Unavailable(message))
            for frame in list(accumulator.in_flight):
                self._dispatcher.check_timeouts(frame, now)
        busy = any(linger.items for linger in self._lingers.values())
        busy = busy or any(accumulator or accumulator.in_flight for accumulator in self._accumulators.values())
        self._sweep = self.loop.call_later(SWEEP_S, self._sweep_once) if busy and not self.closed else None

    def _check_open(self) -> None:
        if self.closed:
            raise ClosedError("The client is closed.")

    @property
    def idle(self) -> bool:
        """Whether nothing is queued or in flight."""
        if self._tasks or any(linger.items for linger in self._lingers.values()):
            return False
        return all(accumulator.is_idle for accumulator in self._accumulators.values())

    async def flush(self, deadline: float) -> bool:
        """Return whether the broker has the decisions of all ended transactions by `deadline` (loop time)."""
        self._release_decisions()
        return await self.undecided.wait(deadline)

    async def drain(self, deadline: float) -> None:
        """Wait until the engine is idle, or until `deadline` (loop time)."""
        self._release_decisions()
        while not self.idle and not self.closed and self.loop.time() < deadline:  # noqa: ASYNC110 - polls only while closing
            await asyncio.sleep(0.01)

    async def close(self) -> None:
        """Fail everything queued or in flight, and end the streams. Idempotent."""
        if self.closed:
            return
        self.closed = True
        if self._sweep is not None:
            self._sweep.cancel()
        # No reply or sweep will collect the calls that wait in the mailbox. Start them, so that they fail.
        self.cluster.mailbox.open()
        self._release_decisions()
        for accumulator in self._accumulators.values():
            answers.fail(accumulator.take_all(), ClosedError("The client was closed before this was sent."))
            for frame in list(accumulator.in_flight):
                answers.fail(frame.items, close_error(frame))
        while self._waiting:
            self._wake_waiter()
        for task in self._tasks:
            # Cancel before the first await. Otherwise the task could queue items whose results are never delivered.
            task.cancel()
        await self._dispatcher.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _new_instance() -> int:
    return secrets.randbelow(2**64 - 1) + 1
