"""A gateway's end of the links: keeps one link to every node.

It dials the address that a node advertises. While any node has no link, it also dials the `upstream` addresses. A link
belongs to whichever node answers, so the nodes may be reachable only through a load balancer or port mappings.
"""

import asyncio
import random
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

import grpc
import structlog
from msgspec.structs import replace

from tallymq.raftlog.transport.connection import REVOKED
from tallymq.raftlog.transport.dialer import BACKOFF_S_MAX, BACKOFF_S_MIN
from tallymq.raftlog.transport.failure_log import REPEATED_S
from tallymq.raftlog.transport.tls import common_name, dialling_context, is_of_gateway, why
from tallymq.service.auth.certificates import MAKE_CERTIFICATE, peer_files
from tallymq.service.auth.reloading import Reloader
from tallymq.service.auth.revocation import Revocations
from tallymq.service.bootstrap.calls import CHANNEL_OPTIONS, ClientFiles
from tallymq.service.bootstrap.joining import check_client_files
from tallymq.service.config.addresses import is_loopback
from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.config.values import parse_address
from tallymq.service.core.tasks import Tasks
from tallymq.service.gateway.admission import GatewayHello, GatewayRejected, NodeHello
from tallymq.service.gateway.link import HANDSHAKE_S, PLAIN_METHOD, SERVICE, TLS_METHOD, Link, LinkClosed

OPTIONS = (*CHANNEL_OPTIONS, ("grpc.use_local_subchannel_pool", 1))
"""Each link has a connection of its own, so that a load balancer can pick another node."""
TOO_OLD = "it takes no gateways: it is a gateway itself, or a node of an older version that needs an upgrade"
STATUS_LOST = "it closed the stream"
"""All that is known if the stream ends during a write: gRPC then replaces the status."""

log = structlog.get_logger("tallymq.service.gateway")


class NodeListener(Protocol):
    """Receives the events of the links."""

    def connected(self, node: str) -> None:
        """Handle a new link."""

    def received(self, node: str, payload: bytes | memoryview) -> None:
        """Handle a message."""

    def disconnected(self, node: str, *, was_silent: bool) -> None:
        """Handle the end of a link."""


class NodeLinks:
    """The links of one gateway. `hello` returns its current hello, without the cluster and the linked nodes."""

    def __init__(self, settings: ServerSettings, hello: Callable[[], GatewayHello], listener: NodeListener) -> None:
        files = peer_files(settings)
        self.cluster = settings.cluster if "cluster" in settings.explicit_keys else ""
        """The cluster's name; learned from the first node unless it is configured."""
        self.failures: dict[Address, GatewayRejected | LinkClosed] = {}
        """Why the last attempt at an address failed."""
        self._settings = settings
        self._tls = dialling_context(files) if files is not None else None
        self._credentials = _credentials(settings)
        self._revocations = Revocations()
        self._hello = hello
        self._listener = listener
        self._nodes: dict[str, Address | None] = {}
        self._links: dict[str, tuple[Link, asyncio.Task[None]]] = {}
        self._logged: dict[tuple[Address, str], float] = {}
        self._dialing: set[Address] = set()
        self._tasks = Tasks(lambda error: log.error("link task failed", exc_info=error))
        self._is_running = False

    @property
    def nodes(self) -> frozenset[str]:
        """The names of the linked nodes."""
        return frozenset(self._links)

    def follow_certificates(self, reloader: Reloader) -> None:
        """Use reloaded certificates for new links."""
        if (files := peer_files(self._settings)) is not None:
            reloader.peer.add(partial(dialling_context, files), self._use_tls)
        reloader.upstream.add(partial(_credentials, self._settings), self._use_credentials)

    def start(self) -> None:
        """Begin dialing."""
        self._is_running = True
        self._dial_missing()

    async def stop(self) -> None:
        """Close all links."""
        self._is_running = False
        self._tasks.cancel()
        await self._tasks.wait()

    def send(self, node: str, payload: bytes) -> bool:
        """Queue a message. Return False if the node has no link or its queue is full."""
        return node in self._links and self._links[node][0].send(payload)

    def set_nodes(self, addresses: Mapping[str, str]) -> None:
        """Set the cluster's nodes and their client addresses, and close the links to all others."""
        is_local = any(is_loopback(address.host) for address in self._settings.upstream)
        self._nodes = {node: _dialable(address, is_local=is_local) for node, address in addresses.items()}
        for node in self._links.keys() - addresses.keys():
            self._links[node][1].cancel()
        self._dial_missing()

    def revoke(self, revocations: Revocations) -> None:
        """Add the revocations that a node reports, and close the links that they cover."""
        if (merged := self._revocations.merged(revocations)) != self._revocations:
            self._revocations = merged
            for link, task in self._links.values():
                if merged.is_revoked(link.certificate):
                    task.cancel()

    def _use_tls(self, context: ssl.SSLContext) -> None:
        self._tls = context

    def _use_credentials(self, credentials: grpc.ChannelCredentials | None) -> None:
        self._credentials = credentials

    def _wanted(self) -> set[Address]:
        missing = [address for node, address in self._nodes.items() if node not in self._links]
        if not self._is_running or (self._links and not missing):
            return set()
        return {*self._settings.upstream, *filter(None, missing)}

    def _dial_missing(self) -> None:
        for address in self._wanted() - self._dialing:
            self._dialing.add(address)
            self._tasks.start(self._keep_dialing(address))

    async def _keep_dialing(self, address: Address) -> None:
        backoff_s = BACKOFF_S_MIN
        try:
            while address in self._wanted():
                attempted = asyncio.Event()
                self._tasks.start(self._connect(address, attempted))
                await attempted.wait()
                await asyncio.sleep(backoff_s * random.uniform(0.5, 1.0))  # noqa: S311 - jitter, not security
                backoff_s = min(backoff_s * 2, BACKOFF_S_MAX / 2)
        finally:
            self._dialing.remove(address)
            self.failures.pop(address, None)

    async def _connect(self, address: Address, attempted: asyncio.Event) -> None:
        """Open a link and run it to its end. Set `attempted` once the handshake has succeeded or failed."""
        try:
            async with await self._channel(address) as channel:
                method = f"/{SERVICE}/{PLAIN_METHOD if self._tls is None else TLS_METHOD}"
                call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(method, None, None)(None)
                link = Link(partial(_read, call), partial(_write, call))
                node = await self._handshake(link)
                self.failures.pop(address, None)
                attempted.set()
                if node not in self._links:
                    await self._run(node, link)
        except (GatewayRejected, LinkClosed) as failure:
            self._note_failure(address, failure)
        finally:
            attempted.set()

    def _note_failure(self, address: Address, failure: GatewayRejected | LinkClosed) -> None:
        """Remember and log a failed attempt. A proxy alternates between reasons, so each is logged once in a while."""
        if str(failure) != STATUS_LOST or address not in self.failures:
            self.failures[address] = failure
        now_s = asyncio.get_running_loop().time()
        self._logged = {key: at_s for key, at_s in self._logged.items() if now_s - at_s < REPEATED_S}
        if (address, str(failure)) not in self._logged:
            self._logged[address, str(failure)] = now_s
            log.warning("cannot link to a node", address=str(address), reason=str(failure))

    async def _channel(self, address: Address) -> grpc.aio.Channel:
        """Open a channel, with TLS if the port has it. A downgrade gains nothing: the link has TLS of its own."""
        if self._settings.upstream_ca is None and not await _serves_tls(address):
            return grpc.aio.insecure_channel(str(address), OPTIONS)
        if self._credentials is None:
            raise GatewayRejected(f"the node uses TLS, so a gateway needs a certificate: {MAKE_CERTIFICATE}")
        return grpc.aio.secure_channel(str(address), self._credentials, OPTIONS)

    async def _handshake(self, link: Link) -> str:
        """Return the name of the node that accepted this gateway. Raises GatewayRejected, LinkClosed."""
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                certificate = await link.start_tls(self._tls, server_side=False) if self._tls is not None else None
                await link.send_hello(replace(self._hello(), cluster=self.cluster, linked_nodes=self.nodes))
                hello = await link.receive_hello(NodeHello)
        except TimeoutError:
            raise LinkClosed("no answer in time") from None
        if certificate is not None and (common_name(certificate) != hello.node or is_of_gateway(certificate)):
            raise LinkClosed(f"it calls itself {hello.node!r}, but does not have that node's certificate")
        if self._revocations.is_revoked(link.certificate):
            raise LinkClosed(REVOKED)
        if self.cluster not in ("", hello.cluster):
            raise LinkClosed(f"it is in cluster {hello.cluster!r}, not in {self.cluster!r}")
        self.cluster = hello.cluster
        return hello.node

    async def _run(self, node: str, link: Link) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._links[node] = (link, task)
        log.info("linked to a node", peer=node)
        try:
            self._listener.connected(node)
            await link.run(partial(self._listener.received, node))
        except (GatewayRejected, LinkClosed) as closed:
            log.warning("lost the link to a node", peer=node, reason=str(closed))
        finally:
            del self._links[node]
            self._listener.disconnected(node, was_silent=link.is_silent)
            self._dial_missing()


def _dialable(advertised: str, *, is_local: bool) -> Address | None:
    """Return a node's address, unless it is the loopback address of another machine."""
    address = parse_address(advertised)
    return address if address is not None and (is_local or not is_loopback(address.host)) else None


def _credentials(settings: ServerSettings) -> grpc.ChannelCredentials | None:
    """Return the credentials for a client port with TLS, or None if no authority is configured."""
    check_client_files(ClientFiles(settings.upstream_ca, settings.upstream_certificate, settings.upstream_key))
    ca = settings.upstream_ca or settings.peer_ca
    own = (settings.upstream_key or settings.peer_key, settings.upstream_certificate or settings.peer_certificate)
    if ca is None:
        return None
    return grpc.ssl_channel_credentials(ca.read_bytes(), *[path.read_bytes() if path else None for path in own])


async def _serves_tls(address: Address) -> bool:
    """Return whether a port answers the start of a TLS handshake with a TLS record. Raises LinkClosed."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, False, address.host).do_handshake()
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            reader, writer = await asyncio.open_connection(address.host, address.port)
            try:
                writer.write(outgoing.read())
                # The record types of an alert and of a handshake.
                return await reader.read(1) in (b"\x15", b"\x16")
            except ConnectionError:
                return False
            finally:
                writer.close()
    except ConnectionRefusedError:
        raise LinkClosed("nothing listens there") from None
    except (OSError, UnicodeError) as error:
        raise LinkClosed(why(error)) from None


async def _read(call: grpc.aio.StreamStreamCall[bytes, bytes]) -> Any:  # noqa: ANN401 - bytes, or gRPC's EOF
    try:
        return await call.read()
    except grpc.aio.AioRpcError:
        raise await _failure(call) from None


async def _write(call: grpc.aio.StreamStreamCall[bytes, bytes], chunk: bytes) -> None:
    try:
        await call.write(chunk)
    except grpc.aio.AioRpcError, grpc.aio.InternalError, asyncio.InvalidStateError:
        raise await _failure(call) from None


async def _failure(call: grpc.aio.StreamStreamCall[bytes, bytes]) -> GatewayRejected | LinkClosed:
    code, details = await call.code(), await call.details()
    if code is grpc.StatusCode.PERMISSION_DENIED:
        return GatewayRejected(details)
    known = {grpc.StatusCode.UNIMPLEMENTED: TOO_OLD, grpc.StatusCode.INTERNAL: STATUS_LOST}
    return LinkClosed(known.get(code) or details or STATUS_LOST)
