"""Waiting until the shards show something: what is led elsewhere comes without a notice."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.peers.replica_queries import applied_index

WAIT_S_MAX = 30.0
WATCH_S = 0.02
HEAR_S_MAX = 0.25
"""Several times as long as a follower that was sent an entry is left without a word on it."""
ASK_S_MAX = 1.0
"""For a leader's answer: after so long a silence others stand for election."""


async def catch_up_with_leader(cluster: Cluster, shard: Shard) -> bool:
    """Wait until a follower's copy has applied what its leader had; return whether it is known to have.

    A follower hears later how far it may apply, and gets the entries later if it is spared: the question ends that.
    Where the leader does not answer, the copy is to apply what it holds. `ASK_S_MAX` and `HEAR_S_MAX` bound the wait.
    """
    try:
        async with asyncio.timeout(ASK_S_MAX):
            leader_index = await cluster.ask_leader(applied_index, shard)
    except (Refused, TimeoutError):
        held_index = shard.last_index
        # What is withdrawn meanwhile will never be applied.
        await _wait_until_applied(shard, lambda: min(held_index, shard.last_index))
        return False
    return await _wait_until_applied(shard, lambda: leader_index)


async def _wait_until_applied(shard: Shard, index: Callable[[], int]) -> bool:
    async def has_applied() -> bool:
        return shard.applied_index >= index()

    return await comes_true(has_applied, HEAR_S_MAX)


async def wait_until(is_so: Callable[[], Awaitable[bool]]) -> None:
    """Return once it is so; raises Refused TIMED_OUT after `WAIT_S_MAX`."""

    async def is_seen() -> bool:
        try:
            return await is_so()
        except Refused as refused:
            if not refused.row.retryable:
                raise
            # What is waited for was begun: that a shard is handed over, or has too much to do, takes nothing back.
            return False

    if not await comes_true(is_seen, WAIT_S_MAX):
        raise Refused("TIMED_OUT")


async def comes_true(is_so: Callable[[], Awaitable[bool]], seconds_max: float = HEAR_S_MAX) -> bool:
    """Return whether it is so, or becomes so in time: a copy may be about to show it. Raises what `is_so` does."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    while not await is_so():
        waited_s = loop.time() - began_s
        if waited_s >= seconds_max:
            return False
        # What takes long is looked at less often: other nodes may have to be asked.
        await asyncio.sleep(max(WATCH_S, waited_s / 10))
    return True
