"""Checks certificates against the revocations of nodes that have left the cluster (`txn.queries.revocations`)."""

from datetime import timedelta
from functools import lru_cache

from cryptography import x509
from msgspec import Struct

from tallymq.proto.certificates import CLOCK_SLACK, common_names
from tallymq.service.auth.authority import UNREADABLE, key_digest_of
from tallymq.txn.queries.revocations import Revocation

PRECISION_MS = 1_000
"""Certificates store whole seconds."""


class Revocations(Struct, frozen=True):
    """The revocations of a cluster, by node name."""

    names: dict[str, Revocation] = {}

    def covers(self, name: str, issued_ms: int) -> bool:
        """Return whether a name's certificates from that time are revoked."""
        found = self.names.get(name)
        return found is not None and issued_ms + PRECISION_MS <= found.before_ms

    def merged(self, other: Revocations) -> Revocations:
        """Return the later revocation of each name, whichever of two nodes is behind."""
        both = [*self.names.items(), *other.names.items()]
        return Revocations(dict(sorted(both, key=lambda pair: (pair[1].before_ms, pair[1].key_digest))))

    def is_revoked(self, der: bytes) -> bool:
        """Return whether a verified certificate is revoked. One that only OpenSSL can parse is not."""
        if not self.names:
            return False
        try:
            certificate = x509.load_der_x509_certificate(der)
            names, key = common_names(certificate.subject), key_digest_of(certificate.public_key())
        except UNREADABLE:
            return False
        issued_ms, _ = validity_ms(der)
        return any(self.covers(name, issued_ms) and self.names[name].key_digest != key for name in names)


@lru_cache(1_024)
def validity_ms(encoded: bytes) -> tuple[int, int]:
    """Return when a PEM or DER certificate was issued and expires, in Unix milliseconds; zeros if it is unreadable."""
    load = x509.load_pem_x509_certificate if encoded.startswith(b"-----") else x509.load_der_x509_certificate
    try:
        certificate = load(encoded)
        not_before, not_after = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    except UNREADABLE:
        return 0, 0
    # The cluster and `tallymq certs` backdate their certificates, which then last for whole days plus that slack.
    is_backdated = (not_after - not_before) % timedelta(days=1) == CLOCK_SLACK
    issued = not_before + CLOCK_SLACK if is_backdated else not_before
    return max(int(issued.timestamp() * 1_000), 0), int(not_after.timestamp() * 1_000)
