"""The part of the service that runs on a simulated node: creating and deleting topics and groups.

The components are the real ones, without gRPC, on the process's own event loop.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog.errors import NotLeader, OutcomeUnknown
from tallymq.raftlog.membership import Membership
from tallymq.raftlog.settings import Member
from tallymq.service.config.loading import load
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import from_exception
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.wiring import Parts
from tallymq.txn.model.types import STATE_MACHINE_VERSION, MetadataChanged
from tests.simulator.handle import Handle
from tests.simulator.network import SERVICE

if TYPE_CHECKING:
    from tests.simulator.calls import Answered
    from tests.simulator.node import Node

SETTINGS = load(None, {}, {"spread_queues": "true"})


class Host:
    """The host interface that topic and group management uses."""

    write_error = None

    def __init__(self, node: Node) -> None:
        self._node = node
        self.sees_peers = False

    @property
    def shards(self) -> Mapping[int, Handle]:
        return self._node.handles

    def connected_peers(self) -> frozenset[str]:
        return self._node.world.network.connected(self._node.name) if self.sees_peers else frozenset()

    def membership(self, shard: int) -> Membership:
        return self._node.members[shard].membership

    def send_to_service(self, peer: str, payload: bytes) -> bool:
        return self._node.world.network.send(self._node.name, peer, SERVICE, payload)

    def set_peers(self, members: Sequence[Member]) -> None:
        """Do nothing: the node registry is empty here, and all reachable nodes are connected."""

    def revoke(self, *_: object) -> None:
        """Do nothing: simulated nodes have no certificates."""

    def machine_version_of(self, node: str) -> int:
        return STATE_MACHINE_VERSION


class Service:
    """The service of one node process."""

    def __init__(self, node: Node) -> None:
        self._loop = node.loop
        self.host = Host(node)
        self._cluster = Cluster(
            node=node.name,
            name="simulated",
            host=self.host,  # type: ignore[arg-type]
            nodes=(),
            now_ms=node.wall_ms,
            replication_factor=node.world.shape.copies,
        )
        self._chance = node.world.random(f"service {node.name} {node.life}")
        self._asked: set[asyncio.Task[object]] = set()
        self._loop.run(self._build_parts)
        self._loop.call_soon(self._reconcile.start)
        self._loop.call_soon(self._parts.shards.resets.alarm.start)

    def _build_parts(self) -> None:
        parts = self._parts = Parts(self._cluster, SETTINGS, Metrics(), self._chance)
        self.admin, self.consumers = Admin(parts.core, parts.broker.call), parts.data.consumers
        self.broker, self.cluster = parts.broker, self._cluster
        self._reconcile = parts.shards.reconcile

    def watch_links(self, members: Sequence[str]) -> None:
        """Start the reports of links, and the controller that moves leaders away from a cut one."""
        self.host.sees_peers = True
        self._cluster.set_nodes([NodeAddress(name, "", "") for name in members])
        self._parts.link_reports.alarm.start()
        self._parts.nodes.leadership_handover.alarm.start()

    def metadata_changed(self, changed: MetadataChanged) -> None:
        """Reconcile the shards with the changed metadata."""
        self._cluster.metadata_changed(changed)
        self._reconcile.metadata_changed(changed)
        self._parts.shards.resets.wake()

    def leadership(self, shard: int, is_leader: bool) -> None:
        """Reconcile a shard that this node now leads, and notify the nodes that have no replica of it."""
        self._parts.events.leadership(shard, is_leader)

    def peer_connected(self, peer: str) -> None:
        """Tell a peer which shards this node leads."""
        self._parts.events.peer_connected(peer)

    def peer_disconnected(self, peer: str) -> None:
        """Discard what the peer reported."""
        self._parts.events.peer_disconnected(peer)

    def told(self, peer: str, payload: bytes) -> None:
        """Handle a report or query about shards from a peer's service."""
        self._parts.events.peer_message(peer, payload)

    def ask(self, call: Callable[[Service], Coroutine[Any, Any, object]], answered: Answered) -> None:
        """Run a call and answer with its reply. A definite error other than NOT_LEADER also counts as a reply."""
        task = self._loop.create_task(call(self))
        self._asked.add(task)
        # Answer outside the task, which would otherwise capture a Crash.
        task.add_done_callback(partial(self._answer, answered))

    def _answer(self, answered: Answered, task: asyncio.Task[object]) -> None:
        self._asked.discard(task)
        if self._loop.is_over:
            return
        error = task.exception()
        if error is None:
            answered(task.result(), None)
            return
        refused = from_exception(error)
        if refused.name == "INTERNAL_ERROR":
            raise error
        if refused.name == "NOT_LEADER":
            answered(None, NotLeader(self._cluster.metadata.leader))
        elif refused.row.definite:
            answered(refused, None)
        else:
            answered(None, OutcomeUnknown(refused.name))
