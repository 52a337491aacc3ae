"""Starts and stops the webhooks of a node or gateway, like a front that has no port."""

import ssl
from functools import partial

from tallymq.service.auth.certificates import MAKE_CERTIFICATE
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.allow_list import AllowList
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.api import Core
from tallymq.service.features.webhooks import EXTRA_CA, TARGETS
from tallymq.service.features.webhooks.front.endpoint import HttpEndpoint
from tallymq.service.features.webhooks.front.resolver import Resolver
from tallymq.service.features.webhooks.worker import Worker


class WebhookFront:
    """Exists only on a server with `webhook_targets`."""

    def __init__(self, settings: ServerSettings) -> None:
        self._settings = settings
        self._tls = ssl.create_default_context()
        self._worker: Worker | None = None

    async def bind(self) -> None:
        """Check the settings. Raises SettingsError."""
        settings = self._settings
        if settings.gateway and settings.peer_certificate is None:
            raise SettingsError(
                f"webhook_targets: only a gateway with a certificate gets the secrets of webhooks; {MAKE_CERTIFICATE}"
            )
        if (ca := EXTRA_CA.of(settings)) is not None:
            # The default context would reject a private CA that lacks some extensions.
            self._tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
            try:
                self._tls.load_verify_locations(ca)
            except OSError as error:
                raise SettingsError(f"webhook_ca {ca} cannot be used: {error.strerror}") from None

    def follow_certificates(self, _files: FileGroup, /) -> None:
        """Do nothing: it presents no certificate."""

    async def start(self, core: Core, /) -> None:
        """Run the webhooks that are assigned to this server."""
        targets = TARGETS.of(self._settings)
        self._worker = Worker(core, targets, partial(HttpEndpoint, AllowList(targets), self._tls, resolver=Resolver()))
        self._worker.start()

    async def drain(self) -> None:
        """Finish the requests in flight, and leave the webhooks to other servers."""
        if self._worker is not None:
            self._worker.drain()

    async def stop(self, _grace_s: float, /) -> None:
        """Abort the remaining requests."""
        if self._worker is not None:
            await self._worker.stop()


def build(settings: ServerSettings, _connections: int, _websockets: object) -> WebhookFront:
    """Return the front."""
    return WebhookFront(settings)
