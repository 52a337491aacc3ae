"""The lines that a starting node prints: its warnings, and that it is ready or what it is waiting for."""

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path

import structlog

from tallymq.raftlog.apply import state_format
from tallymq.service.config.addresses import is_wildcard, reached_at, wildcard_warnings
from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.config.values import parse_address
from tallymq.service.core.tasks import wait_up_to
from tallymq.service.server.fronts import api_line
from tallymq.service.server.node import READY_S_MAX, Node

DEFAULT_SERVER = "127.0.0.1:7070"
"""The CLI's default server."""
POLL_S = 0.1
"""Polling interval until the node is ready; a follower is not notified of elections."""

log = structlog.get_logger("tallymq.service")


def start_warnings(settings: ServerSettings) -> list[str]:
    """Return the warnings about the settings that a start logs."""
    # A client that cannot reach a single node's advertised address keeps using the one that it was given.
    needs_no_address = not settings.members and settings.advertise is None
    return [*settings.warnings, *([] if needs_no_address else wildcard_warnings(settings))]


def omit_first_format_rise(data: Path) -> None:
    """If the data directory is new, do not log that it leaves its initial format: it has no version to go back to."""

    def is_later_rise(record: logging.LogRecord) -> bool:
        initial = (state_format.STATE_FORMAT, state_format.MORE_NODES_FORMAT)
        return not (isinstance(record.args, tuple) and record.args and record.args[0] in initial)

    if not os.path.exists(data / "node.json"):
        state_format.LOG.addFilter(is_later_rise)


async def greet(node: Node, say: Callable[[str], None]) -> None:
    """Print that the node is ready. If that takes long, first print what is missing."""
    await wait_up_to(READY_S_MAX, _led(node))
    if _leaderless(node):
        log.warning("waiting", cluster=node.settings.cluster, disconnected=_disconnected(node))
        say(waiting_line(node))
        await _led(node)
    log.info("ready", node=node.settings.node, cluster=node.settings.cluster, listen=str(node.address))
    say(ready_line(node) + api_line(node.api_url))


def ready_line(node: Node) -> str:
    """Return the line that says the node is ready and what to type next."""
    next_command = _command(node, "topic create hello")
    return f"TallyMQ {node.settings.node} is ready on {node.address}. Type next: {next_command}"


def waiting_line(node: Node) -> str:
    """Return the line that says why the node cannot serve yet and what to do."""
    if node.parts is not None and node.parts.cluster.host.is_removed:
        return f"TallyMQ {node.settings.node} was removed from its cluster, and its peers ignore it: stop it"
    leaderless = ", ".join(str(number) for number in _leaderless(node))
    begun = f"TallyMQ {node.settings.node} runs on {node.address} and waits: no leader yet for shards {leaderless}"
    missing = _disconnected(node)
    if not missing:
        return f"{begun}. All other nodes are connected; if this persists, run: {_command(node, 'cluster health')}"
    return f"{begun}. It is not connected to {', '.join(missing)}: start the nodes that are not running."


def _command(node: Node, arguments: str) -> str:
    """Return a CLI command that reaches this node from its own machine; only file names need filling in."""
    settings, place = node.settings, _reached_here(node)
    options = [] if str(place) == DEFAULT_SERVER else [f"--server {place}"]
    if settings.server_certificate is not None:
        options.append("--tls-ca FILE")
    if settings.client_certificate_required:
        options.append("--tls-cert FILE --tls-key FILE")
    return " ".join(("tallymq", *options, arguments))


def _reached_here(node: Node) -> Address:
    """Return an address to connect to. A wildcard address can only be listened on."""
    if not is_wildcard(node.address.host):
        return node.address
    return parse_address(reached_at(node.settings).client) or Address("localhost", node.address.port)


def _disconnected(node: Node) -> list[str]:
    """Return the members that are not connected, each with its peer address."""
    cluster = node.parts.cluster if node.parts is not None else None
    if cluster is None:
        return []
    connected = cluster.host.connected_peers()
    return [
        f"{other.node} ({other.peer_address})"
        for other in cluster.nodes
        if other.node != node.settings.node and other.node not in connected
    ]


def _leaderless(node: Node) -> list[int]:
    """Return the shards that this node holds, or is to hold, and whose leader it does not know."""
    if node.parts is None:
        return []
    cluster = node.parts.cluster
    return sorted({shard.number for shard in (cluster.metadata, *cluster.held()) if not shard.leader})


async def _led(node: Node) -> None:
    while _leaderless(node):  # noqa: ASYNC110 - once, at start
        await asyncio.sleep(POLL_S)
