"""Offers the light transport to the client of a gRPC stream, and recognizes the offer's ticket later."""

import hmac
import secrets

from tallymq.proto import messaging_pb2
from tallymq.service.core.clients.sockets import ListenAddress, address_of_peer
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller, certified_principal


class Offers:
    """The offers of one process. It stores none: a ticket is the signed name of the client's gRPC connection."""

    def __init__(self) -> None:
        self._secret = secrets.token_bytes(32)
        self._grpc_port = 0
        self._listener = ListenAddress(frozenset(), 0)

    def open(self, grpc_port: int, listener: ListenAddress) -> None:
        """Begin to offer the transport at this HTTP listener."""
        self._grpc_port = grpc_port
        self._listener = listener

    def make(self, peer: str, caller: Caller) -> messaging_pb2.LightOffer | None:
        """Return the offer for the gRPC connection `peer`, or None if the node can tell that it would be of no use."""
        source = _source_of(caller)
        hosts = [host for host in self._listener.hosts if (":" in host) == (":" in source)]
        if caller.is_proxied or not hosts:
            return None
        return messaging_pb2.LightOffer(
            host=min(hosts),
            port=self._listener.port,
            grpc_port=self._grpc_port,
            client_port=int(address_of_peer(peer).rpartition(":")[2]),
            ticket=self._ticket(peer, source),
        )

    def peer_of(self, ticket: str, caller: Caller) -> str:
        """Return the gRPC connection that got this ticket. Raises Refused unless this process gave it to this host."""
        peer = ticket.partition(".")[2]
        if not (ticket.isascii() and hmac.compare_digest(ticket, self._ticket(peer, _source_of(caller)))):
            raise Refused(
                Error.MALFORMED_REQUEST,
                message="This server has not offered the light transport to this host with this ticket.",
                hint="Use gRPC, or send the ticket of the `LightOffer` in the first reply of a Produce stream.",
            )
        return peer

    def _ticket(self, peer: str, source: str) -> str:
        signature = hmac.digest(self._secret, f"{source} {peer}".encode(), "sha256")
        return f"{signature[:16].hex()}.{peer}"


def _source_of(caller: Caller) -> str:
    """Return the client's IP address, in one form for all listeners."""
    return certified_principal(caller).source.partition("%")[0]
