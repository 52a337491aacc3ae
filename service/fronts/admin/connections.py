"""Converts the requests and replies about connections."""

from __future__ import annotations

from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.admin.cluster.connections import ConnectionPage
from tallymq.service.core.clients.registry import ConnectionFilter


def selection_of(request: pb.ListConnectionsRequest | pb.CloseConnectionsRequest) -> ConnectionFilter:
    """Decode the filters of a request."""
    return ConnectionFilter(*(getattr(request, name) for name in ConnectionFilter.__struct_fields__))


def page_message(page: ConnectionPage) -> pb.ListConnectionsReply:
    """Encode a page."""
    connections = [pb.Connection(**asdict(each)) for each in page.connections]
    return pb.ListConnectionsReply(connections=connections, next=page.next, missing_servers=page.missing_servers)
