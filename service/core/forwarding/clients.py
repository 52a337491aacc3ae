"""Lets a node list and close the connections of other nodes and of its gateways."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from tallymq.service.core.clients.registry import Clients
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.rpc import Rpc

_METHODS: dict[Callable[..., Awaitable[Any]], str] = {
    Clients.find: "clients.find",
    Clients.close: "clients.close",
    Clients.expiring: "clients.expiring",
}


def serve_clients(rpc: Rpc, clients: Clients) -> None:
    """Answer the nodes' calls about this server's connections."""

    async def answer(method: Callable[..., Awaitable[object]], _peer: str, /, **arguments: object) -> object:
        return await method(clients, **arguments)

    for method, name in _METHODS.items():
        rpc.register(name, signature_of(method), partial(answer, method))


class RemoteClients:
    """The `OtherServers` of a node. `peers` reaches the other nodes, and `links` its gateways, by name."""

    def __init__(self, peers: Rpc, links: Callable[[], Mapping[str, Rpc]]) -> None:
        self.links = links
        self._peers = peers

    def gateways(self) -> list[str]:
        """Return the names of the linked gateways."""
        return list(self.links())

    async def call(self, server: str, method: Callable[..., Awaitable[Any]], *arguments: object) -> object:
        """Run a method of `Clients` on a node or gateway. Raises Refused."""
        return (
            await self.links().get(server, self._peers).call(server, _METHODS[method], signature_of(method), *arguments)
        )
