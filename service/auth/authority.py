"""The cluster's certificate authority (CA), which signs the certificates of joining nodes."""

import hashlib
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tallymq.proto import certificates
from tallymq.service.config.settings import ServerSettings

REQUEST_BYTES_MAX = 16 << 10
"""Far more than any signing request with an elliptic-curve key needs."""
UNREADABLE = (ValueError, TypeError, x509.InvalidVersion, UnsupportedAlgorithm)
"""What `cryptography` raises for an invalid or unsupported certificate, when parsing it or on later access."""


class AuthorityUnusable(ValueError):
    """The CA files cannot be used. The message is one sentence for the operator."""


class RequestUnusable(ValueError):
    """The CA does not sign this request. The message says why."""


class Authority:
    """A CA certificate and its key. `pem` is the whole CA file, which every node of the cluster must trust."""

    def __init__(self, pem: bytes, certificate: x509.Certificate, key: certificates.SigningKey) -> None:
        self.pem = pem
        self.certificate = certificate
        self._key = key

    @classmethod
    def open(cls, ca: Path, key: Path) -> Authority:
        """Load the CA certificate and key. Raises AuthorityUnusable."""
        pem = ca.read_bytes()
        try:
            found = serialization.load_pem_private_key(key.read_bytes(), password=None)
            issuers = x509.load_pem_x509_certificates(pem)
        except (OSError, ValueError, TypeError) as error:
            raise AuthorityUnusable(f"cannot use peer_ca {ca} with peer_ca_key {key}: {error}") from None
        if not isinstance(found, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise AuthorityUnusable(f"peer_ca_key {key} is neither an elliptic-curve key nor an RSA key")
        if issuer := certificates.authority_of(found, issuers):
            return cls(pem, issuer, found)
        raise AuthorityUnusable(f"peer_ca_key {key} is not the key of a certificate in peer_ca {ca}")

    @property
    def fingerprint(self) -> bytes:
        """SHA-256 of the CA certificate, by which a join token identifies the cluster."""
        return fingerprint_of(self.certificate)

    def sign(self, request: SigningRequest, hosts: Sequence[str], cluster: str) -> bytes:
        """Return a PEM certificate for a node of `cluster`, valid for its name and `hosts`."""
        signed = certificates.leaf(
            self.certificate, self._key, request.public_key, request.node, hosts, cluster=cluster
        )
        return signed.public_bytes(Encoding.PEM)

    def renew(self, der: bytes, node: str) -> x509.Certificate:
        """Return a copy of a certificate that this CA issued to `node`, valid from now on. Raises RequestUnusable."""
        try:
            old = x509.load_der_x509_certificate(der[:REQUEST_BYTES_MAX])
        except UNREADABLE:
            raise RequestUnusable("it is not a certificate") from None
        if not is_issued_by(old, self.certificate):
            raise RequestUnusable("another CA issued the certificate")
        if certificates.common_names(old.subject) != [node] or old == self.certificate:
            raise RequestUnusable(f"the certificate is not that of {node}")
        lifetime = old.not_valid_after_utc - old.not_valid_before_utc
        builder = certificates.builder(old.subject, old.issuer, old.public_key(), max(lifetime // timedelta(days=1), 1))
        for extension in old.extensions:
            builder = builder.add_extension(extension.value, extension.critical)
        return builder.sign(self._key, hashes.SHA256())


def open_authority(settings: ServerSettings) -> Authority | None:
    """Return the configured CA, or None if no CA key is configured. Raises AuthorityUnusable."""
    if settings.peer_ca_key is None:
        return None
    if settings.peer_ca is None:
        raise AuthorityUnusable("peer_ca_key needs peer_ca")
    return Authority.open(settings.peer_ca, settings.peer_ca_key)


def signs_clients(settings: ServerSettings) -> bool:
    """Return whether the peer CA is also the client CA, or issued it."""
    client_ca, peer_ca = settings.client_ca, settings.peer_ca
    if client_ca is None or peer_ca is None:
        return False
    try:
        clients = x509.load_pem_x509_certificates(client_ca.read_bytes())
        nodes = x509.load_pem_x509_certificates(peer_ca.read_bytes())
    except (OSError, *UNREADABLE):
        # OpenSSL accepts more file formats, and the code that loads these files reports any real error.
        return client_ca == peer_ca
    return any(client == node or is_issued_by(client, node) for client in clients for node in nodes)


class SigningRequest:
    """A joining node's certificate signing request: its name and its public key."""

    def __init__(self, node: str, public_key: ec.EllipticCurvePublicKey) -> None:
        self.node = node
        self.public_key = public_key

    @classmethod
    def parse(cls, pem: bytes) -> SigningRequest:
        """Parse a request and verify its signature, which proves possession of the key. Raises RequestUnusable."""
        try:
            if len(pem) > REQUEST_BYTES_MAX:
                raise RequestUnusable(f"it has more than {REQUEST_BYTES_MAX} bytes")
            request = x509.load_pem_x509_csr(pem)
            names, key = certificates.common_names(request.subject), request.public_key()
            is_signed = request.is_signature_valid
        except RequestUnusable:
            raise
        except Exception as error:
            # The input is untrusted, and the library may raise any exception for it.
            raise RequestUnusable("it is not a PEM certificate signing request") from error
        if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
            raise RequestUnusable("its key is not a P-256 key")
        if not is_signed:
            raise RequestUnusable("its signature does not match its key")
        if len(names) != 1:
            raise RequestUnusable("it does not have exactly one common name")
        return cls(names[0], key)

    @property
    def key_digest(self) -> bytes:
        """SHA-256 of the public key, which identifies the same node when it retries."""
        return key_digest_of(self.public_key)


def key_digest_of(key: CertificatePublicKeyTypes) -> bytes:
    """Return the SHA-256 of a public key."""
    return hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()


def fingerprint_of(certificate: x509.Certificate) -> bytes:
    """Return the SHA-256 of a certificate."""
    return hashlib.sha256(certificate.public_bytes(Encoding.DER)).digest()


def find_pinned(pem: bytes, fingerprint: bytes) -> x509.Certificate | None:
    """Return the certificate with this fingerprint, or None if it is missing or `pem` is invalid."""
    try:
        found = x509.load_pem_x509_certificates(pem)
    except UNREADABLE:
        return None
    return next((certificate for certificate in found if fingerprint_of(certificate) == fingerprint), None)


def is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether `issuer` signed a certificate directly."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (*UNREADABLE, InvalidSignature):
        return False
    return True
