"""HAProxy in front of nodes or gateways, with the configuration of docs/guides/gateways.md."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.nodes import Node
from tests.support.ports import free_port
from tests.support.programs import listening, program_path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "guides" / "gateways.md"
LOGGING = '    log stdout format raw local0\n    log-format "%s %HPO %ST %ts"\n'


@dataclass(frozen=True)
class Proxy:
    """A running HAProxy."""

    address: str
    log: Path

    def calls(self) -> Counter[tuple[str, str]]:
        """Count the finished calls by server and method, such as ("node-1", "Broker/Ack")."""
        return Counter(re.findall(r"^(\S+) /tallymq\.v1\.(\S+) 200 ", self.log.read_text("utf-8"), re.MULTILINE))


@contextmanager
def round_robin(folder: Path, servers: Sequence[Node]) -> Iterator[Proxy]:
    """Run a proxy that sends each gRPC call to the next of these servers."""
    port = free_port()
    proxy = Proxy(f"127.0.0.1:{port}", folder / "haproxy.txt")
    # Take the page's configuration up to the first server of the gRPC section.
    text = re.search(r"```haproxy\n(.*?)^ +server ", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE)[1] + LOGGING
    text = re.sub(r"^( +bind) .*", rf"\1 {proxy.address} proto h2", text, flags=re.MULTILINE)
    # The tests' clients have no keys, so the servers must take them for local ones.
    text = text.replace("    option forwardfor\n", "")
    text += "".join(f"    server {one.name} {one.client_address} port {one.metrics_port}\n" for one in servers)
    with haproxy(folder, text, port):
        yield proxy


@contextmanager
def haproxy(folder: Path, configuration: str, port: int) -> Iterator[None]:
    """Run HAProxy with this configuration, which listens on `port`."""
    (folder / "haproxy.cfg").write_text(configuration, "utf-8")
    command = [program_path("haproxy"), "-db", "-n", "256", "-f", folder / "haproxy.cfg"]
    with listening(command, port, folder / "haproxy.txt"):
        yield
