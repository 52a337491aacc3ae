"""The nodes that `--processes N` runs on one machine: a cluster of their own, made of one set of settings.

DATA/node-1 ...     the data directory of each node, with the node.toml that it is started by, written at each start
DATA/certificates   an authority, and a certificate of each node for its peers, as `tallymq certs` makes them
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from tallymq.raftlog.membership import nodes_max
from tallymq.service.auth.certificates import ends_ms
from tallymq.service.bootstrap.files import FOLDER, SETTINGS_FILE, settings_text, write
from tallymq.service.config.addresses import ANYWHERE
from tallymq.service.config.loading import PREFIX, SettingsError, load, read_document
from tallymq.service.config.settings import SETTINGS, Address, MemberSetting, ServerSettings

PORTS_APART = 100
"""From each port of a node to the same of the next one."""
CERTIFICATE_DAYS = 825
RENEWED_MS = CERTIFICATE_DAYS // 2 * 86_400_000
"""A certificate that ends sooner is made anew at the start."""
COPIES, SHARDS_EACH = 3, 3
"""Of a new cluster with more processes than copies, where nothing is said: each node leads some shards and follows in
others, and none has more than its share."""
QUEUE_BYTES_MIN = 16 << 20
"""Of a shard, where the memory for what waits is shared by many; and never less than one produce stream may send."""
FIXED = ("listen", "listen_peers", "cluster", "shards", "copies")
"""Settings of the first node that stay as they were when the cluster was made; the others' follow from them."""
HEAD = "Written at each start of `tallymqd --processes`: give settings to that, not here."


def prepare(settings: ServerSettings) -> tuple[ServerSettings, ...]:
    """Return the settings of each node, with all that they are started by in place. Raises SettingsError, OSError."""
    nodes = nodes_of(settings)
    check_made_so(settings, nodes)
    _make_certificates(settings.data / FOLDER, nodes)
    if not (settings.data / FOLDER / "ca-key.pem").is_file():
        # Taken away to where it is safe: certificates are there, and nobody can be let in.
        nodes = tuple(replace(node, peer_ca_key=None) for node in nodes)
    # The first one's last: once it is there, the cluster is made.
    for node in reversed(nodes):
        node.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        write(node.data / SETTINGS_FILE, settings_text(_values(node), node.members, HEAD).encode(), mode=0o600)
    return nodes


def nodes_of(settings: ServerSettings) -> tuple[ServerSettings, ...]:
    """Return the settings of each node of this machine; raises SettingsError where these make no cluster."""
    _check_alone(settings)
    settings = _sized(settings)
    if settings.processes > (most := nodes_max(settings.copies)):
        raise SettingsError(
            f"--processes {settings.processes} with copies = {settings.copies}: {most} nodes hold all shards at most; "
            f"leave `copies` out, or set it below {settings.copies}"
        )
    data, zone = settings.data.absolute(), _machine()
    members = tuple(
        MemberSetting(f"node-{place + 1}", _apart(settings.listen_peers, place), _apart(settings.listen, place), zone)
        for place in range(settings.processes)
    )
    certificates = data / FOLDER
    nodes = tuple(
        replace(
            settings,
            processes=1,
            node=member.node,
            data=data / member.node,
            listen=member.client,
            listen_peers=member.peer,
            # Read by the supervisor alone, which serves all of them where the settings say.
            listen_metrics=_apart(Address("127.0.0.1", settings.listen_metrics.port + 1), place),
            members=members,
            peer_certificate=certificates / f"{member.node}.pem",
            peer_key=certificates / f"{member.node}-key.pem",
            peer_ca=certificates / "ca.pem",
            peer_ca_key=certificates / "ca-key.pem",
        )
        for place, member in enumerate(members)
    )
    _check_ports(settings, nodes)
    return nodes


def check_of_one_node(data: Path) -> None:
    """Refuse to make a single node where several are at home; raises SettingsError."""
    made = _made(data)
    if made is not None:
        raise SettingsError(
            f"{data} holds the nodes of --processes {len(made['members'])}: say that again, or use another --data"
        )


def environment() -> dict[str, str]:
    """Return what a process of ours is to find in its environment: no settings, for it is told all of them."""
    return {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}


def _check_alone(settings: ServerSettings) -> None:
    """Refuse what speaks of one node, or of others than those of this machine."""
    asked = f"--processes {settings.processes}"
    if settings.members or settings.joins:
        raise SettingsError(
            f"{asked} makes a cluster of its own, but `members` names another one: start a tallymqd for each node that "
            "this machine has there, and give those members one `zone`"
        )
    if settings.peer_certificate is not None:
        raise SettingsError(
            f"{asked} needs a certificate for each node, peer_certificate is one: leave it out; an authority of yours "
            f"is used if its ca.pem and ca-key.pem lie in {settings.data / FOLDER}"
        )
    for key in ("node", "advertise"):
        if getattr(settings, key) != getattr(_defaults(), key):
            raise SettingsError(f"`{key}` is of a single node: leave it out with {asked}, which names its nodes itself")
    for key in ("listen", "listen_peers", "listen_metrics"):
        address = getattr(settings, key)
        if address.port == 0 or (address.host in ANYWHERE and key != "listen_metrics"):
            raise SettingsError(
                f"{key} is {address}: {asked} needs an address and a port at which its nodes can be reached"
            )


def _sized(settings: ServerSettings) -> ServerSettings:
    """Return the settings with how many shards and copies there are, or are to be, and how much may wait in each.

    What is said stays so. Raises SettingsError where they were made for another number of nodes.
    """
    made = _made(settings.data)
    if made is not None:
        if len(made["members"]) != settings.processes:
            raise SettingsError(
                f"{settings.data} was made with --processes {len(made['members'])}, which stays so: say that again, "
                "and add nodes with `tallymq node add`, or use another --data"
            )
        fitting = {key: made.get(key, getattr(_defaults(), key)) for key in ("shards", "copies")}
    elif settings.processes > (settings.copies if "copies" in settings.said else COPIES):
        fitting = {"shards": settings.processes * SHARDS_EACH + 1, "copies": COPIES}
    else:
        fitting = {}
    settings = replace(settings, **{key: value for key, value in fitting.items() if key not in settings.said})
    if "queue_bytes_max" in settings.said:
        return settings
    # All wait for one disk, in one memory.
    share = settings.queue_bytes_max * _defaults().shards // settings.shards
    least = max(QUEUE_BYTES_MIN, settings.produce_bytes_max)
    return replace(settings, queue_bytes_max=min(settings.queue_bytes_max, max(share, least)))


def _check_ports(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> None:
    taken = {settings.listen_metrics.port: "listen_metrics"}
    for node in nodes:
        for key in ("listen", "listen_peers", "listen_metrics"):
            port, whose = getattr(node, key).port, f"{key} of {node.node}"
            if port in taken or port > 65_535:
                other = f"also {taken[port]}" if port in taken else "above 65,535"
                raise SettingsError(
                    f"port {port} would be {whose}, and is {other}: choose others; each node's are {PORTS_APART} above "
                    "those of the one before, and those for its metrics begin one above listen_metrics"
                )
            taken[port] = whose


def check_made_so(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> None:
    """Refuse a directory that was made otherwise: who founded a cluster, and how many shards it has, stays so."""
    data, made = settings.data, _made(settings.data)
    if made is None:
        if (data / "node.json").exists() or (data / SETTINGS_FILE).exists():
            raise SettingsError(
                f"{data} holds a single node: start it without --processes, or use another --data for the new cluster"
            )
        return
    for key in FIXED:
        # A file that an earlier version made says nothing of what that one did not know.
        before, after = made.get(key, getattr(_defaults(), key)), getattr(nodes[0], key)
        if before != (after if isinstance(after, int) else str(after)):
            raise SettingsError(
                f"{data} was made with {key} = {before}, the settings say {after}: set it back, or use another --data"
            )


def _made(data: Path) -> dict[str, Any] | None:
    """Return what the file of the first node says that `--processes` made here, None where it made none."""
    file = data / "node-1" / SETTINGS_FILE
    return read_document(file)[0] if file.is_file() else None


def _make_certificates(folder: Path, nodes: Sequence[ServerSettings]) -> None:
    """Make those that are missing or end soon, by the program that makes all others."""
    until_ms = time.time() * 1_000 + RENEWED_MS
    names = [node.node for node in nodes if not _is_good(node, until_ms)]
    if not names:
        return
    command = [sys.executable, "-P", "-m", "tallymq.cli", "certs", "--force", "--days", str(CERTIFICATE_DAYS)]
    command += ["--out", str(folder.absolute()), "--san", nodes[0].listen_peers.host, *names]
    made = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)  # noqa: S603 - our own program
    if made.returncode:
        raise SettingsError(f"no certificates for the nodes in {folder}: {made.stderr.strip()}")


def _is_good(node: ServerSettings, until_ms: float) -> bool:
    certificate, key = node.peer_certificate, node.peer_key
    return bool(certificate and key and certificate.is_file() and key.is_file() and ends_ms(certificate) > until_ms)


def _values(settings: ServerSettings) -> dict[str, object]:
    """Return what a file of settings has to say of these, beside the members."""
    defaults = _defaults()
    values: dict[str, object] = {}
    for setting in SETTINGS:
        value = getattr(settings, setting.key)
        if setting.kind == "members" or (value == getattr(defaults, setting.key) and setting.key not in FIXED):
            continue
        if setting.kind == "names":
            value = ",".join(value)
        values[setting.key] = value.absolute() if isinstance(value, Path) else value
    return {"node": settings.node, **values}


def _defaults() -> ServerSettings:
    return load(None, {}, {})


def _apart(address: Address, place: int) -> Address:
    return Address(address.host, address.port + place * PORTS_APART)


def _machine() -> str:
    """Return what this machine is called, as a zone is."""
    return re.sub(r"[^A-Za-z0-9.-]", "-", socket.gethostname()).strip(".-")[:63] or "machine"
