"""Checks that this node's certificates are usable, and reads when they expire."""

import ssl
import time
from pathlib import Path

import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tallymq.proto import certificates
from tallymq.raftlog.settings import SettingsRefused, TlsFiles
from tallymq.raftlog.transport.tls import dialling_context, is_for_gateway
from tallymq.service.auth.authority import UNREADABLE, is_issued_by, signs_clients
from tallymq.service.config.settings import ServerSettings, SettingsError

SHOWN_TO = {"peer_certificate": "peers", "server_certificate": "clients"}
"""To whom a node presents the certificate of each setting."""
MAKE_CERTIFICATE = "make one with `tallymq certs --gateway NAME` and set peer_certificate, peer_key and peer_ca"
SELF_SIGNED_DAYS = 3_650

log = structlog.get_logger("tallymq.service.auth.certificates")


def peer_files(settings: ServerSettings) -> TlsFiles | None:
    """Return the files for mutual TLS with nodes, or None if there are none."""
    if settings.peer_certificate is None or settings.peer_key is None or settings.peer_ca is None:
        return None
    return TlsFiles(settings.peer_certificate, settings.peer_key, settings.peer_ca, signs_clients(settings))


def check_gateway_certificate(files: TlsFiles) -> None:
    """Raise SettingsError unless the files are usable and the certificate is a gateway's."""
    try:
        dialling_context(files)
    except SettingsRefused as error:
        raise SettingsError(str(error)) from None
    if not is_for_gateway(files):
        raise SettingsError(f"peer_certificate {files.certificate} is not a gateway's: {MAKE_CERTIFICATE}")


def check_server_certificate(settings: ServerSettings) -> None:
    """Raise SettingsError if the TLS files for clients are unusable: gRPC would only fail to bind the port."""
    if settings.server_certificate is None:
        return
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        # Without a password OpenSSL would ask for one on the terminal.
        context.load_cert_chain(str(settings.server_certificate), settings.server_key, password=lambda: "")
    except (OSError, ssl.SSLError) as error:
        files = f"server_certificate {settings.server_certificate} with server_key {settings.server_key}"
        raise SettingsError(f"cannot use {files}: {_cause(settings, error)}") from None
    try:
        if settings.client_ca is not None:
            context.load_verify_locations(settings.client_ca)
    except (OSError, ssl.SSLError) as error:
        raise SettingsError(
            f"cannot use client_ca {settings.client_ca}: it holds no PEM certificate ({error})"
        ) from None


def self_signed(name: str) -> tuple[bytes, bytes]:
    """Return a new private key and a certificate for it, as PEM. It encrypts a connection, but proves no identity."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), certificates.named(name)
    certificate = certificates.builder(subject, subject, key.public_key(), SELF_SIGNED_DAYS).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return private, certificate.public_bytes(pem)


def server_certificate_warnings(settings: ServerSettings) -> list[str]:
    """Return a warning if the certificate for clients has expired."""
    if settings.server_certificate is not None and 0 < expiry_ms(settings.server_certificate) < time.time() * 1_000:
        return [f"server_certificate {settings.server_certificate} has expired: clients will refuse it"]
    return []


def _cause(settings: ServerSettings, error: OSError) -> str:
    """Explain a failure of `load_cert_chain`, for most of which OpenSSL says only "PEM lib"."""
    assert settings.server_key is not None
    if not isinstance(error, ssl.SSLError):
        return str(error)
    if error.reason == "KEY_VALUES_MISMATCH":
        return "the key does not belong to the certificate"
    key = settings.server_key.read_bytes()
    if b"ENCRYPTED" in key:
        return "the key is encrypted; give one without a password"
    if b"PRIVATE KEY-----" not in key:
        return "server_key holds no PEM private key"
    return f"one of them is not valid PEM ({error})" if "PEM lib" in str(error) else str(error)


def issuer_expiry_ms(files: TlsFiles) -> int:
    """Return when the CA certificate that vouches for the own chain expires, as Unix milliseconds; 0 if unknown."""
    try:
        chain = x509.load_pem_x509_certificates(files.certificate.read_bytes())
        trusted = x509.load_pem_x509_certificates(files.ca.read_bytes())
    except (OSError, *UNREADABLE):
        return 0
    issuers = [issuer for issuer in trusted if any(is_issued_by(each, issuer) for each in chain)]
    return max((int(issuer.not_valid_after_utc.timestamp() * 1_000) for issuer in issuers), default=0)


def host_names(path: Path) -> frozenset[str]:
    """Return the host names, in lower case, and the IP addresses of a certificate; none if it cannot be read."""
    try:
        certificate = x509.load_pem_x509_certificates(path.read_bytes())[0]
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, *UNREADABLE):
        return frozenset()
    return frozenset(str(name.value).lower() for name in names if isinstance(name, x509.DNSName | x509.IPAddress))


def expiry_ms(path: Path) -> int:
    """Return the earliest expiry in a certificate chain as Unix milliseconds, or 0 if it cannot be read."""
    try:
        chain = x509.load_pem_x509_certificates(path.read_bytes())
    except (OSError, ValueError) as error:
        # OpenSSL has just accepted the file, so this must not stop the node.
        log.warning("cannot read the expiry time of a certificate", file=str(path), error=str(error))
        return 0
    return min(int(certificate.not_valid_after_utc.timestamp() * 1_000) for certificate in chain)
