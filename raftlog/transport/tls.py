"""Mutual TLS between nodes. Both ends present a certificate signed by the cluster's CA."""

import datetime as dt
import ssl
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.x509.oid import NameOID

from tallymq.proto.certificates import GATEWAY_URI, node_uri
from tallymq.raftlog.settings import SettingsRefused, TlsFiles


def accepting_context(files: TlsFiles) -> ssl.SSLContext:
    """Return the context for incoming connections. Raises SettingsRefused if a file is unusable."""
    return _context(ssl.PROTOCOL_TLS_SERVER, files)


def dialling_context(files: TlsFiles) -> ssl.SSLContext:
    """Return the context for outgoing connections. Raises SettingsRefused if a file is unusable."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, files)


def check_own(files: TlsFiles, node: str) -> str:
    """Check this node's own certificate and return a warning, or "".

    Raises SettingsRefused if a file is unusable or the certificate names another node, since peers would reject every
    connection. Expiry is only a warning: the local clock may be wrong, and stored data can still be served to clients.
    """
    accepting_context(files)
    if is_for_gateway(files):
        raise SettingsRefused(f"the peer certificate {files.certificate} is a gateway's: a node cannot use it")
    certificate = x509.load_pem_x509_certificates(files.certificate.read_bytes())[0]
    names = [str(each.value) for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    if names != [node]:
        owner = f"node {names[0]!r}" if len(names) == 1 else "no single node"
        raise SettingsRefused(
            f"the peer certificate {files.certificate} belongs to {owner}, but this node is {node!r}: "
            "give it the certificate and the key that were made for it"
        )
    return validity_warning(files)


def validity_warning(files: TlsFiles) -> str:
    """Return why peers will reject the own certificate, or "". The files must be usable."""
    certificate, *chain = x509.load_pem_x509_certificates(files.certificate.read_bytes())
    if problem := period_problem(certificate):
        return f"{problem}: its peers will refuse it"
    try:
        issuers = [*chain, *x509.load_pem_x509_certificates(files.ca.read_bytes())]
    except ValueError:
        # OpenSSL supports more file formats. It accepted this file, so leave verification to it.
        return ""
    if not any(_is_issued_by(certificate, issuer) for issuer in issuers):
        return f"was not issued by the authority {files.ca}: its peers will refuse it"
    return ""


def period_problem(certificate: x509.Certificate) -> str:
    """Return why a certificate is not valid at this time, or ""."""
    now = dt.datetime.now(dt.UTC)
    if now > certificate.not_valid_after_utc:
        return f"expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%M} UTC"
    if now < certificate.not_valid_before_utc:
        return f"is valid only from {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    return ""


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def shared_authority(files: TlsFiles) -> str:
    """Return a warning if the nodes' CA also signs client certificates, or ""."""
    if not files.signs_clients:
        return ""
    return (
        f"the authority of the nodes, {files.ca}, also signs the certificates of clients: a client certificate with a "
        "node's name can impersonate that node and control the cluster. Give clients their own authority with "
        "`client_ca`, or make sure that no client certificate has a node's name"
    )


def _context(protocol: int, files: TlsFiles) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    # Addresses may change, so the certificate's common name is checked against the node name in the hello instead.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    try:
        context.load_verify_locations(cafile=str(files.ca))
        context.load_cert_chain(str(files.certificate), str(files.key), password=_no_password)
    except (OSError, ssl.SSLError) as error:
        raise SettingsRefused(
            f"cannot use certificate {files.certificate} with key {files.key} and authority {files.ca}: {error}"
        ) from error
    return context


def _no_password() -> str:
    # Without this callback, OpenSSL would prompt on the terminal and the node would hang.
    return ""


def common_name(certificate: dict[str, Any] | None) -> str:
    """Return the common name in a `getpeercert()` result; "" unless there is exactly one."""
    if not certificate:
        return ""
    names = [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
    return str(names[0]) if len(names) == 1 else ""


def is_of_node(certificate: dict[str, Any] | None, cluster: str) -> bool:
    """Return whether a verified certificate has this cluster's node URI, as those issued to joining nodes do."""
    return ("URI", node_uri(cluster, common_name(certificate))) in (certificate or {}).get("subjectAltName", ())


def is_of_gateway(certificate: dict[str, Any] | None) -> bool:
    """Return whether a verified certificate is a gateway's."""
    return ("URI", GATEWAY_URI) in (certificate or {}).get("subjectAltName", ())


def is_for_gateway(files: TlsFiles) -> bool:
    """Return whether the own certificate is a gateway's. The files must be usable."""
    certificate = x509.load_pem_x509_certificates(files.certificate.read_bytes())[0]
    found = [each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
    return any(GATEWAY_URI in names.get_values_for_type(x509.UniformResourceIdentifier) for names in found)


_PEER_ALERTS = {
    "UNKNOWN_CA": "it does not accept this node's certificate: unknown authority (compare both peer_ca)",
    "CERTIFICATE_UNKNOWN": "it does not accept this node's certificate",
    "BAD_CERTIFICATE": "it does not accept this node's certificate",
    "CERTIFICATE_EXPIRED": "it does not accept this node's certificate: expired, or a clock is wrong",
    "CERTIFICATE_REQUIRED": "it requires a certificate from this node",
    "HANDSHAKE_FAILURE": "it has no TLS version or cipher in common with this node",
}
"""Explanations of TLS alerts, keyed by the suffix of their OpenSSL name."""
_LOCAL_ERRORS = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it presented no certificate",
    "HTTP_REQUEST": "it speaks HTTP, not TLS",
    "WRONG_VERSION_NUMBER": "it does not speak TLS",
    "UNEXPECTED_EOF_WHILE_READING": "the other end closed it",
}


HUNG_UP = "it hung up: it may not accept this node's certificate or settings; see its log"
"""All that is known when a peer rejects this node: it does not answer the hello, and asyncio sends no TLS alert."""


def why(error: BaseException) -> str:
    """Return a readable explanation of a connection failure."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted here: {error.verify_message}"
    reason = getattr(error, "reason", None) or ""
    if isinstance(error, ssl.SSLError) and isinstance(reason, str):
        for end, sentence in _PEER_ALERTS.items():
            if reason.endswith("ALERT_" + end):
                return sentence
        if reason in _LOCAL_ERRORS:
            return _LOCAL_ERRORS[reason]
    if isinstance(error, TimeoutError) and not str(error):
        return "no answer in time"
    return str(error) or type(error).__name__
