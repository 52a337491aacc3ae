"""Dispatches the messages of other nodes' services to the local components."""

from __future__ import annotations

import structlog
from google.protobuf.message import DecodeError

from tallymq.proto import relay_pb2
from tallymq.service.core.errors import Refused
from tallymq.service.core.transactions.relay import Relay
from tallymq.service.core.transactions.resolution_rpc import Errands
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, decode
from tallymq.service.peers.remote_shards import Elsewhere

log = structlog.get_logger("tallymq.service.server.peer_dispatch")


def hear(node: str, payload: bytes | memoryview, relay: Relay, errands: Errands, elsewhere: Elsewhere) -> None:
    """Handle a peer's message. Invalid messages and those from a disconnected peer are dropped."""
    if not relay.is_connected(node):
        # State from this message would never be cleared until the peer reconnects.
        return
    try:
        told = decode(relay_pb2.Relay, bytes(payload), bytes_max=RECEIVE_BYTES_MAX)
        _pass_on(node, told, relay, errands, elsewhere)
    except (DecodeError, Refused) as error:
        log.warning("what another node said makes no sense", node=node, error=str(error))


def _pass_on(node: str, told: relay_pb2.Relay, relay: Relay, errands: Errands, elsewhere: Elsewhere) -> None:
    match told.WhichOneof("what"):
        case "news":
            relay.heard(node, told.news)
        case "question":
            relay.was_asked(node, told.question)
        case "reply":
            relay.was_answered(node, told.reply)
        case "errand":
            errands.was_asked(node, told.errand)
        case "report":
            errands.was_answered(node, told.report)
        case "leads":
            elsewhere.heard(node, told.leads)
        case "query":
            elsewhere.was_asked(node, told.query)
        case "query_reply":
            elsewhere.was_answered(node, told.query_reply)
