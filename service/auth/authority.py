"""The cluster's authority on this node: signs the certificate of a machine that was let in, and says who it is."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tallymq.proto import certificates
from tallymq.service.config.settings import ServerSettings

REQUEST_BYTES_MAX = 16 << 10
"""No certificate signing request of an elliptic curve comes near it."""
UNREADABLE = (ValueError, TypeError, x509.InvalidVersion, UnsupportedAlgorithm)
"""What the library raises, at once or when it is asked more, for what is no certificate, or none that it can read."""


class AuthorityUnusable(ValueError):
    """The files of the authority cannot be used; the text is one sentence for a person."""


class RequestUnusable(ValueError):
    """The certificate signing request is none that this authority signs; the text says why."""


class Authority:
    """A certificate and its key. `pem` is the whole file of it, as every node of the cluster is to trust it."""

    def __init__(self, pem: bytes, certificate: x509.Certificate, key: certificates.SigningKey) -> None:
        self.pem = pem
        self.certificate = certificate
        self._key = key

    @classmethod
    def open(cls, ca: Path, key: Path) -> Authority:
        """Read both files; raises AuthorityUnusable."""
        pem = ca.read_bytes()
        try:
            found = serialization.load_pem_private_key(key.read_bytes(), password=None)
            issuers = x509.load_pem_x509_certificates(pem)
        except (OSError, ValueError, TypeError) as error:
            raise AuthorityUnusable(f"cannot use peer_ca {ca} with peer_ca_key {key}: {error}") from None
        if not isinstance(found, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise AuthorityUnusable(f"peer_ca_key {key} is neither an elliptic curve's key nor one of RSA")
        for issuer in issuers:
            if issuer.public_key() == found.public_key():
                return cls(pem, issuer, found)
        raise AuthorityUnusable(f"peer_ca_key {key} is not the key of a certificate in peer_ca {ca}")

    @property
    def fingerprint(self) -> bytes:
        """SHA-256 of the certificate: what a token says of the cluster."""
        return fingerprint_of(self.certificate)

    def sign(self, request: SigningRequest, hosts: Sequence[str], cluster: str) -> bytes:
        """Return the certificate of a node of a cluster, PEM, for its name and the hosts where it is reached."""
        signed = certificates.leaf(
            self.certificate, self._key, request.public_key, request.node, hosts, cluster=cluster
        )
        return signed.public_bytes(Encoding.PEM)


def open_authority(settings: ServerSettings) -> Authority | None:
    """Return the authority that the settings name, None if they name no key; raises AuthorityUnusable."""
    if settings.peer_ca_key is None:
        return None
    if settings.peer_ca is None:
        raise AuthorityUnusable("peer_ca_key needs peer_ca")
    return Authority.open(settings.peer_ca, settings.peer_ca_key)


def signs_clients(settings: ServerSettings) -> bool:
    """Return whether the nodes' authority also issued clients' certificates, or that of their authority."""
    client_ca, peer_ca = settings.client_ca, settings.peer_ca
    if client_ca is None or peer_ca is None:
        return False
    try:
        clients = x509.load_pem_x509_certificates(client_ca.read_bytes())
        nodes = x509.load_pem_x509_certificates(peer_ca.read_bytes())
    except (OSError, *UNREADABLE):
        # OpenSSL knows more kinds of these files, and whoever uses them says what is wrong.
        return client_ca == peer_ca
    return any(client == node or is_issued_by(client, node) for client in clients for node in nodes)


class SigningRequest:
    """What a new machine asks to have signed: its own key, under the name of the node it is to be."""

    def __init__(self, node: str, public_key: ec.EllipticCurvePublicKey) -> None:
        self.node = node
        self.public_key = public_key

    @classmethod
    def parse(cls, pem: bytes) -> SigningRequest:
        """Read it; raises RequestUnusable. Whoever sent it has the key: that is what its signature proves."""
        try:
            if len(pem) > REQUEST_BYTES_MAX:
                raise RequestUnusable(f"it has more than {REQUEST_BYTES_MAX} bytes")
            request = x509.load_pem_x509_csr(pem)
            names, key = certificates.common_names(request.subject), request.public_key()
            is_proved = request.is_signature_valid
        except RequestUnusable:
            raise
        except Exception as error:
            # Whatever a stranger sends, and whatever the library makes of it.
            raise RequestUnusable("it is no certificate signing request in PEM") from error
        if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
            raise RequestUnusable("its key is none of the curve P-256")
        if not is_proved:
            raise RequestUnusable("its signature is not of its key")
        if len(names) != 1:
            raise RequestUnusable("it names no single node")
        return cls(names[0], key)

    @property
    def key_digest(self) -> bytes:
        """SHA-256 of the key, by which the same machine is known when it asks again."""
        encoded = self.public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return hashlib.sha256(encoded).digest()


def fingerprint_of(certificate: x509.Certificate) -> bytes:
    """Return the SHA-256 of a certificate."""
    return hashlib.sha256(certificate.public_bytes(Encoding.DER)).digest()


def find_pinned(pem: bytes, fingerprint: bytes) -> x509.Certificate | None:
    """Return the certificate of this fingerprint, None if it is not there or the text is none of certificates."""
    try:
        found = x509.load_pem_x509_certificates(pem)
    except UNREADABLE:
        return None
    return next((certificate for certificate in found if fingerprint_of(certificate) == fingerprint), None)


def is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether an authority signed a certificate."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (*UNREADABLE, InvalidSignature):
        return False
    return True
