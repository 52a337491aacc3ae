"""Tells each peer which nodes this one is connected to, and keeps `Cluster.links` current from the peers' reports.

A node reports when its connections change, so a healthy cluster sends nothing.
"""

import structlog

from tallymq.proto import relay_pb2
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.signals import Signal
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

INTERVAL_MS = 500
"""Between two updates while a link is missing, or a report has not fitted into a send buffer."""

log = structlog.get_logger("tallymq.service.peers.link_reports")


class LinkReports:
    """Sends and receives the reports of one node. Ring `alarm` when the cluster's members may have changed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self._update, log)
        self.link_cut = Signal[[]]()
        """Announces that a link of this node has begun to count as cut."""
        self._received: dict[str, frozenset[str]] = {}
        self._sent: dict[str, frozenset[str]] = {}

    def peer_changed(self, node: str) -> None:
        """Forget the reports of a peer's last connection, when the peer connects or disconnects."""
        self._received.pop(node, None)
        self._sent.pop(node, None)
        self.alarm.ring()

    def on_report(self, node: str, report: relay_pb2.LinkReport) -> None:
        """Record which nodes a peer is connected to."""
        self._received[node] = frozenset(report.connected_nodes)
        self.alarm.ring()

    async def _update(self) -> None:
        cluster, links = self._cluster, self._cluster.links
        connected = cluster.host.connected_peers()
        is_sent = self._send(connected)
        before = links.cut_from(cluster.node)
        links.update({**self._received, cluster.node: connected}, self._members(), cluster.now_ms())
        for peer in links.cut_from(cluster.node):
            if peer not in before:
                log.warning("the link to a running node is cut", peer=peer, fully_linked=sorted(links.fully_linked))
                self.link_cut()
        if links.missing_ms or not is_sent:
            self.alarm.set_due(cluster.now_ms() + INTERVAL_MS)

    def _send(self, connected: frozenset[str]) -> bool:
        """Send the report to each peer that lacks it, and return whether all have it now."""
        host = self._cluster.host
        message = relay_pb2.Relay(link_report=relay_pb2.LinkReport(connected_nodes=sorted(connected)))
        peers = sorted(connected)
        for peer in peers:
            if self._sent.get(peer) != connected and host.send_to_service(peer, message.SerializeToString()):
                self._sent[peer] = connected
        return all(self._sent.get(peer) == connected for peer in peers)

    def _members(self) -> set[str]:
        """Return the nodes whose links count. One that joins or leaves is connected to only some for a while."""
        registered = lookup.nodes(self._cluster.metadata.view)
        changing = {info.name for info in registered if info.stage is not NodeStage.JOINED}
        return {address.node for address in self._cluster.nodes} - changing
