"""Dispatches the messages of other nodes' services to the local components."""

import structlog
from google.protobuf.message import DecodeError

from tallymq.proto import relay_pb2
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.transactions.check_forwarder import CheckForwarder
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, decode
from tallymq.service.peers.link_reports import LinkReports
from tallymq.service.peers.remote_shards import RemoteShards
from tallymq.service.peers.resolution_rpc import ResolutionRpc

log = structlog.get_logger("tallymq.service.server.peer_dispatch")


def dispatch_peer_message(
    forwarder: CheckForwarder,
    resolution_rpc: ResolutionRpc,
    remote_shards: RemoteShards,
    link_reports: LinkReports,
    rpc: Rpc,
    node: str,
    payload: bytes | memoryview,
) -> None:
    """Handle a peer's message. Invalid messages and those from a disconnected peer are dropped."""
    if not forwarder.is_connected(node):
        # State from this message would never be cleared until the peer reconnects.
        return
    try:
        message = decode(relay_pb2.Relay, bytes(payload), bytes_max=RECEIVE_BYTES_MAX)
        if message.HasField("forwarded"):
            rpc.received(node, message.forwarded)
        elif message.HasField("link_report"):
            link_reports.on_report(node, message.link_report)
        else:
            _dispatch(node, message, forwarder, resolution_rpc, remote_shards)
    except (DecodeError, Refused) as error:
        log.warning("invalid message from a peer", peer=node, error=str(error))


def _dispatch(
    node: str,
    message: relay_pb2.Relay,
    forwarder: CheckForwarder,
    resolution_rpc: ResolutionRpc,
    remote_shards: RemoteShards,
) -> None:
    match message.WhichOneof("what"):
        case "session_changes":
            forwarder.announced(node, message.session_changes)
        case "question":
            forwarder.on_request(node, message.question)
        case "reply":
            forwarder.on_reply(node, message.reply)
        case "resolution_request":
            resolution_rpc.on_request(node, message.resolution_request)
        case "resolution_reply":
            resolution_rpc.on_reply(node, message.resolution_reply)
        case "leads":
            remote_shards.on_leads(node, message.leads)
        case "query":
            remote_shards.on_request(node, message.query)
        case "query_reply":
            remote_shards.on_reply(node, message.query_reply)
