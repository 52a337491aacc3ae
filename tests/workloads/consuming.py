"""A consumer that subscribes to every node, acknowledges most deliveries and records them in a history.

`python -m tests.workloads.consuming --addresses A,B,C --topic NAME --group NAME --name NAME --history FILE [--joins]
[--certificates FOLDER/NAME]`
"""

import argparse
import asyncio
import random
import secrets
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support.secure import channel_of_loop, parse
from tests.workloads.bodies import digest, id_of, now_us
from tests.workloads.generator import REAL, Handling, Steps
from tests.workloads.history import Acknowledge, Deliver, Outcome, Record
from tests.workloads.orders import Orders
from tests.workloads.recorder import Recorder

LEASE_MS = 8_000
CREDIT_RECORDS = 256
CREDIT_BYTES = 16 << 20
RETRY_DELAY_MS = 200
RANGES_MAX = 64
"""The most ranges in one acknowledgement."""
PAUSE_S = 0.2
OPTIONS = [("grpc.keepalive_time_ms", 5_000), ("grpc.keepalive_timeout_ms", 5_000),
           ("grpc.max_reconnect_backoff_ms", 500)]  # fmt: skip


@dataclass(frozen=True)
class Options:
    """The command-line options."""

    addresses: str
    topic: str
    group: str
    name: str
    history: Path
    joins: bool
    """Whether to batch a queue's acknowledgements while one is in flight, as real clients do, or send each separately.
    """
    certificates: str


@dataclass
class Pending:
    """A delivery whose acknowledgement has no response yet."""

    began_us: int
    delivery: messaging_pb2.Delivery


class Stream:
    """One subscription stream."""

    def __init__(self, options: Options, recorder: Recorder, client: str, steps: Steps) -> None:
        self.options = options
        self.recorder = recorder
        self.client = client
        self.steps = steps
        self.outgoing: asyncio.Queue[messaging_pb2.SubscribeRequest] = asyncio.Queue()
        self.pending: dict[int, list[Pending]] = {}
        self.done: defaultdict[int, list[Pending]] = defaultdict(list)
        self.busy: set[int] = set()
        self.grants: deque[list[int]] = deque()
        self.correlation = 0

    def start(self, consumer: int) -> None:
        """Send the start request and the initial credit."""
        begin = messaging_pb2.SubscribeStart(
            consumer_group=self.options.group,
            topic=self.options.topic,
            consumer=consumer,
            lease_ms=LEASE_MS,
            start_at=messaging_pb2.START_AT_EARLIEST,
            delivery_records_max=64,
        )
        self.outgoing.put_nowait(messaging_pb2.SubscribeRequest(start=begin))
        self.grant(CREDIT_RECORDS, CREDIT_BYTES)

    def grant(self, records: int, record_bytes: int) -> None:
        """Grant credit and record when it was granted."""
        self.grants.append([now_us(), records])
        credit = messaging_pb2.Credit(records=records, record_bytes=record_bytes)
        self.outgoing.put_nowait(messaging_pb2.SubscribeRequest(credit=credit))

    def granted_us(self, records: int) -> int:
        """Use up credit for `records` and return when it was granted, a lower bound on the time of their lease."""
        since = self.grants[0][0] if self.grants else now_us()
        while records > 0 and self.grants:
            taken = min(records, self.grants[0][1])
            records -= taken
            self.grants[0][1] -= taken
            if self.grants[0][1] == 0:
                self.grants.popleft()
        return since

    async def requests(self) -> AsyncIterator[messaging_pb2.SubscribeRequest]:
        """Yield the outgoing requests."""
        while True:
            yield await self.outgoing.get()

    async def follow(self, stub: Any) -> None:  # grpc's stub for asyncio has no type of its own
        """Handle replies until the stream ends or fails."""
        try:
            async for reply in stub.Subscribe(self.requests()):
                kind = reply.WhichOneof("reply")
                if kind == "delivery":
                    self.take(reply.delivery)
                elif reply.correlation in self.pending:
                    if kind == "lease":
                        done = [result == messaging_pb2.LEASE_RESULT_OK for result in reply.lease.results]
                        outcomes = [Outcome.OK if each else Outcome.REFUSED for each in done]
                    else:
                        outcome = Outcome.REFUSED if reply.refusal.definite else Outcome.UNKNOWN
                        outcomes = [outcome] * len(self.pending[reply.correlation])
                    self.answered(reply.correlation, outcomes)
        finally:
            for those in self.pending.values():
                self.note(those, [Outcome.UNKNOWN] * len(those))
            self.pending.clear()

    def take(self, delivery: messaging_pb2.Delivery) -> None:
        """Record a delivery, then acknowledge, extend, nack or ignore it."""
        since, at = self.granted_us(delivery.count), now_us()
        records = tuple(
            Record(delivery.first_offset + place, id_of(record.body), digest(record.body), delivery.attempt)
            for place, record in enumerate(delivery.records.records)
        )
        options = self.options
        self.recorder.note(
            Deliver(self.client, since, at, options.group, delivery.topic, delivery.queue, records, delivery.lease)
        )
        self.grant(delivery.count, sum(record.ByteSize() + 8 for record in delivery.records.records))
        handling = self.steps.handling()
        if handling is Handling.LATE:
            return
        if handling is Handling.SENT_BACK:
            self.send_back(delivery)
            return
        if handling is Handling.EXTENDED:
            self.extend(delivery)
        self.done[delivery.queue].append(Pending(now_us(), delivery))
        if not (self.options.joins and delivery.queue in self.busy):
            self.acknowledge(delivery.queue)

    def request(self) -> messaging_pb2.SubscribeRequest:
        """Create a request with a new correlation ID."""
        self.correlation += 1
        return messaging_pb2.SubscribeRequest(correlation=self.correlation)

    def send_back(self, delivery: messaging_pb2.Delivery) -> None:
        """Nack a delivery so that it is redelivered."""
        request = self.request()
        request.negative_acknowledge.consumer_group = self.options.group
        request.negative_acknowledge.ranges.append(leased(delivery))
        request.negative_acknowledge.delay_ms = RETRY_DELAY_MS
        request.negative_acknowledge.reason = "as the workload chose"
        self.outgoing.put_nowait(request)

    def extend(self, delivery: messaging_pb2.Delivery) -> None:
        """Extend a delivery's lease."""
        request = self.request()
        request.extend.consumer_group = self.options.group
        request.extend.ranges.append(leased(delivery))
        request.extend.lease_ms = LEASE_MS
        self.outgoing.put_nowait(request)

    def acknowledge(self, queue: int) -> None:
        """Acknowledge up to RANGES_MAX processed deliveries of a queue."""
        those, self.done[queue] = self.done[queue][:RANGES_MAX], self.done[queue][RANGES_MAX:]
        request = self.request()
        request.acknowledge.consumer_group = self.options.group
        request.acknowledge.ranges.extend(leased(each.delivery) for each in those)
        self.pending[request.correlation] = those
        self.busy.add(queue)
        self.outgoing.put_nowait(request)

    def answered(self, correlation: int, outcomes: Sequence[Outcome]) -> None:
        """Record the response to an acknowledgement and send the next one."""
        those = self.pending.pop(correlation)
        self.note(those, outcomes)
        queue = those[0].delivery.queue
        self.busy.discard(queue)
        if self.done[queue]:
            self.acknowledge(queue)

    def note(self, those: Sequence[Pending], outcomes: Sequence[Outcome]) -> None:
        """Record the outcomes of acknowledgements."""
        for each, outcome in zip(those, outcomes, strict=True):
            delivery = each.delivery
            offsets = tuple(range(delivery.first_offset, delivery.first_offset + delivery.count))
            self.recorder.note(
                Acknowledge(
                    self.client, each.began_us, now_us(), outcome, self.options.group, delivery.topic, delivery.queue,
                    offsets,
                )
            )  # fmt: skip


def leased(delivery: messaging_pb2.Delivery) -> messaging_pb2.LeasedRange:
    """Return the leased range of a delivery."""
    return messaging_pb2.LeasedRange(
        topic=delivery.topic,
        queue=delivery.queue,
        lease=delivery.lease,
        first_offset=delivery.first_offset,
        count=delivery.count,
    )


async def follow(options: Options, recorder: Recorder, address: str, consumer: int) -> None:
    """Keep subscribing to one node. Each stream is a separate client, because order holds only within a stream."""
    steps = Steps(REAL, random.Random(f"{options.name}{address}"))
    number = 0
    while True:
        number += 1
        async with channel_of_loop(address, parse(options.certificates), OPTIONS) as channel:
            stream = Stream(options, recorder, f"{options.name}@{address}#{number}", steps)
            stream.start(consumer)
            try:
                await stream.follow(messaging_pb2_grpc.MessagingStub(channel))
            except grpc.aio.AioRpcError as error:
                if error.code() in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED):
                    raise
        await asyncio.sleep(PAUSE_S)


async def run(options: Options) -> None:
    """Consume until told to exit."""
    recorder = Recorder(options.history)
    orders = Orders()
    consumer = secrets.randbits(63) | 1

    def says() -> str:
        recorder.flush()
        return f"succeeded {recorder.succeeded}"

    telling = asyncio.create_task(orders.tell(says))
    tasks = [asyncio.create_task(follow(options, recorder, each, consumer)) for each in options.addresses.split(",")]
    ending = asyncio.create_task(orders.ended.wait())
    await asyncio.wait([ending, *tasks], return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        if task.done():
            task.result()
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await telling
    recorder.close()


def main() -> None:
    """Parse the arguments and run the workload."""
    parser = argparse.ArgumentParser(prog="python -m tests.workloads.consuming")
    for name in ("--addresses", "--topic", "--group", "--name"):
        parser.add_argument(name, required=True)
    parser.add_argument("--history", type=Path, required=True)
    parser.add_argument("--joins", action="store_true")
    parser.add_argument("--certificates", default="")
    asyncio.run(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
