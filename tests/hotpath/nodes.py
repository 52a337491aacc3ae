"""In-process nodes with the real host, log, Raft, store and services. Threads and sockets are simulated."""

import asyncio
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.raftlog.node import group_commit, mark_syncer, shard_builder, snapshots
from tallymq.raftlog.node import host as host_module
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.node.opening import close, open_node
from tallymq.raftlog.settings import FRAME_BYTES_MAX, HostSettings, Member
from tallymq.raftlog.transport.connection import WRITE_BYTES
from tallymq.raftlog.transport.dialer import Addresses
from tallymq.raftlog.transport.framing import KIND_MESSAGE, Bytes, Frame, FrameReader, SendQueue
from tallymq.raftlog.transport.handshake import Greeting, Identity
from tallymq.service.config.loading import load
from tallymq.service.core.cluster import Cluster
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.events import Events
from tallymq.service.server.wiring import Parts
from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.hotpath.loop import CROSSING_S, VirtualCpuMonitor, VirtualWorker

NAMES = ("node-1", "node-2", "node-3")
SEED = 7
STARTED_MS = 1_800_000_000_000
"""A fixed start time, so that runs do not depend on the machine's clock."""
DOER: ContextVar[str] = ContextVar("DOER", default="")
"""The name of the node whose work is running, or "". Callbacks and tasks inherit it through their context."""


def now_ms() -> int:
    """Virtual milliseconds of the loop."""
    return int(asyncio.get_running_loop().time() * 1000)


def wall_ms() -> int:
    """Unix milliseconds that move with the loop."""
    return STARTED_MS + now_ms()


class VirtualLinks:
    """Replaces the peer links: real framing and queues over a wire that never fails."""

    def __init__(self, settings: HostSettings, _identity: Identity, listener: Any) -> None:
        self.has_wrong_directory: Callable[[Greeting], bool] = lambda greeting: False
        self.node = settings.node
        self.host = listener
        self._others: dict[str, VirtualLinks] = {}
        self._queues: dict[str, SendQueue] = {}
        self._readers: dict[str, FrameReader] = {}
        self._bytes_max = settings.peer_queue_bytes_max
        self._loop = asyncio.get_running_loop()
        self._due: set[str] = set()
        self.context = copy_context()
        self.raft_messages = 0
        """How many Raft messages this node has sent. The merged heartbeats of idle shards are not among them."""
        self.messages = 0
        """How many messages of any kind this node has sent."""

    def join(self, others: Sequence[VirtualLinks]) -> None:
        """Connect to each of these nodes."""
        for other in others:
            self._others[other.node] = other
            self._queues[other.node] = SendQueue(self._bytes_max)
            self._readers[other.node] = FrameReader(FRAME_BYTES_MAX)
        for other in others:
            self.context.run(self.host.peer_connected, other.node)

    @property
    def connected(self) -> frozenset[str]:
        return frozenset(self._others)

    def revoke(self, *_: object) -> None:
        """Do nothing: these links have no certificates."""

    def greeting(self, peer: str) -> Greeting | None:
        if peer not in self._others:
            return None
        return Greeting(peer, machine_version=STATE_MACHINE_VERSION)

    def set_peers(self, peers: Addresses) -> None:
        """Do nothing: all nodes stay connected."""

    def abort(self) -> None:
        self._others.clear()

    def drop(self, peer: str, reason: str) -> None:
        raise AssertionError(f"{self.node} drops {peer}: {reason}")

    def send(self, peer: str, shard: int, payload: Sequence[Bytes], urgent: bool, kind: int = KIND_MESSAGE) -> bool:
        if peer not in self._others:
            return False
        self.messages += 1
        self.raft_messages += kind == KIND_MESSAGE
        taken = self._queues[peer].put(kind, shard, payload, urgent)
        if peer not in self._due:
            self._due.add(peer)
            self._loop.call_soon(self._flush, peer)
        return taken

    def flush(self) -> None:
        for peer in sorted(self._due):
            self._flush(peer)

    def _flush(self, peer: str) -> None:
        self._due.discard(peer)
        while self._queues[peer]:
            data, other = b"".join(self._queues[peer].take(WRITE_BYTES)), self._others[peer]
            self._loop.call_later(CROSSING_S, other.arrived, self.node, data, context=other.context)

    def arrived(self, peer: str, data: bytes) -> None:
        """Receive bytes from a peer."""
        reader, at, frames = self._readers[peer], 0, cast("list[Frame]", [])
        while at < len(data):
            space = reader.space()
            count = min(len(space), len(data) - at)
            space[:count] = data[at : at + count]
            at += count
            frames += reader.received(count)
        if frames:
            self.host.peer_frames(peer, frames)


class HotNode:
    """A node's host and service."""

    def __init__(self, settings: HostSettings) -> None:
        self.settings = settings
        self.parts: Parts | None = None
        self._opened = open_node(settings)
        self._events = Events()
        self._events.stopped.subscribe(self.stopped)
        self.host = Host(settings, self._events, self._opened, "")
        self.links = cast("VirtualLinks", self.host._links)
        self.syncer = cast("VirtualWorker", self.host._syncer)
        self.mark_syncer = cast("VirtualWorker", self.host._mark_syncer._worker)
        self.processor = cast("VirtualCpuMonitor", self.host._committer._cpu)

    def start(self) -> None:
        """Start like `Host.start`, but without ports or periodic tasks."""
        self.host._membership.start(self.host._members)
        self.host._committer.wake()
        cluster = Cluster(
            node=self.settings.node,
            name="hot",
            host=self.host,
            nodes=[NodeAddress(each.node, f"{each.node}:7070", f"{each.node}:7071") for each in self.settings.members],
            now_ms=wall_ms,
            replication_factor=self.settings.replication_factor,
        )
        self.parts = Parts(cluster, load(None, {}, {}), Metrics(), random.Random(SEED), self._events)

    def start_data_path(self) -> None:
        """Start only those controllers that messages need."""
        self.parts.data.checks.shards.start()
        self.parts.shards.timers.start()
        self.parts.shards.reconcile.start()
        self.parts.shards.versions.alarm.start()

    def close(self) -> None:
        if self.parts is not None:
            for each in (
                self.parts.shards.versions.alarm,
                self.parts.shards.reconcile,
                self.parts.shards.timers,
                self.parts.data.checks.shards,
                self.parts.data.admission,
            ):
                each.stop()
        self.host._halt(host_module.ShardStopped("done"))
        close(self._opened)

    def stopped(self, reason: str) -> None:
        raise AssertionError(f"{self.settings.node} stopped: {reason}")


@contextmanager
def _virtual() -> Iterator[None]:
    """Replace threads, sockets, clocks and randomness with deterministic versions."""
    chance = random.Random(SEED)
    wanted: list[tuple[Any, str, Any]] = [
        (host_module, "Worker", VirtualWorker),
        (mark_syncer, "Worker", VirtualWorker),
        (host_module, "Links", VirtualLinks),
        (host_module, "now_ms", now_ms),
        (shard_builder, "now_ms", now_ms),
        (snapshots, "now_ms", now_ms),
        (group_commit, "CpuMonitor", VirtualCpuMonitor),
        (shard_builder, "wall_ms", wall_ms),
        (shard_builder, "random", SimpleNamespace(Random=lambda: chance)),
    ]
    before = [(module, name, getattr(module, name)) for module, name, _ in wanted]
    try:
        for module, name, value in wanted:
            setattr(module, name, value)
        yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)


@contextmanager
def running(folder: Path) -> Iterator[list[HotNode]]:
    """Three nodes on the running loop, with only those controllers that messages need."""
    with connected(folder, NAMES) as nodes:
        for node in nodes:
            node.links.context.run(node.start_data_path)
        yield nodes


@contextmanager
def connected(folder: Path, names: Sequence[str], **layout: int) -> Iterator[list[HotNode]]:
    """Nodes on the running loop, whose controllers have not started. `layout` has fields of `HostSettings`."""
    members = tuple(Member(name, "127.0.0.1", 7000 + at) for at, name in enumerate(names))
    nodes: list[HotNode] = []
    with _virtual():
        try:
            for name in names:
                settings = HostSettings(
                    node=name, cluster="hot", data_directory=folder / name, members=members, free_bytes_min=0, **layout
                )
                context = copy_context()
                context.run(DOER.set, name)
                nodes.append(context.run(HotNode, settings))
            for node in nodes:
                node.links.context.run(node.start)
            for node in nodes:
                node.links.join([other.links for other in nodes if other is not node])
            yield nodes
        finally:
            for node in nodes:
                node.close()
