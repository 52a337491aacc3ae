"""Runs the metrics and health pages as a front of a node."""

from __future__ import annotations

import ssl

from tallymq.service.config.loading import is_loopback
from tallymq.service.config.settings import ServerSettings
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.fronts.listening import listen_failure


class PagesFront:
    """Serves from `bind` to `stop`, so that the health page also reports a node that is starting or draining."""

    def __init__(self, pages: Pages, settings: ServerSettings) -> None:
        self._pages = pages
        self._settings = settings

    async def bind(self) -> None:
        """Start serving."""
        await start_pages(self._pages, self._settings)

    async def start(self, _broker: object, /) -> None:
        """Do nothing: the pages do not call the broker."""

    async def drain(self) -> None:
        """Do nothing: the pages are served until `stop`."""

    async def stop(self, _grace_s: float, /) -> None:
        """Close the port and the open connections."""
        await self._pages.stop()


async def start_pages(pages: Pages, settings: ServerSettings) -> None:
    """Serve metrics and health on `listen_metrics`. Raises StartFailedError, SettingsError."""
    listen, tls = settings.listen_metrics, None
    if settings.server_certificate is not None and not is_loopback(listen.host):
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(settings.server_certificate, settings.server_key)
    try:
        await pages.start(listen.host, listen.port, tls)
    except (OSError, UnicodeError) as error:
        raise listen_failure("listen_metrics", listen, error) from None
