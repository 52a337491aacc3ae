"""The operations of a load: publish, prepare and commit, or publish and receive."""

import asyncio
import os
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from itertools import cycle, islice

from tallymq.aio import AsyncTally
from tallymq.cli.bench.load.latency import Latencies
from tallymq.cli.bench.load.offer import FAILURES_MAX, GROUP, Offer
from tallymq.cli.bench.load.pace import closed_loop, open_loop
from tallymq.exceptions import TallyError
from tallymq.types import Decision, HalfMessage, Message

NUMBER_BYTES = 8
CONSUMER_CONCURRENCY = 64


@dataclass
class Found:
    """What was measured. `unsent`: due in an open loop, but never begun; they are among the latencies."""

    latencies: Latencies = field(default_factory=Latencies)
    failures: Counter[str] = field(default_factory=Counter)
    last_failure: str = ""
    operations: int = 0
    warm_up_operations: int = 0
    unsent: int = 0
    seconds: float = 0.0
    cpu_s: float = 0.0

    def to_json(self, body_bytes: int) -> dict[str, object]:
        """Return the result as `python -m tallymq.cli.bench.load` prints it."""
        return {
            "operations": self.operations,
            "warm_up_operations": self.warm_up_operations,
            "body_bytes": self.operations * body_bytes,
            "seconds": round(self.seconds, 6),
            "client_cpu_s": round(self.cpu_s, 3),
            "latencies_us": self.latencies.pairs(),
            "unsent": self.unsent,
            "failures": dict(self.failures),
            "last_failure": self.last_failure,
        }


class Load:
    """Offers load through AsyncTally. After `stop`, operations in flight finish and no new ones start."""

    def __init__(self, offer: Offer) -> None:
        self.offer = offer
        self.found = Found()
        self._stopped = False
        self._body = os.urandom(offer.body_bytes)
        self._number = 0
        self._expected: dict[bytes, asyncio.Future[None]] = {}
        self._clients = [self._new_client() for _ in range(offer.clients)]
        self._free = deque(islice(cycle(self._clients), offer.in_flight))
        """Each client, once for every further operation that it may have in flight."""

    def _new_client(self) -> AsyncTally:
        offer = self.offer
        tally = AsyncTally(
            offer.url,
            group=GROUP if offer.kind == "transactions" else "",
            timeout_s=offer.timeout_s,
            tls=offer.tls,
            client="tallymq-bench",
            cluster=offer.cluster,
            forwarding=offer.forwarding,
            credential_file=offer.credential_file,
        )
        if offer.kind == "transactions":
            tally.check(offer.topic)(_roll_back)
        if offer.kind == "end-to-end":
            register = tally.consumer(offer.topic, group=GROUP, concurrency=CONSUMER_CONCURRENCY)
            register(self._received)
        return tally

    def stop(self) -> None:
        """Start no more operations."""
        self._stopped = True

    async def run(self, announce: Callable[[str], None]) -> Found:
        """Warm up, measure, and return the result. `announce` is called when the measurement begins and ends.

        Raises TallyError if the broker cannot be used, or too many operations failed.
        """
        one = {"publish": self._publish, "transactions": self._transact, "end-to-end": self._publish_and_wait}[
            self.offer.kind
        ]
        async with AsyncExitStack() as stack:
            for tally in self._clients:
                await stack.enter_async_context(tally)
                await tally.start()
            await self._offer(one, self.offer.warm_up_s)
            self.found = Found(warm_up_operations=self.found.operations)
            cpu_s, began = time.process_time(), time.perf_counter()
            announce("begin")
            await self._offer(one, self.offer.seconds)
            self.found.seconds, self.found.cpu_s = time.perf_counter() - began, time.process_time() - cpu_s
            announce("end")
        return self.found

    async def _offer(self, one: Callable[[AsyncTally], Awaitable[None]], seconds: float) -> None:
        end = time.perf_counter() + seconds

        def wanted() -> bool:
            return not self._stopped and self.found.failures.total() < FAILURES_MAX and time.perf_counter() < end

        async def timed(due: float) -> None:
            tally = self._free.popleft()
            try:
                await one(tally)
            except TallyError as error:
                self.found.failures[error.name] += 1
                self.found.last_failure = str(error)
                return
            finally:
                self._free.append(tally)
            self.found.operations += 1
            self.found.latencies.note(time.perf_counter() - due)

        if self.offer.rate == 0:
            await closed_loop(self.offer.in_flight, timed, wanted)
            return
        for due, count in await open_loop(self.offer.rate, self.offer.in_flight, timed, wanted):
            # Their real latency would have been even higher.
            self.found.unsent += count
            self.found.latencies.note(time.perf_counter() - due, count)

    async def _publish(self, tally: AsyncTally) -> None:
        await tally.publish(self.offer.topic, self._body)

    async def _transact(self, tally: AsyncTally) -> None:
        half = await tally.prepare(self.offer.topic, self._body)
        await half.commit()

    async def _publish_and_wait(self, tally: AsyncTally) -> None:
        """Publish a message and wait until its consumer has it."""
        self._number += 1
        number = self._number.to_bytes(NUMBER_BYTES, "big")
        arrived = self._expected[number] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(self.offer.timeout_s):
                await tally.publish(self.offer.topic, number + self._body[NUMBER_BYTES:])
                await arrived
        except TimeoutError:
            raise NotDelivered(f"A message was not delivered within {self.offer.timeout_s:g} s.") from None
        finally:
            del self._expected[number]

    async def _received(self, message: Message) -> None:
        arrived = self._expected.get(message.body[:NUMBER_BYTES])
        # It may be a duplicate, or belong to an operation that timed out.
        if arrived is not None and not arrived.done():
            arrived.set_result(None)


class NotDelivered(TallyError):
    """A message was stored, and its consumer did not get it in time."""

    name = "NOT_DELIVERED"
    retryable = True


async def _roll_back(_half: HalfMessage) -> Decision:
    """Checks concern only half messages that their caller has abandoned."""
    return Decision.ROLLBACK
