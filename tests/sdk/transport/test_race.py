"""Staggered attempts at several addresses."""

import asyncio

from tallymq._transport.dial import race
from tests.support.waiting import until


async def test_beside_three_silent_addresses_the_next_waits_for_the_late_head_start_or_a_failure():
    attempts = {}

    async def attempt(address):
        attempts[address] = asyncio.get_running_loop().create_future()
        return await attempts[address]

    racing = asyncio.create_task(race("abcde", attempt, head_start_s=0, late_head_start_s=3_600))
    await until(lambda: "c" in attempts)
    attempts["a"].set_exception(TimeoutError())
    await until(lambda: "d" in attempts)
    attempts["d"].set_result("answer")
    assert await racing == "answer"
    assert [*attempts] == ["a", "b", "c", "d"]
