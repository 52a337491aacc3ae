"""Resolves the hosts of webhooks on threads of their own.

A lookup blocks its thread for as long as the name's owner likes. The event loop's few threads also resolve the peers.
"""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

from aiohttp.abc import AbstractResolver, ResolveResult

from tallymq.txn.metadata.webhook import TENANT_WEBHOOKS_MAX

_THREADS = ThreadPoolExecutor(2 * TENANT_WEBHOOKS_MAX, "webhook-dns")
"""Started on demand. There are more than one tenant's webhooks use."""
_NUMERIC = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV


class Resolver(AbstractResolver):
    """A webhook has one lookup at a time, because its connector joins concurrent ones."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Return a host's addresses. Raises OSError."""
        found = await asyncio.wrap_future(_THREADS.submit(socket.getaddrinfo, host, port, family, socket.SOCK_STREAM))
        return [
            ResolveResult(hostname=host, host=str(address[0]), port=port, family=kind, proto=protocol, flags=_NUMERIC)
            for kind, _, protocol, _, address in found
        ]

    async def close(self) -> None:
        """Do nothing: the threads are shared."""
