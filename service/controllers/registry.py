"""Who the nodes are and where they are reached: what the settings of the founders say, then what the registry says."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import structlog

from tallymq.raftlog.membership import VOTERS_MAX, nodes_max
from tallymq.raftlog.settings import Member
from tallymq.service.config.addresses import Reached, believed, dialable
from tallymq.service.config.loading import is_loopback
from tallymq.service.config.settings import Address
from tallymq.service.config.values import parse_address
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster, NodeAddress
from tallymq.txn.model.answers import NodeInfo
from tallymq.txn.model.commands import PutNode, rules_version
from tallymq.txn.model.outcomes import Refusal, Result
from tallymq.txn.model.types import RULES_VERSION_KEPT, NodeStage
from tallymq.txn.queries import lookup

MEMBERS = (NodeStage.JOINED, NodeStage.LEAVING)
"""Nodes that hold copies, or are to."""

MOVED_LOOK_MS = 1_000
"""How often the leader compares where nodes say that they are reached: that comes without a notice."""
LOOK_MS = 250
"""How soon to look again while a node has not told which rules it knows: that comes without a notice."""
ABSENT_S_MAX = 600.0
"""How long a node that is away is waited for: an upgrade is over by then, and the node may be dead for good. One of an
earlier version that comes back later stops, and says what to install."""

log = structlog.get_logger("tallymq.service.controllers.registry")


class Registry:
    """Keeps what this node knows of the others as the metadata shard has it; its leader enters the founders there."""

    def __init__(self, cluster: Cluster, founders: Sequence[NodeAddress], *, has_members: bool) -> None:
        """`founders` are the nodes that the settings name; of a node that was added: whom it asked first.

        Without `has_members` this node is one on its own, which has no peers and needs no registry.
        """
        self._cluster = cluster
        self._founders = tuple(founders)
        self._has_members = has_members
        self._alarm = Alarm(cluster.now_ms)
        self._absent_since_s: dict[str, float] = {}

    def start(self) -> None:
        """Begin to look after the registry."""
        self.refresh()
        self._alarm.start(self._enter, log.bind(work="registry"))

    def stop(self) -> None:
        """Look no more."""
        self._alarm.close()

    def wake(self) -> None:
        """The metadata changed, or this node leads it: see to it soon."""
        self.refresh()
        self._alarm.ring()

    def refresh(self) -> None:
        """Take over what this node's copy of the registry says."""
        infos = lookup.nodes(self._cluster.metadata.view)
        known = {info.name for info in infos}
        is_founded = bool(lookup.operations(self._cluster.metadata.view, 0, 1))
        members = [info for info in infos if info.stage in MEMBERS and info.peer_host]
        nodes = [_address(info) for info in members]
        nodes += [founder for founder in self._founders if founder.node not in known and not is_founded]
        # A node whose copy is empty yet knows nobody but those of its settings.
        self._cluster.set_nodes(nodes or self._founders)
        self._cluster.host.set_peers([Member(info.name, info.peer_host, info.peer_port) for info in members])

    async def _enter(self) -> None:
        """Enter what is missing of the nodes."""
        metadata = self._cluster.metadata
        if self._has_members and metadata.is_leader:
            await self._enter_founders()
            await self._enter_moved()
            self._alarm.set_due(self._cluster.now_ms() + MOVED_LOOK_MS)

    async def _enter_moved(self) -> None:
        """Enter where a node is reached by now, as it says itself over its own connection; of members alone."""
        metadata, host = self._cluster.metadata, self._cluster.host
        infos = {info.name: info for info in lookup.nodes(metadata.view) if info.stage is not NodeStage.REMOVED}
        for info in infos.values():
            told = Reached(*host.reached(info.name))
            if info.stage not in MEMBERS or told in (Reached(), _reached(info)):
                continue
            others = {name for each in infos.values() if each != info for name in names_of(each)}
            found = believed(told, others, loopback=self._is_on_loopback())
            if found is None or Reached(*map(str, found)) == _reached(info):
                continue
            client, peer = found
            command = PutNode(info.name, str(client), peer.host, peer.port, info.zone)
            result = await self._cluster.ask(metadata, command)
            log.info("a node is reached elsewhere", node=info.name, told=told, refusal=_refusal_of(result))

    def _is_on_loopback(self) -> bool:
        own = parse_address(self._cluster.host.reached(self._cluster.node)[1])
        return own is not None and is_loopback(own.host)

    async def _enter_founders(self) -> None:
        """Enter the founders that are missing, once every member knows such entries; the first operation ends that."""
        metadata = self._cluster.metadata
        if not self._has_members or not metadata.is_leader or lookup.operations(metadata.view, 0, 1):
            return
        most = declared_nodes_max(self._cluster, len(self._founders))
        entered = [_command(founder, most) for founder in self._founders]
        missing = [each for each in entered if each is not None and self._is_missing(each.name)]
        missing += self._moved_to_other_zones()
        if not missing:
            return
        if held_by := self._held_by(rules_version(missing)):
            log.debug("founders are not entered yet", until_these_know_how=held_by)
            self._alarm.set_due(self._cluster.now_ms() + LOOK_MS)
            return
        for command in missing:
            result = await self._cluster.ask(metadata, command)
            if isinstance(result, Refusal):
                log.info("founder is not entered", founder=command.name, refusal=result.value)

    def _is_missing(self, node: str) -> bool:
        metadata = self._cluster.metadata
        return node in (*metadata.voters, *metadata.learners) and lookup.node(metadata.view, node) is None

    def _moved_to_other_zones(self) -> list[PutNode]:
        """Return what corrects the zones of founders, reached where they are by now: copies are placed by them."""
        infos = {info.name: info for info in lookup.nodes(self._cluster.metadata.view)}
        return [
            PutNode(info.name, info.client_address, info.peer_host, info.peer_port, founder.zone)
            for founder in self._founders
            if founder.zone and (info := infos.get(founder.node)) is not None and info.zone != founder.zone
        ]

    def _held_by(self, version: int) -> list[str]:
        """Return the members that may not know these rules: an entry would stop them in the midst of an upgrade."""
        host, now_s = self._cluster.host, asyncio.get_running_loop().time()
        members = {*self._cluster.metadata.voters, *self._cluster.metadata.learners} - {self._cluster.node}
        connected = host.connected_peers() & members
        self._absent_since_s = {each: self._absent_since_s.get(each, now_s) for each in members - connected}
        # A version that does not know of more than five nodes founds no cluster of them: none can come back with it.
        waits_s = ABSENT_S_MAX if version <= RULES_VERSION_KEPT else 0.0
        gone = {each for each, since_s in self._absent_since_s.items() if now_s - since_s >= waits_s}
        return sorted(self._cluster.ignorant(self._cluster.metadata, version) - gone)


def declared_nodes_max(cluster: Cluster, nodes: int) -> int:
    """Return what a command says of how many nodes there may be, so that there can be `nodes`.

    Nothing for up to five, nor where there may be no more: the version before knows such a command, too.
    """
    most = nodes_max(cluster.copies)
    return most if min(nodes, most) > VOTERS_MAX else 0


def _command(founder: NodeAddress, most: int) -> PutNode | None:
    """Return what enters a founder, None where it does not say where its peers reach it."""
    peer = parse_address(founder.peer_address)
    if peer is None:
        return None
    return PutNode(founder.node, founder.client_address, peer.host, peer.port, founder.zone, most)


def _address(info: NodeInfo) -> NodeAddress:
    # Earlier versions stored wildcard addresses.
    return NodeAddress(info.name, *map(dialable, _reached(info)))


def _reached(info: NodeInfo) -> Reached:
    return Reached(info.client_address, str(Address(info.peer_host, info.peer_port)))


def names_of(info: NodeInfo) -> set[str]:
    """Return what no other node may call itself: small letters."""
    client = parse_address(info.client_address)
    return {info.name.lower(), info.peer_host.lower(), client.host.lower() if client else ""}


def _refusal_of(result: Result) -> str:
    return result.value if isinstance(result, Refusal) else ""
