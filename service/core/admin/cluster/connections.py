"""List and close the connections of clients. The node that gets a call asks all other nodes and its gateways."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import astuple, replace

from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_range, check_text
from tallymq.service.core.access import CLUSTER, Action, Authorizer, Principal, Resource
from tallymq.service.core.clients.registry import ClientConnection, Clients, ConnectionFilter
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import current
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.policy import tenant_of

LIMIT_DEFAULT = 100
TEXT_BYTES_MAX = 512
ANSWER_S_MAX = 5.0
_METHODS: dict[Callable[..., Awaitable[Any]], str] = {Clients.find: "clients.find", Clients.close: "clients.close"}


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


def serve_clients(rpc: Rpc, clients: Clients) -> None:
    """Answer the nodes' calls about this server's connections."""

    async def answer(method: Callable[..., Awaitable[object]], _peer: str, /, **arguments: object) -> object:
        return await method(clients, **arguments)

    for method, name in _METHODS.items():
        rpc.register(name, signature_of(method), partial(answer, method))


def may_manage_connections(
    authorizer: Authorizer, principal: Principal, selection: ConnectionFilter, **_: object
) -> None:
    """Require the right to manage access to the cluster, or to the tenant whose connections are selected."""
    tenant = _scoped(selection, principal).tenant
    authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("tenant", tenant) if tenant else CLUSTER)


def _scoped(selection: ConnectionFilter, principal: Principal) -> ConnectionFilter:
    return replace(selection, tenant=selection.tenant or tenant_of(principal.name))


class ConnectionAdmin:
    """The use cases. `peers` reaches the other nodes."""

    def __init__(self, cluster: Cluster, clients: Clients, peers: Rpc) -> None:
        self.gateways: Callable[[], Mapping[str, Rpc]] = dict
        """Returns the links to this node's gateways, by name. Set by the server."""
        self._cluster = cluster
        self._clients = clients
        self._peers = peers
        serve_clients(peers, clients)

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

    async def close_connections(self, principal: Principal, selection: ConnectionFilter, spared: str = "") -> Closed:
        """Close the selected connections. `spared` is the address of the caller's own, which the reply needs."""
        _check(selection)
        if selection == ConnectionFilter():
            raise Refused(Error.MISSING_FIELD, "one of server, address, protocol, user, tenant and client_id")
        if (change := current.get()) is not None:
            # No command is proposed, so the audit log has to be told.
            await change.before_local()
        selection = _scoped(selection, principal)
        servers = self._servers(selection)
        counts = await asyncio.gather(*(self._ask(each, Clients.close, selection, (spared,)) for each in servers))
        return Closed(sum(filter(None, counts)), _missing(servers, counts))

    def _servers(self, selection: ConnectionFilter) -> list[str]:
        known = {self._cluster.node, *(each.node for each in self._cluster.nodes), *self.gateways()}
        return [selection.server] if selection.server else sorted(known)

    async def _ask(self, server: str, method: Callable[..., Awaitable[Any]], *arguments: object) -> Any:  # noqa: ANN401
        """Return the result of a method of `Clients` on a server, or None if that does not answer."""
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                if server == self._cluster.node:
                    return await method(self._clients, *arguments)
                link = self.gateways().get(server, self._peers)
                return await link.call(server, _METHODS[method], signature_of(method), *arguments)
        except (Refused, OSError):
            return None


def _check(selection: ConnectionFilter) -> None:
    for name, text in zip(ConnectionFilter.__struct_fields__, astuple(selection), strict=True):
        check_text(text, 0, TEXT_BYTES_MAX, name)


def _missing(servers: list[str], answers: list[Any]) -> list[str]:
    return [server for server, answer in zip(servers, answers, strict=True) if answer is None]
