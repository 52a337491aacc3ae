"""How much is done in one turn of the loop."""

import asyncio
from collections.abc import Awaitable


async def most_in_one_turn(looked: list[int], work: Awaitable[object]) -> int:
    """The most that is looked at between two turns of others while `work` goes on."""
    working, most = asyncio.ensure_future(work), 0
    while not working.done():
        before = len(looked)
        await asyncio.sleep(0)
        most = max(most, len(looked) - before)
    await working
    return most
