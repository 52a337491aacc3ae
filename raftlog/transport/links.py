"""Links: this node's connections to the other members, one for each pair of nodes, shared by all shards.

Rule 1: of two nodes the one with the smaller name dials. Where nothing came of that for a while the other one dials
too: the first may have been away while all it knows were replaced or moved. The connection of the first counts.
Rule 2: a connection is used once both certificates and both hellos were found good; anything else closes it, with a
line in the log and no answer.
Rule 3: who the peers are may change at any time; with whom is none any more, nothing is exchanged from that moment on.
Rule 4: a node of the cluster that is no peer yet is heard if it was added after all that is known here (`Roster`).

This is override O2, the transport (decision 0003).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.transport.acceptor import Acceptor, first_of_busiest
from tallymq.raftlog.transport.connection import PeerConnection
from tallymq.raftlog.transport.dialer import Addresses, Dialler
from tallymq.raftlog.transport.duplicates import Copies
from tallymq.raftlog.transport.failure_log import Refusals
from tallymq.raftlog.transport.framing import KIND_MESSAGE, Bytes, Frame
from tallymq.raftlog.transport.handshake import (
    Greeting,
    HelloRefused,
    Identity,
    OtherDirectory,
    OtherFounders,
    TurnedDown,
    stranger,
)
from tallymq.raftlog.transport.tls import HUNG_UP, accepting_context, check_own, dialling_context, shared_authority, why

LOG = logging.getLogger(__name__)

UNGREETED_MAX = 64
"""Accepted connections that may wait for their hello at the same time; strangers cannot hold more memory than these."""


class Roster(Protocol):
    """Who the members are, as far as the links must know."""

    @property
    def member(self) -> str:
        """This node's member id in the metadata shard, "" where it has none."""

    def is_former(self, greeting: Greeting) -> bool:
        """Whether a node shows another data directory than the one it is known by."""

    def note_founders(self, greeting: Greeting) -> None:
        """Take note of which founders a node names that connects; told before anything is asked about it."""

    def is_foreign(self, greeting: Greeting) -> bool:
        """Whether a node names other founders, and is not known to be of this cluster."""

    def is_newcomer(self, greeting: Greeting) -> bool:
        """Whether a node that is no peer is to be one, for it was added after all that is known here."""

    def turned_away(self, peer: str, reason: int) -> None:
        """A peer says why it does not talk with this node (`TurnedAway.Reason`)."""


class Nobody:
    """A roster that knows nothing, for links that nobody has told of one."""

    member = ""

    def is_former(self, greeting: Greeting) -> bool:
        """No."""
        return False

    def note_founders(self, greeting: Greeting) -> None:
        """Nobody wants to know."""

    def is_foreign(self, greeting: Greeting) -> bool:
        """No."""
        return False

    def is_newcomer(self, greeting: Greeting) -> bool:
        """No."""
        return False

    def turned_away(self, peer: str, reason: int) -> None:
        """Nobody wants to know."""


class LinksListener(Protocol):
    """Who is told what the peers say; called on the loop."""

    def peer_connected(self, peer: str) -> None:
        """Messages to this peer may be sent from now on."""

    def peer_disconnected(self, peer: str) -> None:
        """What was sent and not answered may be lost."""

    def peer_frames(self, peer: str, frames: list[Frame]) -> None:
        """Messages of an accepted peer, in order."""


class Links:
    """All connections of one node. `start` listens and dials, `stop` closes everything."""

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
        self._refusals = Refusals(asyncio.get_running_loop().time)
        self._dialler = Dialler(
            lambda peer: PeerConnection(self, peer, settings.peer_queue_bytes_max),
            dialling_context(settings.tls) if settings.tls else None,
            settings.peer_hello_ms_max / 1000,
            self._refusals,
        )
        self._peers: Addresses = {member.node: (member,) for member in settings.peers}
        self._copies = Copies()
        self._missing: dict[str, float] = {}
        self.roster: Roster = Nobody()
        self._stopping = False
        if settings.tls is not None and (remark := check_own(settings.tls, settings.node)):
            LOG.warning("the certificate %s %s", settings.tls.certificate, remark)
        if settings.tls is not None and (remark := shared_authority(settings.tls)):
            LOG.warning("%s", remark)

    @property
    def connected(self) -> frozenset[str]:
        """Names of the peers that can be sent to now."""
        return frozenset(self._connections)

    @property
    def failed_dials(self) -> int:
        """How many times a peer was dialled and not reached."""
        return self._dialler.failed

    async def start(self) -> None:
        """Listen (if another node dials this one), dial the others. Raises OSError if the port cannot be had."""
        await self._acceptor.start(self._settings.listen_host, self._settings.listen_port)
        self._watching = asyncio.get_running_loop().create_task(self._watch())
        self.set_peers(self._peers)

    def set_peers(self, peers: Addresses) -> None:
        """Talk with these nodes from now on, and with nobody else; each is tried at its addresses in turn.

        Where a node is reached may change without its connection being closed; who has no address may only come by
        itself. Before `start` nobody is dialled.
        """
        self._peers = {peer: places for peer, places in peers.items() if peer != self.identity.node}
        self.identity = replace(self.identity, peers=frozenset(self._peers))
        if self._stopping or self._watching is None:
            return
        self._dial()
        self._copies.keep(self.identity.peers)
        for peer, connection in list(self._connections.items()):
            if peer not in self._peers:
                connection.close("it is no member any more")
            elif refusal := self._refusal_of(connection.greeting):
                connection.turn_away(refusal)

    def _dial(self) -> None:
        """Dial those that this node is to dial, and those that are missed although they were to do it."""
        now_s = asyncio.get_running_loop().time()
        absent = self._peers.keys() - self._connections.keys()
        self._missing = {peer: self._missing.get(peer, now_s) for peer in absent}
        missed_s = self._settings.peer_idle_ms_max / 1000
        missed = {peer for peer, since_s in self._missing.items() if now_s - since_s >= missed_s}
        self._dialler.dial(
            {peer: places for peer, places in self._peers.items() if places and (self._dials(peer) or peer in missed)}
        )

    def _dials(self, peer: str) -> bool:
        return self.identity.node < peer

    async def stop(self) -> None:
        """Close every connection and the port."""
        self.abort()
        await self._dialler.wait_closed()
        if self._watching is not None:
            await asyncio.gather(self._watching, return_exceptions=True)
        await self._acceptor.wait_closed()

    def abort(self) -> None:
        """Say nothing more to anyone, from this moment on."""
        self._stopping = True
        self._acceptor.close()
        self._dialler.close()
        if self._watching is not None:
            self._watching.cancel()
        for connection in [*self._connections.values(), *self._ungreeted]:
            connection.close("this node stops")

    def drop(self, peer: str, reason: str) -> None:
        """Close the connection with a peer; it may come again."""
        connection = self._connections.get(peer)
        if connection is not None:
            connection.close(reason)

    def send(self, peer: str, shard: int, payload: Sequence[Bytes], urgent: bool, kind: int = KIND_MESSAGE) -> bool:
        """Send one message; False if it was dropped: the sender must be able to live with that, and to repeat it.

        Urgent messages (heartbeats, votes, answers) leave before the others, parts of snapshots after them; each of the
        three is bounded on its own.
        """
        connection = self._connections.get(peer)
        return connection is not None and connection.send(shard, payload, urgent, kind)

    def flush(self) -> None:
        """Let what was sent leave now; else it does so in the next turn of the loop."""
        for connection in list(self._connections.values()):
            try:
                connection.flush()
            except Exception as error:
                # Who calls this writes and syncs for all: one link's fault must not end the node.
                LOG.exception("nothing can be written to node %s", connection.peer)
                connection.close(f"it could not be written to: {error}")

    def made(self, connection: PeerConnection) -> bool:
        """Count a connection without a hello; one too many, and an older one has to go. False: this node stops."""
        if self._stopping:
            return False
        accepted = {each: each.address for each in self._ungreeted if not each.dialled}
        if not connection.dialled and len(accepted) >= UNGREETED_MAX:
            first_of_busiest(accepted).close("too many connections are waiting for their hello")
        self._ungreeted[connection] = None
        return True

    def greeting(self, peer: str) -> Greeting | None:
        """Return what a peer that is connected said of itself."""
        connection = self._connections.get(peer)
        return connection.greeting if connection is not None else None

    def hello(self, to_node: str) -> bytes:
        """Return what this node says of itself."""
        return self.identity.hello(to_node, self.roster.member)

    def turned_away(self, peer: str, reason: int) -> None:
        """Pass on why a peer does not talk with this node."""
        self.roster.turned_away(peer, reason)

    def admit(self, connection: PeerConnection, greeting: Greeting) -> None:
        """Refuse, with HelloRefused, who is no peer, or has an old copy of a node's data directory, or a second one."""
        present = self._connections.get(greeting.node)
        if present is None:
            # Who is connected has said it: another process under its name does not speak for it.
            self.roster.note_founders(greeting)
        if greeting.node not in self._peers and not self.roster.is_newcomer(greeting):
            raise OtherFounders if self.roster.is_foreign(greeting) else HelloRefused(stranger(greeting.node))
        if refusal := self._refusal_of(greeting):
            raise refusal
        self._copies.check(greeting, present.greeting if present is not None else None)
        dials = self._dials(greeting.node)
        if present is not None and present.dialled == dials != connection.dialled:
            raise HelloRefused("it is connected already, by the one of the two that is to dial")

    def _refusal_of(self, greeting: Greeting) -> TurnedDown | None:
        """Return why a node is not talked to, where it must hear of that; its directory says more than its founders."""
        if self.roster.is_former(greeting):
            return OtherDirectory()
        return OtherFounders() if self.roster.is_foreign(greeting) else None

    def opened(self, connection: PeerConnection) -> None:
        """Use this connection for its peer from now on, in place of an older one that may be half dead."""
        self._ungreeted.pop(connection, None)
        older = self._connections.pop(connection.peer, None)
        if older is not None:
            older.close("a newer connection of the same node took its place")
            self._listener.peer_disconnected(connection.peer)
        self._connections[connection.peer] = connection
        self._copies.accepted(connection.greeting)
        self._refusals.well(connection.peer)
        LOG.info("connected with node %s at %s", connection.peer, connection.address)
        self._listener.peer_connected(connection.peer)

    def received(self, peer: str, frames: list[Frame]) -> None:
        """Hand messages on."""
        self._listener.peer_frames(peer, frames)

    def closed(self, connection: PeerConnection, reason: str) -> None:
        """Forget a connection and say why it went."""
        self._ungreeted.pop(connection, None)
        if self._connections.get(connection.peer) is connection:
            del self._connections[connection.peer]
            LOG.info("connection with node %s at %s ended: %s", connection.peer, connection.address, reason)
            self._listener.peer_disconnected(connection.peer)
        elif not connection.peer and not self._stopping:
            self.refused_count += 1
            if connection.expected is not None:
                told = reason if connection.is_refused_here else f"{reason}; {HUNG_UP}"
                self._refusals.member(connection.expected, connection.address, told, expected=False)
            else:
                self._refusals.stranger(connection.address, reason)

    def _not_greeted(self, address: str, error: Exception) -> None:
        """A connection that came in failed before a byte of ours was said."""
        self.handshakes_failed += 1
        if not self._stopping:
            self._refusals.stranger(address, HUNG_UP if isinstance(error, ConnectionError) else why(error))

    async def _watch(self) -> None:
        """Ping, and close what has gone silent: a dead machine sends no farewell."""
        settings = self._settings
        loop = asyncio.get_running_loop()
        interval_s = min(settings.peer_ping_ms, settings.peer_hello_ms_max) / 2000
        watched_at = loop.time()
        while True:
            await asyncio.sleep(interval_s)
            now = loop.time()
            # If this process itself was stopped for long, the others get a turn to be heard before they are judged.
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
                connection.close(f"nothing was heard for {self._settings.peer_idle_ms_max} ms")
        for connection in list(self._ungreeted):
            if now - connection.made_at > self._settings.peer_hello_ms_max / 1000:
                connection.close("no hello came in time")
