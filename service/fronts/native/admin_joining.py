"""How a new machine is let in: it shows its token, and gets a certificate and what else a node needs to know."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from tallymq.proto import admin_pb2
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION, SPREAD_FORMAT_VERSION
from tallymq.service.auth.access import Principal
from tallymq.service.auth.authority import Authority, RequestUnusable, SigningRequest
from tallymq.service.auth.join_identity import Entrance
from tallymq.service.auth.tokens import Token, TokenUnreadable, parse
from tallymq.service.config.addresses import is_host_name, is_wildcard
from tallymq.service.config.loading import is_ip, is_loopback
from tallymq.service.config.settings import AGREED, Address, ServerSettings
from tallymq.service.config.values import parse_address
from tallymq.service.controllers.registry import MEMBERS
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, from_outcome
from tallymq.service.core.host import HEALTHY
from tallymq.service.core.validation import check_range, check_text
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.peers.replica_queries import members
from tallymq.txn import machine
from tallymq.txn.metadata.operation import RECORDS_MAX as OPERATIONS_KEPT
from tallymq.txn.model import outcomes
from tallymq.txn.model.commands import Entry, Join
from tallymq.txn.model.types import NodeStage
from tallymq.txn.queries import lookup

TOKEN_BYTES_MAX = 512
REQUEST_BYTES_MAX = 16_384
ADDRESS_BYTES_MIN, ADDRESS_BYTES_MAX = 3, 261
VERSION_BYTES_MAX = 64
FORMAT_VERSION_MAX = 1_000_000
log = structlog.get_logger("tallymq.service.bootstrap.joining")


class AdminJoining:
    """The part of the Admin service that a machine speaks with which is no node yet."""

    def __init__(
        self, cluster: Cluster, settings: ServerSettings, entrance: Entrance, authority: Authority | None
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._entrance = entrance
        self._authority = authority

    def add_to(self, calls: Calls) -> None:
        """Add the methods."""
        calls.unary("GetAuthority", admin_pb2.GetAuthorityRequest, self.get_authority)
        calls.unary("Join", admin_pb2.JoinRequest, self.join)

    async def get_authority(
        self, _request: admin_pb2.GetAuthorityRequest, _principal: Principal
    ) -> admin_pb2.GetAuthorityReply:
        """Return the certificate of the cluster's authority, which everybody may know."""
        return admin_pb2.GetAuthorityReply(authority=self._pem())

    async def join(self, request: admin_pb2.JoinRequest, _principal: Principal) -> admin_pb2.JoinReply:
        """Let a machine in by its token; the same machine may ask again, for its answer may have been lost."""
        token = _token(request.token)
        signing = _signing_request(request.certificate_request, token.node)
        client = _address(request.client_address, "client_address")
        peer = _address(request.peer_address, "peer_address")
        check_text(request.version, 1, VERSION_BYTES_MAX, "version")
        check_range(request.format_version, 1, FORMAT_VERSION_MAX, "format_version")
        check_range(request.format_version_max, 0, FORMAT_VERSION_MAX, "format_version_max")
        wanted = FORMAT_VERSION if self._cluster.is_everywhere else SPREAD_FORMAT_VERSION
        if not request.format_version <= wanted <= max(request.format_version, request.format_version_max):
            raise Refused("OUT_OF_RANGE", f"this cluster has format {wanted}, which TallyMQ {request.version} has not")
        metadata = self._cluster.metadata
        if not metadata.is_leader:
            raise self._cluster.not_leader(metadata)
        await self._cluster.catch_up(metadata)
        if request.has_joined:
            return self._still_a_node(token.node, signing.key_digest)
        command = Join(token.node, token.digest, signing.key_digest, str(client), peer.host, peer.port)
        self._try(command)
        if self._entrance.certifies and self._authority is None:
            raise await self._handed_over()
        self._check_hosts(token.node, (client.host, peer.host))
        self._check_reachable(peer)
        await self._check_copies(token.node)
        await self._cluster.require(metadata, command)
        return self._reply(signing, [client.host, peer.host])

    async def _handed_over(self) -> Refused:
        """Let one lead that can sign a certificate; return the refusal that leads to it, or that there is none."""
        metadata, host = self._cluster.metadata, self._cluster.host
        full = {copy.member for copy in metadata.peer_copies() if copy.lacks_space}
        able = [node for node in metadata.voters if host.admits(node) and metadata.has_caught_up(node)]
        applying = {copy.member for copy in metadata.peer_copies() if copy.has_backlog}.intersection(able)
        for node in sorted(set(able) - applying, key=lambda node: (node in full, node)):
            refusal = await metadata.transfer(node)
            if refusal is None:
                log.info("handed over to a node that can let a machine in", node=node)
                return Refused("NOT_LEADER", f"{node} can let it in", self._cluster.client_address(node))
            log.info("not handed over to a node that can let a machine in", node=node, refusal=refusal.value)
        return Refused("NOT_CAUGHT_UP", min(applying)) if applying else Refused("NO_AUTHORITY", self._cluster.node)

    def _still_a_node(self, name: str, key_digest: bytes) -> admin_pb2.JoinReply:
        """Say whether a machine that joined is the node of its name; only who has its key can ask."""
        node = lookup.node(self._cluster.metadata.view, name)
        if node is None or node.stage not in MEMBERS or node.key_digest != key_digest:
            raise Refused("MEMBERSHIP_ENDED", name)
        return admin_pb2.JoinReply(cluster=self._cluster.name, node=name, shard_count=len(self._cluster.shards))

    def _try(self, command: Join) -> None:
        """Refuse what the rules would: a stranger's guesses are not for the log of the shard."""
        shard = self._cluster.metadata
        (result,), _ = machine.apply(shard.view, Entry(shard.last_index + 1, shard.clock_ms, (command,)))
        if isinstance(result, outcomes.Refusal):
            raise from_outcome(result)

    def _check_hosts(self, node: str, hosts: Sequence[str]) -> None:
        """Refuse hosts that the certificate may not say: strange ones, and names of other nodes."""
        taken: set[str] = set()
        for known in lookup.nodes(self._cluster.metadata.view):
            if known.name != node and known.stage is not NodeStage.REMOVED:
                client = parse_address(known.client_address)
                taken |= {known.name.lower(), known.peer_host.lower(), client.host.lower() if client else ""}
        for host in hosts:
            if is_wildcard(host):
                raise Refused("WRONG_ADDRESS", f"others cannot connect to {host}")
            if is_loopback(host) or is_ip(host):
                continue
            if not is_host_name(host):
                raise Refused("WRONG_ADDRESS", f"{host!r} is no host name")
            if host.lower().rstrip(".") in taken:
                raise Refused("WRONG_ADDRESS", f"{host} is another node")

    def _check_reachable(self, peer: Address) -> None:
        """Refuse an address of another machine that only that machine can reach."""
        own = is_loopback(self._settings.listen_peers.host)
        if is_loopback(peer.host) and not own:
            raise Refused("WRONG_ADDRESS", f"{peer} is on loopback")

    async def _check_copies(self, node: str) -> None:
        """Refuse a machine whose former self is still a member: of what that one promised, this one knows nothing.

        A copy that was cut off says so once it has missed its leader for an election timeout. It would have to miss
        within that time that the former self became a member, and was lost, and is replaced.
        """
        known = lookup.node(self._cluster.metadata.view, node)
        if known is None or known.stage is not NodeStage.WAITING or not self._has_former_self(node):
            return
        if node in self._cluster.host.connected_peers():
            # Its new copies would be bound to the disk that the former self shows, and this machine never let in.
            raise Refused("COPIES_LEAVING", f"the former {node} is still connected: stop it, if it runs")
        for shard in self._cluster.held():
            if shard.health != HEALTHY:
                raise Refused("COPIES_LEAVING", f"this node's copy of shard {shard.number} cannot say: {shard.health}")
            is_behind = not (shard.is_leader or shard.is_following) or shard.applied_index < shard.majority_index
            if is_behind or not shard.is_configuration_applied or shard.configuration.member_on(node):
                raise Refused("COPIES_LEAVING", f"shard {shard.number}")
        await self._check_copies_elsewhere(node)

    def _has_former_self(self, node: str) -> bool:
        """Return whether a node of this name may have been there before: every one that went did so by an operation."""
        newest, *earlier = lookup.operations(self._cluster.metadata.view, 0, OPERATIONS_KEPT)
        is_known = newest.node == newest.by or any(node in (each.node, each.by) for each in earlier)
        return is_known or len(earlier) + 1 == OPERATIONS_KEPT

    async def _check_copies_elsewhere(self, node: str) -> None:
        """Refuse it where the leader of a shard that has no copy here knows the former self, or cannot be asked."""
        others = [shard for shard in self._cluster.shards.values() if not self._cluster.holds(shard)]
        answers, refused = await self._cluster.query_each(members, others)
        if refused:
            number = min(refused)
            raise Refused("COPIES_LEAVING", f"nobody can say for shard {number}: {refused[number].detail}")
        for number, now in answers.items():
            if not now.applied or node in (*now.voters, *now.learners):
                raise Refused("COPIES_LEAVING", f"shard {number}")

    def _reply(self, signing: SigningRequest, hosts: list[str]) -> admin_pb2.JoinReply:
        settings, authority = self._settings, self._authority if self._entrance.certifies else None
        asks_clients = settings.client_certificate_required and settings.client_ca is not None
        return admin_pb2.JoinReply(
            certificate=authority.sign(signing, hosts, settings.cluster).decode() if authority is not None else "",
            authority=self._pem(),
            cluster=self._cluster.name,
            node=signing.node,
            shard_count=len(self._cluster.shards),
            nodes=[node for node in replies.nodes(self._cluster) if node.peer_address],
            settings=[admin_pb2.Setting(name=key, value=_text(getattr(settings, key))) for key in AGREED],
            client_authority=settings.client_ca.read_text() if asks_clients and settings.client_ca else "",
        )

    def _pem(self) -> str:
        return self._settings.peer_ca.read_text() if self._settings.peer_ca is not None else ""


def _text(value: object) -> str:
    return ",".join(value) if isinstance(value, tuple) else str(value).lower()


def _token(text: str) -> Token:
    check_text(text, 1, TOKEN_BYTES_MAX, "token")
    try:
        return parse(text)
    except TokenUnreadable:
        raise Refused("TOKEN_UNKNOWN") from None


def _signing_request(text: str, node: str) -> SigningRequest:
    check_text(text, 1, REQUEST_BYTES_MAX, "certificate_request")
    try:
        signing = SigningRequest.parse(text.encode())
    except RequestUnusable as error:
        raise Refused("MALFORMED_REQUEST", f"certificate_request: {error}") from None
    if signing.node != node:
        raise Refused("MALFORMED_REQUEST", "certificate_request is for another node than the token")
    return signing


def _address(text: str, field: str) -> Address:
    check_text(text, ADDRESS_BYTES_MIN, ADDRESS_BYTES_MAX, field)
    address = parse_address(text)
    if address is None or not address.port or not text.isascii() or not text.isprintable():
        raise Refused("MALFORMED_REQUEST", f"{field} is no HOST:PORT")
    return address
