"""The methods of `tally.admin` for the connections of clients, and what they return."""

from datetime import datetime

from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read, result
from tallymq.proto import admin_pb2 as pb

LISTED_MAX = 2_000_000


@result
class Connection:
    """A client's connection to a node or gateway.

    Attributes:
        server: The node or gateway.
        address: The client's host and port.
        protocol: Such as "grpc", "light", "http", "mqtt" or "rocketmq".
        user: Who made its latest call; None if that was anonymous.
        credential: The id of that caller's access key, "jwt" or "certificate".
        client_id: What an MQTT or RocketMQ client calls itself.
        since_time: When it first identified itself.

    Example:
        for connection in tally.admin.list_connections().connections:
            print(connection.address, connection.user)
    """

    server: str
    address: str
    protocol: str
    user: str | None
    credential: str | None
    client_id: str | None
    since_time: datetime


@result
class Connections:
    """The result of `list_connections`.

    Attributes:
        connections: Sorted by server and address.
        has_more: Whether `limit` has cut the list short.
        missing_servers: The nodes and gateways that did not answer.

    Example:
        found = tally.admin.list_connections(protocol="mqtt")
        print(found.connections, found.has_more)
    """

    connections: tuple[Connection, ...]
    has_more: bool
    missing_servers: tuple[str, ...]


@result
class ClosedConnections:
    """The result of `close_connections`.

    Attributes:
        count: How many were closed.
        missing_servers: The nodes and gateways that did not answer, and may still have some.

    Example:
        closed = tally.admin.close_connections(client_id="sensor-17")
        print(closed.count, closed.missing_servers)
    """

    count: int
    missing_servers: tuple[str, ...]


class ConnectionOperations(Caller):
    """The part of `Operations` for connections. A tenant's administrator reaches only those of its tenant."""

    @operation
    async def list_connections(
        self,
        *,
        server: str | None = None,
        address: str | None = None,
        protocol: str | None = None,
        user: str | None = None,
        tenant: str | None = None,
        client_id: str | None = None,
        limit: int = 1_000,
        timeout_s: float | None = None,
    ) -> Connections:
        """List the connections of clients to all nodes and gateways.

        Args:
            server: Only those to this node or gateway.
            address: Only those from this host, or from `HOST:PORT`.
            protocol: Only those of this protocol.
            user: Only those of this user.
            tenant: Only those of this tenant's users.
            client_id: Only those with this MQTT or RocketMQ client id.
            limit: How many at most, 1 to 2,000,000.
            timeout_s: Overrides the client's timeout, for each 1,000 connections.

        Returns:
            The connections that match all filters.

        Example:
            devices = tally.admin.list_connections(protocol="mqtt").connections
        """
        check_count("limit", limit, 1, LISTED_MAX)
        request = built(
            pb.ListConnectionsRequest,
            server=server,
            address=address,
            protocol=protocol,
            user=user,
            tenant=tenant,
            client_id=client_id,
        )
        pages = await self._pages(request, pb.ListConnectionsReply, "connections", limit, timeout_s)
        return Connections(
            connections=tuple(read(Connection, each) for page in pages for each in page.connections),
            has_more=bool(pages[-1].next),
            missing_servers=tuple(sorted({each for page in pages for each in page.missing_servers})),
        )

    @operation
    async def close_connections(
        self,
        *,
        server: str | None = None,
        address: str | None = None,
        protocol: str | None = None,
        user: str | None = None,
        tenant: str | None = None,
        client_id: str | None = None,
        timeout_s: float | None = None,
    ) -> ClosedConnections:
        """Close the connections that match all filters, except the caller's own. At least one filter is needed.

        A client may connect again. To keep it out, delete its key first.

        Args:
            server: Only those to this node or gateway.
            address: Only those from this host, or from `HOST:PORT`.
            protocol: Only those of this protocol.
            user: Only those of this user.
            tenant: Only those of this tenant's users.
            client_id: Only those with this MQTT or RocketMQ client id.
            timeout_s: Overrides the client's timeout.

        Returns:
            How many were closed.

        Example:
            closed = tally.admin.close_connections(client_id="sensor-17")
        """
        request = built(
            pb.CloseConnectionsRequest,
            server=server,
            address=address,
            protocol=protocol,
            user=user,
            tenant=tenant,
            client_id=client_id,
        )
        return read(ClosedConnections, await self._call(request, pb.CloseConnectionsReply, timeout_s))
