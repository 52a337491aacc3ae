"""A throwaway certificate authority, for issuing both trusted and untrusted certificates."""

import datetime as dt
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tallymq.proto.certificates import GATEWAY_URI, key_usage
from tallymq.raftlog.settings import TlsFiles


class Authority:
    """Issues certificates into a folder. Separate authorities do not trust each other."""

    def __init__(self, folder: Path, name: str = "ca", *, has_key_usage: bool = True) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.key = ec.generate_private_key(ec.SECP256R1())
        subject = _name(f"authority {name}")
        draft = (
            builder(subject, subject, self.key.public_key())
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()), critical=False)
        )
        if has_key_usage:
            draft = draft.add_extension(key_usage(signs_certificates=True), critical=True)
        self.certificate = draft.sign(self.key, hashes.SHA256())
        self.path = folder / f"{name}.pem"
        self.path.write_bytes(self.certificate.public_bytes(serialization.Encoding.PEM))
        self.key_path = _write_key(folder / f"{name}-key.pem", self.key)

    def issue(
        self, node: str, file: str = "", days: int = 2, *, is_gateway: bool = False, age_days: int = 1
    ) -> TlsFiles:
        """Issue TLS files for a node, a client or a gateway that expire in `days`, or have if that is negative."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = [x509.DNSName(node), x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
        names += [x509.UniformResourceIdentifier(GATEWAY_URI)] if is_gateway else []
        certificate = (
            builder(_name(node), self.certificate.subject, key.public_key(), days, age_days)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        stem = file or node
        certificate_path, key_path = self.folder / f"{stem}.pem", self.folder / f"{stem}-key.pem"
        certificate_path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        _write_key(key_path, key)
        return TlsFiles(certificate_path, key_path, self.path)


def _write_key(path: Path, key: ec.EllipticCurvePrivateKey) -> Path:
    path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return path


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: int = 2, age_days: int = 1
) -> x509.CertificateBuilder:
    now = dt.datetime.now(dt.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + dt.timedelta(days=min(days, 0) - age_days))
        .not_valid_after(now + dt.timedelta(days=days))
    )
