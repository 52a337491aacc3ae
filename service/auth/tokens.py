"""The token that lets a new machine in: one line of text, shown once, which the new machine redeems.

`tallymq1.NODE.SECRET.AUTHORITY`: the node's name; 32 random bytes, of which the cluster keeps only the digest; and by
what the new machine knows the cluster before it tells the secret. AUTHORITY is the SHA-256 of the certificate of the
cluster's authority, behind a "-" where clients are served without TLS, or a "-" alone where there is no authority at
all. Bytes are base64url without padding. A token is in no log and in no error.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, field

SECRET_BYTES = 32
_BYTES = "[A-Za-z0-9_-]{43}"
_TEXT = re.compile(rf"tallymq1\.([A-Za-z0-9][A-Za-z0-9._-]{{0,62}})\.({_BYTES})\.({_BYTES}|-{_BYTES}|-)")


class TokenUnreadable(ValueError):
    """The text is no token. The sentence does not repeat it."""


@dataclass(frozen=True)
class Token:
    """What a new machine is given. `authority`: 32 bytes, b"" if the cluster has none; `is_tls`: clients are served so.

    `is_tls` without an authority cannot be written: there is nothing to know the cluster by.
    """

    node: str
    secret: bytes = field(repr=False)
    authority: bytes
    is_tls: bool

    @property
    def digest(self) -> bytes:
        """What the cluster keeps of the secret."""
        return digest_of(self.secret)

    @property
    def text(self) -> str:
        """The one line."""
        mark = "" if self.is_tls and self.authority else "-"
        return f"tallymq1.{self.node}.{_encoded(self.secret)}.{mark}{_encoded(self.authority)}"

    def __str__(self) -> str:
        return f"a token for {self.node}"


def parse(text: str) -> Token:
    """Return what a line says; raises TokenUnreadable. Anything but the very line that was shown is refused."""
    found = _TEXT.fullmatch(text.strip())
    if found is None:
        raise TokenUnreadable("this is no token of `tallymq node add`: copy the whole line, from tallymq1. on")
    node, secret, authority = found.groups()
    known = authority[-43:] if len(authority) >= 43 else ""
    token = Token(node, _decoded(secret), _decoded(known), is_tls=len(authority) == 43)
    if token.text != text.strip():
        raise TokenUnreadable("this token was changed on its way: copy the whole line again")
    return token


def digest_of(secret: bytes) -> bytes:
    """Return what the cluster keeps of a secret: 32 bytes from which nobody gets the secret back."""
    return hashlib.sha256(secret).digest()


def _encoded(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _decoded(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
