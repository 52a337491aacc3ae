"""Lets a running node take or drop the CA's key: on SIGHUP it reads `peer_ca_key` again, and tells its peers."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import structlog

from tallymq.service.auth.authority import Authority, open_authority
from tallymq.service.auth.reloading import FileGroup
from tallymq.service.config.loading import read_again
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.tasks import Tasks

METHOD = "certificates.announce_signer"
REPEAT_S = 10.0
"""Announcements are repeated, because one may miss a peer whose connection is just being opened."""

log = structlog.get_logger("tallymq.service.bootstrap.signing")


class KeySetting:
    """The current value of `peer_ca_key`. `files` are the watched files of the CA."""

    def __init__(self, settings: ServerSettings, files: FileGroup) -> None:
        self._settings = settings
        self._files = files

    def read_again(self) -> None:
        """Watch the key that the settings file names now."""
        try:
            key = read_again(self._settings, "peer_ca_key")
        except SettingsError as error:
            log.error("cannot read peer_ca_key again; the old value stays in use", reason=str(error))
            return
        if (ca := self._settings.peer_ca) is not None:
            self._settings = replace(self._settings, peer_ca_key=key)
            self._files.paths = [key, ca] if key else []

    def open(self) -> Authority | None:
        """Return the CA, or None without a key. Raises AuthorityUnusable."""
        return open_authority(self._settings)


class SignerAnnouncements:
    """Corrects what this node's hello said about the key. Reconnecting would do so too, but fail calls in flight."""

    def __init__(self, cluster: Cluster, rpc: Rpc, *, can_sign: bool) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._can_sign = can_sign
        self._changed = asyncio.Event()
        self._tasks = Tasks(lambda error: log.error("announcing the CA's key stopped", exc_info=error))
        rpc.register(METHOD, ANNOUNCE, self._serve)

    def start(self) -> None:
        """Wait for a change."""
        self._tasks.start(self._run())

    def stop(self) -> None:
        """Stop announcing."""
        self._tasks.cancel()

    def announce(self, can_sign: bool) -> None:
        """Tell the peers whether this node can sign, if that has changed."""
        if can_sign != self._can_sign:
            log.info("this node signs certificates now" if can_sign else "this node no longer signs certificates")
            self._can_sign = can_sign
            self._cluster.host.set_admits(self._cluster.node, admits=can_sign)
            self._changed.set()

    async def _run(self) -> None:
        await self._changed.wait()
        while True:
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(REPEAT_S):
                    await asyncio.gather(*map(self._tell, self._cluster.host.connected_peers()))
                    await self._changed.wait()

    async def _tell(self, peer: str) -> None:
        # A peer that has disconnected learns it from the next hello.
        with suppress(Refused):
            await self._rpc.call(peer, METHOD, ANNOUNCE, self._can_sign)

    async def _serve(self, peer: str, can_sign: bool) -> None:
        self._cluster.host.set_admits(peer, admits=can_sign)


ANNOUNCE = Signature(SignerAnnouncements.announce)
