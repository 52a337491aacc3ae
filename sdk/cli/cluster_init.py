"""`tallymq cluster init`: the certificates and configuration files of a new cluster, in one folder per machine."""

import itertools
import shlex
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import click

from tallymq._shared.cluster.joining import DATA
from tallymq.cli.certs import check_names, open_authority
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.machines import (
    CERTIFICATES,
    CONFIG_DIR,
    DROP_IN,
    HOST_NAME,
    HTTP_OFFSET,
    ONE_MACHINE,
    PEER_OFFSET,
    Machine,
    absolute_path,
    drop_in,
    drop_in_advice,
    new_folder,
    parse_machine,
    toml_lines,
)
from tallymq.cli.printer import Column

MACHINES_MIN, MACHINES_MAX = 3, 5
SIGNERS = 2
"""How many nodes get the CA's key, with which they admit new nodes and renew certificates."""
CERTIFICATE_DAYS = 365
COLUMNS = (Column("NODE", "node"), Column("CLIENTS", "client_address"), Column("FOLDER", "folder"))


def _parse_machines(arguments: Sequence[str]) -> list[Machine]:
    """Return the machines, which may be separated by commas too. Raises UsageError unless they can form a cluster."""
    texts = " ".join(arguments).replace(",", " ").split()
    if not MACHINES_MIN <= len(texts) <= MACHINES_MAX:
        raise click.UsageError(
            f"Give {MACHINES_MIN} to {MACHINES_MAX} machines, not {len(texts)}. `tallymq node add` adds more later."
        )
    machines = [parse_machine(text, number) for number, text in enumerate(texts, start=1)]
    for one, other in itertools.combinations(machines, 2):
        pair = f"{one.address()} and {other.address()}"
        if one.node.lower() == other.node.lower():
            raise click.UsageError(f"{pair} are both named {one.node}.")
        if one.host == other.host:
            raise click.UsageError(f"{pair} are the same machine. {ONE_MACHINE}")
    return machines


@dataclass(frozen=True)
class NewCluster:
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
            if unit := drop_in(self.config_dir, self.shared["data"]):
                folder.with_name(DROP_IN).write_text(unit, encoding="utf-8")

    def _configuration(self, machine: Machine, files: Mapping[str, Path]) -> str:
        listeners = {
            "listen": machine.listener(),
            "listen_peers": machine.listener(PEER_OFFSET),
            "listen_metrics": machine.listener(HTTP_OFFSET),
            "listen_http": machine.listener(HTTP_OFFSET),
            "http_hosts": [host for host in self.further_hosts if HOST_NAME.fullmatch(host.lower())],
        }
        paths = {setting: str(self.config_dir / CERTIFICATES / path.name) for setting, path in files.items()}
        sections = [toml_lines({"node": machine.node, **self.shared}), toml_lines(listeners), toml_lines(paths)]
        for each in self.machines:
            member = {"node": each.node, "peer": each.address(PEER_OFFSET), "client": each.address(), "zone": each.zone}
            sections.append(f"[[members]]\n{toml_lines(member)}")
        return "\n".join(sections)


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
@click.option("--config-dir", type=absolute_path, default=CONFIG_DIR, show_default=True, metavar="PATH",
              help="Where a node's folder will be on its machine.")  # fmt: skip
@click.option("--data", type=absolute_path, default=DATA, show_default=True, metavar="PATH",
              help="The data directory on each machine.")  # fmt: skip
@click.option("--san", "hosts", multiple=True, metavar="HOST", help="A load balancer's name; may be repeated.")
@click.option("--shards", type=click.IntRange(1, 4096), help="The setting `shards`.")
@click.option("--replication-factor", type=click.IntRange(3, 5), help="The setting `replication_factor`.")
@click.option("--default-queues", type=click.IntRange(1, 1024), help="The setting `default_queues`.")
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
    default_queues: int | None,
) -> None:
    """Write the certificates and configuration of a new cluster of three to five machines.

    --cluster names the cluster. Nodes are named node-1, node-2 and so on unless NODE is given. Each serves clients on
    PORT (7070), peers on the next port and HTTP on the one after, all with TLS. No machine is contacted.
    """
    members = _parse_machines(machines)
    check_names((), hosts)
    name, out = run.settings.get("cluster") or "tallymq", out.expanduser()
    shared = {
        "cluster": name,
        "data": str(data),
        "shards": shards,
        "replication_factor": replication_factor,
        "default_queues": default_queues,
        "hold_upgrades": True,
    }
    cluster = NewCluster(members, shared, config_dir, hosts)
    with new_folder(out, "Choose another --out. `tallymq node add` adds a node to an existing cluster.") as draft:
        cluster.write(draft)
    items = [{"node": each.node, "client_address": each.address(), "folder": str(out / each.node)} for each in members]
    run.printer.list(items, COLUMNS, "")
    start = shlex.join(("tallymqd", "--config", str(config_dir / "node.toml")))
    options = ("--server", ",".join(each.address() for each in members), "--tls-ca", str(out / "ca.pem"))
    run.printer.say(f"Copy each folder to {config_dir} on its machine, and run there: {start}")
    if drop_in(config_dir, str(data)):
        run.printer.say(drop_in_advice(data))
    run.printer.say(f"Then check the cluster: tallymq {shlex.join(options)} cluster health")
    run.printer.say(f"Guard {out}: its keys control the cluster.")
    run.printer.say("Clients on other hosts need access keys. docs/runbooks/deployment.md leads to the first one.")
