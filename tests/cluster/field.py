"""A cluster in which each node has its own network namespace, loop-mounted disk and adjustable wall clock."""

import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.clocks import clock_following, set_clock
from tests.support.filesystem import LoopFileSystem, cut_power_together
from tests.support.network import Network, run
from tests.support.nodes import Cluster, Node
from tests.support.operating import Joining
from tests.support.secure import Certificates
from tests.support.sick_disks import syncs_delayed

KINDS = ("xfs", "ext4")
FREE_BYTES_MIN = 64 << 20
OPERATOR = "operator"
READY_S = 180.0
SETTINGS = {
    "free_bytes_min": FREE_BYTES_MIN,
    "balance_interval_ms": 3_000,
    "check_after_ms": 2_000,
    "rocketmq_check_interval_ms": 2_000,
    "rocketmq_rollback_hold_ms": 5_000,
    "orphan_after_ms": 2_000,
    "flush_interval_ms": 5_000,
    "segment_bytes": 16 << 20,
}
SYNCS = "fsync,fdatasync,sync_file_range,msync"
LYING_SYNC = ("strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", os.devnull, "-e", f"trace={SYNCS}",
              "-e", f"inject={SYNCS}:retval=0")  # fmt: skip


def cut_power(machines: Sequence[tuple[Node, LoopFileSystem]]) -> None:
    """Freeze the nodes, shut down their disks together, and kill the nodes."""
    for node, _ in machines:
        node.freeze()
    cut_power_together([disk for _, disk in machines])
    for node, _ in machines:
        node.kill()


class Field:
    """A cluster of three or five machines. `control` is "", or "no-sync" or "lying-sync" to disable syncs."""

    def __init__(
        self,
        folder: Path,
        node_count: int,
        image_bytes: int,
        control: str = "",
        clocks: bool = False,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        self.folder = folder
        self.network = Network()
        names = [f"node-{number}" for number in range(1, node_count + 1)]
        hosts = [self.network.add(name) for name in names]
        settings = {**SETTINGS, **(settings or {})}
        self.cluster = Cluster.create(folder / "cluster", node_count, settings, hosts=hosts, operator=OPERATOR)
        self.others: dict[str, Node] = {}
        """Servers without a disk of the field, such as a gateway."""
        self.certificates = Certificates(folder / "cluster" / "certs", OPERATOR)
        self.volumes: dict[str, LoopFileSystem] = {}
        self.clocks: dict[str, Path] = {}
        self._delays = ExitStack()
        self._image_bytes, self._control, self._has_clocks = image_bytes, control, clocks
        self.count = node_count
        for node in self.cluster.nodes:
            data = node.data
            self._equip(node)
            configuration = node.folder / "node.toml"
            text = configuration.read_text(encoding="utf-8").replace(str(data), str(node.data))
            configuration.write_text(text, encoding="utf-8")
        self.spare = Node("spare", folder, host=self.network.add("spare"))

    def _equip(self, node: Node) -> None:
        """Give a node its disk and network namespace, and any broken sync or fake clock."""
        number = len(self.volumes)
        disk = LoopFileSystem(self.folder / f"disk-{node.name}", KINDS[number % len(KINDS)], self._image_bytes)
        self.volumes[node.name] = disk
        node.data = disk.folder / "data"
        node.wrapper = self.network.wrapper(node.name)
        if self._control == "no-sync":
            node.environment = {"LD_PRELOAD": "libeatmydata.so"}
        elif self._control == "lying-sync":
            node.wrapper = (*node.wrapper, *LYING_SYNC)
        elif self._has_clocks:
            node.environment = self._clock(node)

    def __enter__(self) -> Field:
        return self

    def __exit__(self, *_: object) -> None:
        self.heal_disks()
        self.kill_all()
        for node in self.nodes:
            self.volumes[node.name].unmount()

    def kill_all(self) -> None:
        """Kill the servers that run."""
        for server in self.servers:
            if server.is_running:
                server.kill()

    @property
    def servers(self) -> list[Node]:
        """All nodes and other servers."""
        return [*self.nodes, *self.others.values()]

    @property
    def addresses(self) -> str:
        """The client addresses of all nodes and of the spare machine."""
        return ",".join(node.client_address for node in [*self.nodes, self.spare])

    def new_node(self, joining: Joining) -> Node:
        """Return a node on the spare machine that is ready to join but not started."""
        self.count += 1
        name = f"node-{self.count}"
        node = Node(name, self.folder / "cluster" / name, host=self.spare.host)
        node.client_port, node.certificates = self.spare.client_port, self.certificates
        node.folder.mkdir()
        self.network.rename(self.spare.name, node.name)
        self._equip(node)
        given = {**SETTINGS, "peer_ca_key": self.certificates.folder / "ca-key.pem"}
        node.line = joining.token + "\n"
        known = self.certificates
        node.arguments = [
            *joining.words, "--tls-cert", str(known.certificate), "--tls-key", str(known.key),
            "--data", str(node.data), "--listen", node.client_address, "--listen-peers", node.peer_address,
            "--listen-metrics", f"{node.host}:{node.metrics_port}",
            *[word for key, value in given.items() for word in ("--set", f"{key}={value}")],
        ]  # fmt: skip
        self.cluster.nodes.append(node)
        return node

    def retire(self, name: str) -> None:
        """Delete a removed node's disk and make its machine the spare."""
        node = self.cluster.node(name)
        self.cluster.nodes.remove(node)
        self.volumes[name].discard()
        # The disk stays in `volumes`, so that new disks keep alternating between file systems.
        self.network.rename(name, "spare")
        self.spare = Node("spare", self.folder, client_port=node.client_port, host=node.host)

    @property
    def nodes(self) -> list[Node]:
        """All nodes."""
        return self.cluster.nodes

    @property
    def names(self) -> list[str]:
        """The names of all nodes."""
        return [node.name for node in self.nodes]

    def _clock(self, node: Node) -> dict[str, str]:
        """Return the environment that makes a node's wall clock follow a file. Its monotonic clock is unaffected."""
        file = self.clocks[node.name] = node.folder / "clock"
        set_clock(file, 0)
        return clock_following(file)

    def set_clock(self, name: str, ahead_s: int) -> None:
        """Set a node's wall clock `ahead_s` ahead of real time, or behind if negative."""
        set_clock(self.clocks[name], ahead_s)

    def keep_what_is_there(self) -> None:
        """Sync all disks, so that a later power cut hits an initialized cluster rather than empty disks."""
        for node in self.nodes:
            run("sync", "--file-system", str(self.volumes[node.name].folder))

    def cut_power(self, names: list[str]) -> None:
        """Cut the power of these nodes at the same instant, losing unsynced data, and unmount their disks."""
        cut_power([(self.cluster.node(name), self.volumes[name]) for name in names])
        for name in names:
            self.volumes[name].unmount()

    def power_up(self, names: list[str]) -> None:
        """Remount the disks and start the nodes."""
        for name in names:
            self.volumes[name].mount()
            self.cluster.node(name).start()

    def slow_disk(self, name: str, delay_s: float) -> None:
        """Delay each sync of the node by `delay_s`."""
        self._delays.enter_context(syncs_delayed(self.cluster.node(name), delay_s))

    def heal_disks(self) -> None:
        """Remove all sync delays."""
        self._delays.close()

    def wait_whole(self, timeout_s: float = READY_S) -> dict[int, str]:
        """Waits until all servers are ready and each shard has a leader; returns the leaders."""
        for server in self.servers:
            server.wait_ready(timeout_s)
        return self.cluster.wait_leaders(timeout_s)
