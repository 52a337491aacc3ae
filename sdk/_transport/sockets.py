"""What the client does with each socket that it opens, below HTTP/2 and the light transport."""

import asyncio
import contextlib
import os
import socket
from pathlib import Path


class OwnSocket:
    """Enables TCP keepalive on a new connection, and remembers its descriptor for a forked child."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        self.descriptor = -1
        self._identity: os.stat_result | None = None
        # The peer may have reset it already; connection_lost follows then.
        if (connection := transport.get_extra_info("socket")) is None:
            return
        with contextlib.suppress(OSError):
            _keep_alive(connection)
        # Only a forked child needs this. On Windows, which cannot fork, a socket is no file and fstat fails.
        with contextlib.suppress(OSError):
            self.descriptor = connection.fileno()
            self._identity = os.fstat(self.descriptor)

    def abandon(self) -> None:
        """In a forked child: drop this process's copy of the socket, if the descriptor still refers to it.

        The null device takes its place. Were the number freed, the inherited transport could later close another file.
        """
        with contextlib.suppress(OSError):
            if self._identity is not None and os.path.samestat(os.fstat(self.descriptor), self._identity):
                with Path(os.devnull).open("rb") as null:
                    os.dup2(null.fileno(), self.descriptor, inheritable=False)


def _keep_alive(connection: socket.socket) -> None:
    """Enable TCP keepalive, which detects a dead peer after about 25 s."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3), ("TCP_USER_TIMEOUT", 25_000)):
        if hasattr(socket, option):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
