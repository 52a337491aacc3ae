"""Which nodes lack a link to each other, as far as this node knows from its own connections and its peers' reports.

A node is *running* if this node or one of its peers is connected to it. A link is *missing* if two running nodes have
no connection, and *cut* once it has been missing for `CUT_MS`. So a dead or fully isolated node causes no cut link.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

CUT_MS = 7_000
"""Longer than a link is missing without a fault. Peers notice a dead node up to 5 s apart, and a returning node
connects to them within about 6 s."""
STEADY_MS = 60_000
"""A node counts as unsteady for this long after its last cut link was repaired, because the link may be flapping."""


class Link(NamedTuple):
    """The link that `node` has or lacks to `peer`. Each end reports on it separately."""

    node: str
    peer: str


class LinkMap:
    """The state of the links at the last `update`. `peers.link_reports` keeps it current."""

    def __init__(self) -> None:
        self.running: frozenset[str] = frozenset()
        """The members that this node or one of its peers is connected to."""
        self.missing_ms: dict[Link, int] = {}
        """For how long each missing link has been missing."""
        self.fully_linked: frozenset[str] = frozenset()
        """The nodes that report a link to every running node."""
        self._since_ms: dict[Link, int] = {}
        self._last_cut_ms: dict[str, int] = {}

    def update(self, reports: Mapping[str, frozenset[str]], members: Collection[str], now_ms: int) -> None:
        """Take in the connected peers of each reporting node, this one included. Only `members` count."""
        running = frozenset(reports).union(*reports.values()).intersection(members)
        reporting = running.intersection(reports)
        missing = [Link(node, peer) for node in sorted(reporting) for peer in sorted(running - reports[node] - {node})]
        self._since_ms = {link: self._since_ms.get(link, now_ms) for link in missing}
        self.missing_ms = {link: now_ms - since_ms for link, since_ms in self._since_ms.items()}
        self.running = running
        self.fully_linked = reporting.difference(*missing)
        self._last_cut_ms = {node: at_ms for node, at_ms in self._last_cut_ms.items() if node in members}
        for link, missing_ms in self.missing_ms.items():
            if missing_ms >= CUT_MS:
                self._last_cut_ms |= dict.fromkeys(link, now_ms)

    def cut_from(self, node: str, for_ms: int = 0) -> list[str]:
        """Return the peers to which a node's link has counted as cut for at least `for_ms`."""
        lasting = (link for link, missing_ms in self.missing_ms.items() if missing_ms >= CUT_MS + for_ms)
        return [link.peer for link in lasting if link.node == node]

    def unsteady(self, now_ms: int) -> set[str]:
        """Return the nodes at either end of a link that is missing, or that was cut recently."""
        recent = {node for node, at_ms in self._last_cut_ms.items() if now_ms - at_ms < STEADY_MS}
        return recent.union(*self.missing_ms)
