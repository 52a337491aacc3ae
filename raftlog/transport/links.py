"""This node's peer connections: one per pair of nodes, shared by all shards. They replace pysyncobj's transport.

- The node with the smaller name dials. If no connection appears for a while, the other dials too, because the first may
  have been offline while all the peers it knew were replaced or moved. The first node's connection is preferred.
- A connection is used only after both certificates and both hellos are validated. Otherwise it is closed and logged,
  with no reply unless the peer has to act on the reason.
- The peer set may change at any time. Traffic with a removed peer stops immediately.
- A cluster node that is not yet a peer is accepted if it was added after the last known configuration (`Roster`).
"""

import asyncio
import logging
import ssl
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Protocol

from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.transport.acceptor import Acceptor, first_of_busiest
from tallymq.raftlog.transport.connection import REVOKED, PeerConnection
from tallymq.raftlog.transport.dialer import Addresses, Dialer
from tallymq.raftlog.transport.duplicates import DuplicateDetector
from tallymq.raftlog.transport.failure_log import FailureLog
from tallymq.raftlog.transport.framing import KIND_MESSAGE, Bytes, Frame
from tallymq.raftlog.transport.handshake import (
    BootstrapMismatch,
    Greeting,
    HelloRefused,
    Identity,
    OtherDirectory,
    PeerRejected,
    not_peer,
)
from tallymq.raftlog.transport.tls import HUNG_UP, accepting_context, check_own, dialling_context, shared_authority, why

LOG = logging.getLogger(__name__)

UNGREETED_MAX = 64
"""Maximum incoming connections that may await their hello. This bounds the memory that unidentified callers can use."""


class Roster(Protocol):
    """The membership knowledge that the links need to accept or reject a peer."""

    @property
    def member(self) -> str:
        """This node's member ID in the metadata shard, or ""."""

    def has_wrong_directory(self, greeting: Greeting) -> bool:
        """Return whether a peer presents a different data directory than the one it is bound to."""

    def note_bootstrap_members(self, greeting: Greeting) -> None:
        """Record the bootstrap members that a connecting peer reports. Called before the other checks."""

    def is_foreign(self, greeting: Greeting) -> bool:
        """Return whether a peer reports different bootstrap members and is not known to belong to this cluster."""

    def is_newcomer(self, greeting: Greeting) -> bool:
        """Return whether to accept an unknown node because it was added after the last known configuration."""

    def on_rejected(self, peer: str, reason: int) -> None:
        """Handle a peer's rejection of this node. `reason` is a `HandshakeRejection.Reason`."""


class EmptyRoster:
    """The default roster, which knows nothing about membership."""

    member = ""

    def has_wrong_directory(self, greeting: Greeting) -> bool:
        """Treat every data directory as current."""
        return False

    def note_bootstrap_members(self, greeting: Greeting) -> None:
        """Ignore the bootstrap members."""

    def is_foreign(self, greeting: Greeting) -> bool:
        """Treat no peer as foreign."""
        return False

    def is_newcomer(self, greeting: Greeting) -> bool:
        """Accept no unknown node."""
        return False

    def on_rejected(self, peer: str, reason: int) -> None:
        """Ignore the rejection."""


class LinksListener(Protocol):
    """Receives connection events and frames, on the event loop."""

    def peer_connected(self, peer: str) -> None:
        """Messages can now be sent to the peer."""

    def peer_disconnected(self, peer: str) -> None:
        """The connection closed. Unacknowledged messages may have been lost."""

    def peer_frames(self, peer: str, frames: list[Frame]) -> None:
        """Frames arrived from the peer, in order."""


class Links:
    """All peer connections of one node."""

    def __init__(self, settings: HostSettings, identity: Identity, listener: LinksListener) -> None:
        self.identity = identity
        self.tls_required = settings.tls is not None
        self.refused_count = 0
        self.handshakes_failed = 0
        self._settings = settings
        self._listener = listener
        self._connections: dict[str, PeerConnection] = {}
        self._ungreeted: dict[PeerConnection, None] = {}
        self._acceptor = Acceptor(
            lambda: PeerConnection(self, None, settings.peer_queue_bytes_max),
            self._not_greeted,
            accepting_context(settings.tls) if settings.tls else None,
            settings.peer_hello_ms_max / 1000,
        )
        self._watching: asyncio.Task[None] | None = None
        self._failures = FailureLog(asyncio.get_running_loop().time)
        self._dialer = Dialer(
            lambda peer: PeerConnection(self, peer, settings.peer_queue_bytes_max),
            dialling_context(settings.tls) if settings.tls else None,
            settings.peer_hello_ms_max / 1000,
            self._failures,
        )
        self._peers: Addresses = {member.node: (member,) for member in settings.peers}
        self._duplicates = DuplicateDetector()
        self._missing: dict[str, float] = {}
        self.roster: Roster = EmptyRoster()
        self._is_revoked: Callable[[bytes], bool] = lambda _certificate: False
        self._stopping = False
        if settings.tls is not None and (remark := check_own(settings.tls, settings.node)):
            LOG.warning("the certificate %s %s", settings.tls.certificate, remark)
        if settings.tls is not None and (remark := shared_authority(settings.tls)):
            LOG.warning("%s", remark)

    @property
    def connected(self) -> frozenset[str]:
        """The names of the connected peers."""
        return frozenset(self._connections)

    async def start(self) -> None:
        """Listen and start dialing. Raises OSError if the port is unavailable."""
        await self._acceptor.start(self._settings.listen_host, self._settings.listen_port)
        self._watching = asyncio.get_running_loop().create_task(self._watch())
        self.set_peers(self._peers)

    def use_tls(self, accepting: ssl.SSLContext, dialling: ssl.SSLContext) -> None:
        """Use these contexts for new connections. Open connections stay."""
        self._acceptor.tls, self._dialer.tls = accepting, dialling

    def set_admits(self, node: str, *, admits: bool) -> None:
        """Update `admits` in this node's later hellos, or in the hello of a connected peer."""
        if node == self.identity.node:
            self.identity = replace(self.identity, admits=admits)
        elif (connection := self._connections.get(node)) is not None:
            connection.greeting = replace(connection.greeting, admits=admits)

    def revoke(self, is_revoked: Callable[[bytes], bool], leaving: Collection[str]) -> None:
        """Refuse the DER certificates for which `is_revoked` holds, and close their connections.

        Those of `leaving` nodes stay until `set_peers` drops them, so that they get their removal notices.
        """
        self._is_revoked = is_revoked
        for peer, connection in list(self._connections.items()):
            if peer not in leaving and self.is_revoked(connection):
                connection.close(REVOKED)

    def is_revoked(self, connection: PeerConnection) -> bool:
        """Return whether the other end presented the certificate of a removed node."""
        return bool(connection.certificate) and self._is_revoked(connection.certificate)

    def set_peers(self, peers: Addresses) -> None:
        """Replace the set of peers. Each peer's addresses are tried in order.

        An address change does not close an open connection. A peer without addresses is accepted but not dialed. No
        peer is dialed before `start`.
        """
        self._peers = {peer: places for peer, places in peers.items() if peer != self.identity.node}
        self.identity = replace(self.identity, peers=frozenset(self._peers))
        if self._stopping or self._watching is None:
            return
        self._dial()
        self._duplicates.keep(self.identity.peers)
        for peer, connection in list(self._connections.items()):
            if peer not in self._peers:
                connection.close("it is no longer a member")
            elif rejection := self._rejection_of(connection.greeting):
                connection.reject(rejection)

    def _dial(self) -> None:
        """Dial the peers that this node is responsible for, and those that should have dialed it but are overdue."""
        now_s = asyncio.get_running_loop().time()
        absent = self._peers.keys() - self._connections.keys()
        self._missing = {peer: self._missing.get(peer, now_s) for peer in absent}
        missed_s = self._settings.peer_idle_ms_max / 1000
        missed = {peer for peer, since_s in self._missing.items() if now_s - since_s >= missed_s}
        self._dialer.dial(
            {peer: places for peer, places in self._peers.items() if places and (self._dials(peer) or peer in missed)}
        )

    def _dials(self, peer: str) -> bool:
        return self.identity.node < peer

    async def stop(self) -> None:
        """Close all connections and the port, and wait for the tasks to finish."""
        self.abort()
        await self._dialer.wait_closed()
        if self._watching is not None:
            await asyncio.gather(self._watching, return_exceptions=True)
        await self._acceptor.wait_closed()

    def abort(self) -> None:
        """Close all connections and the port immediately."""
        self._stopping = True
        self._acceptor.close()
        self._dialer.close()
        if self._watching is not None:
            self._watching.cancel()
        for connection in [*self._connections.values(), *self._ungreeted]:
            connection.close("this node is stopping")

    def drop(self, peer: str, reason: str) -> None:
        """Close the connection to a peer, which may reconnect."""
        connection = self._connections.get(peer)
        if connection is not None:
            connection.close(reason)

    def send(self, peer: str, shard: int, payload: Sequence[Bytes], urgent: bool, kind: int = KIND_MESSAGE) -> bool:
        """Queue a message. Return False if it was dropped; senders must tolerate loss and retry.

        Urgent messages (heartbeats, votes and replies) are sent first and snapshot chunks last. See `SendQueue`.
        """
        connection = self._connections.get(peer)
        return connection is not None and connection.send(shard, payload, urgent, kind)

    def flush(self) -> None:
        """Write queued messages now instead of in the next loop iteration."""
        for connection in list(self._connections.values()):
            try:
                connection.flush()
            except Exception as error:
                # The caller is group commit, where an exception from one connection would stop the node.
                LOG.exception("failed to write to node %s", connection.peer, extra={"peer": connection.peer})
                connection.close(f"a write failed: {error}")

    def made(self, connection: PeerConnection) -> bool:
        """Track a connection that awaits its hello, evicting an older one at the limit. Return False when stopping."""
        if self._stopping:
            return False
        accepted = {each: each.address for each in self._ungreeted if not each.dialled}
        if not connection.dialled and len(accepted) >= UNGREETED_MAX:
            first_of_busiest(accepted).close("too many connections are waiting for their hello")
        self._ungreeted[connection] = None
        return True

    def greeting(self, peer: str) -> Greeting | None:
        """Return a connected peer's hello, or None."""
        connection = self._connections.get(peer)
        return connection.greeting if connection is not None else None

    def hello(self, to_node: str) -> bytes:
        """Return this node's encoded hello for `to_node`."""
        return self.identity.hello(to_node, self.roster.member)

    def on_rejected(self, peer: str, reason: int) -> None:
        """Forward a peer's rejection of this node to the roster."""
        self.roster.on_rejected(peer, reason)

    def admit(self, connection: PeerConnection, greeting: Greeting) -> None:
        """Raise HelloRefused for a removed node, a non-peer, a wrong or copied directory, or a second connection."""
        if self.is_revoked(connection):
            # A replaced machine that is started again learns from this rejection that it has to stop.
            is_replaced = greeting.node in self._peers and self.roster.has_wrong_directory(greeting)
            raise OtherDirectory if is_replaced else HelloRefused(REVOKED)
        present = self._connections.get(greeting.node)
        if present is None:
            # If the node is already connected, a second process with its name must not override its report.
            self.roster.note_bootstrap_members(greeting)
        if greeting.node not in self._peers and not self.roster.is_newcomer(greeting):
            raise BootstrapMismatch if self.roster.is_foreign(greeting) else HelloRefused(not_peer(greeting.node))
        if rejection := self._rejection_of(greeting):
            raise rejection
        self._duplicates.check(greeting, present.greeting if present is not None else None)
        dials = self._dials(greeting.node)
        if present is not None and present.dialled == dials != connection.dialled:
            raise HelloRefused("a connection in the preferred direction already exists")

    def _rejection_of(self, greeting: Greeting) -> PeerRejected | None:
        """Return the rejection to send to a peer, if any. A wrong directory is reported before a `members` mismatch."""
        if self.roster.has_wrong_directory(greeting):
            return OtherDirectory()
        return BootstrapMismatch() if self.roster.is_foreign(greeting) else None

    def opened(self, connection: PeerConnection) -> None:
        """Start using a connection. It replaces any older one to the same peer, which may be half-open."""
        self._ungreeted.pop(connection, None)
        older = self._connections.pop(connection.peer, None)
        if older is not None:
            older.close("a newer connection from the same node replaced it")
            self._listener.peer_disconnected(connection.peer)
        self._connections[connection.peer] = connection
        self._duplicates.accepted(connection.greeting)
        self._failures.note_success(connection.peer)
        LOG.info("connected with node %s at %s", connection.peer, connection.address, extra={"peer": connection.peer})
        self._listener.peer_connected(connection.peer)

    def received(self, peer: str, frames: list[Frame]) -> None:
        """Forward frames to the listener."""
        self._listener.peer_frames(peer, frames)

    def closed(self, connection: PeerConnection, reason: str) -> None:
        """Forget a closed connection and log the reason."""
        self._ungreeted.pop(connection, None)
        if self._connections.get(connection.peer) is connection:
            del self._connections[connection.peer]
            LOG.info(
                "connection with node %s at %s ended: %s",
                connection.peer,
                connection.address,
                reason,
                extra={"peer": connection.peer},
            )
            self._listener.peer_disconnected(connection.peer)
        elif not connection.peer and not self._stopping:
            self.refused_count += 1
            if connection.expected is not None:
                text = reason if connection.is_refused_here else f"{reason}; {HUNG_UP}"
                self._failures.member(connection.expected, connection.address, text, expected=False)
            else:
                self._failures.note_unaccepted(connection.address, reason)

    def _not_greeted(self, address: str, error: Exception) -> None:
        """Record an incoming connection that failed during its TLS handshake."""
        self.handshakes_failed += 1
        if not self._stopping:
            self._failures.note_unaccepted(address, HUNG_UP if isinstance(error, ConnectionError) else why(error))

    async def _watch(self) -> None:
        """Send keepalives, redial and close idle connections. A crashed machine does not close its own."""
        settings = self._settings
        loop = asyncio.get_running_loop()
        interval_s = min(settings.peer_ping_ms, settings.peer_hello_ms_max) / 2000
        watched_at = loop.time()
        while True:
            await asyncio.sleep(interval_s)
            now = loop.time()
            # If this process was paused, give the peers' data a chance to arrive before timing them out.
            paused = now - watched_at > settings.peer_idle_ms_max / 2000
            watched_at = now
            if not paused:
                self._close_silent(now)
            self._dial()
            for connection in self._connections.values():
                if now - connection.sent_at >= settings.peer_ping_ms / 2000:
                    connection.ping()

    def _close_silent(self, now: float) -> None:
        for connection in list(self._connections.values()):
            if now - connection.received_at > self._settings.peer_idle_ms_max / 1000:
                connection.close(f"nothing was received for {self._settings.peer_idle_ms_max} ms")
        for connection in list(self._ungreeted):
            if now - connection.made_at > self._settings.peer_hello_ms_max / 1000:
                connection.close("timed out waiting for its hello")
