"""The hellos on a gateway's link, and the rules by which a node accepts a gateway.

A gateway asserts the principals of its clients. It therefore needs a gateway certificate of the cluster's CA, unless
the node already lets any anonymous client do everything. Both hellos are MessagePack maps, so fields may be added.
"""

from typing import Annotated, Any

from cryptography import x509
from msgspec import Meta, Struct

from tallymq._shared.cluster.upgrade import release_order
from tallymq.raftlog.transport.handshake import ADDRESS_LENGTH_MAX
from tallymq.raftlog.transport.tls import is_of_gateway
from tallymq.service.auth.authority import UNREADABLE, fingerprint_of
from tallymq.service.auth.certificates import MAKE_CERTIFICATE
from tallymq.service.config.addresses import is_public
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import nodes_need_name
from tallymq.service.version import RELEASE_MIN

PROTOCOL_VERSION = 1

Name = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z")]
Text = Annotated[str, Meta(pattern=r"\A[!-~]*\Z", max_length=ADDRESS_LENGTH_MAX)]


class ClientRules(Struct, frozen=True):
    """How a node or a gateway authenticates its clients."""

    is_tls: bool
    is_public: bool
    """Whether clients can connect from other hosts."""
    requires_certificate: bool
    authorities: frozenset[bytes]
    """The fingerprints of the certificates in `client_ca`."""


class GatewayHello(Struct, frozen=True):
    """The gateway's first frame. `cluster` is empty until the gateway knows the cluster's name."""

    protocol_version: int
    name: Name
    cluster: Text
    version: Text
    client_address: Text
    http_address: Text
    uptime_ms: Annotated[int, Meta(ge=0, le=1 << 62)]
    clients: ClientRules
    linked_nodes: frozenset[Name] = frozenset()
    """One of these ends the link after its hello. A load balancer's address may lead to any node."""


class NodeHello(Struct, frozen=True):
    """The reply of a node that accepts the gateway."""

    node: Name
    cluster: Name


class GatewayRejected(Exception):
    """The node does not accept the gateway until one of them is configured differently. The text says how."""


def client_rules(settings: ServerSettings) -> ClientRules:
    """Return the rules that these settings impose on clients."""
    authorities: list[x509.Certificate] = []
    if settings.client_ca is not None:
        try:
            authorities = x509.load_pem_x509_certificates(settings.client_ca.read_bytes())
        except UNREADABLE:
            # OpenSSL accepts more file formats. With such a file, a node accepts no gateway that names its clients.
            authorities = []
    return ClientRules(
        is_tls=settings.server_certificate is not None,
        is_public=is_public(settings),
        requires_certificate=settings.client_certificate_required,
        authorities=frozenset(map(fingerprint_of, authorities)),
    )


class Admission:
    """The rules of one node."""

    def __init__(self, settings: ServerSettings) -> None:
        self._cluster = settings.cluster
        self._own = client_rules(settings)
        self._is_insecure = settings.insecure
        self._names_matter = bool(self._own.requires_certificate or settings.operators or nodes_need_name(settings))

    def check_certificate(self, certificate: dict[str, Any] | None, *, is_local: bool) -> None:
        """Raise GatewayRejected unless a verified certificate, or None for none, entitles its holder to a link.

        `is_local` says whether the link comes from this machine, and through no proxy.
        """
        if certificate is not None and not is_of_gateway(certificate):
            raise GatewayRejected(f"its certificate is a node's or a client's, not a gateway's: {MAKE_CERTIFICATE}")
        if certificate is None and (self._own.is_tls or self._names_matter):
            raise GatewayRejected(f"a gateway needs a certificate of the cluster's authority: {MAKE_CERTIFICATE}")
        if certificate is None and not is_local and not self._is_insecure:
            # Anyone who reaches the proxy could start a gateway, and be that gateway's local client.
            raise GatewayRejected(f"a gateway that connects through a proxy needs a certificate: {MAKE_CERTIFICATE}")

    def check_hello(self, hello: GatewayHello, *, has_certificate: bool) -> None:
        """Raise GatewayRejected if a gateway is too old, is for another cluster, or would weaken the clients' rules."""
        if hello.protocol_version != PROTOCOL_VERSION:
            raise GatewayRejected(f"it uses link protocol {hello.protocol_version}, the node {PROTOCOL_VERSION}")
        if release_order(hello.version) < release_order(RELEASE_MIN):
            raise GatewayRejected(f"it runs TallyMQ {hello.version}, which is too old: install the nodes' version")
        if hello.cluster not in ("", self._cluster):
            raise GatewayRejected(f"it is for cluster {hello.cluster!r}, the node is in {self._cluster!r}")
        own, its = self._own, hello.clients
        if own.requires_certificate and not its.requires_certificate:
            raise GatewayRejected(
                "the nodes require client certificates, so a gateway must too: set server_certificate, server_key, "
                "client_ca and client_certificate_required"
            )
        if own.is_tls and its.is_public and not its.is_tls:
            raise GatewayRejected(
                "the nodes serve clients with TLS, so a gateway beyond loopback must too: set server_certificate and "
                "server_key"
            )
        if its.requires_certificate and not has_certificate:
            raise GatewayRejected(f"a gateway that identifies its clients needs a certificate: {MAKE_CERTIFICATE}")
        is_trusted = bool(its.authorities) and its.authorities <= own.authorities
        if its.requires_certificate and self._names_matter and not is_trusted:
            raise GatewayRejected("its client_ca has an authority that is not in the client_ca of the nodes")
