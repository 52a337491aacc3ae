"""By what a new machine knows this cluster before it tells it the secret of its token, and what it needs from it."""

from __future__ import annotations

from dataclasses import dataclass

from cryptography import x509

from tallymq.service.auth.authority import fingerprint_of, is_issued_by
from tallymq.service.config.settings import ServerSettings


@dataclass(frozen=True)
class Entrance:
    """See `tokens.Token`. `authority`: SHA-256 of the certificate that signed this node's, b"" where there is none.

    `certifies`: whether a machine that is let in needs a certificate that a node of the cluster signs. `can_sign`:
    whether this node has the key of the authority, or needs none.
    """

    authority: bytes = b""
    is_tls: bool = False
    certifies: bool = False
    can_sign: bool = True


def entrance(settings: ServerSettings) -> Entrance:
    """Return what the tokens of this node say; the host has read the files of the settings before."""
    is_tls = settings.server_certificate is not None
    if settings.peer_ca is None or settings.peer_certificate is None:
        return Entrance(is_tls=is_tls)
    own = x509.load_pem_x509_certificates(settings.peer_certificate.read_bytes())[0]
    issuers = x509.load_pem_x509_certificates(settings.peer_ca.read_bytes())
    found = next((fingerprint_of(issuer) for issuer in issuers if is_issued_by(own, issuer)), b"")
    return Entrance(found, is_tls, certifies=True, can_sign=settings.peer_ca_key is not None)
