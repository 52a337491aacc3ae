"""Turns what a front knows of a caller into a `Principal`, in the same way for every protocol.

Only headers that are meant for TallyMQ count: an access key, recognized by its ID, or a JWT of the configured issuer.
A wrong one fails the call in every mode. Any other header is ignored, because proxies pass on their own, and programs
behind them worked before there were credentials. Such a caller keeps its certificate's name, or is anonymous.
"""

import base64
import ipaddress
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from tallymq.proto.credentials import CREDENTIAL_BYTES_MAX, JWT, KEY_ID
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.failures import FailedLogins

HEADERS_MAX = 4
"""The `authorization` headers of a request that are looked at. A proxy may add its own to the client's."""
_SIGNED, _SIGNED_BYTES = "signed", "signed-base64"
_LOCAL_SOURCES = ("127.0.0.1", "::1")
"""The addresses from which this machine's programs connect. A proxy may use another one, as Istio does 127.0.0.6."""
_PROXY_HEADERS = ("forwarded", "via", "x-real-ip")
_PROXY_HEADER_PREFIX = "x-forwarded-"

Verify = Callable[[str, str, bool, bool], Awaitable[Principal | None]]
"""See `Verifier.verify`."""


class Caller(NamedTuple):
    """What a connection and a request on it tell about the client."""

    source: str
    """The IP address."""
    is_tls: bool = False
    certified_name: str = ""
    """The common name of a verified client certificate."""
    issued_ms: int = 0
    """When that certificate was issued."""
    certificate_end_ms: int = 0
    """When it expires. That ends no open connection, so it is no part of the principal."""
    is_proxied: bool = False
    """Whether the request has a proxy's header. The source then says nothing about the client."""


class Signature(NamedTuple):
    """Proof of an access key without its secret: the HMAC-SHA1 of `content` under the secret, in hexadecimal."""

    key_id: str
    digest: str
    content: bytes

    def as_credential(self) -> str:
        """Return it in the form that `Verify` takes, which no Bearer or Basic header yields."""
        if self.content.isascii():
            return f"{_SIGNED} {self.key_id} {self.digest} {self.content.decode()}"
        return f"{_SIGNED_BYTES} {self.key_id} {self.digest} {base64.b64encode(self.content).decode()}"

    @classmethod
    def of(cls, credential: str) -> Signature | None:
        """Return the signature in a credential, or None if that is of another kind."""
        kind, *parts = credential.split(" ", 3)
        if kind not in (_SIGNED, _SIGNED_BYTES) or len(parts) != 3:
            return None
        return cls(parts[0], parts[1], parts[2].encode() if kind == _SIGNED else base64.b64decode(parts[2]))


class Authenticator:
    """The authenticator of one node or gateway."""

    def __init__(self, verify: Verify, failures_per_second: int) -> None:
        self._verify = verify
        self._failures = FailedLogins(failures_per_second)

    async def authenticate(self, caller: Caller, headers: Sequence[str]) -> Principal:
        """Return the principal of a request with these `authorization` headers. Raises Refused."""
        certified, is_protected = _of_connection(caller)
        is_only = len(headers) == 1 and not certified.name
        for header in headers[:HEADERS_MAX]:
            if credential := _credential_in(header):
                principal = await self._verified(credential, certified, is_protected, is_only)
                if principal is not None:
                    return principal
        return certified

    async def authenticate_signed(self, caller: Caller, signature: Signature) -> Principal:
        """Return the principal of a signed request. The front checks what was signed. Raises Refused."""
        certified, is_protected = _of_connection(caller)
        return await self._verified(signature.as_credential(), certified, is_protected, True) or certified

    async def _verified(
        self, credential: str, origin: Principal, is_protected: bool, is_only: bool
    ) -> Principal | None:
        try:
            principal = await self._verify(credential, origin.source, is_protected, is_only)
        except Refused as error:
            if error.name == Error.UNAUTHENTICATED:
                await self._failures.slow_down(origin.source)
            raise
        return principal._replace(is_public=True) if principal and origin.is_public else principal


def certified_principal(caller: Caller) -> Principal:
    """Return the principal of a request without an `authorization` header."""
    return _of_connection(caller)[0]


def has_proxy_header(names: Iterable[str]) -> bool:
    """Return whether a request with these header names came through a proxy."""
    return any(name in _PROXY_HEADERS or name.startswith(_PROXY_HEADER_PREFIX) for name in map(str.lower, names))


def protects_secrets(caller: Caller) -> bool:
    """Return whether a connection uses TLS or loopback."""
    return _of_connection(caller)[1]


def is_access_key(credential: str) -> bool:
    """Return whether a credential is meant to be an access key, even if its secret is missing."""
    return KEY_ID.fullmatch(credential.partition(":")[0]) is not None


def check_protected(is_protected: bool) -> None:
    """Raise Refused UNAUTHENTICATED, whether or not a credential is valid, if it has crossed a network in plaintext."""
    if not is_protected:
        hint = "Connect with TLS, and replace the credential: others on the network may have read it."
        raise Refused(Error.UNAUTHENTICATED, message="Credentials are accepted only over TLS or loopback.", hint=hint)


@lru_cache(4_096)
def _of_connection(caller: Caller) -> tuple[Principal, bool]:
    """Return the principal without a credential, and whether secrets may travel on the connection."""
    source = caller.source
    is_loopback = False
    try:
        ip = ipaddress.ip_address(source)
    except ValueError:
        pass
    else:
        ip = getattr(ip, "ipv4_mapped", None) or ip
        source = str(ip)
        is_loopback = ip.is_loopback
    name = caller.certified_name
    credential = "certificate" if name else ""
    # A client that forges a proxy's header only loses trust.
    is_public = caller.is_proxied or source not in _LOCAL_SOURCES
    principal = Principal(name, is_public=is_public, source=source, credential=credential, issued_ms=caller.issued_ms)
    # A proxy on this machine may end TLS, so all of loopback protects secrets.
    return principal, caller.is_tls or is_loopback


def _credential_in(header: str) -> str:
    """Return the access key or JWT in a header, or "" if it holds neither."""
    scheme, _, value = header.strip().partition(" ")
    scheme, value = scheme.lower(), value.strip()
    if scheme == "basic":
        try:
            value = base64.b64decode(value, validate=True).decode("latin-1")
        except ValueError:
            return ""
    elif scheme != "bearer":
        return ""
    if is_access_key(value):
        # Without its impossible secret, it fails like any wrong key.
        return value if len(value) <= CREDENTIAL_BYTES_MAX and value.isascii() else value.partition(":")[0]
    # The front has limited the length. Only the verifier can tell whether a long token is meant for this cluster.
    return value if scheme == "bearer" and JWT.fullmatch(value) else ""
