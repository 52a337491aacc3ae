"""`tallymq cluster init`: the certificates and configuration files of a new cluster, in one folder per machine."""

from __future__ import annotations

import ipaddress
import itertools
import json
import re
import shlex
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import click

from tallymq._transport.dial import ip_of, split_address
from tallymq.cli.certs import check_names, open_authority
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column
from tallymq.cli.values import servers

MACHINES_MIN, MACHINES_MAX = 3, 5
SIGNERS = 2
"""How many nodes get the CA's key, with which they admit new nodes and renew certificates."""
CERTIFICATE_DAYS = 365
CERTIFICATES = "certificates"
CONFIG_DIR, DATA = "/etc/tallymq", "/var/lib/tallymq"
"""The paths of the systemd unit."""
DROP_IN = "systemd.conf"
PEER_OFFSET, HTTP_OFFSET = 1, 2
"""The distances of a node's other ports from its client port."""
PORT_MAX = 65_535 - HTTP_OFFSET
ONE_MACHINE = "For a cluster on one machine, run `tallymqd --processes 3`."
COLUMNS = (Column("NODE", "node"), Column("CLIENTS", "client_address"), Column("FOLDER", "folder"))

_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
_MACHINE = re.compile(rf"(?:(?P<node>{_NAME})=)?(?P<address>[^=/]+)(?:/(?P<zone>{_NAME}))?")
_HOST_NAME = re.compile(r"(?![0-9.]+\Z)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


@dataclass(frozen=True)
class Machine:
    """A bootstrap member. `port` is its client port."""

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


def _parse_machine(text: str, number: int) -> Machine:
    found = _MACHINE.fullmatch(text)
    if found is None:
        raise click.UsageError(f"{text!r} is not [NODE=]HOST[:PORT][/ZONE], as in mq1.example.com or a=10.0.0.1/east.")
    written = found["address"].lower()
    (address,) = servers(f"[{written}]" if isinstance(ip_of(written), ipaddress.IPv6Address) else written)
    host, port = split_address(address)
    host = host.removesuffix(".")
    ip = ip_of(host)
    if ip is None and not _HOST_NAME.fullmatch(host):
        raise click.UsageError(f"{host!r} is neither a host name nor an IP address.")
    if host == "localhost" or (ip is not None and (ip.is_unspecified or ip.is_loopback)):
        raise click.UsageError(f"Other machines cannot connect to {host}. {ONE_MACHINE}")
    if port > PORT_MAX:
        raise click.UsageError(f"The port of {text!r} is above {PORT_MAX}; a node also uses the next two.")
    machine = Machine(found["node"] or f"node-{number}", host, port, found["zone"] or "")
    check_names((machine.node,), (host,))
    return machine


def _parse_machines(arguments: Sequence[str]) -> list[Machine]:
    """Return the machines, which may be separated by commas too. Raises UsageError unless they can form a cluster."""
    texts = " ".join(arguments).replace(",", " ").split()
    if not MACHINES_MIN <= len(texts) <= MACHINES_MAX:
        raise click.UsageError(
            f"Give {MACHINES_MIN} to {MACHINES_MAX} machines, not {len(texts)}. `tallymq node add` adds more later."
        )
    machines = [_parse_machine(text, number) for number, text in enumerate(texts, start=1)]
    for one, other in itertools.combinations(machines, 2):
        pair = f"{one.address()} and {other.address()}"
        if one.node.lower() == other.node.lower():
            raise click.UsageError(f"{pair} are both named {one.node}.")
        if one.host == other.host:
            raise click.UsageError(f"{pair} are the same machine. {ONE_MACHINE}")
    return machines


def _absolute_path(text: str) -> PurePosixPath:
    if not (text.startswith("/") and text.isprintable()):
        raise click.BadParameter(f"{text!r} is not an absolute path.")
    return PurePosixPath(text)


@dataclass(frozen=True)
class Layout:
    """A new cluster. `shared` are the settings of all nodes, and `config_dir` is a path on their machines."""

    machines: Sequence[Machine]
    shared: Mapping[str, object]
    config_dir: PurePosixPath
    further_hosts: Sequence[str]

    def write(self, out: Path) -> None:
        """Write the CA and each node's folder into `out`. Raises OSError, Failure."""
        authority = open_authority(out)
        for place, machine in enumerate(self.machines):
            folder = out / machine.node / CERTIFICATES
            folder.mkdir(mode=0o700, parents=True)
            _, certificate, key = authority.issue(machine.node, (machine.host, *self.further_hosts), CERTIFICATE_DAYS)
            files = {
                "server_certificate": certificate,
                "server_key": key,
                "peer_certificate": certificate,
                "peer_key": key,
                "peer_ca": authority.certificate_path,
            }
            if place < SIGNERS:
                files["peer_ca_key"] = authority.key_path
            for path in set(files.values()):
                shutil.copy(path, folder)
            certificate.unlink()
            key.unlink()
            folder.with_name("node.toml").write_text(self._configuration(machine, files), encoding="utf-8")
            if self.needs_drop_in:
                folder.with_name(DROP_IN).write_text(self._drop_in(), encoding="utf-8")

    @property
    def needs_drop_in(self) -> bool:
        """Whether the paths differ from those that the systemd unit reads and may write."""
        return (str(self.config_dir), self.shared["data"]) != (CONFIG_DIR, DATA)

    def _drop_in(self) -> str:
        config = _systemd(f"CONFIG={self.config_dir / 'node.toml'}")
        data, certificates = _systemd(self.shared["data"]), _systemd(self.config_dir / CERTIFICATES)
        return (
            f"# Copy this file to /etc/systemd/system/tallymqd.service.d/.\n[Unit]\nRequiresMountsFor={data}\n\n"
            f"[Service]\nEnvironment={config}\nReadWritePaths={data} {certificates}\n"
        )

    def _configuration(self, machine: Machine, files: Mapping[str, Path]) -> str:
        listeners = {
            "listen": machine.listener(),
            "listen_peers": machine.listener(PEER_OFFSET),
            "listen_metrics": machine.listener(HTTP_OFFSET),
            "listen_http": machine.listener(HTTP_OFFSET),
            "http_hosts": [host for host in self.further_hosts if _HOST_NAME.fullmatch(host.lower())],
        }
        paths = {setting: str(self.config_dir / CERTIFICATES / path.name) for setting, path in files.items()}
        sections = [_toml({"node": machine.node, **self.shared}), _toml(listeners), _toml(paths)]
        for each in self.machines:
            member = {"node": each.node, "peer": each.address(PEER_OFFSET), "client": each.address(), "zone": each.zone}
            sections.append(f"[[members]]\n{_toml(member)}")
        return "\n".join(sections)


def _toml(values: Mapping[str, object]) -> str:
    """Return a line for each value that is set. JSON writes integers, printable strings and lists as TOML does."""
    return "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items() if value)


def _systemd(value: object) -> str:
    """Return a printable value as one word of a unit file."""
    return json.dumps(str(value), ensure_ascii=False).replace("%", "%%")


def _write_atomically(layout: Layout, out: Path) -> None:
    try:
        if out.exists():
            hint = "Choose another --out. `tallymq node add` adds a node to an existing cluster."
            raise Failure(Exit.REFUSED, f"{out} exists; nothing was written.", hint=hint, definite=True)
        out.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".tallymq-", dir=out.parent) as temporary:
            draft = Path(temporary, "cluster")
            layout.write(draft)
            draft.rename(out)
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{out} cannot be written: {error.strerror}.", definite=True) from error


@click.command(
    "init",
    cls=Command,
    examples=(
        "tallymq cluster init mq1.example.com mq2.example.com mq3.example.com --cluster bank",
        "tallymq cluster init a=10.0.0.1/east b=10.0.1.1/west c=10.0.2.1/north --san mq.example.com",
    ),
)
@click.argument("machines", nargs=-1, required=True, metavar="[NODE=]HOST[:PORT][/ZONE]...")
@click.option("--out", type=click.Path(path_type=Path), default="tallymq-cluster", show_default=True,
              help="The directory to create.")  # fmt: skip
@click.option("--config-dir", type=_absolute_path, default=CONFIG_DIR, show_default=True, metavar="PATH",
              help="Where a node's folder will be on its machine.")  # fmt: skip
@click.option("--data", type=_absolute_path, default=DATA, show_default=True, metavar="PATH",
              help="The data directory on each machine.")  # fmt: skip
@click.option("--san", "hosts", multiple=True, metavar="HOST", help="A load balancer's name; may be repeated.")
@click.option("--shards", type=click.IntRange(1, 4096), help="The setting `shards`.")
@click.option("--replication-factor", type=click.IntRange(3, 5), help="The setting `replication_factor`.")
@pass_run
def cluster_init(
    run: Run,
    machines: tuple[str, ...],
    out: Path,
    config_dir: PurePosixPath,
    data: PurePosixPath,
    hosts: tuple[str, ...],
    shards: int | None,
    replication_factor: int | None,
) -> None:
    """Write the certificates and configuration of a new cluster of three to five machines.

    --cluster names the cluster. Nodes are named node-1, node-2 and so on unless NODE is given. Each serves clients on
    PORT (7070), peers on the next port and HTTP on the one after, all with TLS. No machine is contacted.
    """
    members = _parse_machines(machines)
    check_names((), hosts)
    name, out = run.settings.get("cluster") or "tallymq", out.expanduser()
    shared = {"cluster": name, "data": str(data), "shards": shards, "replication_factor": replication_factor}
    layout = Layout(members, shared, config_dir, hosts)
    _write_atomically(layout, out)
    items = [{"node": each.node, "client_address": each.address(), "folder": str(out / each.node)} for each in members]
    run.printer.list(items, COLUMNS, "")
    start = shlex.join(("tallymqd", "--config", str(config_dir / "node.toml")))
    options = ("--server", ",".join(each.address() for each in members), "--tls-ca", str(out / "ca.pem"))
    run.printer.say(f"Copy each folder to {config_dir} on its machine, and run there: {start}")
    if layout.needs_drop_in:
        run.printer.say(f"Under systemd, create {data}, and copy {DROP_IN} to /etc/systemd/system/tallymqd.service.d/.")
    run.printer.say(f"Then check the cluster: tallymq {shlex.join(options)} cluster health")
    run.printer.say(f"Guard {out}: its keys control the cluster.")
    run.printer.say("Any client can use the cluster until authorization is on: see docs/runbooks/deployment.md.")
