"""Queries several shards concurrently, and tolerates those that fail."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard

CallsAt = Callable[[str, float], Callable[..., Awaitable[Any]]]
"""Returns the operations of a node, with a timeout (`Router.at`)."""


async def ask_each[Answer](
    ask: Callable[[Shard], Awaitable[Answer]], shards: Sequence[Shard]
) -> tuple[dict[int, Answer], dict[int, Refused]]:
    """Query shards concurrently. Return the answers and the errors, each by shard number and in the given order.

    An unresponsive node therefore costs one timeout, however many shards it leads.
    """

    async def asked(shard: Shard) -> Answer | Refused:
        try:
            return await ask(shard)
        except Refused as refused:
            return refused

    answers: dict[int, Answer] = {}
    refused: dict[int, Refused] = {}
    for shard, answer in zip(shards, await asyncio.gather(*map(asked, shards)), strict=True):
        if isinstance(answer, Refused):
            refused[shard.number] = answer
        else:
            answers[shard.number] = answer
    return answers, refused
