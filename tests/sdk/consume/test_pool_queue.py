"""The next free connection goes to the topic with the fewest running handlers."""

import asyncio

from tallymq._consume.pool_queue import PoolQueue
from tests.support.waiting import until


async def test_a_topic_overtakes_the_waiters_of_a_busier_one_and_a_cancelled_waiter_takes_no_place():
    queue = PoolQueue(lambda: 2)
    admitted = []
    may_end = asyncio.Semaphore(0)

    async def handle(topic):
        async with queue.turn(topic):
            admitted.append(topic)
            await may_end.acquire()

    tasks = [asyncio.create_task(handle(topic)) for topic in ("mail", "mail", "mail", "cancelled", "payment")]
    await until(lambda: admitted)
    tasks.pop(3).cancel()
    for _ in tasks:
        may_end.release()
    await asyncio.gather(*tasks)
    assert admitted == ["mail", "mail", "payment", "mail"]
