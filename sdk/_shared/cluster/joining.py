"""How a new machine joins a cluster."""

import ipaddress
import json
import shlex
from collections.abc import Mapping
from typing import Any

from tallymq._shared.cluster.progress import VOTERS_MAX
from tallymq._shared.cluster.survey import Survey
from tallymq.exceptions import refusal_error
from tallymq.proto.admin_pb2 import NodeSetup
from tallymq.proto.refusals import Error

JOIN_ADDRESSES_MAX = VOTERS_MAX
"""Addresses in the join command: as many as a shard has voters."""
PLACE = "ADDRESS"
"""Stands for the new machine's own address in the join command."""
DATA = "/var/lib/tallymq"
"""The data directory of the systemd unit."""


def admitting(cluster_view: Survey) -> str:
    """Return the comma-separated addresses of nodes that can admit a new machine. Raises Refused if there is none.

    There are several so that the command still works if one of them dies.
    """
    admitters = [answer for answer in cluster_view.responding if answer.report.admits]
    if not admitters:
        raise refusal_error(Error.NO_AUTHORITY, "No node that answers has the key of the cluster's authority.")
    admitters.sort(key=lambda answer: (not any(replica.leads for replica in answer.shards), answer.node))
    known = [cluster_view.addresses.get(answer.node) for answer in admitters]
    return ",".join(
        status.client_address if status and status.client_address else answer.address
        for answer, status in list(zip(admitters, known, strict=True))[:JOIN_ADDRESSES_MAX]
    )


def join_command(cluster_view: Survey) -> str:
    """Return the command for the new machine, which reads the token from its input. Raises as `admitting` does."""
    peer = inherited_settings(cluster_view)
    ports = {"listen": 7070, "listen_peers": 7071}
    ports |= {key: port for key, port in public_fronts(peer).items() if port not in ports.values()}
    options = [f"--{key.replace('_', '-')} {PLACE}:{port}" for key, port in ports.items()]
    if hosts := peer.get("http_hosts"):
        options.append(f"--set http_hosts={shlex.quote(','.join(hosts))}")
    # On the command line, every user of that machine could read the token.
    return f"tallymqd --join {admitting(cluster_view)} --token - {' '.join(options)}"


def data_option(cluster_view: Survey) -> str:
    """Return what to append to the command that a person reads, if the peers use the systemd unit's data directory.

    Scripts run `join_command` as it is, and the option would override their TALLYMQ_DATA or working directory.
    """
    return f" --data {DATA}" if inherited_settings(cluster_view).get("data") == DATA else ""


def inherited_settings(cluster_view: Survey) -> dict[str, Any]:
    """Return the settings of the node that serves the most, for a new node; none if no node reports its settings."""
    setups = [setup for setup in cluster_view.setups.values() if setup.settings]
    if not setups:
        return {}
    model = max(setups, key=_completeness)
    return {key: value for key, value in json.loads(model.settings).items() if value is not None}


def _completeness(setup: NodeSetup) -> tuple[int, int, bool]:
    settings = json.loads(setup.settings)
    # `tallymqd --join` keeps the key in the data directory, and takes only some settings from the cluster.
    has_all_settings = not str(settings.get("peer_key")).startswith(f"{settings['data']}/")
    return len(setup.public_listeners), len(setup.http_hosts), has_all_settings


def public_fronts(settings: Mapping[str, Any]) -> dict[str, int]:
    """Return the ports of a node's further listeners that its clients can reach, by setting.

    A listener on another interface is left out, so that a new node does not expose what its peers keep private.
    """
    ports = {}
    for key, address in settings.items():
        if key.startswith("listen_") and key != "listen_peers" and not is_loopback(address):
            host, _, port = address.rpartition(":")
            if is_wildcard(address) or host == settings["listen"].rpartition(":")[0]:
                ports[key] = int(port)
    return ports


def is_loopback(address: str) -> bool:
    """Return whether only its own machine reaches a listener at HOST:PORT."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_wildcard(address: str) -> bool:
    """Return whether a listener at HOST:PORT is on all interfaces."""
    return address.startswith(("0.0.0.0:", "[::]:"))
