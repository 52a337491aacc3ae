"""Verifies the JWTs of the configured issuer."""

import asyncio
import hashlib
import time
from collections import OrderedDict
from typing import Any

import jwt

from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX
from tallymq.proto.credentials import CREDENTIAL_BYTES_MAX
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import JWT_PREFIX, tenant_of
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import check_protected
from tallymq.service.core.identity.issuer_keys import IssuerKeys
from tallymq.service.core.identity.key_formats import KeysUnusable
from tallymq.service.core.identity.key_sources import KeysUrl
from tallymq.service.core.shares.time_slices import SharedTimeSlice

CACHED_MAX = 10_000
SKEW_S = 60
"""How far the issuer's clock may be ahead, for `nbf` and `iat`. A token is never accepted after its `exp`."""
EXPIRES_MS_MAX = (1 << 63) - 1

_REASONS: dict[type, str] = {
    jwt.ExpiredSignatureError: "has expired",
    jwt.ImmatureSignatureError: "is not valid yet",
    jwt.InvalidAudienceError: "is for another audience",
}


class Tokens:
    """The JWT settings of a node. Raises SettingsError if one of their files is unusable."""

    def __init__(self, settings: ServerSettings) -> None:
        self._issuer, self._audience = settings.jwt_issuer, settings.jwt_audience
        self._tenant_claim = settings.jwt_tenant_claim
        try:
            self._source = IssuerKeys(settings.jwt_keys or KeysUrl(settings))
        except KeysUnusable as error:
            source = f"jwt_keys {settings.jwt_keys}" if settings.jwt_keys else "jwt_keys_url"
            raise SettingsError(f"{source} cannot be used: {error}") from None
        self._verified = OrderedDict[bytes, Principal]()
        self._verified_by = self._source.keys
        self._slice = SharedTimeSlice()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to follow the issuer's keys."""
        self._task = asyncio.create_task(self._source.run())

    def stop(self) -> None:
        """Stop following them."""
        if self._task is not None:
            self._task.cancel()

    async def verify(self, token: str, source: str, is_protected: bool) -> Principal | None:
        """Return the token's principal, or None if it is of another issuer. Raises like `Verifier.verify`."""
        if self._verified_by is not self._source.keys:
            self._verified_by = self._source.keys
            self._verified.clear()
        digest = hashlib.sha256(token.encode()).digest()
        principal = self._verified.get(digest) if is_protected else None
        if principal is None:
            # A flood of tokens must not keep the loop from Raft's heartbeats.
            await self._slice.pause()
            header = self._header_if_ours(token)
            if header is None:
                return None
            check_protected(is_protected)
            if len(token) > CREDENTIAL_BYTES_MAX:
                raise _rejected(f"has more than {CREDENTIAL_BYTES_MAX:,} characters")
            principal = self._verified[digest] = self._principal_of(await self._claims(token, header))
            if len(self._verified) > CACHED_MAX:
                self._verified.popitem(last=False)
        if principal.expires_ms <= time.time() * 1_000:
            raise _rejected("has expired")
        return principal._replace(source=source)

    def _header_if_ours(self, token: str) -> dict[str, Any] | None:
        try:
            unverified = jwt.decode_complete(token, options={"verify_signature": False})
        except jwt.PyJWTError:
            return None
        return dict(unverified["header"]) if unverified["payload"].get("iss") == self._issuer else None

    async def _claims(self, token: str, header: dict[str, Any]) -> dict[str, Any]:
        claims = self._decode(token, header)
        is_key_known = any(key.algorithms and key.id and key.id == header.get("kid") for key in self._source.keys)
        if claims is None and not is_key_known:
            # The issuer may have begun to sign with a new key.
            is_current = await self._source.reload()
            await self._slice.pause()
            claims = self._decode(token, header)
            if claims is None and not is_current:
                message = "The token cannot be checked, because this node cannot load the issuer's keys."
                raise Refused(Error.NOT_READY, message=message, hint="Retry. The node's log has the reason.")
        if claims is None:
            raise _rejected("is not signed with a key of the issuer")
        return claims

    def _decode(self, token: str, header: dict[str, Any]) -> dict[str, Any] | None:
        """Return the verified claims, or None if no key has signed them. Raises Refused for invalid claims."""
        for key in self._source.keys:
            if header.get("alg") not in key.algorithms or (key.id and header.get("kid", key.id) != key.id):
                continue
            try:
                return jwt.decode(
                    token,
                    jwt.Key.load(key.key, header["alg"]),
                    algorithms=key.algorithms,
                    options={"require": ["exp", "sub"]},
                    audience=self._audience,
                    issuer=self._issuer,
                    leeway=SKEW_S,
                )
            except jwt.InvalidSignatureError:
                continue
            except jwt.MissingRequiredClaimError as error:
                raise _rejected(f"has no claim {error.claim}") from None
            except jwt.PyJWTError as error:
                raise _rejected(_REASONS.get(type(error), "has an invalid claim")) from None
        return None

    def _principal_of(self, claims: dict[str, Any]) -> Principal:
        name = claims["sub"]
        if self._tenant_claim:
            tenant = claims.get(self._tenant_claim)
            # Without a tenant, a slash in the subject would choose one. With an invalid one, nothing would confine it.
            if not isinstance(tenant, str) or not tenant or tenant_of(f"{JWT_PREFIX}{tenant}/") != tenant:
                raise _rejected(f"names no tenant in its claim {self._tenant_claim}")
            name = f"{tenant}/{name}"
        name = JWT_PREFIX + name
        if not claims["sub"] or not name.isprintable() or len(name.encode()) > PRINCIPAL_BYTES_MAX:
            raise _rejected("has a subject that is empty, too long or not printable")
        return Principal(name, credential="jwt", expires_ms=min(int(claims["exp"]) * 1_000, EXPIRES_MS_MAX))


def _rejected(reason: str) -> Refused:
    return Refused(Error.UNAUTHENTICATED, f"the token {reason}")
