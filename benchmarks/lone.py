"""`python -m benchmarks.lone KIND URL TOPIC RATE SECONDS WARM_UP_S`: single messages from the SDK to its consumer.

KIND is `lone` for a publish, or `lone-half` for a prepare and a commit. A latency runs from the time at which a message
was due to its handler.
"""

import asyncio
import json
import struct
import sys
import time

from benchmarks.latency import Window
from tallymq import AsyncTally, Decision, HalfMessage, Message
from tallymq.cli.bench.load.pace import open_loop

BODY = struct.Struct("d1016x")
"""1 KiB that starts with the due time."""
IN_FLIGHT_MAX = 64
DELIVERY_S_MAX = 60.0


async def measure(kind: str, url: str, topic: str, rate: float, seconds: float, warm_up_s: float) -> dict[str, object]:
    """Return the summary that `benchmarks.measure` expects. Raises TimeoutError if a message does not arrive."""
    window, arrivals = Window(), dict[float, asyncio.Event]()
    async with AsyncTally(url, group=topic) as tally:

        @tally.consumer(topic, group=topic, start_at="earliest")
        async def handle(message: Message) -> None:
            (due,) = BODY.unpack(message.body)
            if (arrived := arrivals.pop(due, None)) is not None:
                window.note(1, BODY.size, time.perf_counter() - due)
                arrived.set()

        @tally.check(topic)
        async def check(_half: HalfMessage) -> Decision:
            return Decision.COMMIT

        async def send(due: float) -> None:
            arrived = arrivals[due] = asyncio.Event()
            if kind == "lone":
                await tally.publish(topic, BODY.pack(due))
            else:
                await (await tally.prepare(topic, BODY.pack(due))).commit()
            async with asyncio.timeout(DELIVERY_S_MAX):
                await arrived.wait()

        async def offer(for_s: float) -> int:
            end = time.perf_counter() + for_s
            unsent = await open_loop(rate, IN_FLIGHT_MAX, send, lambda: time.perf_counter() < end)
            return sum(count for _, count in unsent)

        await tally.start()
        await offer(warm_up_s)
        print("begin", flush=True)
        window, began, cpu_s = Window(), time.perf_counter(), time.process_time()
        unsent = await offer(seconds)
        print("end", flush=True)
        return {**window.summary(time.perf_counter() - began, time.process_time() - cpu_s), "unsent": unsent}


def main(kind: str, url: str, topic: str, *numbers: str) -> None:
    """Run the load and print its results."""
    print(json.dumps(asyncio.run(measure(kind, url, topic, *map(float, numbers)))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
