"""A CA in a directory. Needs the package cryptography; only `certs.py` imports this."""

import contextlib
import os
import secrets
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.proto import certificates

CA_DAYS = 3650


class Authority:
    """The CA of one directory: ca-key.pem, and ca.pem, which may hold other CAs too."""

    def __init__(self, directory: Path, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self.directory = directory
        self.certificate = certificate
        self.key = key
        self.is_new = False
        self.certificate_path = directory / "ca.pem"
        self.key_path = directory / "ca-key.pem"

    @classmethod
    def open(cls, directory: Path) -> Authority:
        """Load the directory's CA, or create one. Raises OSError, and Failure if only one of its files exists."""
        directory.mkdir(parents=True, exist_ok=True)
        certificate_path, key_path = directory / "ca.pem", directory / "ca-key.pem"
        if certificate_path.exists() != key_path.exists():
            missing = key_path if certificate_path.exists() else certificate_path
            raise Failure(
                Exit.REFUSED,
                f"The CA in {directory} is incomplete: {missing.name} is missing; nothing was written.",
                hint="Restore the missing file, or choose another --out.",
                definite=True,
            )
        return cls._load(directory) if certificate_path.exists() else cls._make(directory)

    @classmethod
    def _load(cls, directory: Path) -> Authority:
        try:
            bundle = x509.load_pem_x509_certificates((directory / "ca.pem").read_bytes())
            key = serialization.load_pem_private_key((directory / "ca-key.pem").read_bytes(), password=None)
        except (ValueError, TypeError) as error:
            raise _unusable(f"The CA in {directory} cannot be read: {error}.") from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not (own := certificates.authority_of(key, bundle)):
            raise _unusable(f"ca.pem and ca-key.pem in {directory} are not a CA made by `tallymq certs`.")
        return cls(directory, own, key)

    @classmethod
    def _make(cls, directory: Path) -> Authority:
        key = ec.generate_private_key(ec.SECP256R1())
        # A client that trusts two CAs of the same name would confuse them.
        subject = certificates.named(f"TallyMQ CA {secrets.token_hex(4)}")
        identity = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        certificate = (
            certificates.builder(subject, subject, key.public_key(), CA_DAYS)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(certificates.key_usage(signs_certificates=True), critical=True)
            .add_extension(identity, critical=False)
            .sign(key, hashes.SHA256())
        )
        authority = cls(directory, certificate, key)
        authority.is_new = True
        _write_key(authority.key_path, key)
        _write(authority.certificate_path, certificate.public_bytes(serialization.Encoding.PEM), mode=0o644)
        return authority

    def issue(
        self, name: str, hosts: Sequence[str], days: int, cluster: str = "", *, is_gateway: bool = False
    ) -> tuple[str, Path, Path]:
        """Write NAME.pem and NAME-key.pem; return the name and both paths."""
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = certificates.leaf(
            self.certificate, self.key, key.public_key(), name, hosts, days, cluster, is_gateway=is_gateway
        )
        certificate_path, key_path = self.directory / f"{name}.pem", self.directory / f"{name}-key.pem"
        _write_key(key_path, key)
        _write(certificate_path, certificate.public_bytes(serialization.Encoding.PEM), mode=0o644)
        return name, certificate_path, key_path


def is_key_of(key: bytes, bundle: str) -> bool:
    """Return whether `key` is the unencrypted key of a certificate in `bundle`. Both are PEM."""
    try:
        public_key = serialization.load_pem_private_key(key, password=None).public_key()
        return any(each.public_key() == public_key for each in x509.load_pem_x509_certificates(bundle.encode()))
    except ValueError, TypeError:
        return False


def _unusable(message: str) -> Failure:
    return Failure(Exit.REFUSED, message, hint="Choose another --out.", definite=True)


def _write_key(path: Path, key: ec.EllipticCurvePrivateKey) -> None:
    content = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    _write(path, content, mode=0o600)


def _write(path: Path, content: bytes, mode: int) -> None:
    """Write a file atomically, created with its final mode so that a key is never readable by others."""
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(content)
        draft.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            draft.unlink()
        raise
