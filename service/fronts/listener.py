"""The TCP ports of an optional front: binding, TLS, and the limit of connections."""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

import structlog

from tallymq.raftlog.transport.acceptor import Acceptor, first_of_busiest
from tallymq.raftlog.transport.tls import why
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.settings import ServerSettings
from tallymq.service.fronts.listening import listen_failure, tls_context

HANDSHAKES_MAX = 1_024
"""TLS handshakes in progress. Beyond it, the busiest host loses its oldest."""
UNIDENTIFIED_MAX = 1_024
"""The same for connections whose client has not identified itself."""

log = structlog.get_logger("tallymq.service.fronts.listener")


class Evictable(Protocol):
    """A connection that may have to make room for a newer one."""

    @property
    def is_identified(self) -> bool:
        """Whether the front has accepted its client. It is then never evicted."""

    def evict(self) -> None:
        """Begin to close it."""


class Listener[Connection: Evictable]:
    """Accepts connections at the addresses of the settings `keys`. The front calls `admit` and `remove` for each.

    Where client certificates are required, `demands_certificate` fails the handshake of a client that has none.
    Otherwise the front must reject it.
    """

    def __init__(
        self,
        settings: ServerSettings,
        keys: Sequence[str],
        protocol: Callable[[], asyncio.BaseProtocol],
        handshake_s: float,
        connections_max: int,
        *,
        demands_certificate: bool = False,
    ) -> None:
        self.open: set[Connection] = set()
        self.connections_max = connections_max
        self.has_tls = settings.server_certificate is not None
        self._newest: dict[Connection, str] = {}
        """The addresses of the connections that were unidentified when last looked at, oldest first."""
        self._acceptors = {
            key: Acceptor(protocol, partial(_log_handshake, key), None, handshake_s, handshakes_max=HANDSHAKES_MAX)
            for key in keys
        }
        self._settings = settings
        self._demands_certificate = demands_certificate

    @property
    def port(self) -> int:
        """The port that the first address is bound to."""
        return next(iter(self._acceptors.values())).port

    async def bind(self) -> None:
        """Take the ports. Raises StartFailedError or SettingsError."""
        self._use_tls(self._tls_context())
        for key, acceptor in self._acceptors.items():
            address = self._settings.feature_listeners[key]
            try:
                await acceptor.start(address.host, address.port)
            except (OSError, UnicodeError) as error:
                raise listen_failure(key, address, error) from None

    def follow_certificates(self, files: FileGroup, /) -> None:
        """Use reloaded certificates for new connections."""
        if self.has_tls:
            files.add(self._tls_context, self._use_tls)

    def admit(self, connection: Connection, address: str) -> bool:
        """Add a connection from HOST:PORT, if need be by evicting an unidentified one. Return whether it had room."""
        if self._is_full():
            self._newest = {each: at for each, at in self._newest.items() if not each.is_identified}
        if self._is_full():
            if not self._newest:
                return False
            evicted = first_of_busiest(self._newest)
            del self._newest[evicted]
            evicted.evict()
        self.open.add(connection)
        self._newest[connection] = address
        return True

    def remove(self, connection: Connection) -> None:
        """Forget an admitted connection that has ended."""
        self.open.remove(connection)
        self._newest.pop(connection, None)

    def close(self) -> None:
        """Accept no more connections."""
        for acceptor in self._acceptors.values():
            acceptor.close()

    async def wait_closed(self) -> None:
        """After `close`, wait until the handshakes in progress have ended."""
        for acceptor in self._acceptors.values():
            await acceptor.wait_closed()

    def _is_full(self) -> bool:
        return len(self.open) >= self.connections_max or len(self._newest) >= UNIDENTIFIED_MAX

    def _tls_context(self) -> ssl.SSLContext | None:
        context = tls_context(self._settings, for_api=True)
        if context is not None and self._demands_certificate and self._settings.client_certificate_required:
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def _use_tls(self, context: ssl.SSLContext | None) -> None:
        for acceptor in self._acceptors.values():
            acceptor.tls = context


def _log_handshake(key: str, address: str, error: Exception) -> None:
    log.debug("TLS handshake with a client failed", listener=key, address=address, reason=why(error))
