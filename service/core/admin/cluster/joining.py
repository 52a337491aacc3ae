"""Admit a new node: it presents its join token and receives its certificate and the cluster's settings."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

import structlog

from tallymq.proto.broker_logic.validation import check_range, check_text
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION, PARTIAL_REPLICATION_FORMAT_VERSION
from tallymq.service.auth.authority import Authority, RequestUnusable, SigningRequest
from tallymq.service.auth.join_identity import JoinIdentity
from tallymq.service.auth.tokens import Token, TokenUnreadable, parse
from tallymq.service.config.addresses import is_host_name, is_ip, is_loopback, is_wildcard
from tallymq.service.config.settings import AGREED, Address, ServerSettings
from tallymq.service.config.values import parse_address
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.admin.cluster.membership import check_applies
from tallymq.service.core.admin.cluster.nodes import NodeStatus, node_statuses
from tallymq.service.core.admin.cluster.topology import MEMBERS, names_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import concerns
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import HEALTHY
from tallymq.service.core.queries.replica_queries import members
from tallymq.txn.metadata.operation import RECORDS_MAX as OPERATIONS_KEPT
from tallymq.txn.model.commands import Join
from tallymq.txn.model.types import MACHINE_VERSION_MIN, NodeStage
from tallymq.txn.queries import lookup
from tallymq.txn.queries.cross_shard import recorded_version
from tallymq.txn.queries.epoch import epoch_of

TOKEN_BYTES_MAX = 512
REQUEST_BYTES_MAX = 16_384
ADDRESS_BYTES_MIN, ADDRESS_BYTES_MAX = 3, 261
VERSION_BYTES_MAX = 64
FORMAT_VERSION_MAX = 1_000_000

log = structlog.get_logger("tallymq.service.bootstrap.joining")


@dataclass(frozen=True)
class Admission:
    """What an admitted node needs in order to start. Certificates are PEM, and empty if the cluster uses none."""

    node: str
    shard_count: int
    """As the cluster was created. The node learns of added shards from the metadata shard."""
    certificate: str = ""
    authority: str = ""
    client_authority: str = ""
    nodes: Sequence[NodeStatus] = ()
    settings: dict[str, str] = field(default_factory=dict)
    """The settings on which all nodes must agree."""
    epoch: int = 0


class JoinAdmin:
    """The use cases that a node calls before it is a member."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        settings: ServerSettings,
        identity: JoinIdentity,
        authority: Authority | None,
        shared_names: Callable[[], Awaitable[list[str]]],
    ) -> None:
        self._shared_names = shared_names
        self._cluster = cluster
        self._authorizer = authorizer
        self._settings = settings
        self._identity = identity
        self.authority = authority
        """The server replaces it when its files are reloaded."""

    async def get_authority(self, principal: Principal) -> str:
        """Return the cluster's CA certificate, which is public, as PEM."""
        return self._authority_pem()

    async def join(
        self,
        principal: Principal,
        *,
        token: str,
        certificate_request: str,
        client_address: str,
        peer_address: str,
        version: str,
        format_version: int,
        format_version_max: int = 0,
        has_joined: bool = False,
        machine_version: int = 0,
    ) -> Admission:
        """Redeem a join token. A node may repeat the call with the same key, in case the reply was lost.

        With `has_joined`, redeem nothing and only confirm that the node is still a member.
        """
        parsed = _token(token)
        concerns("node", parsed.node)
        signing = _signing_request(certificate_request, parsed.node)
        client, peer = _address(client_address, "client_address"), _address(peer_address, "peer_address")
        check_text(version, 1, VERSION_BYTES_MAX, "version")
        check_range(format_version, 1, FORMAT_VERSION_MAX, "format_version")
        check_range(format_version_max, 0, FORMAT_VERSION_MAX, "format_version_max")
        needed = FORMAT_VERSION if self._cluster.is_fully_replicated else PARTIAL_REPLICATION_FORMAT_VERSION
        if not format_version <= needed <= max(format_version, format_version_max):
            raise Refused(
                Error.OUT_OF_RANGE, f"this cluster has format {needed}, which TallyMQ {version} does not support"
            )
        check_range(machine_version, 0, FORMAT_VERSION_MAX, "machine_version")
        metadata = self._cluster.metadata
        await self._cluster.catch_up(metadata)
        # Any shard can be the first to need the version, and it raises the format of every snapshot from this node.
        recorded = max(recorded_version(shard.view) for shard in self._cluster.host.shards.values())
        if machine_version < max(recorded, MACHINE_VERSION_MIN):
            message = f"TallyMQ {version} on {parsed.node} is too old for this cluster. The token was not used."
            raise Refused(Error.OUT_OF_RANGE, message=message, hint="Install the version of the other nodes there.")
        if has_joined:
            return self._confirm_membership(parsed.node, signing.key_digest)
        command = Join(parsed.node, parsed.digest, signing.key_digest, str(client), peer.host, peer.port)
        # Check the token before proposing, so that wrong guesses never reach the log.
        check_applies(metadata, command)
        # Held here, because a reload may take the key away during the call.
        authority = self.authority if self._identity.needs_certificate else None
        if self._identity.needs_certificate and authority is None:
            raise await self._transfer_to_signer()
        self._check_hosts(parsed.node, (client.host, peer.host))
        if is_loopback(peer.host) and not is_loopback(self._settings.listen_peers.host):
            raise Refused(Error.WRONG_ADDRESS, f"{peer} is on loopback")
        shared_names = await self._shared_names() if authority and self._identity.is_tls else []
        await self._check_predecessor_removed(parsed.node)
        await self._cluster.require(metadata, command)
        return self._admission(signing, [client.host, peer.host, *shared_names], authority)

    async def _transfer_to_signer(self) -> Refused:
        """Transfer metadata leadership to a node with the CA key. Return the redirect to it, or why that failed."""
        metadata, host = self._cluster.metadata, self._cluster.host
        full = {peer.member for peer in metadata.peer_progress() if peer.lacks_space}
        signers = [node for node in metadata.voters if host.admits(node) and metadata.has_caught_up(node)]
        applying = {peer.member for peer in metadata.peer_progress() if peer.has_backlog}.intersection(signers)
        for node in sorted(set(signers) - applying, key=lambda node: (node in full, node)):
            error = await metadata.transfer(node)
            if error is None:
                log.info("transferred metadata leadership to a node with the CA key", peer=node)
                return Refused(Error.NOT_LEADER, f"{node} has the CA key", self._cluster.client_address(node))
            log.info("could not transfer metadata leadership to a node with the CA key", peer=node, error=error.value)
        return (
            Refused(Error.NOT_CAUGHT_UP, min(applying)) if applying else Refused(Error.NO_AUTHORITY, self._cluster.node)
        )

    def _confirm_membership(self, name: str, key_digest: bytes) -> Admission:
        """Raise Refused MEMBERSHIP_ENDED unless the member of this name joined with this key."""
        node = lookup.node(self._cluster.metadata.view, name)
        if node is None or node.stage not in MEMBERS or node.key_digest != key_digest:
            raise Refused(Error.MEMBERSHIP_ENDED, name)
        return Admission(name, self._settings.shards)

    def _check_hosts(self, node: str, hosts: Sequence[str]) -> None:
        """Reject hosts that must not appear in the certificate: wildcards, invalid names and other nodes' names."""
        taken: set[str] = set()
        for other in lookup.nodes(self._cluster.metadata.view):
            if other.name != node and other.stage is not NodeStage.REMOVED:
                taken |= names_of(other)
        for host in hosts:
            if is_wildcard(host):
                raise Refused(Error.WRONG_ADDRESS, f"others cannot connect to {host}")
            if is_loopback(host) or is_ip(host):
                continue
            if not is_host_name(host):
                raise Refused(Error.WRONG_ADDRESS, f"{host!r} is not a host name")
            if host.lower().rstrip(".") in taken:
                raise Refused(Error.WRONG_ADDRESS, f"{host} is another node")

    async def _check_predecessor_removed(self, node: str) -> None:
        """Reject a node while an earlier node of its name is a member of any shard: it lacks that node's Raft state.

        Local replicas can be trusted for this. A partitioned replica stops following after one election timeout, and to
        be wrong it would have to miss, within that time, that the earlier node joined, failed and was replaced.
        """
        known = lookup.node(self._cluster.metadata.view, node)
        if known is None or known.stage is not NodeStage.WAITING or not self._may_have_predecessor(node):
            return
        if node in self._cluster.host.connected_peers():
            # The new replicas would be bound to the earlier node's storage ID, which would lock the new node out.
            raise Refused(Error.COPIES_LEAVING, f"the former {node} is still connected: stop it, if it runs")
        for shard in self._cluster.held():
            if shard.health != HEALTHY:
                detail = f"this node's replica of shard {shard.number} is unhealthy: {shard.health}"
                raise Refused(Error.COPIES_LEAVING, detail)
            is_behind = not (shard.is_leader or shard.is_following) or shard.applied_index < shard.commit_index
            if is_behind or not shard.is_configuration_applied or shard.configuration.member_on(node):
                raise Refused(Error.COPIES_LEAVING, f"shard {shard.number}")
        remote = [shard for shard in self._cluster.shards.values() if not self._cluster.holds(shard)]
        answers, errors = await self._cluster.query_each(members, remote)
        if errors:
            raise Refused(Error.COPIES_LEAVING, f"cannot query shard {min(errors)}: {errors[min(errors)].detail}")
        for number, now in answers.items():
            if not now.applied or node in (*now.voters, *now.learners):
                raise Refused(Error.COPIES_LEAVING, f"shard {number}")

    def _may_have_predecessor(self, node: str) -> bool:
        """Return whether the name may have been used before. A node only ever leaves through an operation."""
        newest, *earlier = lookup.operations(self._cluster.metadata.view, 0, OPERATIONS_KEPT)
        is_known = newest.node == newest.by or any(node in (each.node, each.by) for each in earlier)
        return is_known or len(earlier) + 1 == OPERATIONS_KEPT

    def _admission(self, signing: SigningRequest, hosts: list[str], authority: Authority | None) -> Admission:
        settings = self._settings
        client_ca = settings.client_ca if settings.client_certificate_required else None
        return Admission(
            node=signing.node,
            shard_count=settings.shards,
            certificate=authority.sign(signing, hosts, settings.cluster).decode() if authority is not None else "",
            authority=self._authority_pem(),
            client_authority=client_ca.read_text() if client_ca is not None else "",
            nodes=[status for status in node_statuses(self._cluster) if status.address.peer_address],
            settings={key: _text(settings.for_new_node(key)) for key in AGREED},
            epoch=epoch_of(self._cluster.metadata.view),
        )

    def _authority_pem(self) -> str:
        return self._settings.peer_ca.read_text() if self._settings.peer_ca is not None else ""


def _text(value: object) -> str:
    return ",".join(value) if isinstance(value, tuple) else str(value).lower()


def _token(text: str) -> Token:
    check_text(text, 1, TOKEN_BYTES_MAX, "token")
    try:
        return parse(text)
    except TokenUnreadable:
        raise Refused(Error.TOKEN_UNKNOWN) from None


def _signing_request(text: str, node: str) -> SigningRequest:
    check_text(text, 1, REQUEST_BYTES_MAX, "certificate_request")
    try:
        signing = SigningRequest.parse(text.encode())
    except RequestUnusable as error:
        raise Refused(Error.MALFORMED_REQUEST, f"certificate_request: {error}") from None
    if signing.node != node:
        raise Refused(Error.MALFORMED_REQUEST, "certificate_request and the token name different nodes")
    return signing


def _address(text: str, name: str) -> Address:
    check_text(text, ADDRESS_BYTES_MIN, ADDRESS_BYTES_MAX, name)
    address = parse_address(text)
    if address is None or not address.port or not text.isascii() or not text.isprintable():
        raise Refused(Error.MALFORMED_REQUEST, f"{name} is not HOST:PORT")
    return address
