"""What a node that stops does for the others and for its callers before it is silent; all of it bounded."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from tallymq.raftlog.node.group_commit import Rounds
from tallymq.raftlog.node.placement import successors
from tallymq.raftlog.node.shard import ShardHandle
from tallymq.raftlog.raft.progress import PeerCopy


async def hand_over(shards: Mapping[int, ShardHandle], reachable: Collection[str], within_s: float) -> None:
    """Transfer this node's leaderships, spread over the eligible peers, so that no shard waits for an election timeout."""
    leading = Counter(shard.leader for shard in shards.values() if not shard.is_leader)
    led = {number: shard for number, shard in shards.items() if shard.is_leader}
    able = {
        number: fittest(
            shard.peer_copies(), [node for node in shard.voters if node in reachable and shard.has_caught_up(node)]
        )
        for number, shard in led.items()
    }
    chosen = successors(able, leading)
    transfers = [shard.transfer(chosen.get(number, "")) for number, shard in led.items()]
    if transfers:
        await asyncio.wait(transfers, timeout=within_s)


def fittest(copies: Sequence[PeerCopy], nodes: Sequence[str]) -> Sequence[str]:
    """Return the best leader candidates among `nodes`, preferring no apply backlog first and free disk space second."""
    flaws = {copy.member: (copy.has_backlog, copy.lacks_space) for copy in copies if copy.member in nodes}
    return [node for node, flaw in flaws.items() if flaw == min(flaws.values())]


async def drain(shards: Mapping[int, ShardHandle], rounds: Rounds, within_s: float) -> None:
    """Wait until all proposals are answered and synced, or `within_s` has passed."""
    loop = asyncio.get_running_loop()
    end = loop.time() + within_s
    while loop.time() < end:
        busy = any(shard.waiting_bytes for shard in shards.values()) or rounds.is_syncing
        if not busy or rounds.is_stopped:
            return
        await asyncio.sleep(0.005)
