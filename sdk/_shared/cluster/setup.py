"""Notices about how the nodes are set up. Each is a check, a subject, a message and an action."""

from collections.abc import Iterator

from tallymq._base.formats import time_text
from tallymq._shared.cluster.survey import Survey
from tallymq.proto.node_setup import cluster_names

AUTHORITY_MS_MIN = 90 * 86_400_000
"""Longer than for a node's certificate, because every client needs the new CA too."""
NAME_OTHERS = "name other nodes with --server."
"""Ends the action for a server that has left the cluster."""

Notice = tuple[str, str, str, str]


def setup_notices(cluster_view: Survey, now_ms: int) -> Iterator[Notice]:
    """Yield all notices. Nodes that report no setup are left out."""
    yield from _too_few_signers(cluster_view)
    for address in cluster_view.departed:
        message = f"{address} was asked, but its node has left the cluster."
        yield "nodes", address, message, NAME_OTHERS.capitalize()
    yield from _missing_fronts(cluster_view)
    yield from _missing_names(cluster_view)
    yield from _expiring_authority(cluster_view, now_ms)


def _too_few_signers(cluster_view: Survey) -> Iterator[Notice]:
    responding = cluster_view.responding
    uses_tls = any(each.shown_to == "peers" for answer in responding for each in answer.report.certificates)
    if not uses_tls or len(cluster_view.answers) < 2:
        return
    signers = [answer.node for answer in responding if answer.report.admits]
    how = "set `peer_ca_key` there, and run `systemctl reload tallymqd`."
    if len(responding) < len(cluster_view.answers):
        # A silent node may have the key, and has a finding of its own.
        return
    if len(signers) == 1:
        (node,) = signers
        message = f"Only {node} can sign certificates: without it, no node can join and no certificate is renewed."
        yield "certificates", node, message, f"Copy the CA's key to a second node, {how}"
    if not signers:
        message = "No node can sign certificates: no node can join, and the cluster renews no certificate."
        action = f"Unless that is intended, copy the CA's key to two voters of shard 0, {how}"
        yield "certificates", cluster_view.cluster, message, action
    elif (leader := cluster_view.leader(0)) and set(signers).isdisjoint(leader[1].voters):
        message = "No voter of shard 0 can sign certificates: no node can join."
        action = f"Copy the CA's key to two of {', '.join(leader[1].voters)}, {how}"
        yield "certificates", cluster_view.cluster, message, action


def _missing_fronts(cluster_view: Survey) -> Iterator[Notice]:
    setups = cluster_view.setups
    listeners = {key for setup in setups.values() for key in setup.public_listeners}
    hosts = {host for setup in setups.values() for host in setup.http_hosts}
    for node, setup in setups.items():
        lacks = [f"`{key}` beyond loopback" for key in sorted(listeners.difference(setup.public_listeners))]
        lacks += [f"{host} in `http_hosts`" for host in sorted(hosts.difference(setup.http_hosts))]
        if lacks:
            message = f"{node} serves less than other nodes: it lacks {', '.join(lacks)}."
            yield "nodes", node, message, "Unless that is intended, give it the settings of its peers, and restart it."


def _missing_names(cluster_view: Survey) -> Iterator[Notice]:
    names = cluster_names(cluster_view.setups.values())
    for node, setup in cluster_view.setups.items():
        if lacks := [name for name in names if name not in setup.certificate_names]:
            message = f"The certificate of {node} lacks {', '.join(lacks)}: clients that dial such a name fail there."
            status = cluster_view.addresses.get(node)
            own_host = status.client_address.rpartition(":")[0].strip("[]") if status else "HOST"
            options = " ".join(f"--san '{name}'" for name in (own_host, *setup.certificate_names, *lacks))
            action = (
                f"In the CA's folder, run `tallymq certs {node} {options} --node-of {cluster_view.cluster} --force "
                "--out .`, and replace the node's `server_certificate` and `server_key`, which it reloads."
            )
            yield "certificates", node, message, action


def _expiring_authority(cluster_view: Survey, now_ms: int) -> Iterator[Notice]:
    ends_ms = [setup.authority_end_time_ms for setup in cluster_view.setups.values() if setup.authority_end_time_ms]
    if ends_ms and (end_ms := min(ends_ms)) < now_ms + AUTHORITY_MS_MIN:
        verb = "expired" if end_ms <= now_ms else "expires"
        message = f"The cluster's CA {verb} at {time_text(end_ms)}, and with it every certificate that it has signed."
        action = "Add a new CA to the bundles of all nodes and clients, then replace the certificates."
        yield "certificates", cluster_view.cluster, message, action
