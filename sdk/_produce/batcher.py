"""Batches concurrent callers into frames, because the broker's cost is mostly per frame.

A frame is one request to one shard. It carries many items, each of which is one caller's message or decision.

Each shard and frame kind has a batch accumulator. It sends at once when it has no frame in flight. Otherwise it
collects items until a reply arrives or a frame is full, with at most WINDOW frames in flight. An accumulator knows
nothing of streams: it passes each frame to `send`, and the dispatcher calls `finished` when the frame is done.

The broker stores frames in the order in which they arrive, and any frame may be rejected and retried by itself. So the
order of a key depends on this invariant: at most one frame in flight holds messages of that key.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

from tallymq._base.records import Outgoing, bits_of, message_id
from tallymq._transport.leaders import Wait
from tallymq.exceptions import TallyError
from tallymq.proto import frames_pb2, messaging_pb2

RECORDS_MAX = 1_024
RECORDS_FULL = 128
"""This many items count as a full frame. With many callers several frames are then in flight, so that the client and
the node work in parallel.
"""
BYTES_MAX = 256 * 1024
BATCHES_MAX = 256
SMALL_BYTES = BYTES_MAX // RECORDS_FULL
"""Messages up to this size reach RECORDS_FULL before they reach BYTES_MAX."""
WINDOW = 4
RETRY_MARGIN_S = 0.25
"""A retry with less time left could end in a timeout, which would turn a definite error into an unknown outcome."""

Kind = Literal["publish", "idempotent", "prepare", "decide"]
"""An "idempotent" frame publishes one message that has a request id."""


@dataclass(frozen=True, slots=True)
class HalfHandle:
    """Identifies a half message in a decision. `id` is both the transaction id and the message id."""

    id: str
    shard: int
    index: int
    batch: int
    bit: int
    instance: int
    sequence: int
    queue: int
    ids: tuple[str, ...] = ()
    """The ids of all messages in publishing order, if the transaction has several."""


@dataclass(frozen=True, slots=True)
class CrossShardRole:
    """A frame's role in a cross-shard transaction: a participant names its coordinator, which lists the participants.

    `deadline_ms` is the frame's deadline. `identity` is its instance and sequence, if they were chosen in advance.
    """

    deadline_ms: int
    identity: tuple[int, int] | None = None
    coordinator: messaging_pb2.Coordinator | None = None
    participants: tuple[messaging_pb2.Participant, ...] = ()


class OpenIds(Protocol):
    """The ids of the transactions that this process has yet to decide."""

    def add(self, identity: str, /) -> None:
        """Mark a transaction as open."""

    def discard(self, identity: str, /) -> None:
        """Remove a transaction, if present."""


@dataclass(slots=True, eq=False, repr=False)
class Item:
    """One caller's message or decision, with the future for its result. `deadline` is in loop time."""

    future: asyncio.Future[Any]
    deadline: float
    outgoing: Outgoing = field(init=False)
    queue: int = 0
    queue_count: int = 0
    position: int = 0
    id: str = ""
    open_ids: OpenIds | None = None
    """Where `id` is recorded as open before the frame is sent. The caller removes it."""
    handle: HalfHandle = field(init=False)
    on_stored: Callable[[Item], None] | None = None
    """Called if a half message is stored after its caller was cancelled."""
    commit: bool = False
    is_alone: bool = False
    """Whether the item needs a frame of its own, because a proxy has rejected a larger frame."""

    @property
    def size(self) -> int:
        """The number of bytes that the item counts towards frame and buffer limits."""
        return len(self.outgoing.record) + 16


class Frame:
    """One request to a shard. Retries send the same bytes. `deadline` is the latest of its items, in loop time."""

    def __init__(self, accumulator: BatchAccumulator, items: list[Item]) -> None:
        self.accumulator = accumulator
        self.kind = accumulator.kind
        self.items = items
        self.deadline = max(item.deadline for item in items)
        self.first_deadline = min(item.deadline for item in items)
        self.batches: list[list[Item]] = []
        self.correlation = 0
        self.instance = 0
        self.sequence = 0
        self.clock_ahead_ms = 0
        """The broker clock's offset when the frame's deadline was computed."""
        self.data = b""
        self.attempts = 0
        self.sent = False
        """Whether the frame has been written to a stream and is still unanswered."""
        self.maybe_stored = False
        """Whether an earlier attempt may have been stored."""
        self.problem: TallyError | None = None
        self.created_time = 0.0
        self.leaderless_lookups = 0
        """The shard's count of "no leader" replies when the frame was created."""
        self.sent_time = 0.0
        self.address = ""
        self.wait: Wait | None = None
        """The frame's pending wait: for its next retry or, while it is unanswered, for a new leader."""
        self.cross_shard: CrossShardRole | None = None
        self.shipment: frames_pb2.Shipment | None = None

    @property
    def is_divisible(self) -> bool:
        """Whether the engine may split or reroute the frame.

        An outbox shipment or a part of a cross-shard transaction may be changed only by the code that built it.
        """
        return self.cross_shard is None and self.shipment is None

    @property
    def topics(self) -> set[str]:
        """The topics of its messages, once it is encoded. Empty for decisions."""
        return set() if self.kind == "decide" else {batch[0].outgoing.topic for batch in self.batches}


class Hold:
    """The messages of a topic that wait until the retry time that the broker gave. `until` is in loop time."""

    def __init__(self, until: float, error: TallyError, fail: Callable[[list[Item], TallyError], None]) -> None:
        self.until = until
        self.error = error
        self._fail = fail
        self.rejected: list[Item] = []
        self.unsent: list[Item] = []
        """The items that were never sent. They are newer than the items in `rejected`."""

    @property
    def is_awaited(self) -> bool:
        """Whether any caller still waits. Otherwise a closing client need not wait for the retry time."""
        return any(not item.future.done() for items in (self.rejected, self.unsent) for item in items)

    def add(self, item: Item, *, was_sent: bool) -> None:
        """Keep an item, or fail it now if its caller would time out first."""
        if item.deadline <= self.until + RETRY_MARGIN_S:
            self._fail([item], self.error)
        else:
            (self.rejected if was_sent else self.unsent).append(item)

    def take(self) -> list[Item]:
        """Remove and return the items, oldest first."""
        items, self.rejected, self.unsent = self.rejected + self.unsent, [], []
        return items


class BatchAccumulator:
    """Collects the items of one shard and kind into frames.

    It calls `collect` whenever a frame stops blocking the next one, so that the next frame includes the items that
    other threads have left in the mailbox meanwhile.
    """

    def __init__(
        self,
        shard: int,
        kind: Kind,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[Frame], None],
        collect: Callable[[], None] = lambda: None,
    ) -> None:
        self.shard = shard
        self.kind = kind
        self._loop = loop
        self._send = send
        self._collect = collect
        self._pending: deque[Item] = deque()
        self._pending_bytes = 0
        self._scheduled = False
        self.in_flight: set[Frame] = set()
        self._parked: set[Frame] = set()
        """The in-flight frames that do not count against the window, and block only messages of their own topics."""
        self._blocked: list[Item] = []
        """The messages that wait behind parked frames. They are older than all pending items."""
        self.holds: dict[str, Hold] = {}
        """The topics that are shed, throttled or paused on this shard."""
        self.first_deadline = float("inf")
        """A lower bound on the deadlines of the pending items."""

    def add(self, item: Item) -> None:
        """Queue an item, and schedule a flush if nothing blocks it or a frame is full."""
        self._pending.append(item)
        if self.kind != "decide":
            self._pending_bytes += item.size
        self.first_deadline = min(self.first_deadline, item.deadline)
        # `_window_used` is inlined here to save a call per message.
        if not self._scheduled and (len(self.in_flight) == len(self._parked) or self._is_full()):
            self._scheduled = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send as many frames as the window allows."""
        self._scheduled = True
        try:
            while self._pending and self._window_used < WINDOW and (not self._window_used or self._is_full()):
                if not (items := self._cut()):
                    break
                frame = Frame(self, items)
                self.in_flight.add(frame)
                self._send(frame)
        finally:
            self._scheduled = False

    @property
    def awaits_reply(self) -> bool:
        """Whether a frame in flight holds further items back until they fill a frame. Thread-safe."""
        return self._window_used > 0

    @property
    def is_idle(self) -> bool:
        """Whether the accumulator has no items.

        The places are tested in the order in which items move through them, so that a caller on another thread cannot
        miss an item.
        """
        return not (len(self) or self._scheduled or self.in_flight)

    def finished(self, frame: Frame) -> None:
        """Remove a frame that was answered or abandoned, and release the items behind it."""
        self.in_flight.discard(frame)
        if frame in self._parked:
            self._parked.discard(frame)
            self._unblock()
        self._collect()
        self._flush_soon()

    def park(self, frame: Frame) -> None:
        """Make a frame block only messages of its own topics, which must not overtake it.

        An indivisible frame blocks nothing: the code that built it waits for its reply before sending the next.
        """
        self.in_flight.add(frame)
        self._parked.add(frame)
        self._collect()
        self._flush_soon()

    def hold(self, topic: str, hold: Hold, items: list[Item]) -> None:
        """Take back a rejected frame's items. Those of `topic` wait, and the others are sent again at once."""
        if topic not in self.holds:
            self.holds[topic] = hold
            self._loop.call_at(hold.until, self._release, topic)
        for item in items:
            if item.outgoing.topic == topic:
                self.holds[topic].add(item, was_sent=True)
        self._put_back([item for item in items if item.outgoing.topic != topic])

    def split(self, frame: Frame) -> None:
        """Take back the items of a frame that was too large, to send each in a frame of its own."""
        for item in frame.items:
            item.is_alone = True
        self._put_back(frame.items)

    def _release(self, topic: str) -> None:
        self._put_back(self.holds.pop(topic).take())

    def _put_back(self, items: list[Item]) -> None:
        self._unblock()
        self._pending.extendleft(reversed(items))
        self._pending_bytes += sum(item.size for item in items)
        self.first_deadline = min([self.first_deadline, *(item.deadline for item in items)])
        self._flush_soon()

    @property
    def _window_used(self) -> int:
        """The number of in-flight frames that count against the window."""
        return len(self.in_flight) - len(self._parked)

    def _flush_soon(self) -> None:
        if self._pending and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self.flush)

    def _unblock(self) -> None:
        """Move the blocked messages back to the front of the queue. `_cut` blocks them again if needed."""
        self._pending.extendleft(reversed(self._blocked))
        self._pending_bytes += sum(item.size for item in self._blocked)
        self._blocked.clear()

    def take_expired(self, now: float) -> list[Item]:
        """Remove and return the pending items whose deadline has passed."""
        if now < self.first_deadline:
            return []
        self._unblock()
        late = [item for item in self._pending if item.deadline <= now]
        self._pending = deque(item for item in self._pending if item.deadline > now)
        self._pending_bytes = sum(item.size for item in self._pending) if self.kind != "decide" else 0
        self.first_deadline = min((item.deadline for item in self._pending), default=float("inf"))
        return late

    def take_topic(self, topic: str) -> list[Item]:
        """Remove and return the pending messages of a topic."""
        self._unblock()
        taken = [item for item in self._pending if item.outgoing.topic == topic]
        self._pending = deque(item for item in self._pending if item.outgoing.topic != topic)
        self._pending_bytes -= sum(item.size for item in taken)
        return self.holds[topic].take() + taken if topic in self.holds else taken

    def take_all(self) -> list[Item]:
        """Remove and return everything pending."""
        self._unblock()
        items = [item for hold in self.holds.values() for item in hold.take()] + list(self._pending)
        self._pending.clear()
        self._pending_bytes = 0
        return items

    def __len__(self) -> int:
        held = sum(len(hold.rejected) + len(hold.unsent) for hold in self.holds.values() if hold.is_awaited)
        return len(self._pending) + len(self._blocked) + held

    def _is_full(self) -> bool:
        return self._pending_bytes >= BYTES_MAX or len(self._pending) >= RECORDS_FULL

    def _cut(self) -> list[Item]:
        """Take the items of the next frame. It ends before a message whose key is in flight, and so may be empty."""
        items: list[Item] = []
        size = 0
        places = set()
        blocked_topics = {topic for frame in self._parked if frame.is_divisible for topic in frame.topics}
        busy_keys = self._keys_in_flight() if self.in_flight and self.kind != "decide" else None
        count_max = min(RECORDS_MAX, max(RECORDS_FULL, len(self._pending) // 2))
        while self._pending and len(items) < count_max:
            item = self._pending[0]
            if item.future.done():
                # Its caller was cancelled or timed out.
                self._drop_first(item)
                continue
            if busy_keys and (item.outgoing.topic, item.outgoing.key) in busy_keys:
                break
            # Test this before the holds. A hold would otherwise release the message ahead of the items of a parked
            # frame, which are older.
            if blocked_topics and item.outgoing.topic in blocked_topics:
                self._drop_first(item)
                self._blocked.append(item)
                continue
            if self.holds and item.outgoing.topic in self.holds:
                self._drop_first(item)
                self.holds[item.outgoing.topic].add(item, was_sent=False)
                continue
            if self.kind != "decide":
                places.add((item.outgoing.topic, item.queue, item.queue_count))
                size += item.size
                if items and (size > BYTES_MAX or len(places) > BATCHES_MAX or item.is_alone or items[0].is_alone):
                    break
            self._drop_first(item)
            items.append(item)
        return items

    def _keys_in_flight(self) -> set[tuple[str, bytes]]:
        """Return the (topic, key) pairs of the batched frames in flight. Parked frames block whole topics instead."""
        frames = [frame for frame in self.in_flight - self._parked if frame.is_divisible]
        return {(item.outgoing.topic, item.outgoing.key) for each in frames for item in each.items if item.outgoing.key}

    def _drop_first(self, item: Item) -> None:
        self._pending.popleft()
        if self.kind != "decide":
            self._pending_bytes -= item.size


def cut_frames(items: Sequence[Item]) -> list[list[Item]]:
    """Split the items of one shard into frames, keeping their order."""
    frames: list[list[Item]] = [[]]
    size, places = 0, set[tuple[str, int]]()
    for item in items:
        places.add((item.outgoing.topic, item.queue))
        size += item.size
        if frames[-1] and (size > BYTES_MAX or len(frames[-1]) >= RECORDS_MAX or len(places) > BATCHES_MAX):
            frames.append([])
            size, places = item.size, {(item.outgoing.topic, item.queue)}
        frames[-1].append(item)
    return frames


def encode_messages(frame: Frame, group: str, deadline_ms: int, check_after_ms: int) -> None:
    """Set the frame's `data` and `batches` and each item's position. Identity and correlation must already be set."""
    places: dict[tuple[str, int], list[Item]] = {}
    for item in frame.items:
        places.setdefault((item.outgoing.topic, item.queue), []).append(item)
    position = 0
    batches = []
    for (topic, queue), items in places.items():
        records = [item.outgoing.record for item in items]
        times = [item.outgoing.delivery_time_ms for item in items]
        header = messaging_pb2.BatchHeader(
            topic=topic,
            queue=queue,
            queue_count=items[0].queue_count,
            record_lengths=[len(record) for record in records],
            delivery_times_ms=times if any(times) else (),
        )
        raw = frames_pb2.RawRecordBatch(records=records).SerializeToString()
        batches.append(frames_pb2.Batch(header=header, records=raw))
        for item in items:
            item.position = position
            if item.open_ids is not None:
                item.open_ids.discard(item.id)
                item.id = message_id(frame.instance, frame.sequence, position)
                item.open_ids.add(item.id)
            position += 1
    frame.batches = list(places.values())
    identity = messaging_pb2.FrameIdentity(instance=frame.instance, sequence=frame.sequence, deadline_ms=deadline_ms)
    request = frames_pb2.ProduceRequest(correlation=frame.correlation)
    if frame.shipment is not None:
        request.publish.CopyFrom(
            frames_pb2.PublishRequest(identity=identity, producer_group=group, shipment=frame.shipment)
        )
        request.publish.shipment.batches.extend(batches)
    elif frame.kind == "publish":
        request.publish.CopyFrom(frames_pb2.PublishRequest(identity=identity, producer_group=group, batches=batches))
    elif frame.kind == "idempotent":
        only = frame.items[0].outgoing
        once = frames_pb2.IdempotentBatch(request_id=only.request_id, fingerprint=only.fingerprint, batch=batches[0])
        request.publish.CopyFrom(frames_pb2.PublishRequest(identity=identity, producer_group=group, idempotent=once))
    else:
        prepare = frames_pb2.PrepareRequest(
            identity=identity, producer_group=group, batches=batches, check_after_ms=check_after_ms
        )
        if frame.cross_shard is not None:
            _encode_role(prepare, frame.cross_shard)
        request.prepare.CopyFrom(prepare)
    frame.data = request.SerializeToString()


def _encode_role(prepare: frames_pb2.PrepareRequest, cross_shard: CrossShardRole) -> None:
    if cross_shard.coordinator is not None:
        prepare.coordinator.CopyFrom(cross_shard.coordinator)
        return
    prepare.participants.SetInParent()
    prepare.participants.halves.extend(cross_shard.participants)


def encode_decisions(frame: Frame, group: str) -> None:
    """Set the frame's `data` and `batches`. The items of one half batch become one decision with bit sets."""
    halves: dict[tuple[int, int, int, int], list[Item]] = {}
    for item in frame.items:
        handle = item.handle
        halves.setdefault((handle.index, handle.batch, handle.instance, handle.sequence), []).append(item)
    decisions = []
    for (index, batch, instance, sequence), items in halves.items():
        commit = roll_back = 0
        for item in items:
            if item.commit:
                commit |= 1 << item.handle.bit
            else:
                roll_back |= 1 << item.handle.bit
        # If two callers give opposite decisions at once, the commit wins and the other caller gets an error.
        roll_back &= ~commit
        decisions.append(
            messaging_pb2.Decision(
                shard=frame.accumulator.shard,
                index=index,
                batch=batch,
                instance=instance,
                sequence=sequence,
                commit_bits=bits_of(commit),
                roll_back_bits=bits_of(roll_back),
            )
        )
    frame.batches = list(halves.values())
    request = messaging_pb2.DecideRequest(producer_group=group, decisions=decisions)
    frame.data = frames_pb2.ProduceRequest(correlation=frame.correlation, decide=request).SerializeToString()
