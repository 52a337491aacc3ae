"""How this node is set up, so that a new node can be set up like it, and health can compare the nodes."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tallymq.proto.certificates import LOCAL_HOSTS
from tallymq.proto.node_setup import NAMES_MAX
from tallymq.service.auth.reloading import Reloader
from tallymq.service.config.addresses import client_keys, is_loopback
from tallymq.service.config.settings import CORE_SETTINGS, ServerSettings
from tallymq.service.core.admin.cluster.topology import names_of
from tallymq.service.core.cluster import Cluster
from tallymq.txn.model.answers import NodeInfo
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

FORMER_ADDRESSES_MAX = 64
_NAMES = {setting.key: setting.name for setting in CORE_SETTINGS}
_NOT_INHERITED = frozenset({"node", "members", "joins", "processes", "peer_ca_key"})
_ALWAYS_STATED = frozenset({"cluster", "data", "listen", "listen_peers"})


@dataclass(frozen=True)
class NodeZone:
    """A node and its zone."""

    node: str
    zone: str


@dataclass(frozen=True)
class NodeSetup:
    """The fields are those of `NodeSetup` in proto/admin.proto."""

    public_listeners: Sequence[str]
    certificate_names: Sequence[str]
    http_hosts: Sequence[str]
    authority_end_time_ms: int
    former_addresses: Sequence[str]
    settings: str = ""
    member_zones: Sequence[NodeZone] = ()


class Setups:
    """Describes this node's setup, to clients and to peers."""

    def __init__(self, cluster: Cluster, settings: ServerSettings, reloader: Reloader) -> None:
        self._cluster = cluster
        self._settings = settings
        self._reloader = reloader

    def describe(self) -> NodeSetup:
        """Return this node's setup, without its settings."""
        settings = self._settings
        registered = lookup.nodes(self._cluster.metadata.view)
        of_nodes = {settings.node.lower(), *LOCAL_HOSTS}.union(*map(names_of, registered))
        listeners = {key: settings.value(key) for key in (*client_keys(settings), "listen_http")}
        # The HTTP API's listener serves the metrics too.
        metrics = settings.listen_metrics
        listeners["listen_metrics"] = settings.listen_http if is_loopback(metrics.host) else metrics
        return NodeSetup(
            public_listeners=sorted(key for key, each in listeners.items() if each and not is_loopback(each.host)),
            certificate_names=sorted(self._reloader.server_names - of_nodes)[:NAMES_MAX],
            http_hosts=sorted(set(settings.http_hosts) - of_nodes)[:NAMES_MAX],
            authority_end_time_ms=self._reloader.expiry_ms.get("peer_ca", 0),
            former_addresses=self._former_addresses(registered),
            member_zones=[NodeZone(member.node, member.zone) for member in settings.members if member.zone],
        )

    def inherited_settings(self) -> str:
        """Return the settings that a new node takes from this one, as a JSON object."""
        keys = (self._settings.explicit_keys | _ALWAYS_STATED) - _NOT_INHERITED
        values = {_NAMES.get(key, key): self._settings.for_new_node(key) for key in keys}
        return json.dumps(values, default=_as_text, sort_keys=True)

    def _former_addresses(self, registered: Sequence[NodeInfo]) -> list[str]:
        latest_first = sorted(registered, key=lambda node: -node.changed)
        # The registry forgets a machine whose successor took its name, but `members` may still list that machine.
        known = [str(member.client) for member in self._settings.members]
        known += [node.client_address for node in latest_first if node.stage is NodeStage.REMOVED]
        current = {node.client_address for node in self._cluster.nodes}
        return [each for each in dict.fromkeys(known) if each and each not in current][:FORMER_ADDRESSES_MAX]


def _as_text(value: object) -> str:
    return str(value.absolute() if isinstance(value, Path) else value)
