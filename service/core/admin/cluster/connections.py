"""List and close the connections of clients. The node that gets a call asks all other nodes and its gateways."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec.structs import astuple, replace

from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_range, check_text
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.clients.expiry import ExpiringCredential
from tallymq.service.core.clients.registry import ClientConnection, Clients, ConnectionFilter
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import current
from tallymq.service.core.errors import Error, Refused

LIMIT_DEFAULT = 100
TEXT_BYTES_MAX = 512
ANSWER_S_MAX = 5.0


@dataclass(frozen=True)
class ConnectionPage:
    """Connections by server and address, where the next page starts, and the servers that did not answer."""

    connections: list[ClientConnection]
    next: bytes
    missing_servers: list[str]


@dataclass(frozen=True)
class Closed:
    """How many connections were closed, and the servers that did not answer."""

    count: int
    missing_servers: list[str]


class OtherServers(Protocol):
    """Reaches the other nodes, and this node's gateways."""

    def gateways(self) -> list[str]:
        """Return the names of the gateways."""

    async def call(self, server: str, method: Callable[..., Awaitable[Any]], *arguments: object) -> object:
        """Run a method of `Clients` on a server. Raises Refused."""


def may_manage_connections(
    authorizer: Authorizer, principal: Principal, selection: ConnectionFilter, **_: object
) -> None:
    """Require the right to manage access to the cluster, or to the tenant whose connections are selected."""
    tenant = _scoped(selection, principal).tenant
    authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("tenant", tenant) if tenant else CLUSTER)


def _scoped(selection: ConnectionFilter, principal: Principal) -> ConnectionFilter:
    return replace(selection, tenant=selection.tenant or tenant_of(principal.name))


class ConnectionAdmin:
    """The use cases."""

    def __init__(self, cluster: Cluster, clients: Clients, others: OtherServers) -> None:
        self._cluster = cluster
        self._clients = clients
        self._others = others

    async def list_connections(
        self, principal: Principal, selection: ConnectionFilter, after: bytes = b"", limit: int = 0
    ) -> ConnectionPage:
        """Return a page of the selected connections."""
        _check(selection)
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        check_range(len(after), 0, TEXT_BYTES_MAX, "the length of after")
        selection, limit = _scoped(selection, principal), limit or LIMIT_DEFAULT
        first, _, address = after.decode(errors="replace").partition(" ")
        servers = [each for each in self._servers(selection) if each >= first]
        answers = await asyncio.gather(
            *(self._ask(each, Clients.find, selection, address if each == first else "", limit + 1) for each in servers)
        )
        found = [each for answer in answers for each in answer or ()]
        place = f"{found[limit - 1].server} {found[limit - 1].address}" if len(found) > limit else ""
        return ConnectionPage(found[:limit], place.encode(), _missing(servers, answers))

    async def close_connections(self, principal: Principal, selection: ConnectionFilter, excluded: str = "") -> Closed:
        """Close the selected connections. `excluded` is the address of the caller's own, which the reply needs."""
        _check(selection)
        if selection == ConnectionFilter():
            raise Refused(Error.MISSING_FIELD, "one of server, address, protocol, user, tenant and client_id")
        if (change := current.get()) is not None:
            # No command is proposed, so the audit log has to be told.
            await change.before_local()
        selection = _scoped(selection, principal)
        servers = self._servers(selection)
        counts = await asyncio.gather(*(self._ask(each, Clients.close, selection, (excluded,)) for each in servers))
        return Closed(sum(filter(None, counts)), _missing(servers, counts))

    async def expiring(self, *, asks_nodes: bool) -> list[ExpiringCredential]:
        """Return the uses that this node and its gateways remember."""
        servers = self._servers(ConnectionFilter()) if asks_nodes else [self._cluster.node, *self._others.gateways()]
        answers = await asyncio.gather(*(self._ask(each, Clients.expiring) for each in servers))
        return [use for answer in answers for use in answer or ()]

    def _servers(self, selection: ConnectionFilter) -> list[str]:
        known = {self._cluster.node, *(each.node for each in self._cluster.nodes), *self._others.gateways()}
        return [selection.server] if selection.server else sorted(known)

    async def _ask(self, server: str, method: Callable[..., Awaitable[Any]], *arguments: object) -> Any:  # noqa: ANN401
        """Return the result of a method of `Clients` on a server, or None if that does not answer."""
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                if server == self._cluster.node:
                    return await method(self._clients, *arguments)
                return await self._others.call(server, method, *arguments)
        except Refused, OSError:
            return None


def _check(selection: ConnectionFilter) -> None:
    for name, text in zip(ConnectionFilter.__struct_fields__, astuple(selection), strict=True):
        check_text(text, 0, TEXT_BYTES_MAX, name)


def _missing(servers: list[str], answers: list[Any]) -> list[str]:
    return [server for server, answer in zip(servers, answers, strict=True) if answer is None]
