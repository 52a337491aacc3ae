"""Real nodes as child processes that can be killed and restarted on the same ports."""

import os
import re
import signal
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import grpc
import psutil

from tallymq.cli.authority import Authority
from tallymq.proto import admin_pb2, admin_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tests.support import forks, newest
from tests.support.ports import free_port
from tests.support.secure import Certificates, channel
from tests.support.waiting import suspend, wait_for

READY_S = 60.0
STOP_S = 60.0
CALL_S = 15.0
CREDENTIAL = re.compile(rb"TMQ[A-Z2-7]{16}:[0-9a-f]{64}|eyJ[\w-]{10,}\.eyJ[\w-]+\.")
"""An access key with its secret, or a JWT. No log of a cluster may have one."""
PROGRAM = ("-m", "tallymq.service.entry")
QUICK_CHECK_SETTINGS = {"check_after_ms": 1_000, "orphan_after_ms": 500}
QUICK_CHECKS = ("-P", str(Path(__file__).with_name("quick_checks_program.py")))
"""A `Node.program` for tests that wait for a repeated check."""


@dataclass
class Node:
    """A `tallymqd` process. Its folder holds its configuration, data and output."""

    name: str
    folder: Path
    client_port: int = field(default_factory=free_port)
    peer_port: int = field(default_factory=free_port)
    metrics_port: int = field(default_factory=free_port)
    process: subprocess.Popen[bytes] | forks.Fork | None = None
    data: Path | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    host: str = "127.0.0.1"
    wrapper: Sequence[str] = ()
    """A command prefix, for example to enter a network namespace. It must exec the program."""
    program: Sequence[str] = PROGRAM
    """The interpreter's arguments that run the node."""
    arguments: Sequence[str] = ()
    """Arguments used instead of the configuration file, for a joining node."""
    line: str = ""
    """Text written to the process's stdin."""
    certificates: Certificates | None = None
    """The client certificates for connecting to the node, or None for plaintext."""
    spreads_queues: bool = True
    """Whether new topics use all shards, so that tests cross shards and leaders. It is not the product's default."""

    @property
    def client_address(self) -> str:
        """The address for clients."""
        return f"{self.host}:{self.client_port}"

    @property
    def peer_address(self) -> str:
        """The address for peers."""
        return f"{self.host}:{self.peer_port}"

    @property
    def log(self) -> Path:
        """The file with the node's output across all restarts."""
        return self.folder / "log.txt"

    @property
    def is_running(self) -> bool:
        """Whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def channel(self) -> grpc.Channel:
        """Open a gRPC channel to the node."""
        return channel(self.client_address, self.certificates)

    def start(self) -> None:
        """Start the node without waiting for it."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}
        # aiohttp reads the system's certificate authorities twice on import, and no test needs them.
        environment["SSL_CERT_FILE"] = os.devnull
        # Gateways reject the setting. So does the first release, which always spreads.
        if self.spreads_queues and "--gateway" not in self.arguments and "PYTHONPATH" not in self.environment:
            environment["TALLYMQ_SPREAD_QUEUES"] = "true"
        environment |= self.environment
        arguments = [*self.program, *self._arguments()]
        with tempfile.TemporaryFile() as stdin, self.log.open("ab") as log:
            os.pwrite(stdin.fileno(), self.line.encode(), 0)
            if self._can_fork():
                # Replicas need different hash seeds, or state that depends on a set's order would not diverge.
                copy = 0 if self.name.endswith("-1") else 1
                self.process = forks.start(forks.SERVER, arguments, (stdin, log, log), environment, copy=copy)
            else:
                command = [*self.wrapper, newest.SERVER_PYTHON, *arguments]
                self.process = subprocess.Popen(command, stdin=stdin, stdout=log, stderr=log, env=environment)

    def _can_fork(self) -> bool:
        only_settings = all(name.startswith("TALLYMQ_") for name in self.environment)
        return forks.enabled and only_settings and not self.wrapper

    def _arguments(self) -> Sequence[str]:
        return self.arguments or ("--config", str(self.folder / "node.toml"))

    def is_ready(self) -> bool:
        """Return whether the node reports that it is healthy. Raises RuntimeError if it has exited."""
        if not self.is_running:
            raise RuntimeError(f"{self.name} ended by itself; it said:\n{self.tail()}")
        context = self.certificates.context() if self.certificates else None
        url = f"{'https' if context else 'http'}://{self.host}:{self.metrics_port}/health"
        try:
            with urllib.request.urlopen(url, timeout=5, context=context) as reply:
                return bool(reply.status == 200)
        except urllib.error.URLError, OSError:
            return False

    def wait_ready(self, timeout_s: float = READY_S) -> None:
        """Wait until the node is healthy."""
        wait_for(f"{self.name} ready", self.is_ready, timeout_s)

    def freeze(self) -> None:
        """Suspend the process."""
        assert self.process is not None
        suspend(self.process.pid)

    def thaw(self) -> None:
        """Resume a frozen node."""
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait(STOP_S)
        if "faketime" in self.environment.get("LD_PRELOAD", ""):
            # libfaketime removes these only on a normal exit.
            for name in ("faketime_shm", "sem.faketime_sem"):
                Path(f"/dev/shm/{name}_{self.process.pid}").unlink(missing_ok=True)

    def stop(self) -> int:
        """Stop the node with SIGTERM and return its exit code."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(STOP_S)

    def rss_bytes(self) -> int:
        """Return the resident memory of the process."""
        assert self.process is not None
        return int(psutil.Process(self.process.pid).memory_info().rss)

    def cpu_s(self) -> float:
        """Return the CPU time of all threads since the process started."""
        assert self.process is not None
        times = psutil.Process(self.process.pid).cpu_times()
        return float(times.user + times.system)

    def gauge(self, name: str) -> float:
        """The value of a metric without labels."""
        with urllib.request.urlopen(f"http://{self.host}:{self.metrics_port}/metrics", timeout=CALL_S) as reply:
            lines = [line.split() for line in reply.read().decode().splitlines()]
        return float(next(words[1] for words in lines if words[:1] == [name]))

    def tail(self, lines: int = 20) -> str:
        """Return the last lines of the node's output."""
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:])


class Cluster:
    """Nodes of one cluster on loopback, with mutual TLS between them."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    @classmethod
    def create(
        cls,
        folder: Path,
        node_count: int = 3,
        settings: Mapping[str, object] | None = None,
        tls: bool = True,
        hosts: Sequence[str] = (),
        operator: str = "",
        dns_name: str = "",
    ) -> Cluster:
        """Create folders, certificates and configurations without starting the nodes.

        `hosts` gives each node's address. With `operator`, clients use mutual TLS and that name may administer the
        cluster. With `dns_name`, the nodes have the same client port, and that name in their certificates.
        """
        names = [f"node-{number}" for number in range(1, node_count + 1)]
        addresses = hosts or ["127.0.0.1"] * node_count
        nodes = [Node(name, folder / name, host=host) for name, host in zip(names, addresses, strict=True)]
        for node in nodes:
            node.folder.mkdir(parents=True)
            node.data = node.folder / "data"
            if dns_name:
                node.client_port = nodes[0].client_port
        if tls and node_count > 1:
            authority = Authority.open(folder / "certs")
            for name in filter(None, [*names, operator]):
                authority.issue(name, [*addresses, dns_name] if dns_name else addresses, days=365)
        for node in nodes:
            own = dict(settings or {})
            if operator:
                node.certificates = Certificates(folder / "certs", operator)
                own |= serving(Certificates(folder / "certs", node.name)) | {"operators": operator}
            text = configuration(node, nodes, own, folder / "certs" if tls else None)
            (node.folder / "node.toml").write_text(text, encoding="utf-8")
        return cls(nodes)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            if node.is_running:
                node.kill()
        for node in self.nodes:
            assert not (node.log.exists() and CREDENTIAL.search(node.log.read_bytes())), f"{node.log} has a credential"

    @property
    def addresses(self) -> str:
        """The client addresses of all nodes, separated by commas."""
        return ",".join(node.client_address for node in self.nodes)

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"tally://{self.addresses}"

    def start(self) -> None:
        """Starts all nodes and waits until each shard has a leader."""
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_ready()
        self.wait_leaders()

    def processes(self) -> list[psutil.Process]:
        """Return the processes of the running nodes."""
        return [psutil.Process(node.process.pid) for node in self.nodes if node.process and node.is_running]

    def leaders(self) -> dict[int, str]:
        """Return each shard's leader ("" if it has none) according to the first node that responds."""
        for node in self.nodes:
            if node.is_running:
                try:
                    with node.channel() as channel:
                        stub = messaging_pb2_grpc.MessagingStub(channel)
                        reply = stub.Route(messaging_pb2.RouteRequest(), timeout=CALL_S)
                    return {shard.shard: shard.leader for shard in reply.shards}
                except grpc.RpcError:
                    continue
        return {}

    def wait_leaders(self, timeout_s: float = READY_S) -> dict[int, str]:
        """Wait until each shard's leader is a running node."""
        running = {node.name for node in self.nodes if node.is_running}

        def look() -> dict[int, str] | None:
            leaders = self.leaders()
            return leaders if leaders and set(leaders.values()) <= running else None

        return wait_for("a leader for each shard", look, timeout_s)

    def wait_balanced(self) -> dict[int, str]:
        """Wait until leadership is spread evenly over the running nodes. Requires `balance_interval_ms`."""

        def look() -> dict[int, str] | None:
            leaders = self.leaders()
            shares = [list(leaders.values()).count(node.name) for node in self.nodes if node.is_running]
            return leaders if sum(shares) == len(leaders) > 0 and max(shares) - min(shares) <= 1 else None

        return wait_for("each node to lead its share", look)

    def node(self, name: str) -> Node:
        """The node of this name."""
        return next(node for node in self.nodes if node.name == name)

    def create_topic(
        self, topic: str, queue_count: int = 4, order: str | None = None, *, spread: bool = True
    ) -> admin_pb2.Topic:
        """Create a topic unless it exists, trying each node until one succeeds."""
        settings = admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY if order else admin_pb2.TOPIC_ORDER_NONE)
        request = admin_pb2.CreateTopicRequest(name=topic, queue_count=queue_count, settings=settings, spread=spread)

        def look() -> admin_pb2.Topic | None:
            for node in self.nodes:
                if node.is_running:
                    try:
                        with node.channel() as channel:
                            stub = admin_pb2_grpc.AdminStub(channel)
                            return stub.CreateTopic(request, timeout=CALL_S).topic
                    except grpc.RpcError as error:
                        if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                            raise
            return None

        return wait_for(f"topic {topic}", look)

    def put_groups(self, groups: Iterable[str]) -> None:
        """Create consumer groups that retry quickly and in practice never dead-letter a message."""
        settings = admin_pb2.GroupSettings(attempts_max=1_000, backoff_ms_min=200, backoff_ms_max=2_000)
        for name in groups:
            request = admin_pb2.PutGroupRequest(name=name, settings=settings)
            wait_for(f"group {name}", lambda request=request: self._put_group(request))

    def _put_group(self, request: admin_pb2.PutGroupRequest) -> bool:
        for node in self.nodes:
            try:
                with node.channel() as channel:
                    admin_pb2_grpc.AdminStub(channel).PutGroup(request, timeout=CALL_S)
                return True
            except grpc.RpcError:
                continue
        return False


def serving(own: Certificates) -> dict[str, object]:
    """Return the settings of a node that uses mutual TLS with clients and can admit new nodes."""
    return {
        "server_certificate": str(own.certificate),
        "server_key": str(own.key),
        "client_ca": str(own.ca),
        # gRPC requests a client certificate only if one is required.
        "client_certificate_required": True,
        "peer_ca_key": str(own.folder / "ca-key.pem"),
    }


def configuration(node: Node, nodes: list[Node], settings: Mapping[str, object], certificates: Path | None) -> str:
    """The text of a node's configuration file."""
    values: dict[str, object] = {
        "node": node.name,
        "cluster": "tests",
        "data": str(node.data),
        "listen": node.client_address,
        "listen_peers": node.peer_address,
        "listen_metrics": f"{node.host}:{node.metrics_port}",
        # Disable balancing so that leaders do not move during a test.
        "balance_interval_ms": 0,
        **settings,
    }
    if certificates is not None and len(nodes) > 1:
        values["peer_certificate"] = str(certificates / f"{node.name}.pem")
        values["peer_key"] = str(certificates / f"{node.name}-key.pem")
        values["peer_ca"] = str(certificates / "ca.pem")
    lines = [f"{name} = {as_toml(value)}" for name, value in values.items()]
    for member in nodes if len(nodes) > 1 else []:
        lines += ["", "[[members]]", f'node = "{member.name}"']
        lines += [f'peer = "{member.peer_address}"', f'client = "{member.client_address}"']
    return "\n".join(lines) + "\n"


def as_toml(value: object) -> str:
    """Format a value as TOML."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int):
        return str(value)
    return '"' + str(value).replace("\\", "\\\\").replace('"', '\\"') + '"'
