"""Runs the independent transactions of one call, each to its own result."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from tallymq.proto.broker_logic.validation import check_items
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.tasks import Tasks

TRANSACTIONS_MAX = 128
STRAGGLER_WAIT_S = 0.25
"""How long the first success waits for the rest. It counts from then, so that a slow cluster still makes progress."""


async def run_batch[Item, Result](
    run: Callable[[Item], Awaitable[Result]], items: Sequence[Item]
) -> list[Result | Refused]:
    """Run all items concurrently, and return their results and errors in order. `run` must be safe to repeat."""
    check_items(len(items), 1, TRANSACTIONS_MAX, "transactions")
    too_slow = Refused(Error.OUTCOME_UNKNOWN, "its shard was slower than the others of the batch")
    results: list[Result | Refused] = [too_slow] * len(items)
    timeout = asyncio.timeout(None)

    async def run_one(number: int) -> None:
        try:
            results[number] = await run(items[number])
        except Exception as error:
            results[number] = refused = from_exception(error)
            if refused.name == Error.INTERNAL_ERROR:
                raise
        else:
            if timeout.when() is None:
                timeout.reschedule(asyncio.get_running_loop().time() + STRAGGLER_WAIT_S)

    with Tasks() as tasks, suppress(TimeoutError):
        async with timeout:
            await asyncio.gather(*[tasks.start(run_one(number)) for number in range(len(items))])
    return results
