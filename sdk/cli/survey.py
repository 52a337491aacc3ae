"""Queries every node of the cluster at once, each with a timeout, and combines the answers.

A node is authoritative only about itself, so all are asked: those of --server, and those that the answers name. A node
that cannot be reached at its address is asked through the server that named it. A node that does not answer is reported
as such.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from tallymq._cluster.survey import Answer, Survey
from tallymq._transport.dial import ADVERTISE_HINT, FORWARD_AFTER_S, without_wildcard
from tallymq._transport.identity import is_same_process
from tallymq.cli.command import PAGE, Run
from tallymq.cli.connection import NAMESAKE, Connection, resolve
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, refused_here
from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.proto.refusals import Error

ASK_MS_MAX = 5_000
"""Timeout for all requests to one node; `--timeout` may lower it."""
ASKED_AT_ONCE_MAX = 64
RESOLVE_S = 2.0
"""How long to wait for a name that is resolved only to compare two addresses."""


def survey(run: Run, servers: Sequence[str] = ()) -> Survey:
    """Ask all nodes, first `servers`, else those of --server. Raises Failure UNAVAILABLE where none answers."""
    timeout_ms = min(run.timeout_ms, ASK_MS_MAX)
    connections = {address: run.connection_at(address, timeout_ms) for address in servers or run.servers}
    with ThreadPoolExecutor(ASKED_AT_ONCE_MAX) as pool:
        first = pool.map(partial(_ask, is_server=run.forwarding != "never"), connections, connections.values())
        by_address = dict(zip(connections, first, strict=True))
        asked: set[str] = set()
        while unasked := _unasked(by_address.values(), asked):
            asked |= unasked.keys()
            ask = partial(_ask_node, run, timeout_ms, dict(by_address))
            for answer in pool.map(ask, unasked, *zip(*unasked.values(), strict=True)):
                # Several nodes may answer at one address: that of a load balancer, or of the server that forwards.
                if by_address.setdefault(answer.address, answer) is not answer and not answer.silent:
                    by_address[answer.node] = answer
                if answer.forwarded_because and run.forwarding == "auto":
                    run.say_forwarding(answer.address, answer.forwarded_because)
    if all(answer.silent for answer in by_address.values()):
        raise _no_answer_failure(by_address.values())
    return _merge_answers(by_address)


def _unasked(answers: Collection[Answer], asked: set[str]) -> dict[str, tuple[str, Answer]]:
    """Return the nodes that are yet to be asked, each with its address and the first answer that names it."""
    known = asked | {answer.node for answer in answers}
    found: dict[str, tuple[str, Answer]] = {}
    for answer in answers:
        for status in answer.nodes:
            if status.client_address and status.node not in known:
                found.setdefault(status.node, (status.client_address, answer))
    return found


def _ask_node(run: Run, timeout_ms: int, earlier: dict[str, Answer], node: str, address: str, server: Answer) -> Answer:
    """Ask a node at its address or, if it is not there, through the server that named it."""
    connection = run.connection_at(address, timeout_ms)
    if not server.forwards:
        return earlier.get(address) or _ask(address, connection)
    if run.forwarding == "always":
        direct = Answer("", address, silent="only forwarding is allowed")
    elif address in earlier:
        direct = earlier[address]
    elif reason := connection.why_unreachable(address):
        direct = Answer("", address, silent=reason)
    else:
        direct = _ask(address, connection)
    if (direct.node, direct.cluster) == (node, server.cluster):
        if not _is_namesake(direct, run.connection_at(server.address, round(FORWARD_AFTER_S * 1000), node)):
            return direct
        direct = Answer("", address, silent=NAMESAKE.format(address=address))
    forwarded = _ask(server.address, run.connection_at(server.address, max(1, timeout_ms // 2), node))
    if forwarded.node == node:
        reason = direct.silent or f"{direct.node} of cluster {direct.cluster} answers at {address}"
        return replace(forwarded, forwarded_because=reason)
    if not direct.silent:
        return direct
    return replace(direct, silent=f"{direct.silent}, and it does not answer through {server.address}", forwards=True)


def _is_namesake(found: Answer, forwarded: Connection) -> bool:
    try:
        expected = forwarded.read(lambda stubs: stubs.admin.GetNode, admin.GetNodeRequest())
    except Failure:
        return False
    finally:
        forwarded.close()
    return not is_same_process(found.report, expected.report)


def _ask(address: str, connection: Connection, *, is_server: bool = False) -> Answer:
    try:
        before_s = time.time()
        own_reply = connection.read(lambda stubs: stubs.admin.GetNode, admin.GetNodeRequest())
        after_s = time.time()
        # A gateway or a load balancer might pass the next call to another node.
        connection.node = own_reply.node.node
        nodes = connection.read(lambda stubs: stubs.admin.ListNodes, admin.ListNodesRequest()).nodes
        for status in nodes:
            if (usable := without_wildcard(status.client_address, address)) != status.client_address:
                status.client_address = address if status.node == own_reply.node.node else usable
        return Answer(
            node=own_reply.node.node,
            address=address,
            cluster=own_reply.cluster,
            report=own_reply.report,
            nodes=nodes,
            shards=_shards(connection),
            clock_ahead_ms=own_reply.report.time_ms - (before_s + after_s) * 500,
            clock_error_ms=(after_s - before_s) * 500,
            forwards=is_server and len(nodes) > 1 and _forwards(connection),
        )
    except Failure as failure:
        return Answer(node="", address=address, silent=failure.message.rstrip("."), failure=failure)
    finally:
        connection.close()


def _forwards(connection: Connection) -> bool:
    connection.node = ""
    try:
        return connection.read(lambda stubs: stubs.messaging.Route, messaging.RouteRequest()).forwards
    except Failure:
        return False


def _shards(connection: Connection) -> list[admin.ShardReport]:
    found: list[admin.ShardReport] = []
    while True:
        first = found[-1].status.shard + 1 if found else 0
        request = admin.ListShardsRequest(first_shard=first, limit=PAGE)
        page = connection.read(lambda stubs: stubs.admin.ListShards, request).shards
        found.extend(page)
        if len(page) < PAGE:
            return found


def _merge_answers(by_address: dict[str, Answer]) -> Survey:
    """Put the answers, in the order in which they were asked for, under the names of the nodes."""
    received = [answer for answer in by_address.values() if not answer.silent]
    # A removed node's view of the cluster is stale, but it is all there is if no other node answers.
    responding = [answer for answer in received if not answer.report.removed] or received
    cluster = responding[0].cluster
    named: dict[str, Answer] = {}
    foreign: list[Answer] = []
    for answer in responding:
        if answer.cluster != cluster:
            foreign.append(answer)
        else:
            named.setdefault(answer.node, answer)
    addresses = {status.node: status for answer in named.values() for status in answer.nodes}
    # A node that answers at another address than it advertises suggests a port mapping, which may hide the others.
    is_mapped = any(name in addresses and addresses[name].client_address != named[name].address for name in named)
    for name, status in addresses.items():
        if name not in named:
            named[name] = _missing(name, status.client_address, by_address.get(status.client_address), is_mapped)
    known = {answer.address for answer in named.values()}
    unclear = [answer for answer in by_address.values() if answer.silent and answer.address not in known]
    # Only for those: where names cannot be resolved each of them takes many seconds.
    found = {place for answer in named.values() for place in _spellings(answer.address)} if unclear else set()
    foreign += [answer for answer in unclear if not found & _spellings(answer.address)]
    removed = [answer for answer in received if answer.report.removed]
    return Survey(cluster, [named[name] for name in sorted(named)], foreign, addresses, removed)


def _spellings(address: str) -> set[str]:
    """Return an address in every spelling: as it is, and as host names of it resolve (localhost is 127.0.0.1)."""
    port = address.rpartition(":")[2]
    try:
        return {address, *(f"{ip}:{port}" for ip in resolve(address, RESOLVE_S))}
    except (OSError, ValueError):
        return {address}


def _missing(name: str, address: str, at_address: Answer | None, is_mapped: bool) -> Answer:
    if not address:
        return Answer(name, "", silent="its client address is unknown")
    if at_address is not None and at_address.silent and is_mapped and not at_address.forwards:
        return Answer(name, address, silent=f"{at_address.silent}. {ADVERTISE_HINT.rstrip('.')}")
    if at_address is None or at_address.silent:
        return Answer(name, address, silent=at_address.silent if at_address else "it was not asked")
    return Answer(name, address, silent=f"{at_address.node} of cluster {at_address.cluster} answers there")


def _no_answer_failure(answers: Collection[Answer]) -> Failure:
    for answer in answers:
        if isinstance(answer.failure, Failure) and answer.failure.name in (
            Error.UNAUTHENTICATED,
            Error.PERMISSION_DENIED,
        ):
            return answer.failure
    return Failure(
        exit=Exit.UNAVAILABLE,
        message=f"No node answers: {'; '.join(answer.silent for answer in answers)}.",
        name="UNAVAILABLE",
        hint="Is a node running there? Compare --server and the TLS options (--tls-ca).",
        retryable=True,
    )


def one_node(run: Run, name: str) -> tuple[Survey, Answer]:
    """Return the node of this name. Raises Failure where the cluster has none."""
    cluster_view = survey(run)
    for answer in cluster_view.answers:
        if answer.node == name:
            return cluster_view, answer
    raise refused_here(Error.UNKNOWN_NODE, f"The cluster has no node {name!r}.", writes=False)
