"""The cluster that `--processes N` runs on one machine, derived from one set of settings.

DATA/node-1 ...     the data directory of each node, with its node.toml, which is rewritten at each start
DATA/certificates   a certificate authority and each node's peer certificate
"""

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
from tallymq.service.auth.certificates import expiry_ms
from tallymq.service.bootstrap.files import FOLDER, SETTINGS_FILE, settings_text, write
from tallymq.service.config.addresses import ANYWHERE, client_keys, http_keys
from tallymq.service.config.loading import PREFIX, SETTINGS, load, read_document
from tallymq.service.config.settings import Address, MemberSetting, ServerSettings, SettingsError

PORTS_APART = 100
"""Distance between the ports of consecutive nodes."""
CERTIFICATE_DAYS = 825
RENEWED_MS = CERTIFICATE_DAYS // 2 * 86_400_000
"""A certificate that expires sooner than this is renewed at startup."""
REPLICATION_FACTOR, SHARDS_EACH = 3, 3
"""Default replication factor and shards per node of a new cluster with more processes than replicas."""
QUEUE_BYTES_MIN = 16 << 20
"""Lower limit of a shard's proposal queue when many shards share the memory; never below `produce_bytes_max`."""
FIXED = ("listen", "listen_peers", "cluster", "shards", "copies")
"""Settings of the first node that cannot change after the cluster is created. The other nodes' follow from them."""
HEAD = "Rewritten at each start of `tallymqd --processes`: pass settings to that command instead of editing this file."


def prepare(settings: ServerSettings) -> tuple[ServerSettings, ...]:
    """Write each node's certificates and settings file, and return its settings. Raises SettingsError, OSError."""
    nodes = nodes_of(settings)
    check_fixed_settings(settings, nodes)
    _make_certificates(settings.data / FOLDER, nodes)
    if not (settings.data / FOLDER / "ca-key.pem").is_file():
        # The operator moved the key to a safe place: the certificates work, but no node can join.
        nodes = tuple(replace(node, peer_ca_key=None) for node in nodes)
    # The first node's file is written last, because it marks the cluster as created.
    for node in reversed(nodes):
        node.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        write(node.data / SETTINGS_FILE, settings_text(_values(node), node.members, HEAD).encode(), mode=0o600)
    return nodes


def nodes_of(settings: ServerSettings) -> tuple[ServerSettings, ...]:
    """Return the settings of each node. Raises SettingsError if they do not form a cluster."""
    _check_alone(settings)
    settings = _sized(settings)
    if settings.processes > (most := nodes_max(settings.copies)):
        raise SettingsError(
            f"--processes {settings.processes} with replication_factor = {settings.copies}: at most {most} nodes can "
            f"hold all shards; leave replication_factor out, or set it below {settings.copies}"
        )
    data, zone = settings.data.absolute(), _machine()
    members = tuple(
        MemberSetting(
            f"node-{place + 1}", _shifted(settings.listen_peers, place), _shifted(settings.listen, place), zone
        )
        for place in range(settings.processes)
    )
    certificates, listeners = data / FOLDER, settings.feature_listeners
    nodes = tuple(
        replace(
            settings,
            processes=1,
            node=member.node,
            data=data / member.node,
            listen=member.client,
            listen_peers=member.peer,
            listen_rocketmq_tls=settings.listen_rocketmq_tls and _shifted(settings.listen_rocketmq_tls, place),
            of_features=settings.of_features | {key: _shifted(each, place) for key, each in listeners.items()},
            # Only the supervisor reads these; it serves the combined page at `listen_metrics`.
            listen_metrics=_shifted(Address("127.0.0.1", settings.listen_metrics.port + 1), place),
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


def check_not_local_cluster(data: Path) -> None:
    """Raise SettingsError if the directory belongs to a `--processes` cluster."""
    made = _first_node_settings(data)
    if made is not None:
        raise SettingsError(
            f"{data} holds the nodes of --processes {len(made['members'])}: pass that again, or use another --data"
        )


def environment() -> dict[str, str]:
    """Return the environment for a child process, without settings: it gets all of them from its file."""
    return {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}


def _check_alone(settings: ServerSettings) -> None:
    """Reject settings that apply to a single node or name nodes on other machines."""
    asked = f"--processes {settings.processes}"
    if settings.members or settings.joins:
        raise SettingsError(
            f"{asked} creates its own cluster, but `members` names another one: start one tallymqd for each member "
            "on this machine, and give those members one `zone`"
        )
    if settings.peer_certificate is not None:
        raise SettingsError(
            f"{asked} needs a certificate for each node, so leave out peer_certificate; to use your own authority, "
            f"put its ca.pem and ca-key.pem in {settings.data / FOLDER}"
        )
    for key in ("node", "advertise"):
        if getattr(settings, key) != getattr(_defaults(), key):
            raise SettingsError(f"`{key}` applies to a single node: leave it out with {asked}")
    for key in ("listen", "listen_peers", "listen_metrics"):
        address = getattr(settings, key)
        if address.port == 0 or (address.host in ANYWHERE and key != "listen_metrics"):
            raise SettingsError(
                f"{key} is {address}: {asked} needs an address and a port at which its nodes can be reached"
            )


def _sized(settings: ServerSettings) -> ServerSettings:
    """Fill in the shard count, replication factor and queue size that the operator did not set.

    Raises SettingsError if the directory was created for another number of nodes.
    """
    made = _first_node_settings(settings.data)
    if made is not None:
        if len(made["members"]) != settings.processes:
            raise SettingsError(
                f"{settings.data} was made with --processes {len(made['members'])}, which cannot change: pass that "
                "option again and add nodes with `tallymq node add`, or use another --data"
            )
        fitting = {key: made.get(key, getattr(_defaults(), key)) for key in ("shards", "copies")}
    elif settings.processes > (settings.copies if "copies" in settings.explicit_keys else REPLICATION_FACTOR):
        fitting = {"shards": settings.processes * SHARDS_EACH + 1, "copies": REPLICATION_FACTOR}
    else:
        fitting = {}
    settings = replace(settings, **{key: value for key, value in fitting.items() if key not in settings.explicit_keys})
    if "queue_bytes_max" in settings.explicit_keys:
        return settings
    # All shards share one disk and one memory.
    share = settings.queue_bytes_max * _defaults().shards // settings.shards
    least = max(QUEUE_BYTES_MIN, settings.produce_bytes_max)
    return replace(settings, queue_bytes_max=min(settings.queue_bytes_max, max(share, least)))


def _check_ports(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> None:
    taken = {getattr(settings, key).port: key for key in http_keys(settings)}
    for node in nodes:
        for key in (*client_keys(node), "listen_peers", "listen_metrics"):
            port, usage = node.value(key).port, f"{key} of {node.node}"
            if port in taken or port > 65_535:
                other = f"also {taken[port]}" if port in taken else "above 65,535"
                raise SettingsError(
                    f"port {port} would be {usage}, and is {other}: choose other ports. Each node's ports are "
                    f"{PORTS_APART} above the previous node's, and metrics ports start one above listen_metrics"
                )
            taken[port] = usage


def check_fixed_settings(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> None:
    """Reject a directory that was created with other values of the settings that cannot change."""
    data, made = settings.data, _first_node_settings(settings.data)
    if made is None:
        if (data / "node.json").exists() or (data / SETTINGS_FILE).exists():
            raise SettingsError(
                f"{data} holds a single node: start it without --processes, or use another --data for the new cluster"
            )
        return
    for key in FIXED:
        # Stored data: a file from an older version lacks the settings that were added since.
        before, after = made.get(key, getattr(_defaults(), key)), getattr(nodes[0], key)
        if before != (after if isinstance(after, int) else str(after)):
            name = next(setting.name for setting in SETTINGS if setting.key == key)
            raise SettingsError(
                f"{data} was made with {name} = {before}, the settings say {after}: set it back, or use another --data"
            )


def _first_node_settings(data: Path) -> dict[str, Any] | None:
    """Return the first node's settings file, or None if `--processes` has created no cluster here."""
    file = data / "node-1" / SETTINGS_FILE
    return read_document(file)[0] if file.is_file() else None


def _make_certificates(folder: Path, nodes: Sequence[ServerSettings]) -> None:
    """Create the certificates that are missing or expire soon, with `tallymq certs`."""
    until_ms = time.time() * 1_000 + RENEWED_MS
    names = [node.node for node in nodes if not _has_valid_certificate(node, until_ms)]
    if not names:
        return
    command = [sys.executable, "-P", "-m", "tallymq.cli", "certs", "--force", "--days", str(CERTIFICATE_DAYS)]
    command += ["--out", str(folder.absolute()), "--san", nodes[0].listen_peers.host, *names]
    made = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)  # noqa: S603 - our own program
    if made.returncode:
        raise SettingsError(f"no certificates for the nodes in {folder}: {made.stderr.strip()}")


def _has_valid_certificate(node: ServerSettings, until_ms: float) -> bool:
    certificate, key = node.peer_certificate, node.peer_key
    return bool(certificate and key and certificate.is_file() and key.is_file() and expiry_ms(certificate) > until_ms)


def _values(settings: ServerSettings) -> dict[str, object]:
    """Return the values to write to a settings file, except the members."""
    defaults = _defaults()
    values: dict[str, object] = {}
    for setting in SETTINGS:
        value = settings.value(setting.key)
        if setting.kind == "members" or (value == defaults.value(setting.key) and setting.key not in FIXED):
            continue
        if setting.kind in ("names", "hosts", "targets"):
            value = ",".join(value)
        values[setting.key] = value.absolute() if isinstance(value, Path) else value
    return {"node": settings.node, **values}


def _defaults() -> ServerSettings:
    return load(None, {}, {})


def _shifted(address: Address, place: int) -> Address:
    return Address(address.host, address.port + place * PORTS_APART)


def _machine() -> str:
    """Return the host name as a valid zone name."""
    return re.sub(r"[^A-Za-z0-9.-]", "-", socket.gethostname()).strip(".-")[:63] or "machine"
