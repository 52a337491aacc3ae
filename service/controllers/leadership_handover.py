"""Keeps a node from leading while it is drained, or one of its links is cut.

It still votes and may win an election, so it hands over whatever it gains. Raft itself tolerates a cut link, but calls
and the decisions of cross-shard transactions take one hop to a leader, so every node must reach every leader.
"""

import asyncio
from collections import Counter

import structlog

from tallymq.raftlog.node.placement import successors
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.controllers.leadership_handover")


class LeadershipHandover:
    """Transfers this node's leaderships while it should not lead. It keeps a shard that no other node can take."""

    def __init__(self, cluster: Cluster, *, has_ca_key: bool) -> None:
        self._cluster = cluster
        self.has_ca_key = has_ca_key
        self.alarm = Alarm(cluster.now_ms, self._transfer_all, log.bind(work="leadership handover"))

    async def _transfer_all(self) -> None:
        cluster = self._cluster
        should_lead = cluster.node not in cluster.layout.drained and not cluster.links.cut_from(cluster.node)
        if should_lead or not (led := cluster.led()):
            return
        leading = Counter(shard.leader for shard in cluster.shards.values())
        chosen = successors({shard.number: self._candidates(shard) for shard in led}, leading)
        await asyncio.gather(*(cluster.shards[number].transfer(node) for number, node in chosen.items()))
        self.alarm.set_due(cluster.now_ms() + RETRY_MS)

    def _candidates(self, shard: Shard) -> list[str]:
        cluster = self._cluster
        peers = shard.peer_progress()
        unfit = {peer.member for peer in peers if peer.lacks_space or peer.has_backlog or peer.has_slow_disk}
        fit = cluster.host.connected_peers().difference(unfit, cluster.layout.drained)
        if cluster.node not in cluster.layout.drained:
            # Only a node with all links serves better than this one. Any other would pass the shard on, or back.
            fit &= cluster.links.fully_linked
        if shard is cluster.metadata and self.has_ca_key:
            running = lookup.running_operation(shard.view)
            if running is not None and running.waits_for:
                # A leader that cannot sign the joining node's certificate would hand the shard back.
                fit = frozenset(filter(cluster.host.admits, fit))
        return [node for node in shard.voters if node in fit and shard.has_caught_up(node)]
