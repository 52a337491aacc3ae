"""How a new machine joins a cluster."""

from __future__ import annotations

from tallymq._cluster.progress import VOTERS_MAX
from tallymq._cluster.survey import Survey
from tallymq.exceptions import refusal_error
from tallymq.proto.refusals import Error

JOIN_ADDRESSES_MAX = VOTERS_MAX
"""Addresses in the join command: as many as a shard has voters."""
PLACE = "ADDRESS"
"""Stands for the new machine's own address in the join command."""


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


def join_command(addresses: str) -> str:
    """Return the command for the new machine, which reads the token from its input."""
    # On the command line, every user of that machine could read the token.
    return f"tallymqd --join {addresses} --token - --listen {PLACE}:7070 --listen-peers {PLACE}:7071"
