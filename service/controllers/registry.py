"""Keeps the list of nodes and their addresses current: first from the settings, then from the replicated registry.

Bootstrap members have no join token. They enter the registry from the leader's settings, and only before the first
operation. Otherwise an old configuration file could bring back a removed node.
"""

from collections.abc import Sequence

import structlog

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog.settings import Member
from tallymq.service.auth.revocation import Revocations
from tallymq.service.config.addresses import Reached, dialable, is_loopback, plausible_addresses
from tallymq.service.config.settings import Address
from tallymq.service.config.values import parse_address
from tallymq.service.core.admin.cluster.topology import MEMBERS, declared_nodes_max, names_of
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.signals import Signal
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.commands import PutNode
from tallymq.txn.model.outcomes import Rejection, Result
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup
from tallymq.txn.queries.revocations import revocations

ADDRESS_POLL_MS = 1_000
"""How often the leader polls the addresses that nodes advertise."""

log = structlog.get_logger("tallymq.service.controllers.registry")


class Registry:
    """Follows the node registry. On the metadata leader, also registers bootstrap members and new addresses."""

    def __init__(self, cluster: Cluster, bootstrap_members: Sequence[NodeAddress], *, has_members: bool) -> None:
        """`bootstrap_members` are the nodes in the settings; for a node that joined, those it was told when joining.

        Without `has_members` the node is standalone and needs no registry.
        """
        self.revoked = Signal[[]]()
        """Called when the cluster's revocations may have changed."""
        self._cluster = cluster
        self._bootstrap_members = tuple(bootstrap_members)
        self._has_members = has_members
        self._alarm = Alarm(cluster.now_ms, self._register, log.bind(work="registry"))
        self._newest: Sequence[OperationInfo] | None = None

    def start(self) -> None:
        """Start maintaining the registry."""
        self.refresh()
        self._alarm.start()

    def stop(self) -> None:
        """Stop maintaining the registry."""
        self._alarm.stop()

    def wake(self) -> None:
        """React to a metadata change, or to this node becoming the metadata leader."""
        self.refresh()
        self._alarm.ring()

    def refresh(self) -> None:
        """Update the known nodes and peers from the local replica of the registry."""
        infos = lookup.nodes(self._cluster.metadata.view)
        known = {info.name for info in infos}
        newest = lookup.operations(self._cluster.metadata.view, 0, 1)
        has_operations = bool(newest)
        if newest != self._newest:
            self._newest = newest
            self._revoke_certificates(infos)
        members = [info for info in infos if info.stage in MEMBERS and info.peer_host]
        nodes = [_address(info) for info in members]
        nodes += [member for member in self._bootstrap_members if member.node not in known and not has_operations]
        # While its replica is still empty, a node knows only the nodes in its settings.
        self._cluster.set_nodes(nodes or self._bootstrap_members)
        self._cluster.host.set_peers([Member(info.name, info.peer_host, info.peer_port) for info in members])

    def _revoke_certificates(self, infos: Sequence[NodeInfo]) -> None:
        """Refuse the certificates of nodes that have left. They change only when the newest operation does."""
        cluster = self._cluster
        cluster.revocations = Revocations(revocations(cluster.metadata.view))
        removed = {info.name for info in infos if info.stage is NodeStage.REMOVED}
        cluster.host.revoke(cluster.revocations.is_revoked, removed)
        self.revoked()

    async def _register(self) -> None:
        """Register missing members and changed addresses."""
        metadata = self._cluster.metadata
        if self._has_members and metadata.is_leader:
            await self._register_bootstrap_members()
            await self._register_moved()
            self._alarm.set_due(self._cluster.now_ms() + ADDRESS_POLL_MS)

    async def _register_moved(self) -> None:
        """Register the new address of each member that advertises one over its own connection."""
        metadata, host = self._cluster.metadata, self._cluster.host
        infos = {info.name: info for info in lookup.nodes(metadata.view) if info.stage is not NodeStage.REMOVED}
        for info in infos.values():
            advertised = Reached(*host.reached(info.name))
            if info.stage not in MEMBERS or advertised in (Reached(), _reached(info)):
                continue
            others = {name for each in infos.values() if each != info for name in names_of(each)}
            found = plausible_addresses(advertised, others, loopback=self._is_on_loopback())
            if found is None or Reached(*map(str, found)) == _reached(info):
                continue
            client, peer = found
            command = PutNode(info.name, str(client), peer.host, peer.port, info.zone)
            result = await self._cluster.ask(metadata, command)
            log.info("a node changed its address", peer=info.name, advertised=advertised, error=_error_name(result))

    def _is_on_loopback(self) -> bool:
        own = parse_address(self._cluster.host.reached(self._cluster.node)[1])
        return own is not None and is_loopback(own.host)

    async def _register_bootstrap_members(self) -> None:
        """Register missing bootstrap members, until the first operation."""
        metadata = self._cluster.metadata
        if lookup.operations(metadata.view, 0, 1):
            return
        limit = declared_nodes_max(self._cluster, len(self._bootstrap_members))
        commands = [_command(member, limit) for member in self._bootstrap_members]
        missing = [each for each in commands if each is not None and self._is_missing(each.name)]
        missing += self._zone_corrections()
        for command in missing:
            result = await self._cluster.ask(metadata, command)
            if isinstance(result, Rejection):
                log.info("could not register a bootstrap member", peer=command.name, error=result.value)

    def _is_missing(self, node: str) -> bool:
        metadata = self._cluster.metadata
        return node in (*metadata.voters, *metadata.learners) and lookup.node(metadata.view, node) is None

    def _zone_corrections(self) -> list[PutNode]:
        """Return commands that correct the zones of bootstrap members, which placement uses, and keep addresses."""
        infos = {info.name: info for info in lookup.nodes(self._cluster.metadata.view)}
        return [
            PutNode(info.name, info.client_address, info.peer_host, info.peer_port, member.zone)
            for member in self._bootstrap_members
            if member.zone and (info := infos.get(member.node)) is not None and info.zone != member.zone
        ]


def _command(member: NodeAddress, limit: int) -> PutNode | None:
    """Return the command that registers a bootstrap member, or None if it has no peer address."""
    peer = parse_address(member.peer_address)
    if peer is None:
        return None
    return PutNode(member.node, member.client_address, peer.host, peer.port, member.zone, limit)


def _address(info: NodeInfo) -> NodeAddress:
    # Stored data: early releases stored wildcard addresses.
    return NodeAddress(info.name, *map(dialable, _reached(info)))


def _reached(info: NodeInfo) -> Reached:
    return Reached(info.client_address, str(Address(info.peer_host, info.peer_port)))


def _error_name(result: Result) -> str:
    return result.value if isinstance(result, Rejection) else ""
