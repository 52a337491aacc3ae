"""Accepts peer connections, limiting unfinished TLS handshakes so that they cannot exhaust the port or memory.

asyncio's server neither counts handshakes nor reports why one failed. Here at most `HANDSHAKES_MAX` run at once. Beyond
that, the oldest handshake of the host with the most is dropped, so a flood from one host does not affect others. A
legitimate handshake takes milliseconds and is rarely the oldest.
"""

import asyncio
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

LOG = logging.getLogger(__name__)

HANDSHAKES_MAX = 64
BACKLOG = 128
TLS_HANDSHAKE = b"\x16"
"""The first byte that a TLS client sends."""
RETRY_S = 1.0
"""Pause after `accept` fails, typically because the process is out of file descriptors."""


def first_of_busiest[Pending](addresses: Mapping[Pending, str]) -> Pending:
    """Return the connection to evict: the oldest from the host with the most. `addresses` is ordered oldest first."""
    hosts = Counter(_host(address) for address in addresses.values())
    busiest = max(hosts, key=hosts.__getitem__)
    return next(guest for guest, address in addresses.items() if _host(address) == busiest)


def address_text(address: Any) -> str:  # noqa: ANN401 - depends on the address family
    """Format a socket address as host:port."""
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) else "an unknown address"


class Acceptor:
    """Listens for connections and attaches a new protocol to each, after the TLS handshake if there is one.

    `refused(address, error)` is called when a connection fails before its protocol starts. With `allows_plain`, a
    connection that does not begin with a TLS handshake is accepted without TLS.
    """

    def __init__(
        self,
        make_protocol: Callable[[], asyncio.BaseProtocol],
        refused: Callable[[str, Exception], None],
        tls: ssl.SSLContext | None,
        handshake_s: float,
        *,
        handshakes_max: int = HANDSHAKES_MAX,
        allows_plain: bool = False,
    ) -> None:
        self._make_protocol = make_protocol
        self._refused = refused
        self.tls = tls
        """The context for new connections. It may be replaced."""
        self._handshake_s = handshake_s
        self._handshakes_max = handshakes_max
        self._allows_plain = allows_plain
        self._listeners: list[socket.socket] = []
        self._accepting: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], tuple[socket.socket, str]] = {}

    @property
    def port(self) -> int:
        """The port that `start` bound."""
        return int(self._listeners[0].getsockname()[1])

    async def start(self, host: str, port: int) -> None:
        """Listen on every address of `host`. If one is unavailable, close all and raise OSError."""
        loop = asyncio.get_running_loop()
        flags = socket.AI_PASSIVE
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
        try:
            for family, address in dict.fromkeys((each[0], each[4]) for each in found):
                self._listeners.append(_listen(family, address))
        except OSError:
            self.close()
            raise
        self._accepting = [loop.create_task(self._accept(listener)) for listener in self._listeners]

    def close(self) -> None:
        """Stop listening and abort all handshakes. Established connections stay open."""
        for task in self._accepting:
            task.cancel()
        for listener in self._listeners:
            # A cancelled accept unregisters only in the next loop iteration, when the descriptor may be reused.
            asyncio.get_running_loop().remove_reader(listener)
            listener.close()
        self._listeners.clear()
        for connection, _address in self._handshakes.values():
            _hang_up(connection)

    async def wait_closed(self) -> None:
        """After `close`, wait for all tasks to finish."""
        await asyncio.gather(*self._accepting, *self._handshakes, return_exceptions=True)

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                connection, address = await loop.sock_accept(listener)
            except ConnectionAbortedError:
                continue
            except OSError as error:
                LOG.warning("cannot accept connections at the moment: %s", error)
                await asyncio.sleep(RETRY_S)
                continue
            task = loop.create_task(self._greet(connection, address_text(address)))
            self._handshakes[task] = (connection, address_text(address))
            task.add_done_callback(self._handshakes.pop)
            # Yield, or a backlog of connections would starve the loop.
            await asyncio.sleep(0)
            while len(self._handshakes) > self._handshakes_max:
                await self._evict_one()

    async def _evict_one(self) -> None:
        leaving = first_of_busiest({task: address for task, (_, address) in self._handshakes.items()})
        _hang_up(self._handshakes[leaving][0])
        await asyncio.wait({leaving})

    async def _greet(self, connection: socket.socket, address: str) -> None:
        loop = asyncio.get_running_loop()
        tls = self.tls
        try:
            if tls is not None and self._allows_plain and await _peek(connection, self._handshake_s) != TLS_HANDSHAKE:
                tls = None
            await loop.connect_accepted_socket(
                self._make_protocol, connection, ssl=tls, ssl_handshake_timeout=self._handshake_s if tls else None
            )
        except (OSError, TimeoutError) as error:
            connection.close()
            self._refused(address, error)


async def _peek(connection: socket.socket, timeout_s: float) -> bytes:
    """Return a connection's first byte without consuming it. Raises TimeoutError, OSError."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), readable.set)
    try:
        async with asyncio.timeout(timeout_s):
            await readable.wait()
    finally:
        loop.remove_reader(connection.fileno())
    return connection.recv(1, socket.MSG_PEEK)


def _listen(family: int, address: Any) -> socket.socket:  # noqa: ANN401 - as returned by getaddrinfo
    # asyncio disables Nagle's algorithm on accepted sockets only if the protocol number is IPPROTO_TCP.
    listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.setblocking(False)
        listener.bind(address)
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise OSError(error.errno, f"cannot listen on {address_text(address)}: {str(error.strerror).lower()}") from None
    return listener


def _hang_up(connection: socket.socket) -> None:
    """Shut a socket down, which makes its pending handshake fail."""
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        # The peer has already closed it.
        return


def _host(address: str) -> str:
    return address.rpartition(":")[0]
