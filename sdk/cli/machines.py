"""A node's machine, and the files of its folder, for `tallymq cluster init` and `tallymq node add`."""

import ipaddress
import json
import re
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import click

from tallymq._shared.cluster.joining import DATA
from tallymq._transport.dial import ip_of, split_address
from tallymq.cli.certs import check_names
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.values import servers

CERTIFICATES = "certificates"
CONFIG_DIR = "/etc/tallymq"
"""Where the systemd unit reads the settings."""
DROP_IN = "systemd.conf"
PEER_OFFSET, HTTP_OFFSET = 1, 2
"""The distances of a node's other ports from its client port."""
PORT_MAX = 65_535 - HTTP_OFFSET
ONE_MACHINE = "For a cluster on one machine, run `tallymqd --processes 3`."

_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
_MACHINE = re.compile(rf"(?:(?P<node>{_NAME})=)?(?P<address>[^=/]+)(?:/(?P<zone>{_NAME}))?")
HOST_NAME = re.compile(r"(?![0-9.]+\Z)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


@dataclass(frozen=True)
class Machine:
    """A node and its machine. `port` is its client port."""

    node: str
    host: str
    port: int
    zone: str

    def address(self, offset: int = 0) -> str:
        """Return where others reach one of its ports."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port + offset}"

    def listener(self, offset: int = 0) -> str:
        """Return where it listens. Behind NAT, the address that others use is on none of its interfaces."""
        return f"[::]:{self.port + offset}" if ":" in self.host else f"0.0.0.0:{self.port + offset}"

    def conflicts_with(self, address: str) -> bool:
        """Return whether another node's client address rules it out. Nodes may share an IP address, but no name."""
        host, port = split_address(address.lower())
        return host == self.host and (port == self.port or ip_of(host) is None)


def parse_machine(text: str, number: int) -> Machine:
    """Return the machine of [NODE=]HOST[:PORT][/ZONE], by default as node-`number`. Raises UsageError."""
    found = _MACHINE.fullmatch(text)
    if found is None:
        raise click.UsageError(f"{text!r} is not [NODE=]HOST[:PORT][/ZONE], as in mq1.example.com or a=10.0.0.1/east.")
    written = found["address"].lower()
    (address,) = servers(f"[{written}]" if isinstance(ip_of(written), ipaddress.IPv6Address) else written)
    host, port = split_address(address)
    host = host.removesuffix(".")
    ip = ip_of(host)
    if ip is None and not HOST_NAME.fullmatch(host):
        raise click.UsageError(f"{host!r} is neither a host name nor an IP address.")
    if host == "localhost" or (ip is not None and (ip.is_unspecified or ip.is_loopback)):
        raise click.UsageError(f"Other machines cannot connect to {host}. {ONE_MACHINE}")
    if port > PORT_MAX:
        raise click.UsageError(f"The port of {text!r} is above {PORT_MAX}; a node also uses the next two.")
    machine = Machine(found["node"] or f"node-{number}", host, port, found["zone"] or "")
    check_names((machine.node,), (host,))
    return machine


def absolute_path(text: str) -> PurePosixPath:
    """Return a path on a node's machine. Raises BadParameter."""
    if not (text.startswith("/") and text.isprintable()):
        raise click.BadParameter(f"{text!r} is not an absolute path.")
    return PurePosixPath(text)


def toml_lines(values: Mapping[str, object]) -> str:
    """Return a line for each value that is set. JSON writes integers, printable strings and lists as TOML does."""
    given = {key: value for key, value in values.items() if value not in (None, "", [])}
    return "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in given.items())


def drop_in(config_dir: PurePosixPath, data: object) -> str:
    """Return a drop-in with which the systemd unit reads and may write these paths; "" if they are its own."""
    if (str(config_dir), data) == (CONFIG_DIR, DATA):
        return ""
    config = _systemd(f"CONFIG={config_dir / 'node.toml'}")
    return (
        f"# Copy this file to /etc/systemd/system/tallymqd.service.d/.\n[Unit]\nRequiresMountsFor={_systemd(data)}\n\n"
        f"[Service]\nEnvironment={config}\nReadWritePaths={_systemd(data)} {_systemd(config_dir / CERTIFICATES)}\n"
    )


def drop_in_advice(data: object) -> str:
    """Return what to do with the drop-in."""
    return f"Under systemd, create {data}, and copy {DROP_IN} to /etc/systemd/system/tallymqd.service.d/."


def _systemd(value: object) -> str:
    """Return a printable value as one word of a unit file."""
    return json.dumps(str(value), ensure_ascii=False).replace("%", "%%")


@contextmanager
def new_folder(out: Path, hint: str) -> Iterator[Path]:
    """Yield a path that becomes `out` if the block succeeds. Raises Failure, with `hint` if `out` exists."""
    try:
        if out.exists():
            raise Failure(Exit.REFUSED, f"{out} exists; nothing was written.", hint=hint, definite=True)
        out.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".tallymq-", dir=out.parent) as temporary:
            draft = Path(temporary, "draft")
            yield draft
            draft.rename(out)
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{out} cannot be written: {error.strerror}.", definite=True) from error
