"""Renews a node's certificates halfway through their lifetime, through a node that has the CA key.

The key, names and lifetime stay the same. So only the certificate's file changes, in one atomic step, and the node
reloads it like any other change.

A certificate that was signed by a clock that is ahead is not valid yet, and would lock the node out. So the shards'
time must show that a renewal is due, too. The previous certificate is kept beside the new one, and the two are swapped
whenever only the one that is not in use is valid.
"""

import asyncio
import os
import re
import stat
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto.certificates import common_names
from tallymq.raftlog.transport.tls import period_problem
from tallymq.service.auth.authority import UNREADABLE, Authority, RequestUnusable, is_issued_by
from tallymq.service.bootstrap.files import write
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

METHOD = "certificates.renew"
ANSWER_S = 5.0
PAUSE_S_MIN, PAUSE_S_MAX = 1.0, 30.0
"""The pause between checks. It doubles from the start on, when peers are still connecting."""
AHEAD_MS_MAX = 60_000
"""How far this node's clock may be ahead of the shards' time at a renewal."""
TRUSTED_AFTER_MS = 600_000
"""After this long, a jump of the shards' time counts, and so does the clock of a node whose expired certificate keeps
it from learning that time."""
PREVIOUS_SUFFIX = ".previous"

_FIRST_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)

log = structlog.get_logger("tallymq.service.bootstrap.renewal")


class NotRenewed(Exception):
    """A certificate is due, but cannot be renewed now. The text says why."""


class Signer:
    """The signing end. `authority` is None on a node without the CA key."""

    def __init__(self, cluster: Cluster, authority: Authority | None) -> None:
        self.authority = authority
        self._cluster = cluster

    async def serve(self, peer: str, node: str, certificate: bytes) -> bytes:
        """Serve `renew` to a peer, for the name under which the link authenticated it."""
        if node != peer:
            raise Refused(Error.MALFORMED_REQUEST, f"{peer} cannot renew the certificate of {node}")
        return self.renew(node, certificate)

    def renew(self, node: str, certificate: bytes) -> bytes:
        """Return the successor of a member's own certificate. Both are DER. Raises Refused."""
        if self.authority is None:
            raise Refused(Error.NO_AUTHORITY, self._cluster.node)
        known = lookup.node(self._cluster.metadata.view, node)
        # A bootstrap member may be missing from the registry.
        is_member = known.stage is NodeStage.JOINED if known else any(each.node == node for each in self._cluster.nodes)
        if not is_member or self._cluster.revocations.is_revoked(certificate):
            raise Refused(Error.MEMBERSHIP_ENDED, node)
        try:
            renewed = self.authority.renew(certificate, node)
        except RequestUnusable as error:
            raise Refused(Error.MALFORMED_REQUEST, str(error)) from None
        log.info("signed a renewed certificate", peer=node, expires=renewed.not_valid_after_utc.isoformat())
        return renewed.public_bytes(Encoding.DER)


RENEW = Signature(Signer.renew)


class Renewal:
    """Renews this node's certificates, and signs those of its peers if it has the CA key."""

    def __init__(self, settings: ServerSettings, cluster: Cluster, rpc: Rpc, authority: Authority | None) -> None:
        self.signer = Signer(cluster, authority)
        self._settings = settings
        self._cluster = cluster
        self._rpc = rpc
        self._started_ms = cluster.now_ms()
        self._problems: dict[Path, str] = {}
        self._tasks = Tasks(lambda error: log.error("certificate renewal stopped", exc_info=error))
        rpc.register(METHOD, RENEW, self.signer.serve)

    def start(self) -> None:
        """Begin to check the certificates."""
        self._tasks.start(self._run())

    def stop(self) -> None:
        """Stop checking."""
        self._tasks.cancel()

    async def renew_due(self) -> None:
        """Renew the certificates that are due. Log a failure once, until its reason changes."""
        for path in filter(None, (self._settings.peer_certificate, self._settings.server_certificate)):
            try:
                await self._renew_if_due(path)
                self._problems.pop(path, None)
            except (NotRenewed, OSError, *UNREADABLE) as error:
                if self._problems.get(path) != str(error):
                    log.warning("a certificate was not renewed", file=str(path), reason=str(error))
                self._problems[path] = str(error)

    async def _run(self) -> None:
        pause_s = PAUSE_S_MIN
        while True:
            await asyncio.sleep(pause_s)
            await self.renew_due()
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def _renew_if_due(self, path: Path) -> None:
        assert self._settings.peer_ca is not None
        content = await asyncio.to_thread(path.read_bytes)
        old = x509.load_pem_x509_certificate(content)
        if await asyncio.to_thread(_restore_previous, path, content, old):
            log.warning(
                "put the previous certificate back, because only that one is valid by this clock", file=str(path)
            )
            return
        halfway = old.not_valid_before_utc + (old.not_valid_after_utc - old.not_valid_before_utc) / 2
        if datetime.now(UTC) < halfway or common_names(old.subject) != [self._cluster.node]:
            return
        trusted = x509.load_pem_x509_certificates(await asyncio.to_thread(self._settings.peer_ca.read_bytes))
        issuer = next((each for each in trusted if is_issued_by(old, each)), None)
        if issuer is None:
            return
        self._check_time(old, halfway)
        await asyncio.to_thread(_check_writable, path)
        new = await self._ask(old, issuer)
        await asyncio.to_thread(write, _previous(path), old.public_bytes(Encoding.PEM), 0o644)
        await asyncio.to_thread(_replace, path, content, new)
        log.info("renewed a certificate", file=str(path), expires=new.not_valid_after_utc.isoformat())

    def _check_time(self, old: x509.Certificate, halfway: datetime) -> None:
        """Raise NotRenewed unless more than this node's clock says that the certificate is due."""
        cluster = self._cluster
        if not cluster.knows_time:
            if period_problem(old) and cluster.now_ms() - self._started_ms >= TRUSTED_AFTER_MS:
                return
            raise NotRenewed("no leader has confirmed this node's clock")
        trusted_ms = cluster.metadata.clock.cutoff_ms(TRUSTED_AFTER_MS) + TRUSTED_AFTER_MS
        if (
            cluster.wall_ms() > cluster.clock_ms + AHEAD_MS_MAX
            or trusted_ms + AHEAD_MS_MAX < halfway.timestamp() * 1_000
        ):
            raise NotRenewed("this node's clock is ahead of the shards' time, or that time has just jumped")

    async def _ask(self, old: x509.Certificate, issuer: x509.Certificate) -> x509.Certificate:
        """Return the first usable successor that a signer gives. Raises NotRenewed."""
        failures = []
        for node in self._signers():
            try:
                new = x509.load_der_x509_certificate(await self._call(node, old.public_bytes(Encoding.DER)))
                _check_successor(old, new, issuer)
            except Refused as refused:
                failures.append(f"{node}: {refused.message}")
            except (NotRenewed, TimeoutError, *UNREADABLE) as error:
                failures.append(f"{node}: {str(error) or 'no answer in time'}")
            else:
                return new
        raise NotRenewed("; ".join(failures) or "no connected node of this version has peer_ca_key")

    def _signers(self) -> Iterable[str]:
        host = self._cluster.host
        own = [self._cluster.node] if self.signer.authority is not None else []
        return [*own, *filter(host.admits, sorted(self._rpc.peers()))]

    async def _call(self, node: str, certificate: bytes) -> bytes:
        if node == self._cluster.node:
            return self.signer.renew(node, certificate)
        async with asyncio.timeout(ANSWER_S):
            renewed: bytes = await self._rpc.call(node, METHOD, RENEW, self._cluster.node, certificate)
        return renewed


def _check_successor(old: x509.Certificate, new: x509.Certificate, issuer: x509.Certificate) -> None:
    if new.public_key() != old.public_key() or new.subject != old.subject or not is_issued_by(new, issuer):
        raise NotRenewed("it returned a certificate for another key or name, or of another CA")
    if period_problem(new) or new.not_valid_after_utc <= old.not_valid_after_utc:
        raise NotRenewed("it returned a certificate with wrong dates: compare the clocks")


def _previous(path: Path) -> Path:
    target = path.resolve()
    return target.with_name(target.name + PREVIOUS_SUFFIX)


def _restore_previous(path: Path, content: bytes, current: x509.Certificate) -> bool:
    """Swap `current` with the certificate beside it, if only that one is valid. Return whether it was."""
    if not period_problem(current) or not _previous(path).is_file():
        return False
    previous = x509.load_pem_x509_certificate(_previous(path).read_bytes())
    if period_problem(previous) or (previous.public_key(), previous.issuer) != (current.public_key(), current.issuer):
        return False
    _replace(path, content, previous)
    write(_previous(path), current.public_bytes(Encoding.PEM), 0o644)
    return True


def _check_writable(path: Path) -> None:
    target = path.resolve()
    if not target.stat().st_mode & stat.S_IWUSR or not all(os.access(at, os.W_OK) for at in (target, target.parent)):
        raise NotRenewed("the file or its directory is read-only")


def _replace(path: Path, content: bytes, new: x509.Certificate) -> None:
    """Replace the file's first certificate. Keep its mode, a chain or key in it, and a symbolic link to it."""
    target, pem = path.resolve(), new.public_bytes(Encoding.PEM).strip()
    if target.read_bytes() != content:
        raise NotRenewed("the file was changed meanwhile")
    write(target, _FIRST_CERTIFICATE.sub(pem, content, count=1), stat.S_IMODE(target.stat().st_mode))
