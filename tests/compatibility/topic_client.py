"""Uses the topics "plain", "ledger" and "jobs" through whichever SDK is on the path, while a test adds queues.

It prints "started", publishes until its stdin is closed and it uses all queues, and prints what it received as JSON.
"""

import asyncio
import json
import sys

from tallymq import AsyncTally

KEYS = [f"key-{number}" for number in range(24)]
STEPS_AFTER_CHANGE = 5
QUEUES = 4


async def main(url: str, group: str) -> None:
    seen: dict[str, list[tuple[str, int, int]]] = {"plain": [], "ledger": []}
    priorities: list[int] = []
    async with AsyncTally(url) as producer, AsyncTally(url) as worker:
        await asyncio.gather(*(producer.publish("jobs", "", priority=9 * (n % 20 == 19)) for n in range(200)))

        async def note(message):
            delivery = (message.key, message.json(), message.queue)
            # Delivery is at least once, so only the first one counts.
            if message.key.startswith(group) and delivery not in seen[message.topic]:
                seen[message.topic].append(delivery)

        async def work(message):
            priorities.append(message.priority)

        worker.consumer("plain", group=group)(note)
        worker.consumer("ledger", group=group, ordered="key")(note)
        worker.consumer("jobs", group=group)(work)
        await worker.start()
        print("started", flush=True)
        closed = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
        steps, left = 0, STEPS_AFTER_CHANGE
        while left:
            if closed.done():
                if left > 1 or all(len({queue for *_, queue in found}) == QUEUES for found in seen.values()):
                    left -= 1
                else:
                    # A route from a replica that lagged is corrected only by the node's next reminder, after 30 s.
                    await asyncio.sleep(0.5)
            await asyncio.gather(*(producer.publish(topic, steps, key=group + key) for topic in seen for key in KEYS))
            steps += 1
            while len(seen["ledger"]) < (steps - 2) * len(KEYS):  # noqa: ASYNC110 - keeps the backlog short
                await asyncio.sleep(0.02)
        while any(len(found) < steps * len(KEYS) for found in seen.values()):  # noqa: ASYNC110 - a test program
            await asyncio.sleep(0.05)
    print(json.dumps({"steps": steps, "seen": seen, "priorities": priorities}))


if __name__ == "__main__":
    asyncio.run(asyncio.wait_for(main(*sys.argv[1:]), 240))
