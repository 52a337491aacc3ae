"""How a joining node authenticates this cluster before it sends its token's secret, and what it needs from it."""

from dataclasses import dataclass

from cryptography import x509

from tallymq.service.auth.authority import fingerprint_of, is_issued_by
from tallymq.service.config.settings import ServerSettings


@dataclass(frozen=True)
class JoinIdentity:
    """The TLS setup of the cluster, as far as joining depends on it. `authority` and `is_tls` go into join tokens."""

    authority: bytes = b""
    """SHA-256 of the CA certificate that signed this node's peer certificate; empty if there is none."""
    is_tls: bool = False
    """Whether clients are served over TLS."""
    needs_certificate: bool = False
    """Whether a new node needs a peer certificate signed by a member."""
    can_sign: bool = True
    """Whether this node has the CA key, or none is needed."""


def join_identity(settings: ServerSettings) -> JoinIdentity:
    """Return the join identity of this node. The host has already validated the certificate files."""
    is_tls = settings.server_certificate is not None
    if settings.peer_ca is None or settings.peer_certificate is None:
        return JoinIdentity(is_tls=is_tls)
    own = x509.load_pem_x509_certificates(settings.peer_certificate.read_bytes())[0]
    issuers = x509.load_pem_x509_certificates(settings.peer_ca.read_bytes())
    found = next((fingerprint_of(issuer) for issuer in issuers if is_issued_by(own, issuer)), b"")
    return JoinIdentity(found, is_tls, needs_certificate=True, can_sign=settings.peer_ca_key is not None)
