"""Keeps the public keys of the JWT issuer current, from a file or a URL."""

import asyncio
from pathlib import Path

import structlog

from tallymq.service.core.identity.key_formats import IssuerKey, KeysUnusable, parse_keys
from tallymq.service.core.identity.key_sources import KeysUrl, read_file
from tallymq.service.core.tasks import wait_up_to

FILE_EVERY_S, URL_EVERY_S, RETRY_EVERY_S = 5.0, 300.0, 10.0
PAUSE_S = 1.0
"""The least time between two loads, however many tokens name an unknown key."""
WAITING_MAX = 1_024

log = structlog.get_logger("tallymq.service.core.identity")


class IssuerKeys:
    """The keys stay as they are while their source is unusable. Raises KeysUnusable if a file is so from the start."""

    def __init__(self, source: Path | KeysUrl) -> None:
        self._source = source
        self._content: bytes | None = None
        self.keys: list[IssuerKey] = parse_keys(read_file(source)) if isinstance(source, Path) else []
        """Replaced, never changed, when the source changes."""
        self._problem = ""
        self._wanted = asyncio.Event()
        self._loaded = asyncio.Event()
        self._waiting = 0

    async def run(self) -> None:
        """Load the keys periodically, and when `reload` asks for it."""
        while True:
            loaded, self._loaded = self._loaded, asyncio.Event()
            self._wanted.clear()
            await self._load()
            loaded.set()
            await asyncio.sleep(PAUSE_S)
            url_every_s = RETRY_EVERY_S if self._problem else URL_EVERY_S
            await wait_up_to(FILE_EVERY_S if isinstance(self._source, Path) else url_every_s, self._wanted.wait())

    async def reload(self) -> bool:
        """Wait for a load that begins after this call. Return whether the keys are known to be current."""
        if self._waiting >= WAITING_MAX:
            return False
        self._waiting += 1
        self._wanted.set()
        try:
            await self._loaded.wait()
        finally:
            self._waiting -= 1
        return not self._problem

    async def _load(self) -> None:
        source = self._source
        try:
            content = await (asyncio.to_thread(read_file, source) if isinstance(source, Path) else source.fetch())
            if content != self._content:
                self.keys, self._content = await asyncio.to_thread(parse_keys, content), content
                log.info("loaded the keys of the JWT issuer", keys=len(self.keys))
                if unusable := [key.id or number for number, key in enumerate(self.keys, 1) if not key.algorithms]:
                    log.warning("ignoring damaged, weak or symmetric keys of the JWT issuer", keys=unusable)
        except KeysUnusable as error:
            if str(error) != self._problem:
                log.warning("cannot load the keys of the JWT issuer", reason=str(error), keys_kept=len(self.keys))
            self._problem = str(error)
        else:
            self._problem = ""
