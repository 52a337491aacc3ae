"""`tallymq cluster rebalance` adds no queues under remoting clients."""

import asyncio

from tallymq import Tally
from tallymq.cli.rebalance.reading import client_obstacle


async def test_a_connected_client_keeps_topics_from_growing(node, connect):
    def obstacle():
        with Tally(f"tally://{node.node.address}") as tally:
            return client_obstacle(tally.admin, "orders", ())

    assert await asyncio.to_thread(obstacle) == ""
    client = await connect()
    await client.beat()
    assert "remoting clients are connected" in await asyncio.to_thread(obstacle)
