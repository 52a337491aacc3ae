"""Dialling: for each peer that this node is to dial a task that keeps one connection, at whichever address answers.

A peer may have several addresses, the one most likely to be right first: where one fails, the next is tried.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Callable, Mapping

from tallymq.raftlog.settings import Member
from tallymq.raftlog.transport.connection import PeerConnection
from tallymq.raftlog.transport.failure_log import Refusals
from tallymq.raftlog.transport.tls import HUNG_UP, why

BACKOFF_S_MIN = 0.05
BACKOFF_S_MAX = 2.0

Addresses = Mapping[str, tuple[Member, ...]]
"""Where nodes are reached, by name."""


class Dialler:
    """One node's. `make(peer)` gives the protocol of a connection with it; `dial` may be called at any time."""

    def __init__(
        self, make: Callable[[str], PeerConnection], tls: ssl.SSLContext | None, hello_s: float, refusals: Refusals
    ) -> None:
        self.failed = 0
        self._make = make
        self._tls = tls
        self._hello_s = hello_s
        self._refusals = refusals
        self._addresses: Addresses = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def dial(self, addresses: Addresses) -> None:
        """Keep connections with these from now on, and with nobody else; what is open stays open."""
        self._addresses = addresses
        for peer in self._tasks.keys() - addresses.keys():
            self._tasks.pop(peer).cancel()
        for peer in addresses.keys() - self._tasks.keys():
            self._tasks[peer] = asyncio.get_running_loop().create_task(self._keep_dialling(peer))

    def close(self) -> None:
        """Dial nobody any more."""
        for task in self._tasks.values():
            task.cancel()

    async def wait_closed(self) -> None:
        """Return once nothing is dialled any more."""
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _keep_dialling(self, peer: str) -> None:
        backoff_s, attempt = BACKOFF_S_MIN, 0
        while True:
            places = self._addresses[peer]
            held_s = await self._dial(peer, places[attempt % len(places)])
            if held_s >= BACKOFF_S_MAX:
                # One that ends as soon as it was accepted would end so again: all shards hear of each, and the log.
                backoff_s = BACKOFF_S_MIN
            elif not held_s:
                attempt += 1
            # Spread, so that nodes that lost each other do not come back in step.
            await asyncio.sleep(backoff_s * random.uniform(0.5, 1.0))  # noqa: S311 (no secret)
            backoff_s = min(backoff_s * 2, BACKOFF_S_MAX)

    async def _dial(self, peer: str, place: Member) -> float:
        """Connect and wait until the connection is lost; return for how long it was held, 0 if it was not accepted."""
        connection: PeerConnection | None = None
        try:
            async with asyncio.timeout(self._hello_s):
                _, connection = await asyncio.get_running_loop().create_connection(
                    lambda: self._make(peer),
                    place.host,
                    place.port,
                    ssl=self._tls,
                    server_hostname=peer if self._tls else None,
                )
        except (OSError, TimeoutError, ValueError) as error:
            self.failed += 1
            is_tls = isinstance(error, ssl.SSLError | ConnectionResetError)
            reason = HUNG_UP if isinstance(error, ConnectionResetError) else why(error)
            self._refusals.member(peer, f"{place.host}:{place.port}", reason, expected=not is_tls)
            return 0.0
        await connection.lost
        return asyncio.get_running_loop().time() - connection.made_at if connection.peer else 0.0
