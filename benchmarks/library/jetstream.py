"""The rival for publishes: nats.go on three JetStream servers that sync every write."""

import argparse
import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psutil

from benchmarks.compiled import go
from benchmarks.library.messages import generator
from benchmarks.measure import Figures, limit_s, run_load
from benchmarks.works import Work
from tests.support.ports import free_port

VERSION = "v2.15.3"
SERVERS = 3


def install(build: Path) -> Path:
    """Install nats-server below `build` unless it is there, and return its path. Raises RuntimeError."""
    program = build.resolve() / f"nats-{VERSION}" / "nats-server"
    if not program.exists():
        program.parent.mkdir(parents=True, exist_ok=True)
        package = f"github.com/nats-io/nats-server/v2@{VERSION}"
        go(program.parent, "install", package, GOBIN=str(program.parent))
    return program


@contextmanager
def rival(work: Work, folder: Path, options: argparse.Namespace) -> Iterator[Callable[[], Figures]]:
    """Install nats-server, and yield the function that measures one round on new servers."""
    yield partial(measure, install(options.build), work, folder, options)


def measure(program: Path, work: Work, parent: Path, options: argparse.Namespace) -> Figures:
    """Start the servers, run the load once, and remove the servers. Raises RuntimeError."""
    ports = {free_port(): free_port() for _ in range(SERVERS)}
    with tempfile.TemporaryDirectory(dir=parent) as folder, ExitStack() as stack:
        servers = []
        for port in ports:
            file = Path(folder, f"{port}.conf")
            file.write_text(json.dumps(settings(port, ports, Path(folder))))
            server = stack.enter_context(subprocess.Popen([program, "--config", file]))
            stack.callback(server.kill)
            servers.append(psutil.Process(server.pid))
        command = generator("jetstream", work, ",".join(f"127.0.0.1:{port}" for port in ports), "bench", options)
        figures = run_load(f"  nats.go on JetStream {VERSION}", command, servers, limit_s(options.seconds))
    del figures.details["sent"]
    return figures


def settings(port: int, ports: dict[int, int], folder: Path) -> dict[str, object]:
    """Return the configuration of one server. `ports` maps each server's client port to its cluster port."""
    return {
        "server_name": str(port),
        "listen": f"127.0.0.1:{port}",
        "log_file": str(folder / f"{port}.log"),
        "jetstream": {"store_dir": str(folder / str(port)), "sync_interval": "always"},
        "cluster": {
            "name": "bench",
            "listen": f"127.0.0.1:{ports[port]}",
            "routes": [f"nats://127.0.0.1:{each}" for each in ports.values()],
        },
    }
