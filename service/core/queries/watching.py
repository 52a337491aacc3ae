"""Polls for conditions on shards. Changes on a shard that another node leads cause no local notification."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import applied_index
from tallymq.service.core.shares.time_slices import answer_of

WAIT_S_MAX = 30.0
POLL_S = 0.02
APPLY_S_MAX = 0.25
"""How long to wait for a follower to apply: several times the delay with which it learns a new commit index."""
CATCH_UP_S_MAX = 1.0
"""How long to wait for a follower that is known to be behind its leader. The wait may include a sync."""
LEADER_REPLY_S_MAX = 1.0
"""How long to wait for the leader's reply. After such a silence the followers start an election."""


async def catch_up_with_leader(cluster: Cluster, shard: Shard) -> bool:
    """Wait until the local follower has reached its leader's applied index; return whether it is known to have.

    A follower learns the commit index late, and a deferred follower also gets entries late; the query ends both delays.
    If the leader does not reply, wait for the entries that the follower already has. Every wait is bounded.
    """
    try:
        async with asyncio.timeout(LEADER_REPLY_S_MAX):
            leader_index = await cluster.ask_leader(applied_index, shard)
    except Refused, TimeoutError:
        held_index = shard.last_index
        # Entries that are truncated meanwhile will never be applied.
        await poll_until(lambda: shard.applied_index >= min(held_index, shard.last_index), APPLY_S_MAX)
        return False
    return await poll_until(lambda: shard.applied_index >= leader_index, CATCH_UP_S_MAX)


async def catch_up_followers(cluster: Cluster, shards: Iterable[Shard]) -> None:
    """Bring the local followers of these shards up to date, so that a report shows what its caller has just done."""
    await asyncio.gather(*(catch_up_with_leader(cluster, shard) for shard in shards if has_follower(cluster, shard)))


def has_follower(cluster: Cluster, shard: Shard) -> bool:
    """Return whether this node has a replica of a shard that another node leads.

    Unlike `Shard.is_following`, this also holds while the replica has committed entries left to apply.
    """
    return cluster.holds(shard) and shard.leader not in ("", cluster.node)


async def wait_until(condition: Callable[[], bool | Awaitable[bool]]) -> None:
    """Poll until a condition holds. Raises Refused TIMED_OUT after `WAIT_S_MAX`."""

    async def holds() -> bool:
        try:
            return await answer_of(condition())
        except Refused as refused:
            if not refused.row.retryable:
                raise
            # The awaited change has started, and a leader change or an overload does not undo it.
            return False

    if not await poll_until(holds, WAIT_S_MAX):
        raise Refused(Error.TIMED_OUT)


async def poll_until(condition: Callable[[], bool | Awaitable[bool]], seconds_max: float = APPLY_S_MAX) -> bool:
    """Poll a condition and return whether it holds within `seconds_max`. Its exceptions propagate."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    while not await answer_of(condition()):
        waited_s = loop.time() - began_s
        if waited_s >= seconds_max:
            return False
        # Poll less often as time passes, because each poll may query other nodes.
        await asyncio.sleep(max(POLL_S, waited_s / 10))
    return True
