"""A cluster of real nodes and its operator: nodes are added, removed and replaced through the command line."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from tallymq import Tally
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.forks import run_cli
from tests.support.nodes import CALL_S, Cluster, Node, as_toml
from tests.support.ports import free_port
from tests.support.waiting import wait_for

TOPIC = "transfers"
END_S = 120.0


class Joining(NamedTuple):
    """The command that joins a new node to the cluster, and the token that it reads from stdin."""

    command: str
    token: str

    @property
    def words(self) -> list[str]:
        """The command's arguments without the listen addresses, which the caller supplies."""
        program, *words = shlex.split(self.command)
        told = words.index("--token") + 2
        listens = ["--listen", "ADDRESS:7070", "--listen-peers", "ADDRESS:7071"]
        assert program == "tallymqd", self.command
        assert words[told - 1] == "-", self.command
        # Outside loopback, the command goes on with the other listeners that the peers have.
        assert words[told : told + len(listens)] == listens, self.command
        return words[:told]


class Operated:
    """A cluster with TLS between nodes, and the operator's actions on it."""

    def __init__(self, folder: Path, cluster: Cluster) -> None:
        self.folder = folder
        self.cluster = cluster

    def tallymq(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run the CLI with JSON output, giving it the addresses of all the cluster's nodes."""
        return run_cli(*self.command(*words)[3:], timeout_s=END_S)

    def command(self, *words: str) -> list[str]:
        certificates = self.cluster.nodes[0].certificates
        known = certificates.words if certificates else []
        return [sys.executable, "-m", "tallymq.cli", "--server", self.cluster.addresses, *known, "-o", "json", *words]

    def ask(self, *words: str) -> Any:
        """Run the CLI, which must succeed, and return its parsed output."""

        def look() -> Any:
            ran = self.tallymq(*words)
            if ran.returncode == 5:
                return None
            assert ran.returncode == 0, (words, ran.stdout, ran.stderr)
            return json.loads(ran.stdout)

        # Retry: during an election no node can answer, and the CLI's timeout is shorter than the test's.
        return wait_for(" ".join(words), look, END_S)

    def begin(self, *words: str) -> tuple[int, Joining]:
        """Start a membership change. Return its operation ID and the join instructions, if any."""
        answer = self.ask("node", *words, "--yes", "--no-wait")
        joining = Joining(answer.get("join_command") or "", answer.get("token") or "")
        return answer["operation"]["operation"], joining

    def wait(self, operation: int) -> None:
        """Wait until the operation is done."""
        assert self.ask("operation", "wait", str(operation))["stage"] == "done"

    def machine(self, name: str, joining: Joining, folder: str = "", client_port: int = 0) -> Node:
        """Return a new node that is ready to join but not started."""
        node = Node(name, self.folder / (folder or f"new-{name}"), client_port or free_port())
        node.folder.mkdir()
        node.data = node.folder / "data"
        node.line = joining.token + "\n"
        node.arguments = [
            *joining.words, "--data", str(node.data), "--listen", node.client_address,
            "--listen-peers", node.peer_address, "--listen-metrics", f"{node.host}:{node.metrics_port}",
            "--set", "free_bytes_min=0",
            # The node may become the metadata leader, which needs the key to admit other nodes.
            "--set", f"peer_ca_key={self.folder / 'certs' / 'ca-key.pem'}",
        ]  # fmt: skip
        return node

    def stages(self) -> dict[str, str]:
        """Return each node's membership stage, by name."""
        return {node.node: admin_pb2.NodeStage.Name(node.stage)[11:].lower() for node in self._listed()}

    def places(self) -> dict[str, tuple[str, str]]:
        """Return each node's client and peer addresses, by name."""
        return {node.node: (node.client_address, node.peer_address) for node in self._listed()}

    def _listed(self) -> Sequence[admin_pb2.NodeStatus]:
        def look() -> admin_pb2.ListNodesReply | None:
            for node in self.cluster.nodes:
                if node.is_running:
                    # A node that was just restarted may not listen yet.
                    with suppress(grpc.RpcError), node.channel() as to:
                        return admin_pb2_grpc.AdminStub(to).ListNodes(admin_pb2.ListNodesRequest(), timeout=CALL_S)
            return None

        return wait_for("a list of the nodes", look, END_S).nodes

    def remove(self, name: str) -> None:
        """Remove a node, wait until it holds no replicas, and stop it."""
        operation, _ = self.begin("remove", name)
        self.wait(operation)
        self.cluster.node(name).stop()
        self.cluster.nodes.remove(self.cluster.node(name))

    def use(self, text: str, node: str = "") -> None:
        """Publish under many keys and look up the first and last message. `node` limits the client to one seed."""
        url = f"tally://{self.cluster.node(node).client_address}" if node else self.cluster.url
        with Tally(url, timeout_s=END_S) as tally:
            ids = [tally.publish(TOPIC, text, key=str(number)).id for number in range(32)]
        for message in (ids[0], ids[-1]):
            assert self.ask("message", "get", message)["state"] == "published"

    def led(self) -> dict[int, admin_pb2.ShardReport]:
        """Return the leader's report for each shard that has a leader."""
        found: dict[int, admin_pb2.ShardReport] = {}
        for node in self.cluster.nodes:
            if node.is_running:
                try:
                    with node.channel() as channel:
                        stub = admin_pb2_grpc.AdminStub(channel)
                        shards = stub.ListShards(admin_pb2.ListShardsRequest(), timeout=CALL_S).shards
                except grpc.RpcError:
                    continue
                found |= {each.status.shard: each for each in shards if each.leads}
        return found

    def voters(self) -> set[tuple[str, ...]]:
        """Return the distinct voter sets that the shard leaders report, or none if a shard has no leader."""
        found = self.led()
        return {tuple(shard.voters) for shard in found.values()} if len(found) == 4 else set()

    def wait_voters(self, *names: str) -> None:
        """Wait until every shard has exactly these voters."""
        wait_for(f"{names} to be all that count", lambda: self.voters() == {tuple(sorted(names))}, END_S)


@contextmanager
def operating(
    folder: Path,
    signs: Sequence[str] = ("node-1", "node-2", "node-3"),
    nodes: int = 3,
    *,
    spreads_queues: bool = True,
    **more: object,
) -> Iterator[Operated]:
    """Start a cluster with a topic. The nodes in `signs` get the CA key; `more` adds settings for all nodes."""
    settings = {
        "free_bytes_min": 0,
        "segment_bytes": 4 << 20,
        "flush_interval_ms": 2_000,
        **more,
    }
    with Cluster.create(folder, nodes, settings) as cluster:
        for name in signs:
            file = cluster.node(name).folder / "node.toml"
            key = f"peer_ca_key = {as_toml(str(folder / 'certs' / 'ca-key.pem'))}\n"
            file.write_text(key + file.read_text(encoding="utf-8"), encoding="utf-8")
        for node in cluster.nodes:
            node.spreads_queues = spreads_queues
        cluster.start()
        cluster.create_topic(TOPIC)
        yield Operated(folder, cluster)
