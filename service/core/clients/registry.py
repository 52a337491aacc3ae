"""Who is connected to this server. A front adds a connection once it has identified the client."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

import structlog
from msgspec import Struct

from tallymq.service.core.access import Principal
from tallymq.service.core.clients import sockets
from tallymq.service.core.shares.pool import holder_of

SWEEP_S = 1.0
PAUSE_FACTOR = 50
"""A sweep is followed by a pause of this many times its duration, if that is longer than `SWEEP_S`."""
PAUSE_S_MAX = 10.0
CROWDED = 7 / 8
"""The part of a gRPC port's limit of connections above which some are closed, so that others can still connect."""
STALE_MAX = 1_000
"""How many closed gRPC connections may stay registered until a sweep finds them gone."""

current_address = ContextVar("current_address", default="")
"""The connection on which the current call arrived."""

log = structlog.get_logger("tallymq.service.core.clients")


class ClientConnection(Struct, frozen=True):
    """One connection. The fields are those of `Connection` in proto/admin.proto."""

    server: str
    address: str
    protocol: str
    user: str
    credential: str
    client_id: str
    since_time_ms: int


class ConnectionFilter(Struct, frozen=True):
    """Connections with all of these values. An empty one matches any."""

    server: str = ""
    address: str = ""
    """HOST:PORT, or a host."""
    protocol: str = ""
    user: str = ""
    tenant: str = ""
    client_id: str = ""

    def matches(self, found: ClientConnection) -> bool:
        """Return whether a connection is selected."""
        return (
            self.server in ("", found.server)
            and self.address in ("", found.address, found.address.rpartition(":")[0].strip("[]"))
            and self.protocol in ("", found.protocol)
            and self.user in ("", found.user)
            and (not self.tenant or holder_of(found.user) == f"{self.tenant}/")
            and self.client_id in ("", found.client_id)
        )


@dataclass(slots=True)
class _Client:
    protocol: str
    principal: Principal
    client_id: str
    close: Callable[[], object] | None
    """None for a connection of gRPC."""
    since_time_ms: int


class Clients:
    """The connections of the node or gateway `server`, by the client's address. Each shows its latest principal."""

    def __init__(self, server: str) -> None:
        self.grpc_ports: dict[int, int] = {}
        """The limit of connections, by port."""
        self.links: set[str] = set()
        """The addresses of gateways, which connect to a gRPC port but are no clients."""
        self._server = server
        self._open: dict[str, _Client] = {}
        self._unidentified: set[str] = set()

    def add(
        self, address: str, protocol: str, principal: Principal, close: Callable[[], object] | None, client_id: str = ""
    ) -> None:
        """Register a connection, or update it. `address` is from `sockets.address_text`, and `close` must not block."""
        current_address.set(address)
        known = self._open.get(address)
        if known is None or known.principal != principal or known.protocol != protocol:
            since_time_ms = known.since_time_ms if known else time.time_ns() // 1_000_000
            self._open[address] = _Client(protocol, principal, client_id, close, since_time_ms)

    def remove(self, address: str) -> None:
        """Forget a connection that has ended. Those of gRPC need no such call."""
        self._open.pop(address, None)

    @contextmanager
    def connected(
        self, address: str, protocol: str, principal: Principal, close: Callable[[], object], client_id: str = ""
    ) -> Iterator[None]:
        """Register a connection within a `with` block."""
        self._open.pop(address, None)
        self.add(address, protocol, principal, close, client_id)
        try:
            yield
        finally:
            if (known := self._open.get(address)) and known.close is close:
                self.remove(address)

    async def find(self, selection: ConnectionFilter, after: str, limit: int) -> list[ClientConnection]:
        """Return the first selected connections whose address follows `after`."""
        await self._scan()
        found = [each for each in self._selected(selection) if each.address > after]
        return sorted(found, key=lambda each: each.address)[:limit]

    async def close(self, selection: ConnectionFilter, spared: tuple[str, ...] = ()) -> int:
        """Close the selected connections, except those with the addresses `spared`, and return how many."""
        await self._scan()
        addresses = {each.address for each in self._selected(selection)}.difference(spared)
        await self._close(addresses)
        return len(addresses)

    async def run(self) -> None:
        """Keep room on the gRPC ports, and forget the connections that gRPC has closed, until cancelled."""
        took_s = 0.0
        while True:
            await asyncio.sleep(min(max(SWEEP_S, PAUSE_FACTOR * took_s), PAUSE_S_MAX))
            began_s = time.monotonic()
            # Without a free file, the directory cannot be read. The next sweep tries again.
            with suppress(OSError):
                files = sockets.open_file_count()
                others = sum(client.close is not None for client in self._open.values())
                may_be_crowded = any(files - others > CROWDED * most for most in self.grpc_ports.values())
                if may_be_crowded or len(self._open) > files + STALE_MAX:
                    await self.sweep()
            took_s = time.monotonic() - began_s

    async def sweep(self) -> None:
        """On a crowded port, close the connections that have not identified themselves since the last sweep.

        If that is not enough, close the newest connections of the tenants that have the most.
        """
        found = await self._scan()
        unidentified = found.keys() - self._open.keys() - self.links
        closing: set[str] = set()
        for port, most in self.grpc_ports.items():
            here = {address for address, at in found.items() if at == port}
            if (excess := len(here) - int(CROWDED * most)) > 0:
                silent = here & unidentified & self._unidentified
                closing |= silent | self._newest_of_busiest(here, excess - len(here & unidentified))
        self._unidentified = unidentified
        if closing:
            log.warning("closing connections, because a port is near connections_max", connections=len(closing))
            await self._close(closing)

    def _newest_of_busiest(self, addresses: set[str], count: int) -> set[str]:
        by_tenant = defaultdict[str, list[str]](list)
        for address, client in self._open.items():
            if address in addresses and (holder := holder_of(client.principal.name)).endswith("/"):
                by_tenant[holder].append(address)
        # Each tenant keeps its first connection.
        ranked = [(rank, each) for own in by_tenant.values() for rank, each in enumerate(own) if rank]
        return {address for _, address in sorted(ranked, reverse=True)[: max(count, 0)]}

    def _selected(self, selection: ConnectionFilter) -> Iterator[ClientConnection]:
        for address, client in self._open.items():
            who = client.principal
            found = ClientConnection(
                self._server, address, client.protocol, who.name, who.credential, client.client_id, client.since_time_ms
            )
            if selection.matches(found):
                yield found

    async def _close(self, addresses: set[str]) -> None:
        of_grpc = set()
        for address in addresses:
            if (client := self._open.pop(address, None)) and client.close:
                client.close()
            else:
                of_grpc.add(address)
        await self._scan(of_grpc)

    async def _scan(self, closing: Collection[str] = ()) -> dict[str, int]:
        known = [address for address, client in self._open.items() if client.close is None]
        found = await asyncio.to_thread(sockets.scan, self.grpc_ports, closing)
        for address in known:
            if address not in found:
                self.remove(address)
        return found
