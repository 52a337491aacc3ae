"""The TCP port of an optional front, with the server's certificate for clients."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable

import structlog

from tallymq.raftlog.transport.acceptor import Acceptor
from tallymq.raftlog.transport.tls import why
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.settings import ServerSettings
from tallymq.service.fronts.listening import listen_failure, tls_context

HANDSHAKES_MAX = 1_024
"""TLS handshakes in progress. Beyond it, the busiest host loses its oldest."""

log = structlog.get_logger("tallymq.service.fronts.listener")


class Listener:
    """Accepts connections at the address of the setting `key`.

    Where client certificates are required, `demands_certificate` fails the handshake of a client that has none.
    Otherwise the front must reject it.
    """

    def __init__(
        self,
        settings: ServerSettings,
        key: str,
        protocol: Callable[[], asyncio.BaseProtocol],
        handshake_s: float,
        *,
        demands_certificate: bool = False,
    ) -> None:
        self._acceptor = Acceptor(protocol, self._log_handshake, None, handshake_s, handshakes_max=HANDSHAKES_MAX)
        self._settings = settings
        self._key = key
        self._demands_certificate = demands_certificate

    @property
    def port(self) -> int:
        """The port that it is bound to."""
        return self._acceptor.port

    @property
    def has_tls(self) -> bool:
        """Whether its connections use TLS."""
        return self._acceptor.tls is not None

    async def bind(self) -> None:
        """Take the port. Raises StartFailedError or SettingsError."""
        address = self._settings.feature_listeners[self._key]
        self._use_tls(self._tls_context())
        try:
            await self._acceptor.start(address.host, address.port)
        except (OSError, UnicodeError) as error:
            raise listen_failure(self._key, address, error) from None

    def follow_certificates(self, files: FileGroup) -> None:
        """Use reloaded certificates for new connections."""
        if self.has_tls:
            files.add(self._tls_context, self._use_tls)

    def close(self) -> None:
        """Accept no more connections."""
        self._acceptor.close()

    async def wait_closed(self) -> None:
        """After `close`, wait until the handshakes in progress have ended."""
        await self._acceptor.wait_closed()

    def _tls_context(self) -> ssl.SSLContext | None:
        context = tls_context(self._settings, for_api=True)
        if context is not None and self._demands_certificate and self._settings.client_certificate_required:
            context.verify_mode = ssl.CERT_REQUIRED
        return context

    def _use_tls(self, context: ssl.SSLContext | None) -> None:
        self._acceptor.tls = context

    def _log_handshake(self, address: str, error: Exception) -> None:
        log.debug("TLS handshake with a client failed", listener=self._key, address=address, reason=why(error))
