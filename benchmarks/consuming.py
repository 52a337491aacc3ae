"""Consumer benchmarks: backlog throughput and the end-to-end latency of single messages."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import google_crc32c
import grpc

from benchmarks.frames import FrameMaker
from benchmarks.latency import Window
from benchmarks.routes import find_leaders, open_channel
from tallymq.proto import frames_pb2, messaging_pb2

CREDIT_RECORDS = 65_536
CREDIT_BYTES = 64 << 20
LEASE_MS = 60_000
WARM_UP_PART = 5
"""The first fifth of a backlog is warm-up. It is set by count, so the measured part is the same at any speed."""
# A run has stalled if no record arrives for this long.
STILL_S = 60.0


class Subscription:
    """A subscribe stream to one leader.

    Like the SDK, it keeps one acknowledgement per queue in flight, batches later deliveries into the next one, and
    renews credit when half of it is used.
    """

    def __init__(self, address: str, topic: str, group: str, earliest: bool) -> None:
        self._channel = open_channel(address)
        self._call = self._channel.stream_stream("/tallymq.v1.Messaging/Subscribe")()
        self._topic = topic
        self._group = group
        self._earliest = earliest
        self._under_way: set[int] = set()
        self._done: dict[int, list[messaging_pb2.LeasedRange]] = {}
        self._used = messaging_pb2.Credit()
        self._outgoing: asyncio.Queue[messaging_pb2.SubscribeRequest | None] = asyncio.Queue()
        self._writing = asyncio.create_task(self._write())

    def start(self) -> None:
        """Send the start request and the initial credit."""
        start = messaging_pb2.SubscribeStart(
            consumer_group=self._group,
            topic=self._topic,
            consumer=int.from_bytes(os.urandom(8), "little") | 1,
            lease_ms=LEASE_MS,
            start_at=messaging_pb2.START_AT_EARLIEST if self._earliest else messaging_pb2.START_AT_LATEST,
        )
        self._outgoing.put_nowait(messaging_pb2.SubscribeRequest(start=start))
        credit = messaging_pb2.Credit(records=CREDIT_RECORDS, record_bytes=CREDIT_BYTES)
        self._outgoing.put_nowait(messaging_pb2.SubscribeRequest(credit=credit))

    @property
    def is_settled(self) -> bool:
        """Whether no acknowledgement is in flight."""
        return not self._under_way

    async def replies(self) -> AsyncIterator[frames_pb2.Delivery | None]:
        """Each delivery, and None for each answer to an acknowledgement."""
        while (encoded := await self._call.read()) is not grpc.aio.EOF:
            reply = frames_pb2.SubscribeReply.FromString(encoded)
            if reply.HasField("refusal"):
                raise RuntimeError(f"{reply.refusal.code} {reply.refusal.name}: {reply.refusal.message}")
            if reply.HasField("lease"):
                self._under_way.remove(reply.correlation)
                self._acknowledge(reply.correlation)
                yield None
                continue
            delivery = reply.delivery
            if google_crc32c.value(delivery.records) != delivery.crc32c:
                raise RuntimeError(f"queue {delivery.queue} offset {delivery.first_offset}: wrong checksum")
            self._take(delivery)
            yield delivery

    def _take(self, delivery: frames_pb2.Delivery) -> None:
        leased = messaging_pb2.LeasedRange(
            topic=delivery.topic,
            queue=delivery.queue,
            lease=delivery.lease,
            first_offset=delivery.first_offset,
            count=delivery.count,
        )
        self._done.setdefault(delivery.queue, []).append(leased)
        self._acknowledge(delivery.queue)
        self._used.records += delivery.count
        self._used.record_bytes += len(delivery.records)
        if self._used.records >= CREDIT_RECORDS // 2 or self._used.record_bytes >= CREDIT_BYTES // 2:
            self._outgoing.put_nowait(messaging_pb2.SubscribeRequest(credit=self._used))
            self._used = messaging_pb2.Credit()

    def _acknowledge(self, queue: int) -> None:
        """Acknowledge a queue's deliveries. A request covers one shard, and the queue is its correlation ID."""
        if queue not in self._under_way and (ranges := self._done.pop(queue, [])):
            self._under_way.add(queue)
            request = messaging_pb2.AcknowledgeRequest(consumer_group=self._group, ranges=ranges)
            self._outgoing.put_nowait(messaging_pb2.SubscribeRequest(correlation=queue, acknowledge=request))

    async def close(self) -> None:
        """Ends the stream."""
        self._outgoing.put_nowait(None)
        await self._writing
        self._call.cancel()
        await self._channel.close()

    async def _write(self) -> None:
        while (request := await self._outgoing.get()) is not None:
            await self._call.write(request.SerializeToString())


async def subscribe(address: str, topic: str, group: str, earliest: bool) -> list[Subscription]:
    """One subscription to each node that leads a queue of the topic."""
    leaders = dict.fromkeys(await find_leaders(address, topic))
    return [Subscription(leader, topic, group, earliest) for leader in leaders]


async def consume(
    address: str, topic: str, records: int, body_bytes: int, announce: Callable[[str], float]
) -> dict[str, object]:
    """Consume and acknowledge a backlog of `records`. Raises TimeoutError if delivery stalls.

    Timing starts at the first delivery after the warm-up, which is itself not counted.
    """
    subscriptions = await subscribe(address, topic, f"bench-{os.urandom(4).hex()}", earliest=True)
    window, come = Window(), 0
    cpu = begin = 0.0

    def note(delivery: frames_pb2.Delivery) -> None:
        nonlocal come, cpu, begin
        if begin:
            window.note(delivery.count, delivery.count * body_bytes, None)
        elif come >= records // WARM_UP_PART:
            cpu, begin = time.process_time(), announce("begin")
        come += delivery.count

    readers, done = read_all(subscriptions, note, lambda: come >= records)
    await wait_for_all(readers, done, lambda: f"{come} of {records} records came")
    seconds, cpu = announce("end") - begin, time.process_time() - cpu
    await end_all(readers, subscriptions)
    return window.summary(seconds, cpu)


def read_all(
    subscriptions: list[Subscription], note: Callable[[frames_pb2.Delivery], None], is_all: Callable[[], bool]
) -> tuple[list[asyncio.Task[None]], asyncio.Event]:
    """Start the readers. The event is set once everything has arrived and been acknowledged."""
    done = asyncio.Event()

    async def read(subscription: Subscription) -> None:
        subscription.start()
        async for delivery in subscription.replies():
            if delivery is not None:
                note(delivery)
            if is_all() and all(each.is_settled for each in subscriptions):
                done.set()

    return [asyncio.create_task(read(subscription)) for subscription in subscriptions], done


async def wait_for_all(
    readers: list[asyncio.Task[None]], done: asyncio.Event, progress: Callable[[], str], still_s: float = STILL_S
) -> None:
    """Wait for `done` while `progress()` keeps changing. Raises a reader's exception, or TimeoutError."""
    stopped = asyncio.create_task(done.wait())
    ended: set[asyncio.Task[Any]] = set()
    before = None
    while not ended and (now := progress()) != before:
        before = now
        ended, _ = await asyncio.wait([stopped, *readers], timeout=still_s, return_when=asyncio.FIRST_COMPLETED)
    if stopped in ended:
        return
    stopped.cancel()
    for reader in ended:
        await reader
    raise TimeoutError(before)


async def end_all(readers: list[asyncio.Task[None]], subscriptions: list[Subscription]) -> None:
    """Close the streams and cancel their readers."""
    for subscription in subscriptions:
        await subscription.close()
    for reader in readers:
        reader.cancel()
    await asyncio.gather(*readers, return_exceptions=True)


async def end_to_end(
    address: str, topic: str, rate: float, warm_up_s: float, seconds: float, announce: Callable[[str], float]
) -> dict[str, object]:
    """Publish 1 KiB messages at `rate` to a dedicated topic, and time each from its scheduled start to its delivery.

    The warm-up, during which the group is created, is not counted. Raises TimeoutError if a message never arrives.
    """
    subscriptions = await subscribe(address, topic, f"bench-{os.urandom(4).hex()}", earliest=True)
    warm_up = int(rate * warm_up_s)
    count = warm_up + int(rate * seconds)
    due: dict[int, float] = {}
    window, come = Window(), 0
    cpu = begin = 0.0

    def note(delivery: frames_pb2.Delivery) -> None:
        nonlocal come
        arrived = time.perf_counter()
        for record in messaging_pb2.RecordBatch.FromString(delivery.records).records:
            number = int.from_bytes(record.body[:8], "big")
            taken = arrived - due.pop(number)
            come += 1
            if number >= warm_up:
                window.note(1, len(record.body), taken)

    readers, done = read_all(subscriptions, note, lambda: come == count)
    leaders = await find_leaders(address, topic)
    channels = {leader: open_channel(leader) for leader in dict.fromkeys(leaders)}
    calls = {leader: channel.stream_stream("/tallymq.v1.Messaging/Produce")() for leader, channel in channels.items()}
    drains = [asyncio.create_task(drain(call)) for call in calls.values()]
    first = time.perf_counter()
    for number in range(count):
        if number == warm_up:
            cpu, begin = time.process_time(), announce("begin")
        start = first + number / rate
        queue = number % len(leaders)
        frame = single(topic, queue, len(leaders), number)
        await asyncio.sleep(max(0.0, start - time.perf_counter()))
        due[number] = start
        await calls[leaders[queue]].write(frame)
    await wait_for_all(readers, done, lambda: f"{len(due)} messages never came")
    taken, cpu = announce("end") - begin, time.process_time() - cpu
    await end_all(readers, subscriptions)
    for call, drained in zip(calls.values(), drains, strict=True):
        await call.done_writing()
        await drained
    for channel in channels.values():
        await channel.close()
    return window.summary(taken, cpu)


async def drain(call: grpc.aio.StreamStreamCall[bytes, bytes]) -> None:
    """Read the replies of a produce stream. Raises RuntimeError at the first error."""
    while (encoded := await call.read()) is not grpc.aio.EOF:
        reply = messaging_pb2.ProduceReply.FromString(encoded)
        if reply.HasField("refusal"):
            raise RuntimeError(f"{reply.refusal.code} {reply.refusal.name}: {reply.refusal.message}")


def single(topic: str, queue: int, queue_count: int, number: int) -> bytes:
    """A publish frame of one message of 1 KiB that begins with its number."""
    body = number.to_bytes(8, "big") + bytes(1016)
    return FrameMaker(topic, queue, queue_count, [body], group="").publish(number + 1)
