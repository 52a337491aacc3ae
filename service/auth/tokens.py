"""Join tokens: one line of text, shown once, that a new node redeems to join the cluster.

The format is `tallymq1.NODE.SECRET.AUTHORITY`. SECRET is 32 random bytes, of which the cluster stores only the digest.
AUTHORITY lets the node authenticate the cluster before it sends the secret. It is the SHA-256 of the CA certificate,
prefixed with "-" if clients are served without TLS, or "-" alone if there is no CA. Bytes are encoded as base64url
without padding. A token must never appear in a log or an error.
"""

import base64
import hashlib
import re
from dataclasses import dataclass, field

SECRET_BYTES = 32
_BYTES = "[A-Za-z0-9_-]{43}"
_TEXT = re.compile(rf"tallymq1\.([A-Za-z0-9][A-Za-z0-9._-]{{0,62}})\.({_BYTES})\.({_BYTES}|-{_BYTES}|-)")


class TokenUnreadable(ValueError):
    """The text is not a token. The message does not quote it."""


@dataclass(frozen=True)
class Token:
    """A join token. `authority` is the CA fingerprint, empty without a CA. `is_tls`: clients are served over TLS.

    `is_tls` without an authority cannot be encoded, because the node could not authenticate the cluster.
    """

    node: str
    secret: bytes = field(repr=False)
    authority: bytes
    is_tls: bool

    @property
    def digest(self) -> bytes:
        """The digest of the secret, which the cluster stores."""
        return digest_of(self.secret)

    @property
    def text(self) -> str:
        """The encoded token."""
        mark = "" if self.is_tls and self.authority else "-"
        return f"tallymq1.{self.node}.{_encoded(self.secret)}.{mark}{_encoded(self.authority)}"

    def __str__(self) -> str:
        return f"a token for {self.node}"


def parse(text: str) -> Token:
    """Decode a token. Raises TokenUnreadable unless the text is exactly its canonical encoding."""
    found = _TEXT.fullmatch(text.strip())
    if found is None:
        raise TokenUnreadable("this is not a token from `tallymq node add`: copy the whole line, starting at tallymq1.")
    node, secret, authority = found.groups()
    known = authority[-43:] if len(authority) >= 43 else ""
    token = Token(node, _decoded(secret), _decoded(known), is_tls=len(authority) == 43)
    if token.text != text.strip():
        raise TokenUnreadable("this token is corrupted: copy the whole line again")
    return token


def digest_of(secret: bytes) -> bytes:
    """Return the SHA-256 of a secret."""
    return hashlib.sha256(secret).digest()


def _encoded(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _decoded(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
