"""Validates the definition of a mirror before anything connects to its source."""

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import replace

from tallymq.proto.broker_logic.validation import check_items, check_name, check_text
from tallymq.proto.credentials import ACCESS_KEY, CREDENTIAL_BYTES_MAX, JWT
from tallymq.service.config.addresses import is_loopback
from tallymq.service.config.settings import Address
from tallymq.service.config.values import BadValue, read_address
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.mirrors.model import GROUPS_MAX, Login
from tallymq.txn.model.mirror import Mirror

SERVERS_MAX = 16
TOPICS_MAX = 256
PEM_BYTES_MAX = 32 << 10


def checked_mirror(mirror: Mirror, login: Login) -> Mirror:
    """Return the definition with normalized addresses and without duplicate names. Raises Refused."""
    check_name(mirror.name, "name")
    check_items(len(mirror.servers), 1, SERVERS_MAX, "servers")
    check_items(len(mirror.topics), 1, TOPICS_MAX, "topics")
    check_items(len(mirror.groups), 0, GROUPS_MAX, "groups")
    for field, names in (("topics", mirror.topics), ("groups", mirror.groups)):
        for name in names:
            check_name(name, field)
    addresses = list(map(_address, mirror.servers))
    _check_tls(mirror, login.tls_key)
    if login.credential:
        check_text(login.credential, 1, CREDENTIAL_BYTES_MAX, "credential")
        if not (ACCESS_KEY.fullmatch(login.credential) or JWT.fullmatch(login.credential)):
            raise _invalid("the credential is neither an access key nor a JWT")
        if not mirror.tls_ca and not all(is_loopback(each.host) for each in addresses):
            raise _invalid("a credential is sent only over TLS or loopback, so the source's CA is needed")
    topics, groups = tuple(sorted(set(mirror.topics))), tuple(sorted(set(mirror.groups)))
    return replace(mirror, servers=tuple(map(str, addresses)), topics=topics, groups=groups)


def _address(text: str) -> Address:
    try:
        return read_address(text)
    except BadValue:
        raise _invalid("a server is not HOST:PORT") from None


def _check_tls(mirror: Mirror, key: str) -> None:
    if mirror.tls_ca:
        _certificate(mirror.tls_ca, "tls_ca")
    if not (mirror.tls_certificate or key):
        return
    if not (mirror.tls_ca and mirror.tls_certificate and key):
        raise _invalid("a client certificate and its key go together, and need the source's CA")
    check_text(key, 1, PEM_BYTES_MAX, "tls_key")
    try:
        public_key = load_pem_private_key(key.encode(), None).public_key()
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise _invalid("tls_key is not an unencrypted private key in PEM format") from None
    if public_key != _certificate(mirror.tls_certificate, "tls_certificate").public_key():
        raise _invalid("tls_key is not the key of tls_certificate")


def _certificate(text: str, field: str) -> x509.Certificate:
    check_text(text, 1, PEM_BYTES_MAX, field)
    if "PRIVATE KEY" in text:
        raise _invalid(f"{field} is stored unencrypted, so it must not contain a private key")
    try:
        return x509.load_pem_x509_certificates(text.encode())[0]
    except ValueError:
        raise _invalid(f"{field} is not a certificate in PEM format") from None


def _invalid(detail: str) -> Refused:
    return Refused(Error.ILLEGAL_MIRROR, detail)
