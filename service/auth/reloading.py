"""Reloads certificates, keys and CA bundles while the process runs.

Files that belong together form a group, which is reloaded as a whole or not at all. Contents are compared, not names or
times, so a rewrite, a rename and a swapped symbolic link all count alike. Only new connections use the new files.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import structlog
from cryptography import x509

from tallymq.raftlog.settings import SettingsRefused
from tallymq.raftlog.transport.tls import check_own, period_problem, validity_warning
from tallymq.service.auth.authority import AuthorityUnusable
from tallymq.service.auth.certificates import (
    check_gateway_certificate,
    check_server_certificate,
    expiry_ms,
    host_names,
    issuer_expiry_ms,
    peer_files,
)
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.observability.metrics import Samples

POLL_S = 1.0
"""A change is loaded once the files have been the same for one such interval, so that their writer has finished."""


log = structlog.get_logger("tallymq.service.auth.reloading")


class FileGroup:
    """Files that are reloaded together. `check` raises, or returns a text, if they must not be used."""

    def __init__(self, name: str, paths: Iterable[Path | None], check: Callable[[], str] = str) -> None:
        self.paths = [path for path in paths if path is not None]
        self.name = name
        self._check = check
        self._users: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []
        self._in_use = self._seen = self._digests()
        self._problem = ""

    @property
    def has_files(self) -> bool:
        """Whether there is anything to poll. `paths` may change, and a poll must follow when it becomes empty."""
        return bool(self.paths or self._seen or self._in_use)

    @property
    def is_rejected(self) -> bool:
        """Whether the files have changed and cannot be used."""
        return bool(self._problem)

    def add[Loaded](self, load: Callable[[], Loaded], use: Callable[[Loaded], None]) -> None:
        """Add a user of the files. After a change, `load` runs in a thread; if all loads succeed, `use` on the loop."""
        self._users.append((load, use))

    async def poll(self, *, is_requested: bool = False) -> None:
        """Reload the files if they have changed and settled. On request, do not wait for them to settle."""
        before, self._seen = self._seen, await asyncio.to_thread(self._digests)
        if self._seen == self._in_use:
            self._problem = ""
        elif is_requested or self._seen == before:
            await self._reload(is_requested=is_requested)

    async def _reload(self, *, is_requested: bool) -> None:
        users = list(self._users)
        loaded, problem = await asyncio.to_thread(self._load, [load for load, _ in users])
        if await asyncio.to_thread(self._digests) != self._seen:
            # The users may have read different versions. A later poll tries again.
            return
        if problem:
            # Later polls try again, because a certificate may become valid.
            if is_requested or problem != self._problem:
                log.error("cannot reload certificates; the old ones stay in use", files=self.name, reason=problem)
            self._problem = problem
            return
        for (_, use), each in zip(users, loaded, strict=True):
            use(each)
        self._in_use, self._problem = self._seen, ""
        log.info("reloaded certificates", files=self.name)

    def _load(self, loads: Iterable[Callable[[], Any]]) -> tuple[list[Any], str]:
        try:
            problem = self._check()
            return [] if problem else [load() for load in loads], problem
        except (OSError, SettingsError, SettingsRefused, AuthorityUnusable) as error:
            return [], str(error)
        except Exception as error:  # noqa: BLE001 - logged by the caller
            # The parsers raise many kinds of exception for a damaged file, and none may end the reloading.
            return [], f"{type(error).__name__}: {error}"

    def _digests(self) -> list[bytes]:
        return [_digest(path) for path in self.paths]


class Reloader:
    """The TLS files of one process. Create it before anything reads them, so that no change is missed."""

    def __init__(self, settings: ServerSettings) -> None:
        self._settings = settings
        server = (settings.server_certificate, settings.server_key, settings.client_ca)
        peer = (settings.peer_certificate, settings.peer_key, settings.peer_ca)
        upstream = (settings.upstream_certificate, settings.upstream_key, settings.upstream_ca)
        authority = (settings.peer_ca_key, settings.peer_ca)
        self.server = FileGroup("server", server, self._check_server)
        self.peer = FileGroup("peer", peer, self._check_peer)
        self.authority = FileGroup("authority", authority if settings.peer_ca_key else ())
        self.upstream = FileGroup("upstream", (*upstream, *peer) if settings.gateway else (), self._check_peer)
        self.expiry_ms = self._server_expiry() | self._peer_expiry()
        """When the certificates in use expire, by the name of their setting."""
        self.server.add(self._server_expiry, self.expiry_ms.update)
        self.peer.add(self._peer_expiry, self.expiry_ms.update)
        self.server_names = self._read_server_names()
        """The hosts for which the server certificate in use is valid."""
        self.server.add(self._read_server_names, self._use_server_names)
        self._requested = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def _groups(self) -> dict[str, FileGroup]:
        groups = self.server, self.peer, self.authority, self.upstream
        return {group.name: group for group in groups if group.has_files}

    def start(self) -> None:
        """Begin to watch the files. Call it once all users have been added."""
        if self._groups:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def stop(self) -> None:
        """Stop watching."""
        if self._task is not None:
            self._task.cancel()

    def request(self) -> None:
        """Look at the files now, as SIGHUP asks."""
        log.info("looking for changed certificates", files=list(self._groups))
        self._requested.set()

    def expiry_samples(self) -> Samples:
        """Return the expiry times in Unix seconds, as a gauge's samples."""
        return [({"certificate": name}, end_ms / 1_000) for name, end_ms in self.expiry_ms.items() if end_ms]

    def rejection_samples(self) -> Samples:
        """Return which groups have changed files that cannot be used, as a gauge's samples."""
        return [({"files": name}, group.is_rejected) for name, group in self._groups.items()]

    async def _run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._requested.wait()
            is_requested = self._requested.is_set()
            self._requested.clear()
            for group in self._groups.values():
                await group.poll(is_requested=is_requested)

    def _check_server(self) -> str:
        check_server_certificate(self._settings)
        path = self._settings.server_certificate
        problem = period_problem(x509.load_pem_x509_certificates(path.read_bytes())[0]) if path else ""
        return f"server_certificate {path} {problem}" if problem else ""

    def _check_peer(self) -> str:
        files = peer_files(self._settings)
        if files is None:
            return ""
        if self._settings.gateway:
            check_gateway_certificate(files)
        problem = validity_warning(files) if self._settings.gateway else check_own(files, self._settings.node)
        return f"peer_certificate {files.certificate} {problem}" if problem else ""

    def _read_server_names(self) -> frozenset[str]:
        path = self._settings.server_certificate
        return host_names(path) if path else frozenset()

    def _use_server_names(self, names: frozenset[str]) -> None:
        self.server_names = names

    def _server_expiry(self) -> dict[str, int]:
        path = self._settings.server_certificate
        return {"server_certificate": expiry_ms(path)} if path else {}

    def _peer_expiry(self) -> dict[str, int]:
        files = peer_files(self._settings)
        return {"peer_certificate": expiry_ms(files.certificate), "peer_ca": issuer_expiry_ms(files)} if files else {}


def _digest(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").digest()
    except OSError:
        return b""
