"""The certificate profile of the cluster CA, shared by `tallymq certs` and by nodes that admit new members.

It needs the `cryptography` package. Callers manage the keys; this module does no file I/O.
"""

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPublicKeyTypes, CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

DAYS = 365
"""The default validity of a certificate."""
LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
CLOCK_SLACK = timedelta(hours=1)
"""Certificates are backdated by this much, for machines whose clocks run behind."""
GATEWAY_URI = "urn:tallymq:gateway"
"""The URI subject alternative name that marks the certificate of a gateway."""
_BOTH_ENDS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])

SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def leaf(
    authority: x509.Certificate,
    key: SigningKey,
    public_key: ec.EllipticCurvePublicKey,
    name: str,
    hosts: Sequence[str],
    days: int = DAYS,
    cluster: str = "",
    *,
    is_gateway: bool = False,
) -> x509.Certificate:
    """Return a node, gateway or client certificate that is valid for `name`, the loopback names and `hosts`.

    If `cluster` is set, the certificate also identifies its holder as a node of that cluster.
    """
    uri = GATEWAY_URI if is_gateway else node_uri(cluster, name) if cluster else ""
    names = _alternative_names((name, *LOCAL_HOSTS, *hosts), uri)
    return (
        builder(named(name), authority.subject, public_key, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(signs_certificates=False), critical=True)
        .add_extension(_BOTH_ENDS, critical=False)
        .add_extension(names, critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(_authority_identifier(authority), critical=False)
        .sign(key, hashes.SHA256())
    )


def authority_of(key: SigningKey, bundle: Sequence[x509.Certificate]) -> x509.Certificate | None:
    """Return the certificate of a key, wherever it is in a bundle. Of several, return the one that expires last."""
    own = [each for each in bundle if each.public_key() == key.public_key()]
    return max(own, key=lambda each: each.not_valid_after_utc, default=None)


def node_uri(cluster: str, node: str) -> str:
    """Return the URI subject alternative name that only node certificates have."""
    return f"tallymq://{cluster}/{node}"


def named(common_name: str) -> x509.Name:
    """Return a subject with this common name."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def common_names(subject: x509.Name) -> list[str]:
    """Return the common names of a subject. A certificate issued here has exactly one."""
    return [str(each.value) for each in subject.get_attributes_for_oid(NameOID.COMMON_NAME)]


def builder(
    subject: x509.Name, issuer: x509.Name, public_key: CertificatePublicKeyTypes, days: int
) -> x509.CertificateBuilder:
    """Return a builder for a certificate that is valid for `days` from now."""
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SLACK)
        .not_valid_after(now + timedelta(days=days))
    )


def key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    """Return the key usage extension for a CA or leaf certificate."""
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _authority_identifier(authority: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    try:
        # Prefer the CA's own identifier: a CA that `tallymq certs` did not create may derive it differently.
        own = authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        # A CA's key is of a type that can sign.
        key = cast("CertificateIssuerPublicKeyTypes", authority.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(key)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def _alternative_names(hosts: Sequence[str], uri: str) -> x509.SubjectAlternativeName:
    names: dict[x509.GeneralName, None] = {}
    for host in hosts:
        try:
            names[x509.IPAddress(ipaddress.ip_address(host))] = None
        except ValueError:
            names[x509.DNSName(host)] = None
    if uri:
        names[x509.UniformResourceIdentifier(uri)] = None
    return x509.SubjectAlternativeName(list(names))
