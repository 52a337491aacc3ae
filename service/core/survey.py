"""Several shards asked at once: what they answer, and which of them cannot, for nobody leads them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core import leaderless
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard

Answer = TypeVar("Answer")


async def ask_each(
    ask: Callable[[Shard], Awaitable[Answer]], shards: Sequence[Shard]
) -> tuple[dict[int, Answer], dict[int, Refused]]:
    """Ask several shards at once; return the answers and the refusals, each by number and in the order of the shards.

    One that does not answer is waited for once, whatever it leads.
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


async def known(
    cluster: leaderless.ClusterView, ask: Callable[[Shard], Awaitable[Answer]], shards: Sequence[Shard]
) -> tuple[dict[int, Answer], list[int]]:
    """Ask several shards at once; return their answers by number, and which cannot answer, for nobody leads them.

    Raises Refused where one may answer if it is asked again. So it does without a leader of the metadata shard, which
    all nodes have: then it is this one that is cut off, and others know more.
    """
    answers, refused = await ask_each(ask, shards)
    led_by_nobody = cluster.leaderless.for_ms(leaderless.CHOSEN_MS) - {METADATA_SHARD}
    for number, refusal in refused.items():
        if number not in led_by_nobody:
            raise refusal
    return answers, [*refused]
