"""Outgoing connections: one task per peer connects, and reconnects with backoff.

A peer may have several addresses, most likely first. When one fails, the next is tried.
"""

import asyncio
import random
import ssl
from collections.abc import Callable, Mapping

from tallymq.raftlog.settings import Member
from tallymq.raftlog.transport.connection import PeerConnection
from tallymq.raftlog.transport.failure_log import FailureLog
from tallymq.raftlog.transport.tls import HUNG_UP, why

BACKOFF_S_MIN = 0.05
BACKOFF_S_MAX = 2.0

Addresses = Mapping[str, tuple[Member, ...]]
"""Each node's addresses, by node name."""


class Dialer:
    """Dials a node's peers. `make(peer)` creates the protocol for a connection."""

    def __init__(
        self, make: Callable[[str], PeerConnection], tls: ssl.SSLContext | None, hello_s: float, failures: FailureLog
    ) -> None:
        self.failed = 0
        self._make = make
        self.tls = tls
        """The context for new connections. It may be replaced."""
        self._hello_s = hello_s
        self._failures = failures
        self._addresses: Addresses = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def dial(self, addresses: Addresses) -> None:
        """Replace the set of peers to dial. This may be called at any time and closes no connection."""
        self._addresses = addresses
        for peer in self._tasks.keys() - addresses.keys():
            self._tasks.pop(peer).cancel()
        for peer in addresses.keys() - self._tasks.keys():
            self._tasks[peer] = asyncio.get_running_loop().create_task(self._keep_dialling(peer))

    def close(self) -> None:
        """Stop dialing."""
        for task in self._tasks.values():
            task.cancel()

    async def wait_closed(self) -> None:
        """After `close`, wait for all tasks to finish."""
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _keep_dialling(self, peer: str) -> None:
        backoff_s, attempt = BACKOFF_S_MIN, 0
        while True:
            places = self._addresses[peer]
            held_s = await self._dial(peer, places[attempt % len(places)])
            if held_s >= BACKOFF_S_MAX:
                # Reset only after a stable connection. Each reconnect notifies every shard and is logged.
                backoff_s = BACKOFF_S_MIN
            elif not held_s:
                attempt += 1
            # Jitter keeps nodes from reconnecting in lockstep.
            await asyncio.sleep(backoff_s * random.uniform(0.5, 1.0))  # noqa: S311 - not used for security
            backoff_s = min(backoff_s * 2, BACKOFF_S_MAX)

    async def _dial(self, peer: str, place: Member) -> float:
        """Connect and wait for the connection to end. Return its duration, or 0 if the handshake never completed."""
        connection: PeerConnection | None = None
        try:
            async with asyncio.timeout(self._hello_s):
                _, connection = await asyncio.get_running_loop().create_connection(
                    lambda: self._make(peer),
                    place.host,
                    place.port,
                    ssl=self.tls,
                    server_hostname=peer if self.tls else None,
                )
        except (OSError, TimeoutError, ValueError) as error:
            self.failed += 1
            is_tls = isinstance(error, ssl.SSLError | ConnectionResetError)
            reason = HUNG_UP if isinstance(error, ConnectionResetError) else why(error)
            self._failures.member(peer, f"{place.host}:{place.port}", reason, expected=not is_tls)
            return 0.0
        await connection.lost
        return asyncio.get_running_loop().time() - connection.made_at if connection.peer else 0.0
