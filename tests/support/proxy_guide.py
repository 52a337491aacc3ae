"""Runs the proxy configurations of the manual as its pages show them."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tallymq.cli.authority import Authority
from tests.support.haproxy import haproxy
from tests.support.nginx import nginx

MANUAL = Path(__file__).resolve().parents[2] / "docs"
_RUNNERS = {"haproxy": haproxy, "nginx": nginx}


class Configuration(NamedTuple):
    """A code block of the manual."""

    program: str
    text: str

    @property
    def passes_tcp(self) -> bool:
        """Whether the proxy leaves the protocol and TLS to the server."""
        return "mode tcp" in self.text

    def __str__(self) -> str:
        return f"{self.program} for TCP" if self.passes_tcp else self.program


def configurations() -> list[Configuration]:
    """Return those of all pages."""
    pages = "".join(page.read_text("utf-8") for page in sorted(MANUAL.rglob("*.md")))
    return [Configuration(*found) for found in re.findall(rf"```({'|'.join(_RUNNERS)})\n(.*?)```", pages, re.DOTALL)]


def issue_certificate(folder: Path) -> None:
    """Write the proxy's files, under the names that the configurations use."""
    Authority.open(folder).issue("proxy", ["127.0.0.1"], days=365)
    chain = b"".join((folder / name).read_bytes() for name in ("proxy.pem", "proxy-key.pem"))
    (folder / "proxy-chain.pem").write_bytes(chain)


@contextmanager
def running_proxy(
    configuration: Configuration, folder: Path, certificates: Path, ports: Mapping[int, int]
) -> Iterator[None]:
    """Run a configuration on loopback, with only its ports and the folder of its certificates changed."""
    text = re.sub(r"\b\d{4}\b", lambda found: str(ports.get(int(found[0]), found[0])), configuration.text)
    text = re.sub(r"(bind|listen) :?(?=\d)", r"\1 127.0.0.1:", text).replace("/etc/tallymq", str(certificates))
    with _RUNNERS[configuration.program](folder, text, ports[7000]):
        yield
