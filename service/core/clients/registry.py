"""Who is connected to this server. A front adds a connection once it has identified the client."""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

import structlog
from msgspec import Struct

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import ANONYMOUS
from tallymq.service.core.clients import sockets
from tallymq.service.core.clients.expiry import ExpiringCredential, ExpiringUses, expiring_of
from tallymq.service.core.clients.refused_names import RefusedNames
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.shares.pool import Shares, holder_of
from tallymq.service.core.tasks import Tasks
from tallymq.txn.metadata.tenant import is_tenant

SWEEP_S = 1.0
PAUSE_FACTOR = 50
"""A sweep is followed by a pause of this many times its duration, if that is longer than `SWEEP_S`."""
PAUSE_S_MAX = 10.0
HIGH_WATERMARK = 7 / 8
"""The part of a gRPC port's limit of connections above which some are closed, so that others can still connect."""
HIGH_WATERMARK_ALONE = 0.99
"""The same for the connections of a tenant while no other tenant has one."""
GRPC = ""
"""Stands for the protocols on gRPC's ports, which one connection may mix."""
STALE_MAX = 1_000
"""How many closed gRPC connections may stay registered until a sweep finds them gone."""
SPARED_CALLS = 16
"""A tenant with no more open gRPC calls than this is not shed."""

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
            and self.user in ("", found.user or ANONYMOUS)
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
    caller: Caller | None


class Clients:
    """The connections of the node or gateway `server`. Each shows its latest principal."""

    def __init__(self, server: str, request_bytes: Shares) -> None:
        self.grpc_limits: dict[sockets.ListenAddress, int] = {}
        """The limit of connections of each gRPC port."""
        self.links: set[str] = set()
        """The addresses of gateways, which connect to a gRPC port but are no clients."""
        self.refused_names = RefusedNames()
        """What all servers have reported to this node, as the leader of shard 0."""
        self._expiring = ExpiringUses()
        self._server = server
        self._request_bytes = request_bytes
        self._open: dict[tuple[str, str], _Client] = {}
        """By the client's address, and its protocol or `GRPC`: a host uses one source port for several destinations."""
        self._unidentified: set[str] = set()
        self._calls: dict[asyncio.Task[object], tuple[str, tuple[str, str]]] = {}
        """The holder and the connection of each open gRPC call or light stream of a tenant."""
        self._sent_before_alarm: asyncio.Task[dict[str, int]] | None = None
        self._shedding = Tasks(lambda error: log.warning("could not close connections", error=str(error)))

    def add(
        self,
        address: str,
        protocol: str,
        principal: Principal,
        close: Callable[[], object] | None,
        client_id: str = "",
        caller: Caller | None = None,
    ) -> None:
        """Register a connection, or update it. `address` is from `sockets.address_text`, and `close` must not block."""
        current_address.set(address)
        key = address, protocol if close else GRPC
        known = self._open.get(key)
        if known is None or known.principal != principal or known.protocol != protocol:
            since_time_ms = known.since_time_ms if known else time.time_ns() // 1_000_000
            self._open[key] = _Client(protocol, principal, client_id, close, since_time_ms, caller)
            self.note_login(principal, caller)

    def note_login(self, principal: Principal, caller: Caller | None = None) -> None:
        """Remember the use of credentials that expire soon. The connection may be gone before the next scan."""
        self._expiring.note(expiring_of(principal, caller))

    async def expiring(self) -> list[ExpiringCredential]:
        """Return the credentials that expire soon, and are on an open connection or were used lately."""
        if any(kind == GRPC and expiring_of(each.principal, each.caller) for (_, kind), each in self._open.items()):
            # Only a scan tells which of gRPC's connections are still open.
            await self._scan()
        for client in self._open.values():
            self.note_login(client.principal, client.caller)
        return self._expiring.recent()

    def add_call(self, address: str, principal: Principal, protocol: str = GRPC) -> None:
        """Register the current task as a call. The task lasts until the call's last bytes are sent."""
        if is_tenant(holder := holder_of(principal.name)) and (task := asyncio.current_task()):
            self._calls[task] = holder, (address, protocol)
            task.add_done_callback(self._calls.pop)

    def set_memory_alarm(self, is_raised: bool) -> None:
        """Note how much each gRPC connection had sent when the alarm began."""
        self._sent_before_alarm = self._shedding.start(self._sent_bytes()) if is_raised else None

    def shed(self, tenants: int) -> None:
        """Close the connections with open calls of the tenants that have the most such calls.

        gRPC does not tell what it buffers for a call, and an error status would wait behind the unread replies.
        If there is no such tenant, or one was not enough, also bring what it may buffer within the byte budget.
        """
        counts = Counter(holder for holder, _ in self._calls.values())
        if busiest := {holder for holder, calls in counts.most_common(tenants) if calls > SPARED_CALLS}:
            keys = {key for holder, key in self._calls.values() if holder in busiest}
            names = sorted(holder[:-1] for holder in busiest)
            log.warning("memory alarm: closing connections", tenants=names, connections=len(keys))
            self._shedding.start(self._close(keys))
        if not busiest or tenants > 1:
            self._shedding.start(self._close_senders(since_alarm=tenants == 1))

    def remove(self, address: str, protocol: str) -> None:
        """Forget a connection that has ended. Those of gRPC need no such call."""
        self._open.pop((address, protocol), None)

    @contextmanager
    def connected(
        self,
        address: str,
        protocol: str,
        principal: Principal,
        close: Callable[[], object],
        client_id: str = "",
        caller: Caller | None = None,
    ) -> Iterator[None]:
        """Register a connection within a `with` block."""
        self.remove(address, protocol)
        self.add(address, protocol, principal, close, client_id, caller)
        try:
            yield
        finally:
            if (known := self._open.get((address, protocol))) and known.close is close:
                self.remove(address, protocol)

    async def find(self, selection: ConnectionFilter, after: str, limit: int) -> list[ClientConnection]:
        """Return the first selected connections whose address follows `after`."""
        await self._scan()
        found = [each for _, each in self._selected(selection) if each.address > after]
        return sorted(found, key=lambda each: each.address)[:limit]

    async def close(self, selection: ConnectionFilter, excluded: tuple[str, ...] = ()) -> int:
        """Close the selected connections, except those with the addresses `excluded`, and return how many."""
        await self._scan()
        keys = [key for key, each in self._selected(selection) if each.address not in excluded]
        await self._close(keys)
        return len(keys)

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
                may_be_full = any(files - others > HIGH_WATERMARK * most for most in self.grpc_limits.values())
                if may_be_full or len(self._open) > files + STALE_MAX:
                    await self.sweep()
            took_s = time.monotonic() - began_s

    async def sweep(self) -> None:
        """On a nearly full port, close the connections that have not identified themselves since the last sweep.

        If that is not enough, close the newest connections of the tenants that have the most.
        """
        found = await self._scan()
        unidentified = {address for address in found if (address, GRPC) not in self._open} - self.links
        closing: set[str] = set()
        for listener, most in self.grpc_limits.items():
            here = {address for address, at in found.items() if at == listener}
            if len(here) > int(HIGH_WATERMARK * most):
                silent = here & unidentified & self._unidentified
                closing |= silent | self._newest_of_busiest(here - unidentified, most)
        self._unidentified = unidentified
        if closing:
            log.warning("closing connections, because a port is near connections_max", connections=len(closing))
            await self._close([(address, GRPC) for address in closing])

    async def _sent_bytes(self) -> dict[str, int]:
        return await asyncio.to_thread(sockets.received_bytes, list(self.grpc_limits))

    async def _close_senders(self, *, since_alarm: bool) -> None:
        """Close the gRPC connections that have sent the most, until all that the others have sent fits the budget.

        That is an upper bound of their partly sent messages, which gRPC neither reports nor limits. Counting only
        `since_alarm` spares connections that are merely old.
        """
        before = await self._sent_before_alarm if since_alarm and self._sent_before_alarm else {}
        sent = {address: max(0, size - before.get(address, 0)) for address, size in (await self._sent_bytes()).items()}
        room, closing = self._request_bytes.limit, []
        for address in sorted(sent.keys() - self.links, key=sent.__getitem__):
            room -= sent[address]
            if room < 0:
                closing.append((address, GRPC))
        if closing:
            log.warning("memory alarm: closing connections", largest_sender=closing[-1][0], connections=len(closing))
            await self._close(closing)

    def _newest_of_busiest(self, addresses: set[str], most: int) -> set[str]:
        by_tenant = defaultdict[str, list[str]](list)
        for (address, kind), client in self._open.items():
            if kind == GRPC and address in addresses and is_tenant(holder := holder_of(client.principal.name)):
                by_tenant[holder].append(address)
        count = len(addresses) - int(most * (HIGH_WATERMARK if len(by_tenant) > 1 else HIGH_WATERMARK_ALONE))
        # Each tenant keeps its first connection.
        ranked = [(rank, each) for own in by_tenant.values() for rank, each in enumerate(own) if rank]
        return {address for _, address in sorted(ranked, reverse=True)[: max(count, 0)]}

    def _selected(self, selection: ConnectionFilter) -> Iterator[tuple[tuple[str, str], ClientConnection]]:
        for (address, kind), client in self._open.items():
            who = client.principal
            found = ClientConnection(
                self._server, address, client.protocol, who.name, who.credential, client.client_id, client.since_time_ms
            )
            if selection.matches(found):
                yield (address, kind), found

    async def _close(self, keys: Collection[tuple[str, str]]) -> None:
        for key in keys:
            if (client := self._open.pop(key, None)) and client.close:
                client.close()
        await self._scan({address for address, kind in keys if kind == GRPC})

    async def _scan(self, closing: Collection[str] = ()) -> dict[str, sockets.ListenAddress]:
        known = [address for address, kind in self._open if kind == GRPC]
        found = await asyncio.to_thread(sockets.scan, list(self.grpc_limits), closing)
        for address in known:
            if address not in found:
                self.remove(address, GRPC)
        return found
